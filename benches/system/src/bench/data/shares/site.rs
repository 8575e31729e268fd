//! A file server, and another node's forwarder to it, without the kernel's NFS client.

use std::fs::File;
use std::net::TcpStream;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use cairn_tests::{Binaries, Cluster, Node, debian, node, ports, share};
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};

const VOLUME: &str = "files";
const CLIENT: &str = "client";

pub(super) struct Site {
    client: Node,
    server: Node,
}

impl Site {
    /// Only the first engine's node has a plugin that can serve.
    pub(super) fn start(cluster: &Cluster, binaries: &Binaries) -> Result<Self> {
        cluster.create_volume(VOLUME, 1 << 30)?;
        let mut names: Vec<&str> = Vec::from_iter(cluster.engines.iter().map(|engine| engine.config.name.as_str()));
        names.push(CLIENT);
        let certificates: PathBuf = cluster.dir().join("certificates");
        node::certify(cluster, &names, &certificates)?;
        let mut flags: Vec<String> = vec![
            "--shared-filesystems".to_owned(),
            format!("--ganesha={}", debian::ganesha()?.display()),
            format!("--certificates={}", certificates.display()),
        ];
        let mut listeners: Vec<String> = Vec::new();
        for name in &names {
            let port: u16 = ports::free()?;
            flags.push(format!("--share-peer={name}=127.0.0.1:{port}"));
            listeners.push(format!("--share-listen=127.0.0.1:{port}"));
        }
        let mut site: Self = Self {
            client: Node::new(binaries, cluster.dir(), CLIENT, &cluster.engines[1])?,
            server: Node::new(binaries, cluster.dir(), names[0], &cluster.engines[0])?,
        };
        share::stage(&site.client, CLIENT, VOLUME)?;
        for (node, listener) in [
            (&mut site.server, listeners.first()),
            (&mut site.client, listeners.last()),
        ] {
            node.start_driver(&Vec::from_iter(flags.iter().chain(listener).map(String::as_str)))?;
        }
        Ok(site)
    }

    /// Where the kernel would connect. The file server runs for as long as there is such a connection.
    pub(super) fn connect_to_forwarder(&self) -> Result<TcpStream> {
        share::connect_to_forwarder(&self.client, VOLUME)
    }

    pub(super) fn connect_to_ganesha(&self) -> Result<TcpStream> {
        let process: u32 = self.server.file_servers().pop().context("no file server runs")?;
        share::connect(Path::new(&format!("/proc/{process}/ns/net")))
    }

    /// Drops a file from the server's page cache.
    pub(super) fn evict(&self, name: &str) -> Result<()> {
        let data: PathBuf = share::dir(&self.server)
            .join("mounts")
            .join(VOLUME)
            .join(".cairn-share/data");
        let file: File = File::open(self.server.see(&data.join(name)))?;
        Ok(posix_fadvise(file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?)
    }

    pub(super) fn logs(&self) -> String {
        self.server.log() + &self.client.log()
    }
}
