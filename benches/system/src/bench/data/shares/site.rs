//! A file server, and another node's forwarder to it, without the kernel's NFS client.

use std::fs::File;
use std::net::TcpStream;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use cairn_tests::{Binaries, Cluster, Node, debian, node, ports};
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use nix::sched::{CloneFlags, setns};
use serde_json::{Value, json};

const VOLUME: &str = "files";
const CLIENT: &str = "client";
/// Makes what a plugin finds of a mount after its restart: a pinned network namespace, and something at the staging path.
const STAGE: &str = r#"mkdir -p "$0" "$1" && : >"$0/network" && echo "$2" >"$0/plan.json" &&
    unshare --net="$0/network" ip link set lo up && mount -t tmpfs none "$1""#;

pub(super) struct Site {
    client: Node,
    server: Node,
}

fn shares(node: &Node) -> PathBuf {
    node.socket().with_file_name("shares")
}

/// Connects to the NFS port of a network namespace.
fn connect(namespace: &Path) -> Result<TcpStream> {
    let file: File = File::open(namespace).with_context(|| namespace.display().to_string())?;
    let inside = || -> Result<TcpStream> {
        setns(file, CloneFlags::CLONE_NEWNET)?;
        Ok(TcpStream::connect("127.0.0.1:2049")?)
    };
    std::thread::scope(|scope| scope.spawn(inside).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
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
        let staging: PathBuf = site.client.kubelet_dir().join("staging");
        let plan: Value = json!({"staging": staging, "hostname": CLIENT, "spec": {
            "volume": VOLUME, "filesystem": "ext4", "flags": [], "mkfs_options": "", "sector_size": "Native",
        }});
        let stage = site.client.run("sh").args(["-c", STAGE]);
        stage.args([site.mount(), staging]).arg(plan.to_string()).ok()?;
        for (node, listener) in [
            (&mut site.server, listeners.first()),
            (&mut site.client, listeners.last()),
        ] {
            node.start_driver(&Vec::from_iter(flags.iter().chain(listener).map(String::as_str)))?;
        }
        Ok(site)
    }

    fn mount(&self) -> PathBuf {
        shares(&self.client).join("clients").join(VOLUME)
    }

    /// Where the kernel would connect. The file server runs for as long as there is such a connection.
    pub(super) fn connect_to_forwarder(&self) -> Result<TcpStream> {
        connect(&self.client.see(&self.mount().join("network")))
    }

    pub(super) fn connect_to_ganesha(&self) -> Result<TcpStream> {
        let process: u32 = self.server.file_servers().pop().context("no file server runs")?;
        connect(Path::new(&format!("/proc/{process}/ns/net")))
    }

    /// Drops a file from the server's page cache.
    pub(super) fn evict(&self, name: &str) -> Result<()> {
        let data: PathBuf = shares(&self.server)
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
