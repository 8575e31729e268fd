//! What an engine's own mounts reveal of its node. In a pod, they are bind mounts of the node's directories, at the same paths.

use std::path::{Path, PathBuf};

use cairn_client::sysfs::{Places, text, unescape};

/// The text of `/proc/self/mountinfo`, see `proc_pid_mountinfo(5)`.
pub(crate) struct MountTable(String);

struct Entry<'a> {
    device: &'a str,
    /// The directory of the filesystem that is mounted.
    root: PathBuf,
    point: PathBuf,
    kind: &'a str,
}

impl MountTable {
    pub(crate) fn read() -> Self {
        Self(text(&Places::default().proc.join("self/mountinfo")))
    }

    /// The mount that a canonical path is on. Of several at one mount point, the last hides the others.
    fn of(&self, path: &Path) -> Option<Entry<'_>> {
        let entries = self.0.lines().filter_map(|line| {
            let mut fields = line.split(' ').skip(2);
            Some(Entry {
                device: fields.next()?,
                root: unescape(fields.next()?),
                point: unescape(fields.next()?),
                kind: fields.skip_while(|field| *field != "-").nth(1)?,
            })
        });
        entries
            .filter(|entry| path.starts_with(&entry.point))
            .max_by_key(|entry| entry.point.as_os_str().len())
    }

    /// Whether the node is a container, and so may see disks that are its host's. A machine's `/dev` is the kernel's, and a container's
    /// is a copy.
    pub(crate) fn is_in_container(&self) -> bool {
        self.of(Path::new("/dev")).is_some_and(|entry| entry.kind != "devtmpfs")
    }

    /// Whether a directory is on the node's root filesystem, or on the one with the engine's state, which is `/var` on immutable systems.
    ///
    /// Only the root filesystem has a directory under the node's own path for it, perhaps below a subvolume.
    pub(crate) fn is_on_root_filesystem(&self, directory: &Path, data_dir: &Path) -> bool {
        let Some(entry) = self.of(directory) else { return true };
        let point: PathBuf = entry.point.components().skip(1).collect();
        entry.root.ends_with(point) || self.of(data_dir).is_some_and(|state| state.device == entry.device)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(mounts: &[&str]) -> MountTable {
        let line = |mount: &&str| {
            let (place, kind) = mount.rsplit_once(' ').unwrap();
            format!("30 1 {place} rw shared:1 - {kind} source rw\n")
        };
        MountTable(mounts.iter().map(line).collect())
    }

    #[test]
    fn a_directory_is_on_the_root_filesystem_until_its_own_is_mounted() {
        let pod = ["0:50 / / overlay", "8:2 /lib/cairn /var/lib/cairn xfs"];
        for (directory, mounts, expected) in [
            ("/data", &["8:1 /data /data ext4"][..], true),
            ("/data", &["0:31 /@/data /data btrfs"], true),
            ("/data", &["8:1 /data /data ext4", "8:16 / /data xfs"], false),
            ("/data/data", &["8:16 / /data xfs"], false),
            ("/mnt/a/cairn", &["8:1 /mnt /mnt ext4", "8:16 / /mnt/b xfs"], true),
            ("/mnt/b/cairn", &["8:1 /mnt /mnt ext4", "8:16 / /mnt/b xfs"], false),
            ("/var/mnt/a", &["8:2 /mnt /var/mnt xfs"], true),
            ("/srv", &[], true),
            ("/mnt/my disk", &["8:16 / /mnt/my\\040disk xfs"], false),
            ("/mnt/a\\040b", &["8:16 / /mnt/a\\134040b xfs"], false),
            ("/my data", &["8:1 /my\\040data /my\\040data ext4"], true),
        ] {
            let table = table(&[&pod[..], mounts].concat());
            let found = table.is_on_root_filesystem(Path::new(directory), Path::new("/var/lib/cairn"));
            assert_eq!(found, expected, "{directory} in {mounts:?}");
        }
    }

    #[test]
    fn only_a_machine_has_the_kernel_s_dev() {
        assert!(!table(&["0:60 / /dev tmpfs", "0:5 / /dev devtmpfs", "0:25 / /dev/shm tmpfs"]).is_in_container());
        assert!(table(&["0:60 / /dev tmpfs"]).is_in_container());
    }
}
