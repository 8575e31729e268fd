//! Synchronous disk operations, outside io_uring: opening, locking, sizing, formatting, and the superblock.

mod growth;
mod mirror;

use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, FileTypeExt};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use cairn_api::ids::{ClusterId, DiskId, NodeId};
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE, ByteSize};
use cairn_format::anchor::{ANCHOR_OFFSETS, Anchor};
use cairn_format::superblock::{self, SUPERBLOCK_BYTES, Superblock, segment_size_for};

pub use self::growth::{SPARE_BYTES, prepare_growth};
use crate::aligned::AlignedBuffer;
use crate::disk_lock::{open_exclusively, restrict};
use crate::error::DiskError;
use crate::{backing, extents, recognise, regions};

/// Zeros are written in pieces of this size: large enough for full bandwidth, small enough for a smooth progress bar.
const ZERO_BYTES: usize = 4 << 20;

/// An open disk that no other process can open for as long as this lives.
#[derive(Debug)]
pub struct Disk {
    file: File,
    path: PathBuf,
    size_bytes: u64,
    superblock: Superblock,
    /// The index of the region (a shard of the disk) that this handle is for.
    region: u8,
}

/// The cluster and node that a disk must belong to in order to be opened. An unclaimed disk can always be opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Owner {
    /// The cluster that has claimed the disk.
    pub cluster: ClusterId,
    /// The node that has claimed the disk.
    pub node: NodeId,
}

/// Opens a formatted disk for use: `O_DIRECT`, locked, with a valid superblock, of full size, and of `owner` if given.
///
/// The disk is flushed, because recovery treats whatever it reads as durable. After a failed write or a copy, data may
/// be only in a cache, and no later write would persist it: a FUA write covers only its own blocks.
pub fn open(path: &Path, owner: Option<Owner>) -> Result<Disk, DiskError> {
    let file = open_exclusively(path, false)?;
    check_alignment(path, &file)?;
    let size_bytes = size_of(path, &file)?;
    let superblock = read_superblock(path, &file, size_bytes)?;
    restrict(path, &file);
    let disk = Disk {
        file,
        path: path.to_owned(),
        size_bytes,
        superblock,
        region: 0,
    };
    if let Some(owner) = owner.filter(|_| !superblock.is_unclaimed()) {
        if superblock.cluster != owner.cluster {
            let (found, expected) = (superblock.cluster, owner.cluster);
            return Err(DiskError::OtherCluster {
                path: disk.path,
                found,
                expected,
            });
        }
        if superblock.node != owner.node {
            let (found, expected) = (superblock.node, owner.node);
            return Err(DiskError::OtherNode {
                path: disk.path,
                found,
                expected,
            });
        }
    }
    disk.file.sync_data().map_err(|source| disk.io("flushing", source))?;
    Ok(disk)
}

/// Reads a disk's superblock without locking it, so also while an engine uses it.
pub fn inspect(path: &Path) -> Result<Superblock, DiskError> {
    let file = File::open(path).map_err(|source| DiskError::open(path, source))?;
    let size_bytes = size_of(path, &file)?;
    read_superblock(path, &file, size_bytes)
}

/// What a disk holds: a file system, a partition table, a Cairn disk, or unknown data; `None` if all of a file, or both
/// ends and a few samples of a device, are zeros. [`format()`] reads more of a device, and may still refuse it.
pub fn recognise(path: &Path) -> Result<Option<String>, DiskError> {
    examine(path, recognise::recognise)?.map_or_else(|| examine(path, recognise::search), |found| Ok(Some(found)))
}

fn examine(path: &Path, find: fn(&File, u64) -> io::Result<Option<String>>) -> Result<Option<String>, DiskError> {
    let file = File::open(path).map_err(|source| DiskError::open(path, source))?;
    mirror::refuse_partition(path)?;
    let size_bytes = size_of(path, &file)?;
    find(&file, size_bytes).map_err(|source| DiskError::io(path, "reading what it holds", source))
}

/// How to format a disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FormatOptions {
    /// The size to which a file is created or extended. It must be `None` for a device.
    pub size: Option<ByteSize>,
    /// Format the disk even if it contains data.
    pub force: bool,
    /// Length of a segment; `None` for what suits the size of the disk.
    pub segment_size: Option<u64>,
    /// The number of regions (shards, each with its own thread); `None` to choose by the device and this machine.
    pub regions: Option<u8>,
    /// A file that is created is only reserved, not written: it reads as zeros all the same, but the first write to each
    /// block changes its metadata. No effect on an existing file or a device, whose old content must not pass for a log.
    pub no_zero: bool,
}

/// Formats a disk. A file is zeroed from end to end, so that later writes change no filesystem metadata; a device only
/// in its first and last MiB. The superblock is written last, so an interrupted run leaves no Cairn disk. Zeros that a
/// file already contains are not written again; see also [`FormatOptions::no_zero`].
///
/// `progress` is called with the bytes done and the total.
pub fn format(
    path: &Path,
    options: FormatOptions,
    mut progress: impl FnMut(u64, u64),
) -> Result<Superblock, DiskError> {
    // Even with `force`, since the disk could not be opened afterwards.
    mirror::refuse_partition(path)?;
    let create = options.size.is_some() && !path.exists();
    if !create
        && !options.force
        && let Some(found) = recognise(path)?
    {
        return Err(DiskError::Occupied {
            path: path.to_owned(),
            found,
        });
    }
    let result = format_locked(path, options, create, &mut progress);
    if create && result.is_err() {
        // Best effort: do not leave the half-formatted new file behind.
        let _ = std::fs::remove_file(path);
    }
    result
}

fn format_locked(
    path: &Path,
    options: FormatOptions,
    create: bool,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Superblock, DiskError> {
    let file = open_exclusively(path, create)?;
    check_alignment(path, &file)?;
    let is_device = is_block_device(path, &file)?;
    let found_bytes: u64 = size_of(path, &file)?;
    // Checked under the lock: another process may have created and filled the file since it was found missing.
    let is_only_reserved: bool = options.no_zero && create && found_bytes == 0;
    if let Some(regions) = options.regions {
        check_regions(path, options.size.map_or(found_bytes, |size| size.0), regions)?;
    }
    if !is_device && found_bytes == 0 {
        backing::overwrite_in_place(&file);
    }
    let size_bytes = settle_size(path, &file, options.size, is_device)?;
    if is_device && !options.force {
        refuse_data(path, &file, size_bytes)?;
    }
    let created_unix_s: u64 = UNIX_EPOCH.elapsed().map_or(0, |since| since.as_secs());
    let regions: u8 = options.regions.unwrap_or_else(|| {
        if is_device {
            regions::default_count(&file, size_bytes)
        } else {
            1
        }
    });
    let segment_size = options
        .segment_size
        .unwrap_or_else(|| segment_size_for(size_bytes / u64::from(regions.max(1))));
    check_regions(path, size_bytes, regions)?;
    let superblock = Superblock::unclaimed(DiskId::random(), size_bytes, segment_size, created_unix_s)
        .and_then(|one| one.divided(regions))
        .map_err(|error| DiskError::size(path, error.to_string()))?;
    restrict(path, &file);
    if !is_only_reserved {
        write_zeros(path, &file, &to_zero(size_bytes, is_device), progress)?;
    }
    let mut disk = Disk {
        file,
        path: path.to_owned(),
        size_bytes,
        superblock,
        region: 0,
    };
    // The superblock comes last: a disk that has one has all the rest.
    disk.write_anchors()?;
    disk.write_superblock(superblock)?;
    disk.file.sync_all().map_err(|source| disk.io("flushing", source))?;
    if create {
        sync_directory_of(path).map_err(|source| disk.io("flushing its directory", source))?;
    }
    Ok(superblock)
}

/// Fails if a device contains data. The device is locked, so nothing mounts or formats it between this search and the
/// first write.
fn refuse_data(path: &Path, device: &File, size_bytes: u64) -> Result<(), DiskError> {
    let path: PathBuf = path.to_owned();
    match recognise::search_thoroughly(device, size_bytes) {
        Ok(None) => Ok(()),
        Ok(Some(found)) => Err(DiskError::Occupied { path, found }),
        Err(source) => Err(DiskError::io(&path, "reading what it holds", source)),
    }
}

/// The ranges that formatting zeroes: all of a file, or a MiB at each end of a device.
fn to_zero(size_bytes: u64, is_device: bool) -> [std::ops::Range<u64>; 2] {
    let whole: u64 = size_bytes & !(BLOCK_BYTES - 1);
    let edge: u64 = (1_u64 << 20).min(whole);
    if is_device {
        [0..edge, whole - edge..whole]
    } else {
        [0..whole, whole..whole]
    }
}

/// Fails if a disk of `size_bytes` is too small for this number of regions.
pub fn check_regions(path: &Path, size_bytes: u64, regions: u8) -> Result<(), DiskError> {
    let needed: u64 = superblock::DEVICE_BYTES_MIN * u64::from(regions);
    if size_bytes >= needed {
        return Ok(());
    }
    let (size, least): (ByteSize, ByteSize) = (ByteSize(size_bytes), ByteSize(needed.next_multiple_of(1 << 20)));
    let reason: String = match regions {
        1 => format!("{size} is too small: a disk needs at least {least}"),
        _ => {
            format!("{size} is too small: {regions} regions need at least {least}. Use a larger disk, or fewer regions")
        }
    };
    Err(DiskError::size(path, reason))
}

/// Makes the name of a new file durable.
pub fn sync_directory_of(path: &Path) -> io::Result<()> {
    let directory: Option<&Path> = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(directory.unwrap_or(Path::new(".")))?.sync_all()
}

/// Durably overwrites an unreadable log block with zeros, so that the device remaps it. A readable block is left alone.
/// `offset` is in bytes from the start of a region.
pub fn clear(path: &Path, offset: u64) -> Result<Superblock, DiskError> {
    let disk = open(path, None)?;
    let geometry = disk.superblock.geometry;
    if !offset.is_multiple_of(BLOCK_BYTES) || geometry.segment_of(offset).is_none() {
        return Err(DiskError::NotInLog {
            path: disk.path,
            offset,
            first: geometry.segments_start,
            end: geometry.end(),
        });
    }
    let mut block = AlignedBuffer::zeroed(BLOCK_SIZE as usize);
    let mut places = (0..disk.superblock.regions).map(|region| disk.superblock.region_start(region) + offset);
    let Some(offset) = places.find(|place| disk.file.read_exact_at(block.as_mut_slice(), *place).is_err()) else {
        return Err(DiskError::Readable {
            path: disk.path,
            offset,
        });
    };
    block.as_mut_slice().fill(0);
    let written = disk.file.write_all_at(block.as_slice(), offset);
    written
        .and_then(|()| disk.file.sync_data())
        .map_err(|source| disk.io("clearing the block", source))?;
    disk.file
        .read_exact_at(block.as_mut_slice(), offset)
        .map_err(|source| disk.io("reading the cleared block", source))?;
    Ok(disk.superblock)
}

impl Disk {
    /// The disk's superblock, as it was last read or written.
    pub fn superblock(&self) -> &Superblock {
        &self.superblock
    }

    /// Duplicates the handle for the reactor of one region. The disk stays locked until all handles are dropped.
    pub fn region(&self, region: u8) -> Result<Self, DiskError> {
        let file: File = self
            .file
            .try_clone()
            .map_err(|source| self.io("opening a region", source))?;
        Ok(Self {
            file,
            path: self.path.clone(),
            region,
            ..*self
        })
    }

    /// The disk id of the region that this handle is for.
    pub const fn id(&self) -> DiskId {
        self.superblock.disk.region(self.region)
    }

    pub(crate) const fn start(&self) -> u64 {
        self.superblock.region_start(self.region)
    }

    /// The path by which the disk was opened.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The size of the file or device.
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Durably claims the disk for a cluster and a node. Does nothing if they own it already.
    pub fn claim(&mut self, owner: Owner) -> Result<(), DiskError> {
        let mut superblock = self.superblock;
        if (superblock.cluster, superblock.node) == (owner.cluster, owner.node) {
            return Ok(());
        }
        if !superblock.is_unclaimed() {
            let (found, expected) = (superblock.cluster, owner.cluster);
            return Err(DiskError::OtherCluster {
                path: self.path.clone(),
                found,
                expected,
            });
        }
        superblock.cluster = owner.cluster;
        superblock.node = owner.node;
        superblock.generation += 1;
        self.write_superblock(superblock)
    }

    /// Durably writes each region's two anchors (the pointers to its checkpoint), in their initial, empty state.
    fn write_anchors(&mut self) -> Result<(), DiskError> {
        for (region, offset) in
            (0..self.superblock.regions).flat_map(|region| ANCHOR_OFFSETS.map(|offset| (region, offset)))
        {
            let block = AlignedBuffer::copy_of(&Anchor::formatted(self.superblock.disk.region(region)).encode());
            self.file
                .write_all_at(block.as_slice(), self.superblock.region_start(region) + offset)
                .and_then(|()| self.file.sync_data())
                .map_err(|source| self.io("writing the anchors", source))?;
        }
        Ok(())
    }

    /// Writes both copies of the superblock, one after the other, each durably, so that one is intact at any time.
    pub fn write_superblock(&mut self, superblock: Superblock) -> Result<(), DiskError> {
        self.write_copies(superblock, [0, superblock::second_copy_offset(superblock.device_size)])
    }

    fn write_copies(&mut self, superblock: Superblock, offsets: [u64; 2]) -> Result<(), DiskError> {
        let block = AlignedBuffer::copy_of(&superblock.encode());
        for offset in offsets {
            self.file
                .write_all_at(block.as_slice(), offset)
                .and_then(|()| self.file.sync_data())
                .map_err(|source| self.io("writing the superblock", source))?;
        }
        self.superblock = superblock;
        Ok(())
    }

    pub(crate) const fn file(&self) -> &File {
        &self.file
    }

    /// The open file, with its lock.
    pub(crate) fn into_file(self) -> File {
        self.file
    }

    fn io(&self, action: &'static str, source: io::Error) -> DiskError {
        DiskError::io(&self.path, action, source)
    }
}

/// The alignment that direct I/O needs for memory and offsets; 512 where the kernel (before 6.1) does not tell.
pub(crate) fn direct_io_alignment(file: &File) -> io::Result<u32> {
    // SAFETY: `statx` is plain data made of integers, for which all zeros is a valid value.
    let mut status: libc::statx = unsafe { std::mem::zeroed() };
    // SAFETY: the descriptor is open, the path is an empty C string, and the kernel writes one `statx` to `status`.
    let result = unsafe {
        libc::statx(
            file.as_raw_fd(),
            c"".as_ptr(),
            libc::AT_EMPTY_PATH,
            libc::STATX_DIOALIGN,
            &raw mut status,
        )
    };
    if result != 0 {
        return Err(io::Error::last_os_error());
    }
    let known = status.stx_mask & libc::STATX_DIOALIGN != 0;
    Ok(if known {
        status.stx_dio_mem_align.max(status.stx_dio_offset_align)
    } else {
        512
    })
}

fn check_alignment(path: &Path, file: &File) -> Result<(), DiskError> {
    let alignment =
        direct_io_alignment(file).map_err(|source| DiskError::io(path, "asking for its alignment", source))?;
    match alignment {
        0 => Err(DiskError::NoDirectIo { path: path.to_owned() }),
        1..=4096 => Ok(()),
        _ => Err(DiskError::Alignment {
            path: path.to_owned(),
            alignment,
        }),
    }
}

fn is_block_device(path: &Path, file: &File) -> Result<bool, DiskError> {
    let metadata = file.metadata().map_err(|source| DiskError::open(path, source))?;
    let kind = metadata.file_type();
    if kind.is_block_device() || kind.is_file() {
        Ok(kind.is_block_device())
    } else {
        Err(DiskError::NotADisk { path: path.to_owned() })
    }
}

pub(crate) fn size_of(path: &Path, mut file: &File) -> Result<u64, DiskError> {
    is_block_device(path, file)?;
    file.seek(SeekFrom::End(0))
        .map_err(|source| DiskError::io(path, "sizing", source))
}

/// Extends a file to the requested size, if any. Returns the size of the file or device.
fn settle_size(path: &Path, file: &File, wanted: Option<ByteSize>, is_device: bool) -> Result<u64, DiskError> {
    let found = size_of(path, file)?;
    let refuse = |reason: String| Err(DiskError::size(path, reason));
    let Some(ByteSize(wanted)) = wanted else {
        return Ok(found);
    };
    if is_device {
        return refuse(format!(
            "it is a device of {}: a size can only be given for a file",
            ByteSize(found)
        ));
    }
    if !wanted.is_multiple_of(BLOCK_BYTES) {
        return refuse(format!("the size of {wanted} bytes is not a multiple of 4096"));
    }
    if wanted < found {
        return refuse(format!(
            "it has {} already: a file is not made shorter",
            ByteSize(found)
        ));
    }
    if wanted > found {
        // Space is reserved at once, so that a full file system is an error now and not in the middle of the zeros.
        reserve(path, file, 0..wanted)?;
    }
    Ok(wanted)
}

/// Allocates a byte range of a file with `posix_fallocate`.
fn reserve(path: &Path, file: &File, bytes: std::ops::Range<u64>) -> Result<(), DiskError> {
    let offset = |bytes: u64| libc::off_t::try_from(bytes).unwrap_or(libc::off_t::MAX);
    nix::fcntl::posix_fallocate(file, offset(bytes.start), offset(bytes.end - bytes.start))
        .map_err(|errno| DiskError::io(path, "reserving space for its size", errno.into()))
}

fn write_zeros(
    path: &Path,
    file: &File,
    ranges: &[std::ops::Range<u64>],
    progress: &mut dyn FnMut(u64, u64),
) -> Result<(), DiskError> {
    let zeros = AlignedBuffer::zeroed(ZERO_BYTES);
    let mut found = AlignedBuffer::zeroed(ZERO_BYTES);
    // After the first piece that needs writing the rest is written unread, so that a used disk is not read as well.
    let mut is_blank: bool = true;
    let total = ranges.iter().map(|range| range.end - range.start).sum();
    let mut done = 0;
    progress(0, total);
    for range in ranges {
        let mut at = range.start;
        while at < range.end {
            let piece = usize::try_from(range.end - at).unwrap_or(ZERO_BYTES).min(ZERO_BYTES);
            is_blank = is_blank
                && extents::is_written(file, at..at + piece as u64)
                && file.read_exact_at(&mut found.as_mut_slice()[..piece], at).is_ok()
                && found.as_slice()[..piece] == zeros.as_slice()[..piece];
            if !is_blank {
                file.write_all_at(&zeros.as_slice()[..piece], at)
                    .map_err(|source| DiskError::io(path, "writing zeros", source))?;
            }
            at += piece as u64;
            done += piece as u64;
            progress(done, total);
        }
    }
    Ok(())
}

/// Reads both copies of the superblock, and returns the newer valid one.
pub(crate) fn find_superblock(path: &Path, file: &File, size_bytes: u64) -> Result<Superblock, DiskError> {
    let mut copies = AlignedBuffer::zeroed(2 * SUPERBLOCK_BYTES);
    let (first, second) = copies.as_mut_slice().split_at_mut(SUPERBLOCK_BYTES);
    // An unreadable copy is treated like a corrupt one: the other copy is used.
    let mut unreadable = None;
    let mut read = |offset: u64, block: &mut [u8]| match file.read_exact_at(block, offset) {
        // What lies behind the end reads as zeros: no superblock.
        Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => unreadable = Some(error),
        _ => {}
    };
    read(0, first);
    // The first copy knows where the second is, even if the device has grown or shrunk since.
    let claimed_size = Superblock::decode(first).map_or(size_bytes, |superblock| superblock.device_size);
    let second_offset = superblock::second_copy_offset(claimed_size);
    if second_offset > 0 {
        read(second_offset, second);
    }
    let had_magic = [&*first, &*second]
        .iter()
        .any(|copy| copy.starts_with(&superblock::MAGIC.to_le_bytes()));
    superblock::choose(first, second).map_err(|source| {
        let path = path.to_owned();
        if let Some(source) = unreadable {
            let action = "reading the superblock";
            return DiskError::Io { path, action, source };
        }
        if had_magic {
            return DiskError::CorruptSuperblock {
                path,
                source: Box::new(source),
            };
        }
        let found = examine(&path, recognise::recognise).ok().flatten();
        DiskError::NotFormatted {
            path,
            found: found.unwrap_or_else(|| crate::error::NOTHING.to_owned()),
        }
    })
}

/// Reads the superblock, and fails if the disk is truncated or is a member of a RAID array.
fn read_superblock(path: &Path, file: &File, size_bytes: u64) -> Result<Superblock, DiskError> {
    let superblock: Superblock = find_superblock(path, file, size_bytes)?;
    if superblock.device_size > size_bytes {
        let expected_bytes = superblock.device_size;
        return Err(DiskError::Truncated {
            path: path.to_owned(),
            found_bytes: size_bytes,
            expected_bytes,
        });
    }
    mirror::refuse_member(path, superblock.device_size, size_bytes)?;
    Ok(superblock)
}
