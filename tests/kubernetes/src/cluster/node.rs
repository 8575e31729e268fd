//! What the first process of a node does: it makes the node out of fresh namespaces, and keeps its services running.
//!
//! The node's root is the machine's with a layer in memory on top, so that nothing which a node or its pods do can touch the
//! machine's files. What a real node keeps on its disk lies in the node's own folder and survives a power cut.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cairn_tests::Tool;
use cairn_tests::command::system;

use super::plan::{CONTROL, Node, Plan};
use super::supervisor::{Service, supervise};
use super::{control, devices, folder, groups, settings};

/// Settings of the whole machine that a kubelet wants, and would set. They stay the machine's: the kubelet finds them as it wants them.
const WANTED: [(&str, &str); 6] = [
    ("vm/overcommit_memory", "1"),
    ("vm/panic_on_oom", "0"),
    ("kernel/panic", "10"),
    ("kernel/panic_on_oops", "1"),
    ("kernel/keys/root_maxkeys", "1000000"),
    ("kernel/keys/root_maxbytes", "25000000"),
];

/// Makes the node and runs it until it is killed.
pub(crate) fn run(plan: &Plan, node: &Node) -> Result<()> {
    let dir = plan.node_dir(node);
    // Here `/proc` is still the control plane's, whose first process has number 1.
    control::plug_in(node, "/proc/1/ns/net")?;
    connect(plan, node)?;
    let root = dir.join("root");
    make_root(plan, node, &root)?;
    enter(&root)?;
    // From here on, what pods mount is seen by the kubelet and by other pods, as on a real node.
    mount(&["--make-rshared", "/"])?;
    fs::write("/proc/sys/kernel/hostname", node.name())?;
    fs::write("/proc/sys/net/ipv4/ip_forward", "1")?;
    groups::make(&groups::name(plan, node))?;
    supervise(services(plan, node), &plan.dir.join("off"), &dir.join("logs"))
}

/// Gives the node its address and the ways to all others.
fn connect(plan: &Plan, node: &Node) -> Result<()> {
    let ip = |line: &str| Tool::new(system("ip")).args(line.split(' ')).ok();
    ip("link set lo up")?;
    ip(&format!("address add {}/24 dev eth0", node.address()))?;
    ip("link set eth0 up")?;
    ip(&format!("route add default via {CONTROL}"))?;
    for other in plan.nodes.iter().filter(|other| other.number != node.number) {
        ip(&format!("route add {} via {}", other.pods(), other.address()))?;
    }
    Ok(())
}

/// Assembles the node's root at `root`.
fn make_root(plan: &Plan, node: &Node, root: &Path) -> Result<()> {
    let dir = plan.node_dir(node);
    let memory = dir.join("memory");
    fs::create_dir_all(&memory)?;
    fs::create_dir_all(root)?;
    mount_at("tmpfs", &memory)?;
    let (upper, work) = (memory.join("upper"), memory.join("work"));
    fs::create_dir(&upper)?;
    fs::create_dir(&work)?;
    // A new folder in memory is readable by all, as `/` must be.
    let layers = format!("lowerdir=/,upperdir={},workdir={}", upper.display(), work.display());
    Tool::new("mount")
        .args(["-t", "overlay", "overlay", "-o", &layers])
        .arg(root)
        .ok()?;

    for place in ["proc", "run", "tmp", "dev"] {
        let kind = if place == "proc" { "proc" } else { "tmpfs" };
        fs::create_dir_all(root.join(place))?;
        mount_at(kind, &root.join(place))?;
    }
    fs::set_permissions(root.join("tmp"), fs::Permissions::from_mode(0o1777))?;
    // The folder of the cluster and that of its programs keep their paths, wherever they are.
    for path in [&plan.dir, &plan.programs] {
        bind(path, &inside(root, path))?;
    }
    for place in folder::PLACES {
        let own = dir.join(folder::KEPT).join(place);
        fs::create_dir_all(&own)?;
        bind(&own, &root.join(place))?;
    }
    make_devices(plan, node, root)?;
    identify(node, &dir, root)
}

/// The node's devices, and the kernel's view of them.
fn make_devices(plan: &Plan, node: &Node, root: &Path) -> Result<()> {
    let dev = root.join("dev");
    devices::fill_dev(&dev, plan, node)?;
    for (place, kind) in [("pts", "devpts"), ("shm", "tmpfs"), ("mqueue", "mqueue")] {
        fs::create_dir(dev.join(place))?;
        mount_at(kind, &dev.join(place))?;
    }
    Tool::new("mount")
        .args(["--rbind", "/sys"])
        .arg(root.join("sys"))
        .ok()?;
    for (place, devices) in [("sys/block", "../devices"), ("sys/class/block", "../../devices")] {
        let block = root.join(place);
        mount_at("tmpfs", &block)?;
        devices::fill_sys(&block, devices, plan, node)?;
    }
    Ok(())
}

/// Makes the node a machine of its own for those who ask: by an id that stays, and by one that changes with each start.
fn identify(node: &Node, dir: &Path, root: &Path) -> Result<()> {
    fs::write(root.join("etc/machine-id"), machine_id(node))?;
    let name = node.name();
    fs::write(root.join("etc/hostname"), format!("{name}\n"))?;
    fs::write(
        root.join("etc/hosts"),
        format!("127.0.0.1 localhost\n{} {name}\n", node.address()),
    )?;
    let boot = fs::read_to_string("/proc/sys/kernel/random/uuid").context("the kernel gives no random numbers")?;
    cover(dir, root, "kernel/random/boot_id", boot.trim())?;
    WANTED
        .iter()
        .try_for_each(|(setting, value)| cover(dir, root, setting, value))
}

pub(super) fn machine_id(node: &Node) -> String {
    format!("{:032x}\n", 0xca14_0000_u64 + u64::from(node.number))
}

/// Shows another value of a setting of the kernel on the node; what is written there goes nowhere.
fn cover(dir: &Path, root: &Path, setting: &str, value: &str) -> Result<()> {
    let file = dir.join("kernel").join(setting);
    fs::create_dir_all(file.parent().context("a setting in no folder")?)?;
    fs::write(&file, format!("{value}\n"))?;
    bind(&file, &root.join("proc/sys").join(setting))
}

/// Makes `root` the root of this namespace and drops the old one.
fn enter(root: &Path) -> Result<()> {
    let old = root.join("mnt");
    std::env::set_current_dir(root)?;
    nix::unistd::pivot_root(root, &old).context("cannot change the root")?;
    std::env::set_current_dir("/")?;
    Tool::new("umount").args(["--lazy", "/mnt"]).ok()?;
    Ok(())
}

fn services(plan: &Plan, node: &Node) -> Vec<Service> {
    let program = |name: &str| Service::new(name, plan.programs.join(name));
    let config = settings::dir(plan, node);
    let path = format!("{}:/usr/sbin:/usr/bin:/sbin:/bin", plan.programs.display());
    vec![
        program("containerd")
            .path("--config", config.join("containerd.toml"))
            // For its shim.
            .variable("PATH", &path),
        program("kubelet")
            .path("--config", config.join("kubelet.json"))
            .args("--housekeeping-interval=1m")
            // The node is a container, but unlike those of kind it does not see the machine's disks.
            .args("--node-labels=cairn.storage/own-devices=true")
            .path("--kubeconfig", plan.kubeconfig(&node.name()))
            .args(&format!(
                "--hostname-override {} --node-ip {}",
                node.name(),
                node.address()
            ))
            .variable("PATH", &path)
            .needs("/run/containerd/containerd.sock"),
        program("kube-proxy")
            .path("--config", config.join("kube-proxy.json"))
            .args(&format!("--hostname-override {}", node.name()))
            .variable("PATH", &path),
    ]
}

/// Where an absolute path is below another root.
pub(super) fn inside(root: &Path, path: &Path) -> PathBuf {
    root.join(path.strip_prefix("/").unwrap_or(path))
}

fn mount(args: &[&str]) -> Result<()> {
    Tool::new("mount").args(args).ok()?;
    Ok(())
}

fn mount_at(kind: &str, place: &Path) -> Result<()> {
    Tool::new("mount").args(["-t", kind, kind]).arg(place).ok()?;
    Ok(())
}

/// Shows a folder or a file at another place, which is made if need be.
fn bind(from: &Path, to: &Path) -> Result<()> {
    if from.is_dir() {
        fs::create_dir_all(to)?;
    }
    Tool::new("mount").arg("--bind").arg(from).arg(to).ok()?;
    Ok(())
}
