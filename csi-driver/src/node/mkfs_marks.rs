//! The record that the driver has begun to create a filesystem, and has not finished.
//!
//! An interrupted `mkfs` leaves data without a signature, and so does a filesystem that has lost its superblock. The first must be
//! formatted again, and the second never. So the driver marks a blank volume before `mkfs`, and removes the marks before the first mount.
//! A marked volume has therefore never had a file. The marks are blocks of the volume itself, so they follow it to another node.
//!
//! No block is safe from every `mkfs`, so there are several. If all are overwritten, the volume is refused, which loses nothing. Removing
//! a mark restores the zeros that were there, in a block that `mkfs` has not written.

use std::fs::File;
use std::io::{self, Seek as _, SeekFrom};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

const MARK_BYTES: usize = 4096;
/// The marks' offsets, past the superblocks and the areas that `mkfs` wipes. They do not depend on the volume's size,
/// which may change between two attempts.
const OFFSETS_KIB: [u64; 5] = [956, 3_068, 7_164, 14_332, 48_124];

/// The content of the mark at `offset`. It names that offset, so that a file with the image of a marked volume cannot
/// be mistaken for a mark.
fn mark(offset: u64) -> Vec<u8> {
    let mut block: Vec<u8> = format!("Cairn is creating a filesystem on this volume. Offset {offset}.\n").into_bytes();
    block.resize(MARK_BYTES, 0);
    block
}

fn offsets() -> impl Iterator<Item = u64> {
    OFFSETS_KIB.into_iter().map(|kib| kib << 10)
}

/// The offsets at which the device has marks. An unreadable block counts as unmarked.
fn found(device: &File) -> impl Iterator<Item = u64> {
    offsets().filter(|offset| {
        let mut block: [u8; MARK_BYTES] = [0; MARK_BYTES];
        device.read_exact_at(&mut block, *offset).is_ok() && block[..] == mark(*offset)
    })
}

/// Whether the device has a mark.
pub(super) fn are_on(device: &Path) -> io::Result<bool> {
    let file: File = File::open(device)?;
    Ok(found(&file).next().is_some())
}

/// Marks a device that is blank or marked. It also erases an unfinished superblock, because `mkfs` refuses a device that has one.
pub(super) fn set(device: &Path) -> io::Result<()> {
    let mut file: File = File::options().write(true).open(device)?;
    let size_bytes: u64 = file.seek(SeekFrom::End(0))?;
    for offset in offsets().filter(|offset| offset + MARK_BYTES as u64 <= size_bytes) {
        file.write_all_at(&mark(offset), offset)?;
    }
    file.sync_all()?;
    file.write_all_at(&[0; MARK_BYTES], 0)?;
    file.sync_all()
}

/// Removes the marks that the device has.
pub(super) fn remove(device: &Path) -> io::Result<()> {
    let offsets: Vec<u64> = found(&File::open(device)?).collect();
    if offsets.is_empty() {
        return Ok(());
    }
    let file: File = File::options().write(true).open(device)?;
    for offset in offsets {
        file.write_all_at(&[0; MARK_BYTES], offset)?;
    }
    file.sync_all()
}
