//! The symlinks of devices, and which of them is stable when the kernel renumbers devices.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// The directory of links that identify the device itself. Other links change with its content or its slot.
const BY_ID: &str = "disk/by-id";
/// Directories below `/dev` whose links are ignored. Labels are not unique, and anyone who writes to a device can
/// choose them. Any process can write to `shm`. The others only have numbers.
const SKIPPED: [&str; 7] = [
    "disk/by-label",
    "disk/by-partlabel",
    "shm",
    "block",
    "char",
    "disk/by-diskseq",
    "pts",
];
/// How deep links are searched for below `/dev`: enough for ZFS volumes in nested datasets.
const DEPTH_MAX: usize = 8;
/// Prefixes of `by-id` names that are not human-readable. Other names are preferred.
const OPAQUE: [&str; 6] = ["wwn-", "nvme-eui.", "nvme-nvme.", "scsi-3", "dm-uuid-", "lvm-pv-uuid-"];

/// The symlinks of each device, by the path of its node.
pub(super) struct Links(BTreeMap<PathBuf, Vec<PathBuf>>);

impl Links {
    /// Follows all links below `dev`, whatever has made them: udev, LVM, mdadm or a cloud's rules.
    pub(super) fn read(dev: &Path) -> Self {
        let mut links = Self(BTreeMap::new());
        links.add(dev, Path::new(""));
        links.0.values_mut().for_each(|names| names.sort());
        links
    }

    fn add(&mut self, dev: &Path, folder: &Path) {
        if SKIPPED.iter().any(|skipped| folder == Path::new(skipped)) || folder.iter().count() > DEPTH_MAX {
            return;
        }
        for entry in fs::read_dir(dev.join(folder)).into_iter().flatten().flatten() {
            let Ok(kind) = entry.file_type() else { continue };
            if kind.is_dir() {
                self.add(dev, &folder.join(entry.file_name()));
            } else if kind.is_symlink()
                && let Ok(device) = entry.path().canonicalize()
            {
                self.0.entry(device).or_default().push(entry.path());
            }
        }
    }

    /// The symlinks that lead to the device at `node`.
    pub(super) fn of(&self, node: &Path) -> Vec<PathBuf> {
        let node = node.canonicalize().unwrap_or_else(|_| node.to_owned());
        self.0.get(&node).cloned().unwrap_or_default()
    }
}

/// The most readable `by-id` link, which stays the same across reboots.
pub(super) fn lasting(links: &[PathBuf]) -> Option<&PathBuf> {
    let by_id = links
        .iter()
        .filter(|link| link.parent().is_some_and(|folder| folder.ends_with(BY_ID)));
    by_id.min_by_key(|link| {
        let name = link.file_name().unwrap_or_default().to_string_lossy();
        (
            OPAQUE.iter().any(|prefix| name.starts_with(prefix)),
            name.len(),
            name.into_owned(),
        )
    })
}
