//! Longhorn's engine, built from its Go module: a controller and its replicas, each in its own directory.
//!
//! fio does not support the protocol of the controller's socket, so [`super::socket`] generates the load. In
//! production, an iSCSI target sits in between.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cairn_support::apt::{self, GCC, LIBQCOW, ZLIB};
use cairn_support::{progress, root, target_dir};
use cairn_tests::fio::Figures;
use cairn_tests::{Tool, ports};

use super::server::Server;
use super::socket::Client;
use super::{Hosts, Load, Peer, REPLICAS, Recovering, Shape, Snapshotting, VICTIM};
use crate::bench::report::System;

/// The module, as `benches/system/longhorn/go.mod` pins it.
const PACKAGE: &str = "github.com/longhorn/longhorn-engine";
/// How far behind its first port a replica has its agent for rebuilds and for purging snapshots.
const SYNC_PORT_OFFSET: u16 = 2;

/// A volume.
pub(in crate::bench) struct Longhorn {
    layout: Layout,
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

/// What the servers of a volume are started with.
struct Layout {
    hosts: Hosts,
    shape: Shape,
    dir: PathBuf,
    program: String,
    volume: String,
    controller: SocketAddr,
    /// For each node and the spare. Data and synchronisation use the ports behind this one.
    replicas: Vec<SocketAddr>,
}

impl Layout {
    fn url(&self, node: usize) -> String {
        format!("tcp://{}", self.replicas[node])
    }

    fn start_replica(&self, node: usize) -> Result<Server> {
        let name: String = format!("replica.{node}");
        fs::create_dir_all(self.dir.join(&name))?;
        let words: [&str; 8] = [
            &self.program,
            &format!("--volume-name={}", self.volume),
            "replica",
            &format!("--listen={}", self.replicas[node]),
            &format!("--size={}", self.shape.volume_bytes),
            "--sync-agent=true",
            "--disableRevCounter",
            &self.dir.join(&name).display().to_string(),
        ];
        let mut replica: Server = self.hosts.start(node, &self.dir, &name, &words)?;
        let address: SocketAddr = self.replicas[node];
        replica.wait_until(|| Ok(TcpStream::connect(address)?))?;
        replica.wait_until(|| Ok(TcpStream::connect((address.ip(), address.port() + SYNC_PORT_OFFSET))?))?;
        Ok(replica)
    }

    fn start_controller(&self) -> Result<Server> {
        let mut words: Vec<String> = vec![
            self.program.clone(),
            format!("--volume-name={}", self.volume),
            "controller".to_owned(),
            format!("--listen={}", self.controller),
            "--frontend=socket".to_owned(),
            "--disableRevCounter".to_owned(),
        ];
        words.extend(self.size_flags());
        words.extend((0..self.shape.replicas).map(|node| format!("--replica={}", self.url(node))));
        words.push(self.volume.clone());
        self.hosts.start(0, &self.dir, "controller", &words)
    }

    /// A command for the controller.
    fn command(&self, name: &str) -> Tool {
        Tool::new(&self.program).args([
            "--url",
            &self.controller.to_string(),
            "--volume-name",
            &self.volume,
            name,
        ])
    }

    fn size_flags(&self) -> [String; 2] {
        ["size", "current-size"].map(|flag| format!("--{flag}={}", self.shape.volume_bytes))
    }
}

impl Longhorn {
    pub(in crate::bench) fn start(hosts: Hosts, dir: &Path, shape: Shape) -> Result<Self> {
        let address = |node: usize| free_ports().map(|port| SocketAddr::new(hosts.address(node), port));
        let layout: Layout = Layout {
            dir: dir.to_owned(),
            program: program()?.display().to_string(),
            volume: format!("cairn-bench-{}", std::process::id()),
            controller: address(0)?,
            replicas: (0..=shape.replicas).map(address).collect::<Result<_>>()?,
            shape,
            hosts,
        };
        let replicas: Vec<Server> = (0..shape.replicas)
            .map(|node| layout.start_replica(node))
            .collect::<Result<_>>()?;
        let socket: PathBuf = Path::new("/var/run").join(format!("longhorn-{}.sock", layout.volume));
        let mut controller: Server = layout.start_controller()?;
        controller.wait_until(|| Client::connect(&socket))?;
        Ok(Self {
            layout,
            controller,
            replicas,
            socket,
        })
    }
}

impl Recovering for Longhorn {
    fn kill(&mut self) -> Result<()> {
        self.replicas.truncate(VICTIM);
        self.layout
            .command("rm-replica")
            .arg(self.layout.url(VICTIM))
            .ok()
            .map(drop)
    }

    fn recover(&mut self, node: usize, limit: Duration) -> Result<()> {
        self.replicas.push(self.layout.start_replica(node)?);
        let add: Tool = self
            .layout
            .command("add-replica")
            .arg("--fast-sync")
            .args(self.layout.size_flags());
        add.arg(self.layout.url(node)).timeout(limit).ok()?;
        let listed: String = self.layout.command("ls-replica").ok()?.stdout;
        ensure!(
            listed.matches(" RW ").count() == REPLICAS,
            "not all replicas are in use: {listed}"
        );
        Ok(())
    }
}

impl Snapshotting for Longhorn {
    fn snapshot(&self, name: &str) -> Result<()> {
        self.layout.command("snapshot").args(["create", name]).ok().map(drop)
    }

    fn delete_snapshot(&self, name: &str) -> Result<()> {
        self.layout.command("snapshot").args(["rm", name]).ok()?;
        let purge: Tool = self.layout.command("snapshot").args(["purge", "--skip-if-in-progress"]);
        purge.ok().map(drop)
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
