//! Detects a member of a RAID mirror. If its RAID metadata is at the end, it looks like the Cairn disk on the array.
//!
//! Only the space beyond the Cairn disk is examined, since a volume's data may contain any signature. The reads are too
//! small for direct I/O.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};

use crate::backing::sysfs_directory;
use crate::error::DiskError;
use crate::recognise::raid_member;

/// Refuses a disk whose device, or the one that it is a partition of, is a member of an array.
pub(super) fn refuse_member(path: &Path, disk_bytes: u64, size_bytes: u64) -> Result<(), DiskError> {
    for (member, from, size_bytes) in [(path.to_owned(), disk_bytes, size_bytes)]
        .into_iter()
        .chain(parent(path))
        .filter(|(_, from, size_bytes)| from < size_bytes)
    {
        let found: io::Result<Option<&str>> = File::open(&member).and_then(|file| raid_member(&file, from, size_bytes));
        match found {
            Ok(None) => {}
            Ok(Some(found)) => return Err(DiskError::RaidMember { path: member, found }),
            Err(source) => return Err(DiskError::io(&member, "looking for RAID metadata", source)),
        }
    }
    Ok(())
}

/// Refuses a partition of a RAID member, whatever the partition contains.
pub(super) fn refuse_partition(path: &Path) -> Result<(), DiskError> {
    refuse_member(path, 0, 0)
}

/// For a partition, returns its parent device, the end of that device's last partition, and its size. `None` also if
/// the parent cannot be opened, as in a container that was given only the partition.
fn parent(path: &Path) -> Option<(PathBuf, u64, u64)> {
    let device: Metadata = fs::metadata(path)
        .ok()
        .filter(|own| own.file_type().is_block_device())?;
    let partition: PathBuf = sysfs_directory(&device).filter(|own| own.join("partition").exists())?;
    let whole: &Path = partition.parent()?;
    let bytes =
        |folder: &Path, file: &str| Some(fs::read_to_string(folder.join(file)).ok()?.trim().parse::<u64>().ok()? * 512);
    let folders = fs::read_dir(whole).ok()?.flatten().map(|entry| entry.path());
    let end: u64 = folders
        .filter_map(|own| Some(bytes(&own, "start")? + bytes(&own, "size")?))
        .max()?;
    let node: PathBuf = Path::new("/dev").join(whole.file_name()?);
    File::open(&node).is_ok().then_some((node, end, bytes(whole, "size")?))
}
