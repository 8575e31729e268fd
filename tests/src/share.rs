//! A node's mount of a shared filesystem, without the kernel's NFS client.

use std::fs::File;
use std::net::TcpStream;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use nix::sched::{CloneFlags, setns};
use serde_json::{Value, json};

use crate::Node;

/// Makes what a plugin finds of a mount after its restart: a pinned network namespace, and something at the staging path.
const STAGE: &str = r#"mkdir -p "$0" "$1" && : >"$0/network" && echo "$2" >"$0/plan.json" &&
    unshare --net="$0/network" ip link set lo up && mount -t tmpfs none "$1""#;

/// Where the node's plugin keeps all about shared filesystems.
pub fn dir(node: &Node) -> PathBuf {
    node.socket().with_file_name("shares")
}

fn mount(node: &Node, volume: &str) -> PathBuf {
    dir(node).join("clients").join(volume)
}

/// The next plugin of the node with this name takes the ext4 volume for mounted, and starts its forwarder.
pub fn stage(node: &Node, name: &str, volume: &str) -> Result<()> {
    let staging: PathBuf = node.kubelet_dir().join("staging");
    let plan: Value = json!({"staging": staging, "hostname": name, "spec": {
        "volume": volume, "filesystem": "ext4", "flags": [], "mkfs_options": "", "sector_size": "Native",
    }});
    let stage = node.run("sh").args(["-c", STAGE]);
    stage
        .args([mount(node, volume), staging])
        .arg(plan.to_string())
        .ok()
        .map(drop)
}

/// Connects where the kernel would.
pub fn connect_to_forwarder(node: &Node, volume: &str) -> Result<TcpStream> {
    connect(&node.see(&mount(node, volume).join("network")))
}

/// Connects to the NFS port of a network namespace.
pub fn connect(namespace: &Path) -> Result<TcpStream> {
    let file: File = File::open(namespace).with_context(|| namespace.display().to_string())?;
    let inside = || -> Result<TcpStream> {
        setns(file, CloneFlags::CLONE_NEWNET)?;
        Ok(TcpStream::connect("127.0.0.1:2049")?)
    };
    std::thread::scope(|scope| scope.spawn(inside).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
