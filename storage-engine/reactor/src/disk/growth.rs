//! Expands a disk after its device or file has grown. A running core writes the superblocks itself, and needs only the
//! space.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use cairn_api::ids::DiskId;
use cairn_api::units::{ByteSize, has_grown};
use cairn_format::superblock::{self, Superblock};
use nix::sys::statvfs::{Statvfs, fstatvfs};

use super::{Disk, is_block_device, read_superblock, reserve, size_of};
use crate::error::DiskError;

/// The free space that expanding a disk file must leave in its filesystem.
pub const SPARE_BYTES: u64 = 64 << 20;

/// Checks that a disk which is in use can be expanded to `size_bytes`. For a file, durably allocates the space.
pub fn prepare_growth(path: &Path, id: DiskId, size_bytes: u64) -> Result<(), DiskError> {
    let opened: io::Result<File> = File::options().read(true).write(path.is_file()).open(path);
    let file: File = opened.map_err(|source| DiskError::open(path, source))?;
    let found_bytes: u64 = size_of(path, &file)?;
    let disk = Disk {
        superblock: read_superblock(path, &file, found_bytes)?,
        file,
        path: path.to_owned(),
        size_bytes: found_bytes,
        region: 0,
    };
    match disk.superblock {
        own if own.disk != id => Err(DiskError::size(path, format!("it is not disk {id} any more"))),
        own if own.device_size == size_bytes => Ok(()),
        _ => disk.reserve_growth(size_bytes).map(drop),
    }
}

impl Disk {
    /// Durably expands the disk to the size of its device, if its layout allows that ([`Superblock::grown`]). No
    /// reactor may be running on it.
    pub fn grow(&mut self) -> Result<(), DiskError> {
        if !has_grown(self.superblock.device_size, self.size_bytes) {
            return Ok(());
        }
        let grown: Superblock = self.reserve_growth(self.size_bytes)?;
        // Write the second copy first. If the first is then torn, the second is found at the device's new end.
        self.write_copies(grown, [superblock::second_copy_offset(grown.device_size), 0])
    }

    /// Allocates a file up to `size_bytes`, and returns the superblock for that size.
    fn reserve_growth(&self, size_bytes: u64) -> Result<Superblock, DiskError> {
        let grown: Superblock = self.superblock.grown(size_bytes).ok_or_else(|| {
            let reason = format!(
                "it was not laid out for {}: empty it, and format it again",
                ByteSize(size_bytes)
            );
            DiskError::size(&self.path, reason)
        })?;
        if !is_block_device(&self.path, &self.file)? {
            self.check_free_space(size_bytes)?;
            reserve(&self.path, &self.file, self.superblock.device_size..size_bytes)?;
            self.file.sync_all().map_err(|source| self.io("flushing", source))?;
        }
        Ok(grown)
    }

    /// Checks the filesystem's free space beforehand, because a failed `fallocate` keeps what it has allocated and
    /// would leave the filesystem full.
    fn check_free_space(&self, size_bytes: u64) -> Result<(), DiskError> {
        let measure = || -> io::Result<(u64, u64)> {
            let space: Statvfs = fstatvfs(&self.file)?;
            Ok((
                self.file.metadata()?.blocks() * 512,
                space.blocks_available() * space.fragment_size(),
            ))
        };
        let (allocated, free): (u64, u64) = measure().map_err(|source| self.io("measuring its filesystem", source))?;
        let missing: u64 = size_bytes.saturating_sub(allocated);
        if missing == 0 || missing + SPARE_BYTES <= free {
            return Ok(());
        }
        let reason = format!(
            "it needs {} more, and its filesystem has {} free: free up space, or shorten the file",
            ByteSize(missing + SPARE_BYTES),
            ByteSize(free)
        );
        Err(DiskError::size(&self.path, reason))
    }
}
