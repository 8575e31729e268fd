//! A real node: a virtual machine with Debian's kernel, systemd, udev, cgroup v2 and a partitioned system disk.
//!
//! Its first process is that of any node, in the same network. Instead of a kubelet it runs QEMU, so the same faults apply: a power cut
//! kills QEMU, and with it the node's page cache. Writes that have reached its disks stay, flushed or not.
//! The guest sees the cluster's folder through virtiofs. Its services and pods log there,
//! so that their last lines outlive a power cut.

pub(crate) mod shell;
pub(super) mod system;

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cairn_tests::Tool;
use cairn_tests::command::system;

use super::control;
use super::plan::{Node, Plan};
use super::supervisor::{Service, supervise};

/// The serial numbers of its blank disks, which udev links as `/dev/disk/by-id/virtio-SERIAL`.
pub(crate) const SPARE_DISKS: [&str; 5] = ["spare", "md1", "md2", "lvm1", "lvm2"];
pub(crate) const SPARE_DISK_BYTES: u64 = 1 << 30;
/// What the guest mounts the cluster's folder by.
const SHARE: &str = "cluster";
/// Debian 12 has it in QEMU's package, and later releases in one of its own.
const VIRTIOFSD: [&str; 2] = ["/usr/lib/qemu/virtiofsd", "/usr/libexec/virtiofsd"];
/// All but the first line spare an emulated CPU some work.
const KERNEL_FLAGS: &str = "root=PARTLABEL=ROOT rw console=ttyS0 loglevel=6 panic=1 net.ifnames=0 \
    norandmaps mitigations=off init_on_alloc=0 cryptomgr.notests audit=0 nowatchdog psi=0 randomize_kstack_offset=off hardened_usercopy=off \
    systemd.mask=serial-getty@ttyS0.service systemd.mask=getty.target systemd.mask=timers.target systemd.mask=e2scrub_reap.service";

/// The server of virtiofs.
pub(super) fn virtiofsd() -> Result<&'static Path> {
    let found: Option<&Path> = VIRTIOFSD.into_iter().map(Path::new).find(|path| path.exists());
    found.context("there is no virtiofsd: install the package of that name")
}

fn disk(plan: &Plan, node: &Node, name: &str) -> PathBuf {
    plan.node_dir(node).join("disks").join(name)
}

/// All that the guest has printed, in all its boots.
pub(crate) fn console(plan: &Plan, node: &Node) -> Result<String> {
    let bytes: Vec<u8> = fs::read(plan.node_dir(node).join("logs/qemu.log"))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Starts the machine, and runs until it is killed.
pub(super) fn run(plan: &Plan, node: &Node) -> Result<()> {
    control::plug_in(node, "/proc/1/ns/net")?;
    for line in [
        "link add switch type bridge",
        "tuntap add guest mode tap",
        "link set guest master switch up",
        "link set eth0 master switch up",
        "link set switch up",
    ] {
        Tool::new(system("ip")).args(line.split(' ')).ok()?;
    }
    Tool::new("mount").args(["-t", "proc", "proc", "/proc"]).ok()?;
    // It holds the guest's memory, which virtiofsd must share. Huge pages make emulation much faster.
    let memory = |options: &str| {
        Tool::new("mount")
            .args(["-t", "tmpfs", "-o", options, "tmpfs", "/run"])
            .ok()
    };
    memory("size=7G,huge=always").or_else(|_| memory("size=7G"))?;
    let logs: PathBuf = plan.node_dir(node).join("logs");
    fs::create_dir_all(&logs)?;
    let files: Service = Service::new("virtiofsd", virtiofsd()?)
        .args("--socket-path=/run/virtiofs")
        .path("-o", format!("source={}", plan.dir.display()));
    supervise(vec![files, qemu(plan, node)?], &plan.dir.join("off"), &logs)
}

/// Without the CPU's support, `/dev/kvm` is that of PVM, which is made for guest kernels of its own.
fn has_hardware_kvm() -> bool {
    let cpu: String = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let has_extension: bool = cpu.split_whitespace().any(|flag| matches!(flag, "vmx" | "svm"));
    has_extension && File::options().write(true).open("/dev/kvm").is_ok()
}

/// Its log is the guest's console.
fn qemu(plan: &Plan, node: &Node) -> Result<Service> {
    let dir: PathBuf = plan.node_dir(node);
    let accelerator: &str = match has_hardware_kvm() {
        true => "-accel kvm -cpu host",
        false => {
            "-accel tcg,thread=multi,tb-size=1024 -cpu max,erms=off,la57=off,svm=off,avx=off,avx2=off,smap=off,pku=off"
        }
    };
    // Its two threads stand for a whole node, among the many of the others.
    let mut qemu: Service = Service::new("qemu", "nice")
        .args("-n -10 qemu-system-x86_64")
        .args(accelerator)
        .args("-smp 2 -m 6G -object memory-backend-file,id=memory,mem-path=/run,size=6G,share=on,align=2M")
        .args("-machine memory-backend=memory")
        .variable("GLIBC_TUNABLES", "glibc.malloc.hugetlb=1")
        .args("-display none -nodefaults -no-shutdown -serial stdio -device virtio-rng-pci")
        .args("-netdev tap,id=net,ifname=guest,script=no,downscript=no -device virtio-net-pci,netdev=net,romfile=")
        .args(&format!(
            "-chardev socket,id=files,path=/run/virtiofs -device vhost-user-fs-pci,chardev=files,tag={SHARE}"
        ))
        .path("-kernel", dir.join(system::KERNEL))
        .path("-initrd", dir.join(system::INITRAMFS))
        .path("-append", KERNEL_FLAGS)
        .needs("/run/virtiofs");
    for name in [system::DISK].into_iter().chain(SPARE_DISKS) {
        let path: PathBuf = disk(plan, node, name);
        let path: String = path.to_str().context("the path is not UTF-8")?.replace(',', ",,");
        // A killed QEMU leaves the host's cache, so a flush of it would only cost time.
        qemu = qemu
            .path(
                "-drive",
                format!("if=none,id={name},format=raw,cache=unsafe,file={path}"),
            )
            .args(&format!("-device virtio-blk-pci,drive={name},serial={name}"));
    }
    Ok(qemu)
}
