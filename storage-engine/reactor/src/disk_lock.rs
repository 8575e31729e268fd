//! Exclusive access to a disk: an advisory lock, and `O_EXCL` for devices.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

use cairn_tls::private;

use crate::disk;
use crate::error::DiskError;

/// How long to wait for a disk that another process has locked, in case that process is about to exit.
const LOCK_TIME_MAX: Duration = Duration::from_secs(1);
/// How long to wait if the lock's owner has already exited. The kernel releases the disk only when that process's I/O
/// has completed, which takes a while on a slow disk. With a shorter wait, an engine would not restart after a crash.
const LEFTOVER_TIME_MAX: Duration = Duration::from_secs(30);
/// How often the lock is tried.
const LOCK_PERIOD: Duration = Duration::from_millis(10);

/// Opens a disk for direct I/O and locks it, retrying briefly if it is in use. A device is also opened with `O_EXCL`,
/// which fails if it is mounted or part of an array.
pub(crate) fn open_exclusively(path: &Path, create: bool) -> Result<File, DiskError> {
    let begun = Instant::now();
    let mut is_logged = false;
    loop {
        let holder = match try_open_exclusively(path, create) {
            Err(DiskError::InUse { holder, .. }) => holder,
            result => return result,
        };
        if begun.elapsed() >= LOCK_TIME_MAX {
            if begun.elapsed() >= LEFTOVER_TIME_MAX || !is_leftover(path, holder) {
                let path = path.to_owned();
                return Err(DiskError::InUse { path, holder });
            }
            if !std::mem::replace(&mut is_logged, true) {
                tracing::info!(path = %path.display(), "waiting for the outstanding disk I/O of a process that has ended");
            }
        }
        std::thread::sleep(LOCK_PERIOD);
    }
}

/// Restricts a disk file's permissions to its owner. Devices are left to udev, which would undo the change.
pub(crate) fn restrict(path: &Path, file: &File) {
    if file.metadata().is_ok_and(|metadata| metadata.is_file())
        && let Err(error) = private::restrict(file, private::GROUP_AND_OTHERS)
    {
        tracing::warn!(path = %path.display(), %error, "cannot close a disk file to other users");
    }
}

/// Whether only the outstanding I/O of an exited engine keeps the disk busy. Only engines lock a formatted disk.
fn is_leftover(path: &Path, holder: Option<u32>) -> bool {
    // For a non-dumpable process, even its own user is denied reading this link. That error still proves that it runs.
    let is_running = |pid: u32| match std::fs::read_link(format!("/proc/{pid}/exe")) {
        Ok(_) => true,
        Err(error) => error.kind() == std::io::ErrorKind::PermissionDenied,
    };
    !holder.is_some_and(is_running) && disk::inspect(path).is_ok()
}

fn try_open_exclusively(path: &Path, create: bool) -> Result<File, DiskError> {
    let exists_as_device = std::fs::metadata(path).is_ok_and(|metadata| metadata.file_type().is_block_device());
    let exclusive = if exists_as_device { libc::O_EXCL } else { 0 };
    let opened = OpenOptions::new()
        .read(true)
        .write(true)
        .create_new(create)
        .mode(0o600)
        .custom_flags(libc::O_DIRECT | libc::O_CLOEXEC | exclusive)
        .open(path);
    let file = opened.map_err(|source| match source.raw_os_error() {
        Some(libc::EBUSY) => DiskError::InUse {
            path: path.to_owned(),
            holder: File::open(path).ok().and_then(|file| lock_holder(&file)),
        },
        Some(libc::EINVAL) => DiskError::NoDirectIo { path: path.to_owned() },
        _ => DiskError::open(path, source),
    })?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(std::fs::TryLockError::WouldBlock) => Err(DiskError::InUse {
            path: path.to_owned(),
            holder: lock_holder(&file),
        }),
        Err(std::fs::TryLockError::Error(source)) => Err(DiskError::io(path, "locking", source)),
    }
}

/// The pid of the process that has locked a file, according to `/proc/locks`.
pub(crate) fn lock_holder(file: &File) -> Option<u32> {
    let metadata = file.metadata().ok()?;
    let device = metadata.dev();
    let wanted = format!(
        "{:02x}:{:02x}:{}",
        libc::major(device),
        libc::minor(device),
        metadata.ino()
    );
    let locks = std::fs::read_to_string("/proc/locks").ok()?;
    locks.lines().find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [_, "FLOCK", _, _, pid, place, ..] = fields[..] else {
            return None;
        };
        (place == wanted).then(|| pid.parse().ok()).flatten()
    })
}
