//! A node's view of the machine's devices. The kernel has one `/dev` and one `/sys/block` for all; a real node shows its own disks
//! only, and software that looks for disks must find the same here.
//!
//! So a node gets folders of its own in these places. They hold its spare disks under the names of ordinary disks, with a model and a
//! serial number, and the loop and network devices that no node owns. The machine's own disks are in neither.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, symlink};
use std::path::Path;

use anyhow::{Context, Result};
use cairn_tests::Tool;
use nix::sys::stat::{Mode, SFlag, makedev, mknod};

use super::plan::{Disk, Node, Plan};

/// Devices that programs expect on every Linux system, and those that storage and networks are made with.
const COMMON: [&str; 11] = [
    "null",
    "zero",
    "full",
    "random",
    "urandom",
    "tty",
    "console",
    "kmsg",
    "fuse",
    "loop-control",
    "net/tun",
];
/// Loop devices appear as they are needed, the lowest free number first, so a node must know more of them than there are.
const LOOPS: u64 = 256;
/// The major number of loop devices.
const LOOP_MAJOR: u64 = 7;
/// What a node's spare disks say of their make. Pools select by it.
pub(crate) const MODEL: &str = "Cairn test disk";

/// Fills the node's `/dev`, an empty folder at `dev`, from the machine's.
pub(crate) fn fill_dev(dev: &Path, plan: &Plan, node: &Node) -> Result<()> {
    for name in COMMON {
        copy_device(&Path::new("/dev").join(name), &dev.join(name))?;
    }
    let links = [
        ("fd", "/proc/self/fd"),
        ("stdin", "fd/0"),
        ("stdout", "fd/1"),
        ("stderr", "fd/2"),
        ("ptmx", "pts/ptmx"),
    ];
    for (name, target) in links {
        symlink(target, dev.join(name))?;
    }
    for name in shared(plan) {
        let machine = Path::new("/dev").join(&name);
        match name.strip_prefix("loop").and_then(|number| number.parse().ok()) {
            Some(number) => make_device(&dev.join(&name), SFlag::S_IFBLK, makedev(LOOP_MAJOR, number))?,
            None => copy_device(&machine, &dev.join(&name))?,
        }
    }
    let by_id = dev.join("disk/by-id");
    fs::create_dir_all(&by_id)?;
    for disk in &node.disks {
        copy_device(&Path::new("/dev").join(&disk.device), &dev.join(&disk.name))
            .with_context(|| format!("disk {} of {}", disk.name, node.name()))?;
        let id = format!("scsi-{}", serial(node, disk));
        symlink(format!("../../{}", disk.name), by_id.join(id))?;
    }
    Ok(())
}

/// Fills a folder that takes the place of `/sys/block` or `/sys/class/block`; `devices` leads from there to `/sys/devices`.
pub(crate) fn fill_sys(block: &Path, devices: &str, plan: &Plan, node: &Node) -> Result<()> {
    for name in shared(plan) {
        symlink(format!("{devices}/virtual/block/{name}"), block.join(name))?;
    }
    for disk in &node.disks {
        let dir = block.join(&disk.name);
        fs::create_dir_all(dir.join("device"))?;
        let real = Path::new("/sys/devices/virtual/block").join(&disk.device);
        for entry in fs::read_dir(&real).with_context(|| real.display().to_string())? {
            let name = entry?.file_name();
            // These would say that it is a loop device, or lead out of this view.
            if name == "loop" || name == "subsystem" || name == "uevent" {
                continue;
            }
            let target = format!("../{devices}/virtual/block/{}/{}", disk.device, name.display());
            symlink(target, dir.join(&name))?;
        }
        let number = fs::read_to_string(real.join("dev"))?;
        let (major, minor) = number.trim().split_once(':').context("a device without a number")?;
        let facts = format!("MAJOR={major}\nMINOR={minor}\nDEVNAME={}\nDEVTYPE=disk\n", disk.name);
        fs::write(dir.join("uevent"), facts)?;
        fs::write(dir.join("device/model"), format!("{MODEL}\n"))?;
        fs::write(dir.join("device/vendor"), "CAIRN\n")?;
        fs::write(dir.join("device/serial"), format!("{}\n", serial(node, disk)))?;
    }
    Ok(())
}

/// A serial number that no other disk of the cluster has, and that stays when the node starts again.
fn serial(node: &Node, disk: &Disk) -> String {
    format!("CAIRN-{}-{}", node.name(), disk.name)
}

/// The names of the devices that belong to no node: loop devices, whether they exist yet or not, and network block devices.
fn shared(plan: &Plan) -> BTreeSet<String> {
    let owned: BTreeSet<&str> = plan
        .nodes
        .iter()
        .flat_map(|node| node.disks.iter().map(|disk| disk.device.as_str()))
        .collect();
    let mut names: BTreeSet<String> = (0..LOOPS).map(|number| format!("loop{number}")).collect();
    let present = fs::read_dir("/sys/devices/virtual/block")
        .into_iter()
        .flatten()
        .flatten();
    names.extend(
        present
            .filter_map(|entry| entry.file_name().into_string().ok())
            .filter(|name| name.starts_with("nbd")),
    );
    names.retain(|name| !owned.contains(name.as_str()));
    names
}

/// Makes a device like one of the machine's. What this machine does not have, the node does not have either.
fn copy_device(from: &Path, to: &Path) -> Result<()> {
    let Ok(metadata) = fs::metadata(from) else {
        return Ok(());
    };
    let kind = if metadata.file_type().is_block_device() {
        SFlag::S_IFBLK
    } else {
        SFlag::S_IFCHR
    };
    make_device(to, kind, metadata.rdev())?;
    Ok(fs::set_permissions(to, metadata.permissions())?)
}

fn make_device(path: &Path, kind: SFlag, number: u64) -> Result<()> {
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent)?;
    }
    mknod(path, kind, Mode::from_bits_truncate(0o660), number)
        .with_context(|| format!("cannot make {}", path.display()))
}

/// Makes a spare disk: a file that takes space as it is written, and a loop device on it.
pub(crate) fn make_disk(file: &Path, size: u64) -> Result<String> {
    fs::File::create(file)
        .and_then(|file| file.set_len(size))
        .with_context(|| format!("cannot make {}", file.display()))?;
    let direct = ["--find", "--show", "--direct-io=on"];
    let made = Tool::new(cairn_tests::command::system("losetup"))
        .args(direct)
        .arg(file)
        .ok()?;
    let device = made
        .stdout
        .trim()
        .strip_prefix("/dev/")
        .context("losetup named no device")?;
    Ok(device.to_owned())
}
