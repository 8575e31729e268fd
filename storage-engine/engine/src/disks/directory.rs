//! The filesystem side of a disk in a directory: which filesystems are suitable, the check of free space, and the
//! creation of the file.
//!
//! All of the file is allocated at once, so other users of the filesystem cannot take its space later, and the reserve needs checking
//! only when it is created or enlarged. It gets its name only when it is formatted, so a crash leaves no half of a disk.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use cairn_api::directory::{Amount, VOLATILE};
use cairn_api::units::ByteSize;
use cairn_reactor::disk::{self, FormatOptions};
use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use nix::sys::statfs::statfs;
use nix::sys::statvfs::{Statvfs, statvfs};
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

/// Local filesystems that keep what was flushed, by the magic numbers of `statfs(2)`.
const DURABLE: [(u32, &str); 6] = [
    (0xEF53, "ext4"),
    (0x5846_5342, "XFS"),
    (0x9123_683E, "btrfs"),
    (0x2FC1_2FC1, "ZFS"),
    (0xF2F5_2010, "F2FS"),
    (0xCA45_1A4E, "bcachefs"),
];
/// Unsuitable filesystems that users commonly try, each with its explanation.
const REFUSED: [(u32, &str); 2] = [
    (0x6969, "NFS, which is not this node's own storage"),
    (0x6573_5546, "FUSE, which may ignore flushes"),
];

/// Why a directory cannot hold a disk. Each message follows the directory's name.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum Unsuitable {
    #[error("cannot be examined: {0}")]
    Unreadable(Errno),
    #[error("is on {0}. Choose a directory on one of {durable}", durable = DURABLE.map(|(_, name)| name).join(", "))]
    Filesystem(String),
    #[error(
        "has no room for a disk of {wanted}: {free} of its filesystem's {size} are free, and the reserve is {reserve}, so \
         at most {fitting} fit. Lower the size or the reserve, or free up space"
    )]
    NoSpace {
        wanted: ByteSize,
        size: ByteSize,
        free: ByteSize,
        reserve: Amount,
        fitting: ByteSize,
    },
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Space {
    pub(crate) size_bytes: u64,
    /// Without the space that is reserved for root, as the kubelet counts it.
    free_bytes: u64,
}

impl Space {
    pub(crate) fn of(path: &Path) -> io::Result<Self> {
        let status: Statvfs = statvfs(path)?;
        Ok(Self {
            size_bytes: status.blocks() * status.fragment_size(),
            free_bytes: status.blocks_available() * status.fragment_size(),
        })
    }

    /// Refuses a file of `wanted_bytes` that would leave less than the reserve. It has `allocated_bytes` already.
    pub(crate) fn check(self, wanted_bytes: u64, allocated_bytes: u64, reserve: Amount) -> Result<(), Unsuitable> {
        let reserve_bytes: u64 = reserve.of(self.size_bytes).max(disk::SPARE_BYTES);
        let fitting_bytes: u64 = allocated_bytes + self.free_bytes.saturating_sub(reserve_bytes);
        if wanted_bytes <= fitting_bytes {
            return Ok(());
        }
        let [wanted, size, free, fitting] =
            [wanted_bytes, self.size_bytes, self.free_bytes, fitting_bytes].map(ByteSize);
        Err(Unsuitable::NoSpace {
            wanted,
            size,
            free,
            reserve,
            fitting,
        })
    }
}

/// Refuses a path on a filesystem that cannot hold a disk.
pub(crate) fn check_filesystem(path: &Path) -> Result<(), Unsuitable> {
    let status = statfs(path).map_err(Unsuitable::Unreadable)?;
    #[allow(
        clippy::cast_possible_truncation,
        clippy::unnecessary_cast,
        reason = "32 bits, in a type that differs between targets"
    )]
    let magic: u32 = status.filesystem_type().0 as u32;
    let name_in = |known: &[(u32, &str)]| known.iter().find(|own| own.0 == magic).map(|own| own.1.to_owned());
    if name_in(&DURABLE).is_some() {
        return Ok(());
    }
    let found: String = name_in(&VOLATILE)
        .or_else(|| name_in(&REFUSED))
        .unwrap_or_else(|| format!("a filesystem of type {magic:#x}"));
    Err(Unsuitable::Filesystem(found))
}

/// One mount of a filesystem. A bind mount has the device of its source, and the kernel reuses the ids of mounts, so it takes both.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Mount {
    device: (u32, u32),
    id: u64,
}

impl Mount {
    /// The mount that a path is on, or would be on if it existed.
    pub(crate) fn of(path: &Path) -> Option<Self> {
        let examine = |path: &Path| statx(CWD, path, AtFlags::empty(), StatxFlags::MNT_ID).ok();
        path.ancestors().find_map(examine).map(|status| Self {
            device: (status.stx_dev_major, status.stx_dev_minor),
            id: status.stx_mnt_id,
        })
    }
}

/// Allocates the holes of a file, as a copy may have them. It changes no content, so the disk may be in use.
pub(crate) fn fill_holes(path: &Path) -> io::Result<()> {
    let file: File = File::options().write(true).open(path)?;
    let length: i64 = file.metadata()?.len().try_into().map_err(io::Error::other)?;
    match fallocate(&file, FallocateFlags::empty(), 0, length) {
        Ok(()) | Err(Errno::EOPNOTSUPP) => Ok(()),
        Err(errno) => Err(errno.into()),
    }
}

/// Creates a directory and its missing parents, durably.
pub(crate) fn create_directory(directory: &Path) -> io::Result<()> {
    let missing: Vec<&Path> = directory.ancestors().take_while(|path| !path.exists()).collect();
    fs::create_dir_all(directory)?;
    missing.iter().try_for_each(|path| disk::sync_directory_of(path))
}

/// Removes the temporary file of an interrupted [`create`], which takes as much space as a disk.
pub(crate) fn remove_unfinished(file: &Path) -> io::Result<()> {
    match fs::remove_file(unfinished(file)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Makes an unclaimed disk. The file must be absent or empty.
pub(crate) fn create(file: &Path, size_bytes: u64) -> io::Result<()> {
    let options = FormatOptions {
        size: Some(ByteSize(size_bytes)),
        no_zero: true,
        ..FormatOptions::default()
    };
    disk::format(&unfinished(file), options, |_, _| {}).map_err(io::Error::other)?;
    fs::rename(unfinished(file), file)?;
    disk::sync_directory_of(file)
}

fn unfinished(file: &Path) -> PathBuf {
    file.with_file_name(".cairn.disk.unfinished")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_disk_adds_must_leave_the_reserve() {
        let space = |free_gib: u64| Space {
            size_bytes: 100 << 30,
            free_bytes: free_gib << 30,
        };
        assert_eq!(space(50).check(30 << 30, 0, Amount::RESERVE), Ok(()));
        let refusal: String = space(50).check(31 << 30, 0, Amount::RESERVE).unwrap_err().to_string();
        assert!(refusal.contains("at most 30 GiB fit"), "{refusal}");
        assert_eq!(space(25).check(35 << 30, 30 << 30, Amount::RESERVE), Ok(()));
        assert!(space(5).check(31 << 30, 30 << 30, Amount::RESERVE).is_err());
    }
}
