//! The udev symlinks of devices, and which of them is stable when the kernel renumbers devices.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use cairn_client::sysfs::names;

/// Folders below `/dev` with names that udev makes, the best first. Only those in the first belong to the device itself; the
/// others change with what is on it, or with its place.
const FOLDERS: [&str; 5] = [
    "disk/by-id",
    "disk/by-path",
    "disk/by-partuuid",
    "disk/by-uuid",
    "mapper",
];
/// Names by id that say nothing to people: one without such a beginning is preferred.
const DULL: [&str; 6] = ["wwn-", "nvme-eui.", "nvme-nvme.", "scsi-3", "dm-uuid-", "lvm-pv-uuid-"];

/// The other names of each device, by the place that they lead to.
pub(super) struct Links(BTreeMap<PathBuf, Vec<PathBuf>>);

impl Links {
    /// Follows all links below `dev`.
    pub(super) fn read(dev: &Path) -> Self {
        let mut links: BTreeMap<PathBuf, Vec<PathBuf>> = BTreeMap::new();
        for folder in FOLDERS {
            let folder = dev.join(folder);
            for name in names(&folder) {
                let link = folder.join(name);
                if let Ok(device) = link.canonicalize() {
                    links.entry(device).or_default().push(link);
                }
            }
        }
        Self(links)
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
        .filter(|link| link.parent().is_some_and(|folder| folder.ends_with(FOLDERS[0])));
    by_id.min_by_key(|link| {
        let name = link.file_name().unwrap_or_default().to_string_lossy();
        (
            DULL.iter().any(|dull| name.starts_with(dull)),
            name.len(),
            name.into_owned(),
        )
    })
}
