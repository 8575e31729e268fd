//! Decides whether a device may become a disk, and gives a readable reason if not.

use std::fs::OpenOptions;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use cairn_api::ids::DiskId;
use cairn_api::units::ByteSize;
use cairn_client::sysfs::{KernelDevice, Places, names, text, unescape};
use cairn_format::superblock::DEVICE_BYTES_MIN;

use crate::disks::{DiskBackend, DiskLabel};
use crate::identity::Identity;

/// This engine's identity and disks, to tell its own disks from those of others.
#[derive(Clone, Debug)]
pub(crate) struct Own {
    pub identity: Identity,
    /// The id and pool of each of the engine's disks.
    pub disks: Vec<(DiskId, String)>,
}

/// The result of checking a device.
#[derive(Default)]
pub(super) struct DeviceCheck {
    pub label: Option<DiskLabel>,
    pub problem: Option<String>,
}

impl DeviceCheck {
    pub(super) fn refuse(problem: impl Into<String>) -> Self {
        Self {
            label: None,
            problem: Some(problem.into()),
        }
    }
}

/// Checks whether the device at `node` may become a disk. The checks that need no read come first.
pub(super) fn judge(
    places: &Places,
    backend: &dyn DiskBackend,
    own: &Own,
    known: &KernelDevice,
    node: &Path,
) -> DeviceCheck {
    if !node.exists() {
        return DeviceCheck::refuse(format!("has no device node {} here", node.display()));
    }
    if !known.partitions.is_empty() {
        return DeviceCheck::refuse(format!("is partitioned: {}", known.partitions.join(", ")));
    }
    // The superblock is checked before the device's users, because an engine has its own disks open.
    let label = match backend.peek(node) {
        Ok(label) => label,
        Err(error) => return DeviceCheck::refuse(format!("cannot be read: {error}")),
    };
    if let Some(label) = label {
        let problem = whose(own, &label).or_else(|| in_use(places, known, node));
        return DeviceCheck {
            label: Some(label),
            problem,
        };
    }
    if let Some(problem) = in_use(places, known, node) {
        return DeviceCheck::refuse(problem);
    }
    if known.size_bytes < DEVICE_BYTES_MIN {
        let (size, least) = (ByteSize(known.size_bytes), ByteSize(DEVICE_BYTES_MIN));
        return DeviceCheck::refuse(format!("is too small: {size}, and the least is {least}"));
    }
    match backend.recognise(node) {
        Ok(None) => DeviceCheck::default(),
        Ok(Some(found)) => DeviceCheck::refuse(format!("holds {found}")),
        Err(error) => DeviceCheck::refuse(format!("cannot be read: {error}")),
    }
}

/// Describes the owner of a Cairn disk. `None` if this engine may take it.
pub(crate) fn whose(own: &Own, label: &DiskLabel) -> Option<String> {
    if let Some((_, pool)) = own.disks.iter().find(|(disk, _)| *disk == label.disk) {
        return Some(format!("is a disk of this node in pool {pool}"));
    }
    if label.cluster.is_nil() {
        return None;
    }
    Some(if Some(label.cluster) != own.identity.cluster {
        format!("is a disk of another cluster ({})", label.cluster)
    } else if label.node != own.identity.node {
        format!("is a disk of another node of this cluster ({})", label.node)
    } else {
        // The disk was this engine's and is not configured any more, so it may be added again.
        return None;
    })
}

/// Describes what uses the device, if anything does.
fn in_use(places: &Places, known: &KernelDevice, node: &Path) -> Option<String> {
    if known.read_only {
        return Some("is read-only".to_owned());
    }
    if let Some(mounted) = mounted(places, &known.number) {
        return Some(mounted);
    }
    if is_swap(places, node) {
        return Some("is used as swap space".to_owned());
    }
    if let Some(holder) = names(&known.folder.join("holders")).first() {
        let name = text(&places.sys.join("block").join(holder).join("dm/name"));
        let name = if name.is_empty() {
            String::new()
        } else {
            format!(" ({name})")
        };
        return Some(format!("is held by {holder}{name}"));
    }
    if let Some(upper) = &known.loop_on_it {
        return Some(format!("is used through {upper}"));
    }
    // An exclusive open fails while the device is mounted, in an array, or held by another program. It is read-only,
    // because closing a writable descriptor makes udev probe the device again.
    let opened = OpenOptions::new()
        .read(true)
        .custom_flags(nix::libc::O_EXCL | nix::libc::O_CLOEXEC)
        .open(node);
    match opened {
        Ok(file) => match file.try_lock_shared() {
            Ok(()) => None,
            Err(_) => Some("is in use by another program".to_owned()),
        },
        Err(error) if error.raw_os_error() == Some(nix::libc::EBUSY) => Some("is in use by another program".to_owned()),
        Err(error) => Some(format!("cannot be opened: {error}")),
    }
}

/// Another partition of the same disk that is mounted or has a holder, such as the dm-verity root of an immutable OS.
pub(super) fn system_partition(places: &Places, known: &KernelDevice) -> Option<String> {
    let is_used = |(number, folder): &&(String, PathBuf)| {
        mounted(places, number).is_some() || !names(&folder.join("holders")).is_empty()
    };
    let (_, folder) = known.siblings.iter().find(is_used)?;
    Some(folder.file_name()?.display().to_string())
}

/// Describes where a device is mounted, by the mount table of PID 1 if that is readable, and by this process's. A
/// container's bind mounts are reported without their paths, which mean nothing on the node.
fn mounted(places: &Places, number: &str) -> Option<String> {
    let tables = ["1/mountinfo", "self/mountinfo"].map(|table| text(&places.proc.join(table)));
    let mounts = tables.iter().flat_map(|table| table.lines()).filter_map(|line| {
        let mut fields = line.split(' ').skip(2);
        (fields.next()? == number).then(|| fields.next().zip(fields.next()))?
    });
    Some(match mounts.min_by_key(|(root, _)| *root != "/")? {
        ("/", place) => format!("is mounted at {}", unescape(place).display()),
        _ => "is mounted".to_owned(),
    })
}

fn is_swap(places: &Places, node: &Path) -> bool {
    let table = text(&places.proc.join("swaps"));
    let mut areas = table.lines().skip(1).filter_map(|line| line.split_whitespace().next());
    areas.any(|area| Path::new(area) == node || Path::new(area).canonicalize().is_ok_and(|area| area == node))
}
