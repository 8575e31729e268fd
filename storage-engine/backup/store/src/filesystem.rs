//! Classifies a directory's filesystem by whether backups on it survive a restart or the loss of this machine.

use std::path::Path;

use cairn_api::directory::VOLATILE;
use cairn_backup_core::{Error, Result};

/// Filesystems whose data outlives this machine, by the magic numbers of `statfs(2)`. FUSE is not among them: it may be anything.
const REMOTE: [u32; 9] = [
    0x6969,      // NFS
    0xFF53_4D42, // CIFS
    0xFE53_4D42, // SMB2
    0x00C3_6400, // CephFS
    0x0BD0_0BD0, // Lustre
    0x4750_4653, // GPFS
    0x1983_0326, // BeeGFS
    0x0116_1970, // GFS2
    0x7461_636F, // OCFS2
];

/// The kind of filesystem that a directory is on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Filesystem {
    /// In memory or in a container's own filesystem. The text says which.
    Volatile(&'static str),
    /// Perhaps on a disk of this machine.
    Local,
    /// On a file server or on shared storage.
    Remote,
}

impl Filesystem {
    /// The filesystem that a path is on, or would be created on.
    pub fn of(path: &Path) -> Self {
        path.ancestors().find_map(magic).map_or(Self::Local, Self::with_magic)
    }

    fn with_magic(magic: u32) -> Self {
        match VOLATILE.iter().find(|own| own.0 == magic) {
            Some(&(_, what)) => Self::Volatile(what),
            None if REMOTE.contains(&magic) => Self::Remote,
            None => Self::Local,
        }
    }

    /// Refuses a directory on a volatile filesystem.
    pub fn require_lasting(path: &Path) -> Result<()> {
        match Self::of(path) {
            Self::Volatile(what) => Err(Error::Invalid(format!(
                "{} cannot hold backups, since it is on {what}: mount a file server there, or use a bucket",
                path.display()
            ))),
            Self::Local | Self::Remote => Ok(()),
        }
    }
}

/// The filesystem's magic number. It has 32 bits, but its type differs between targets.
#[cfg(target_os = "linux")]
fn magic(path: &Path) -> Option<u32> {
    u32::try_from(i128::from(rustix::fs::statfs(path).ok()?.f_type) & 0xFFFF_FFFF).ok()
}

#[cfg(not(target_os = "linux"))]
const fn magic(_path: &Path) -> Option<u32> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_known_file_server_counts_as_remote() {
        let [nfs, ext4, fuse, tmpfs] = [0x6969, 0xEF53, 0x6573_5546, 0x0102_1994].map(Filesystem::with_magic);
        assert_eq!(
            [nfs, ext4, fuse],
            [Filesystem::Remote, Filesystem::Local, Filesystem::Local]
        );
        assert!(matches!(tmpfs, Filesystem::Volatile(_)));
    }
}
