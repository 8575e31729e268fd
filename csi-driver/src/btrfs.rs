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
use nix::sys::stat::{major, minor};

const SUPERBLOCK_AT: u64 = 64 << 10;
/// Where the filesystem's id is in the superblock. The superblock's checksum covers everything from there on.
const ID: Range<usize> = 0x20..0x30;
const METADATA_ID_AT: usize = 0x23b;
/// The byte and bit of `metadata_uuid` in the incompatible features.
const FEATURE: (usize, u8) = (0xbd, 1 << 2);

/// The sysfs directory with an entry for each mounted btrfs, named by its id.
const MOUNTED: &str = "/sys/fs/btrfs";

/// Candidate filesystem ids, derived from the volume's name. The first is normally used. The others are for when a
/// container still has the volume mounted from a dead device.
fn ids(volume: &str) -> impl Iterator<Item = [u8; 16]> {
    let mut hash: blake3::OutputReader = blake3::Hasher::new().update(volume.as_bytes()).finalize_xof();
    (0..64).map(move |_| {
        let mut id: [u8; 16] = [0; 16];
        hash.fill(&mut id);
        id
    })
}

fn entries(folder: &Path) -> impl Iterator<Item = fs::DirEntry> + use<> {
    fs::read_dir(folder).into_iter().flatten().flatten()
}

fn is_mounted(id: &[u8; 16]) -> bool {
    let digits: String = format!("{:032x}", u128::from_be_bytes(*id));
    entries(Path::new(MOUNTED)).any(|entry| entry.file_name().to_string_lossy().replace('-', "") == digits)
}

/// The available and the total bytes for metadata, if a btrfs of `size_bytes` is mounted from the device. Metadata
/// cannot use free space in data chunks, so it can run out while `df` shows plenty.
pub(crate) fn metadata_space(device: &Path, size_bytes: i64) -> Option<(i64, i64)> {
    let number: u64 = fs::metadata(device).ok()?.rdev();
    let wanted: String = format!("{}:{}\n", major(number), minor(number));
    let is_it = |device: fs::DirEntry| fs::read_to_string(device.path().join("dev")).is_ok_and(|own| own == wanted);
    let folder: fs::DirEntry =
        entries(Path::new(MOUNTED)).find(|own| entries(&own.path().join("devices")).any(is_it))?;
    let read = |name: &str| -> Option<i64> {
        fs::read_to_string(folder.path().join("allocation").join(name))
            .ok()?
            .trim()
            .parse()
            .ok()
    };
    let (chunks, on_disk): (i64, i64) = (read("metadata/total_bytes")?, read("metadata/disk_total")?);
    let unallocated: i64 = size_bytes - on_disk - read("data/disk_total")? - read("system/disk_total")?;
    let total: i64 = chunks + unallocated.max(0).checked_div(on_disk.checked_div(chunks)?)?;
    Some((total - read("metadata/bytes_used")? - read("global_rsv_size")?, total))
}

/// Gives the btrfs on `device` an id that is derived from `volume`. Skips a filesystem that is mounted, or whose
/// checksum is wrong or not CRC32C. Fails if the id of a read-only one would have to change.
pub(crate) fn ensure_id(device: &Path, volume: &str, is_read_only: bool) -> io::Result<()> {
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
    if block[..4] != checksum(&block) {
        return Ok(());
    }
    let id: [u8; 16] = ids(volume)
        .find(|id| {
            if is_read_only {
                block[ID] == *id
            } else {
                !is_mounted(id)
            }
        })
        .ok_or_else(|| io::Error::other("its btrfs has the id of another volume"))?;
    if block[ID] == id {
        return Ok(());
    }
    if block[FEATURE.0] & FEATURE.1 == 0 {
        block[FEATURE.0] |= FEATURE.1;
        block.copy_within(ID, METADATA_ID_AT);
    }
    block[ID].copy_from_slice(&id);
    let sum: [u8; 4] = checksum(&block);
    block[..4].copy_from_slice(&sum);
    file.write_all_at(&block, SUPERBLOCK_AT)?;
    file.sync_all()
}

/// The mount option that enables compression, unless `flags` already decide on compression.
pub(crate) fn default_compression(flags: &[String]) -> Option<&'static str> {
    flags
        .iter()
        .all(|flag| !flag.contains("compress") && !flag.contains("nodata"))
        .then_some("compress=zstd:1")
}

/// The number of the block device in a line of `/proc/self/mountinfo`, if the line describes a btrfs mount.
pub(crate) fn device_in(line: &str) -> Option<u64> {
    Some(
        fs::metadata(line.split_once(" - btrfs ")?.1.split(' ').next()?)
            .ok()?
            .rdev(),
    )
}

/// The number of the block device under an open file, if the file is on a btrfs.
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
