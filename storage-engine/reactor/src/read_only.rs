//! Read-only access to a disk, which may be on a read-only mount or device, and may be truncated.

use std::fs::{File, Metadata, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{FileExt as _, FileTypeExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_format::superblock::Superblock;

use crate::aligned::AlignedBuffer;
use crate::disk::{find_superblock, size_of};
use crate::disk_lock::lock_holder;
use crate::error::DiskError;

/// How long to wait for the disk's lock. The kernel keeps a killed engine's lock until its last I/O has completed.
const LOCK_TIME_MAX: Duration = Duration::from_secs(2);
const LOCK_PERIOD: Duration = Duration::from_millis(20);

/// A disk that is opened for reading only. No engine can open it meanwhile.
#[derive(Debug)]
pub struct ReadOnlyDisk {
    file: File,
    size_bytes: u64,
}

impl ReadOnlyDisk {
    /// Opens a file or device that no engine has open.
    pub fn open(path: &Path) -> Result<Self, DiskError> {
        let begun = Instant::now();
        let file: File = loop {
            match open_shared(path) {
                Err(DiskError::InUse { .. }) if begun.elapsed() < LOCK_TIME_MAX => std::thread::sleep(LOCK_PERIOD),
                opened => break opened?,
            }
        };
        let size_bytes: u64 = size_of(path, &file)?;
        Ok(Self { file, size_bytes })
    }

    /// Reads the disk's superblock. `path` is that of the open disk.
    pub fn superblock(&self, path: &Path) -> Result<Superblock, DiskError> {
        find_superblock(path, &self.file, self.size_bytes)
    }

    /// The size of the file or device.
    pub const fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Reads whole blocks.
    pub fn read(&self, offset: u64, length: usize) -> io::Result<Bytes> {
        let mut buffer = AlignedBuffer::zeroed(length);
        self.file.read_exact_at(buffer.as_mut_slice(), offset)?;
        Ok(Bytes::copy_from_slice(buffer.as_slice()))
    }
}

fn open_shared(path: &Path) -> Result<File, DiskError> {
    let in_use = || DiskError::InUse {
        path: path.to_owned(),
        holder: File::open(path).ok().and_then(|file| lock_holder(&file)),
    };
    let cannot = |source: io::Error| match source.raw_os_error() {
        Some(libc::EBUSY) => in_use(),
        _ => DiskError::open(path, source),
    };
    let metadata: Metadata = std::fs::metadata(path).map_err(cannot)?;
    // An engine in a container locks its own device node, so only `O_EXCL` detects that it uses the device.
    let exclusive: i32 = match metadata.file_type() {
        kind if kind.is_block_device() => libc::O_EXCL,
        kind if kind.is_file() => 0,
        _ => return Err(DiskError::NotADisk { path: path.to_owned() }),
    };
    let open = |flags: i32| OpenOptions::new().read(true).custom_flags(flags | exclusive).open(path);
    // Prefer direct I/O, so that a bad sector fails one block and not all that the kernel would cache with it.
    let file: File = match open(libc::O_DIRECT) {
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => open(0),
        opened => opened,
    }
    .map_err(cannot)?;
    match file.try_lock_shared() {
        Err(TryLockError::WouldBlock) => Err(in_use()),
        // If the filesystem has no locks, no engine has the file open either, since an engine needs the lock.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(file),
    }
}
