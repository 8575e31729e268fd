//! Finds the processes that have a block device open.
//!
//! The kernel tells only of exclusive openers. KubeVirt gives a guest a device node of its own, so descriptors are compared by the device's
//! numbers, not by a path.

use std::fs;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, FileType, StatxFlags, statx};

use crate::{loops, mounts};

/// A process that has the device open, or a loop device on it, as `NAME (PID)`. Those in `ignored` do not count.
pub(crate) fn any(device: &Path, ignored: &[u32]) -> Option<String> {
    let over = loops::all(Path::new("/sys/block")).filter(|(_, backing)| backing == device);
    let paths = over.filter_map(|(dir, _)| Some(Path::new("/dev").join(dir.file_name()?)));
    let numbers: Vec<(u64, u64)> = paths
        .chain([device.to_owned()])
        .filter_map(|path| mounts::device_numbers(&path).ok())
        .collect();
    fs::read_dir("/proc").ok()?.flatten().find_map(|process| {
        let (id, dir): (u32, PathBuf) = (process.file_name().to_str()?.parse().ok()?, process.path());
        let mut descriptors = fs::read_dir(dir.join("fd")).ok()?.flatten();
        let is_open: bool = !ignored.contains(&id)
            && descriptors.any(|descriptor| block_device(&descriptor.path()).is_some_and(|own| numbers.contains(&own)));
        let name = || fs::read_to_string(dir.join("comm")).unwrap_or_default();
        is_open.then(|| format!("{} ({id})", name().trim().escape_debug()))
    })
}

/// Uses cached attributes only, because the file may be on a mount that hangs.
fn block_device(descriptor: &Path) -> Option<(u64, u64)> {
    let found: rustix::fs::Statx = statx(CWD, descriptor, AtFlags::STATX_DONT_SYNC, StatxFlags::TYPE).ok()?;
    (FileType::from_raw_mode(found.stx_mode.into()) == FileType::BlockDevice)
        .then(|| (found.stx_rdev_major.into(), found.stx_rdev_minor.into()))
}
