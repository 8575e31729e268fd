//! Longhorn's engine, built from its Go module: a controller and three replicas on loopback, each in its own directory.
//!
//! fio does not support the protocol of the controller's socket, so [`super::socket`] generates the load. In
//! production, an iSCSI target sits in between.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use cairn_support::apt::{self, GCC, LIBQCOW, ZLIB};
use cairn_support::{progress, root, target_dir};
use cairn_tests::fio::Figures;
use cairn_tests::ports;

use super::server::Server;
use super::socket::Client;
use super::{Load, Peer, REPLICAS};
use crate::bench::REGION_BYTES;
use crate::bench::report::System;

/// The module, as `benches/system/longhorn/go.mod` pins it.
const PACKAGE: &str = "github.com/longhorn/longhorn-engine";

/// A volume.
pub(in crate::bench) struct Longhorn {
    controller: Server,
    replicas: Vec<Server>,
    socket: PathBuf,
}

/// The program, built if it is not there yet.
pub(super) fn program() -> Result<PathBuf> {
    let path = target_dir().join("peers/longhorn");
    if path.exists() {
        return Ok(path);
    }
    apt::ensure(&[GCC, LIBQCOW, ZLIB])?;
    progress::during(
        "building Longhorn's engine from its Go module (some minutes, once)",
        |_| {
            let partial = path.with_extension("partial");
            let built = Command::new("go")
                .current_dir(root().join("benches/system/longhorn"))
                .env("GOFLAGS", "-buildvcs=false")
                .args(["build", "-mod=readonly", "-o"])
                .arg(&partial)
                .arg(PACKAGE)
                .output()
                .context("cannot run go, which Longhorn's engine is built with")?;
            ensure!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
            Ok(fs::rename(&partial, &path)?)
        },
    )?;
    Ok(path)
}

impl Longhorn {
    /// Starts a volume.
    pub(in crate::bench) fn start(dir: &Path) -> Result<Self> {
        let program = program()?.display().to_string();
        fs::create_dir_all(dir)?;
        let volume = format!("cairn-bench-{}", std::process::id());
        let (mut replicas, mut addresses) = (Vec::new(), Vec::new());
        for number in 0..REPLICAS {
            // Data and synchronisation use the ports behind this one.
            let (data, address) = (
                dir.join(format!("replica.{number}")),
                format!("127.0.0.1:{}", free_ports()?),
            );
            fs::create_dir_all(&data)?;
            let size = REGION_BYTES.to_string();
            let words = [
                &program,
                "--volume-name",
                &volume,
                "replica",
                "--listen",
                &address,
                "--size",
                &size,
                "--sync-agent=false",
                "--disableRevCounter",
                &data.display().to_string(),
            ];
            let mut replica = Server::start(dir, &format!("replica.{number}"), words)?;
            replica.wait_until(|| Ok(std::net::TcpStream::connect(&address)?))?;
            replicas.push(replica);
            addresses.push(address);
        }
        let mut words = [
            &program,
            "--volume-name",
            &volume,
            "controller",
            "--listen",
            &format!("127.0.0.1:{}", free_ports()?),
            "--size",
            &REGION_BYTES.to_string(),
            "--current-size",
            &REGION_BYTES.to_string(),
            "--frontend",
            "socket",
            "--disableRevCounter",
        ]
        .map(str::to_owned)
        .to_vec();
        for address in &addresses {
            words.extend(["--replica".to_owned(), format!("tcp://{address}")]);
        }
        words.push(volume.clone());
        let socket = Path::new("/var/run").join(format!("longhorn-{volume}.sock"));
        let mut controller = Server::start(dir, "controller", words)?;
        controller.wait_until(|| Client::connect(&socket))?;
        Ok(Self {
            controller,
            replicas,
            socket,
        })
    }
}

/// The first of a few ports in a row.
fn free_ports() -> Result<u16> {
    const PORTS: u16 = 4;
    loop {
        // Another thread may be given ports meanwhile.
        let taken: Vec<u16> = (0..PORTS).map(|_| ports::free()).collect::<Result<_>>()?;
        if taken.windows(2).all(|pair| pair[0] + 1 == pair[1]) {
            return Ok(taken[0]);
        }
    }
}

impl Drop for Longhorn {
    fn drop(&mut self) {
        // The controller leaves it behind.
        let _ = fs::remove_file(&self.socket);
    }
}

impl Peer for Longhorn {
    fn system(&self) -> System {
        System::Longhorn
    }

    fn run(&self, load: &Load) -> Result<Figures> {
        Client::connect(&self.socket)?.run(load)
    }

    fn processes(&self) -> Result<Vec<u32>> {
        let servers = std::iter::once(&self.controller).chain(&self.replicas);
        Ok(servers.map(Server::pid).collect())
    }

    fn replica(&self) -> Option<u32> {
        self.replicas.last().map(Server::pid)
    }
}
