//! Where btrfs differs from ext4 and XFS: the kernel finds it by its id, and gives its mounts device numbers of their own.
//!
//! A clone has its source's id, and kernels before 6.7 cannot mount both. So the id is derived from the volume's name. `btrfstune`
//! must not set it: that commits a transaction, after which a log that was not replayed yet makes the filesystem unmountable. With the
//! feature `metadata_uuid`, the visible id is only in the superblock, so one atomic write changes it and leaves the log valid.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

use nix::fcntl::OFlag;

const SUPERBLOCK_AT: u64 = 64 << 10;
/// The checksum covers everything from here on.
const ID: Range<usize> = 0x20..0x30;
const METADATA_ID_AT: usize = 0x23b;
/// The byte and bit of `metadata_uuid` in the incompatible features.
const FEATURE: (usize, u8) = (0xbd, 1 << 2);

/// Leaves a filesystem alone that is mounted somewhere, or whose checksum is wrong or not CRC32C. Fails if a read-only one needs a change.
pub(crate) fn ensure_id(device: &Path, volume: &str, is_read_only: bool) -> io::Result<()> {
    let hash: blake3::Hash = blake3::hash(volume.as_bytes());
    let id: &[u8] = &hash.as_bytes()[..ID.len()];
    let file: File = match File::options()
        .read(true)
        .write(!is_read_only)
        .custom_flags(OFlag::O_EXCL.bits())
        .open(device)
    {
        Err(error) if error.kind() == io::ErrorKind::ResourceBusy => return Ok(()),
        opened => opened?,
    };
    let mut block: [u8; 4096] = [0; 4096];
    let checksum = |block: &[u8]| crc32c::crc32c(&block[ID.start..]).to_le_bytes();
    file.read_exact_at(&mut block, SUPERBLOCK_AT)?;
    if block[..4] != checksum(&block) || block[ID] == *id {
        return Ok(());
    }
    if is_read_only {
        return Err(io::Error::other("its btrfs has the id of another volume"));
    }
    if block[FEATURE.0] & FEATURE.1 == 0 {
        block[FEATURE.0] |= FEATURE.1;
        block.copy_within(ID, METADATA_ID_AT);
    }
    block[ID].copy_from_slice(id);
    let sum: [u8; 4] = checksum(&block);
    block[..4].copy_from_slice(&sum);
    file.write_all_at(&block, SUPERBLOCK_AT)?;
    file.sync_all()
}

/// The mount option to add, unless these decide on compression.
pub(crate) fn default_compression(flags: &[String]) -> Option<&'static str> {
    flags
        .iter()
        .all(|flag| !flag.contains("compress") && !flag.contains("nodata"))
        .then_some("compress=zstd:1")
}

/// The block device of a line of the mount table, if that is of btrfs.
pub(crate) fn device_in(line: &str) -> Option<u64> {
    Some(
        fs::metadata(line.split_once(" - btrfs ")?.1.split(' ').next()?)
            .ok()?
            .rdev(),
    )
}

/// The same for an open file.
pub(crate) fn device_of(file: &File) -> io::Result<Option<u64>> {
    let info: String = fs::read_to_string(format!("/proc/self/fdinfo/{}", file.as_raw_fd()))?;
    let id: Option<&str> = info
        .lines()
        .find_map(|line| line.strip_prefix("mnt_id:"))
        .map(str::trim);
    Ok(fs::read_to_string("/proc/self/mountinfo")?
        .lines()
        .find(|line| line.split(' ').next() == id)
        .and_then(device_in))
}
