//! The symlinks of devices, and which of them is stable when the kernel renumbers devices.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// The folder of the names that belong to the device itself. Others change with what is on it, or with its place.
const BY_ID: &str = "disk/by-id";
/// Folders whose links are no names of a device. Labels are not unique, and whoever writes to any device can choose them. Any process
/// can write to `shm`. The others only have numbers.
const SKIPPED: [&str; 7] = [
    "disk/by-label",
    "disk/by-partlabel",
    "shm",
    "block",
    "char",
    "disk/by-diskseq",
    "pts",
];
/// Enough for ZFS volumes in nested datasets.
const DEPTH_MAX: usize = 8;
/// Names by id that say nothing to people: one without such a beginning is preferred.
const DULL: [&str; 6] = ["wwn-", "nvme-eui.", "nvme-nvme.", "scsi-3", "dm-uuid-", "lvm-pv-uuid-"];

/// The other names of each device, by the place that they lead to.
pub(super) struct Links(BTreeMap<PathBuf, Vec<PathBuf>>);

impl Links {
    /// Follows all links below `dev`, whatever has made them: udev, LVM, mdadm or a cloud's rules.
    pub(super) fn read(dev: &Path) -> Self {
        let mut links: Self = Self(BTreeMap::new());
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

    /// The other names of the device at `node`.
    pub(super) fn of(&self, node: &Path) -> Vec<PathBuf> {
        let node = node.canonicalize().unwrap_or_else(|_| node.to_owned());
        self.0.get(&node).cloned().unwrap_or_default()
    }
}

/// The name by which to remember a device: the best one by id.
pub(super) fn lasting(links: &[PathBuf]) -> Option<&PathBuf> {
    let by_id = links
        .iter()
        .filter(|link| link.parent().is_some_and(|folder| folder.ends_with(BY_ID)));
    by_id.min_by_key(|link| {
        let name = link.file_name().unwrap_or_default().to_string_lossy();
        (
            DULL.iter().any(|dull| name.starts_with(dull)),
            name.len(),
            name.into_owned(),
        )
    })
}
