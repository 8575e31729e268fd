//! The disks of a real node. Debian is installed once per test machine; each cluster adds Kubernetes, its images and the node's settings.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use cairn_support::apt::{self, E2FSPROGS, FDISK, MMDEBSTRAP, QEMU_SYSTEM};
use cairn_support::{caches, hex, progress};
use cairn_tests::Tool;
use sha2::{Digest as _, Sha256};

use super::{SHARE, SPARE_DISK_BYTES, SPARE_DISKS, disk, shell, virtiofsd};
use crate::cluster::plan::{CONTROL, Node, Plan};
use crate::cluster::{folder, node, settings};

/// The serial number of the system disk.
pub(super) const DISK: &str = "system";
/// In the node's folder.
pub(super) const KERNEL: &str = "vmlinuz";
pub(super) const INITRAMFS: &str = "initrd.img";

const INSTALL: &str = include_str!("install.sh");
/// The release, and its packages. The kernel is that of its backports, whose ublk devices can grow.
const SYSTEM: &str = "trixie linux-image-cloud-amd64 initramfs-tools systemd systemd-sysv udev dbus kmod iproute2 nftables \
    runc socat procps e2fsprogs lvm2 mdadm";
const PROGRAMS: [&str; 8] = [
    "containerd",
    "containerd-shim-runc-v2",
    "ctr",
    "kubelet",
    "kube-proxy",
    "ptp",
    "host-local",
    "loopback",
];
/// The first partition stays blank, like the one that Flatcar keeps for its next update.
const FORMAT: &str = r#"
    cp -L "$0/vmlinuz" "$0/initrd.img" "$2"
    truncate -s 32G "$1"
    printf 'label: gpt\nstart=1MiB,size=1GiB,name=USR-B\nstart=1025MiB,size=30GiB,name=ROOT\n' | sfdisk --quiet "$1"
    mkfs.ext4 -q -F -E offset=$((1025 << 20)),nodiscard,assume_storage_prezeroed=1 -d "$0" "$1" 30G"#;
const LIMIT: Duration = Duration::from_secs(1800);

/// Installs what a real node needs on this machine, and returns the archive of its system.
pub(crate) fn fetch() -> Result<PathBuf> {
    apt::ensure(&[E2FSPROGS, FDISK, MMDEBSTRAP, QEMU_SYSTEM])?;
    virtiofsd()?;
    let dir: PathBuf = caches()?.join("real-node");
    fs::create_dir_all(&dir)?;
    let lock: File = File::open(&dir)?;
    lock.lock()?;
    let archive: PathBuf = dir.join(hex(&Sha256::digest([INSTALL, SYSTEM].concat())[..8]) + ".tar");
    if !archive.exists() {
        let new: PathBuf = dir.join("new.tar");
        let install: Tool = Tool::new("bash").args(["-euo", "pipefail", "-c", INSTALL, "install"]);
        let install: Tool = install.arg(&new).args(SYSTEM.split(' ')).timeout(LIMIT);
        progress::during(&format!("installing for the real node: {SYSTEM}"), |_| install.ok())?;
        fs::rename(&new, &archive)?;
    }
    Ok(archive)
}

/// Writes the node's disks. `images` is the root of a containerd.
pub(crate) fn write(plan: &Plan, node: &Node, images: &Path) -> Result<()> {
    let (dir, root): (PathBuf, PathBuf) = (plan.node_dir(node), plan.node_dir(node).join("root"));
    fs::create_dir_all(&root)?;
    Tool::new("tar")
        .arg("-xf")
        .arg(fetch()?)
        .dir(&root)
        .timeout(LIMIT)
        .ok()?;
    folder::copy_images(images, &root.join("var/lib/containerd"))?;
    let programs: PathBuf = node::inside(&root, &plan.programs);
    fs::create_dir_all(&programs)?;
    for name in PROGRAMS {
        fs::copy(plan.programs.join(name), programs.join(name))?;
    }
    fs::create_dir_all(dir.join(folder::KEPT).join("var/log/pods"))?;
    for (path, text) in configuration(plan, node).into_iter().chain(units(plan, node)) {
        let path: PathBuf = root.join("etc").join(path);
        fs::create_dir_all(path.parent().context("a file in no folder")?)?;
        fs::write(&path, text)?;
    }
    let format: Tool = Tool::new("sh").args(["-ec", FORMAT]).env("PATH", "/usr/sbin:/usr/bin");
    format
        .args([&root, &disk(plan, node, DISK), &dir])
        .timeout(LIMIT)
        .ok()?;
    for name in SPARE_DISKS {
        File::create(disk(plan, node, name))?.set_len(SPARE_DISK_BYTES)?;
    }
    Ok(fs::remove_dir_all(root)?)
}

/// Files below `/etc`.
fn configuration(plan: &Plan, node: &Node) -> Vec<(String, String)> {
    let (name, address): (String, String) = (node.name(), node.address());
    let others = plan.nodes.iter().filter(|other| other.number != node.number);
    let routes: Vec<String> = others
        .map(|other| format!("[Route]\nDestination={}\nGateway={}\n", other.pods(), other.address()))
        .collect();
    let escaped = |path: &Path| path.display().to_string().replace(' ', "\\040");
    let mounts: String = format!(
        "{SHARE} {} virtiofs defaults\n{} /var/log/pods none bind\n",
        escaped(&plan.dir),
        escaped(&plan.node_dir(node).join(folder::KEPT).join("var/log/pods")),
    );
    let network: String = format!(
        "[Match]\nName=eth0\n[Network]\nAddress={address}/24\nGateway={CONTROL}\nLinkLocalAddressing=no\n{}",
        routes.concat()
    );
    let wanted: &str =
        "[Unit]\nWants=systemd-networkd.service shell.service containerd.service kubelet.service kube-proxy.service\n";
    let files: [(&str, String); 8] = [
        ("hostname", format!("{name}\n")),
        ("hosts", format!("127.0.0.1 localhost\n{address} {name}\n")),
        ("machine-id", node::machine_id(node)),
        ("resolv.conf", String::new()),
        ("fstab", mounts),
        ("sysctl.d/kubernetes.conf", "net.ipv4.ip_forward=1\n".to_owned()),
        ("systemd/network/eth0.network", network),
        ("systemd/system/multi-user.target.d/node.conf", wanted.to_owned()),
    ];
    files.map(|(path, text)| (path.to_owned(), text)).into()
}

/// The services of any node, as systemd runs them. Containers outlive containerd, as with its own unit.
fn units(plan: &Plan, node: &Node) -> Vec<(String, String)> {
    let (programs, config): (&Path, PathBuf) = (&plan.programs, settings::dir(plan, node));
    let start = |program: &str, file: &str| {
        let (program, file): (PathBuf, PathBuf) = (programs.join(program), config.join(file));
        format!("ExecStart='{}' --config '{}'", program.display(), file.display())
    };
    let name: String = node.name();
    let kubelet: String = format!(
        "{} --housekeeping-interval=1m --kubeconfig '{}' --node-ip {}",
        start("kubelet", "kubelet.json"),
        plan.kubeconfig(&name).display(),
        node.address()
    );
    let containerd: String = start("containerd", "containerd.toml") + "\nType=notify\nDelegate=yes\nKillMode=process";
    let shell: String = format!(
        "ExecStart=socat TCP-LISTEN:{},fork,reuseaddr EXEC:/bin/sh,nofork",
        shell::PORT
    );
    let services: [(&str, &str, String); 4] = [
        ("shell", "", shell),
        ("containerd", "", containerd),
        ("kubelet", "containerd.service systemd-logind.service", kubelet),
        ("kube-proxy", "", start("kube-proxy", "kube-proxy.json")),
    ];
    let unit = |(name, after, lines): (&str, &str, String)| {
        let log: PathBuf = plan.node_dir(node).join("logs").join(name).with_extension("log");
        let text: String = format!(
            "[Unit]\nAfter=network.target {after}\nRequiresMountsFor='{}' /var/log/pods\nStartLimitIntervalSec=0\n\
             [Service]\n{lines}\nRestart=always\nRestartSec=1\nStandardOutput=append:{}\n\
             Environment='PATH={}:/usr/sbin:/usr/bin' GOGC=400 GOMAXPROCS=1\n",
            plan.dir.display(),
            log.display(),
            programs.display()
        );
        (format!("systemd/system/{name}.service"), text)
    };
    services.map(unit).into()
}
