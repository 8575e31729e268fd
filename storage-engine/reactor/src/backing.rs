//! Detects backing storage on which an overwrite can need free space: copy-on-write filesystems, sparse files and thin
//! volumes.
//!
//! On btrfs, it also disables copy-on-write for a new disk file.

use std::fs::{self, File, Metadata};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use nix::sys::statfs::fstatfs;

/// Filesystems by the magic numbers of `statfs(2)`.
const BTRFS: u32 = 0x9123_683E;
const COPYING: [(u32, &str); 4] = [
    (BTRFS, "btrfs"),
    (0x2FC1_2FC1, "ZFS"),
    (0xCA45_1A4E, "bcachefs"),
    (0x3434, "NILFS"),
];

/// `FS_NOCOW_FL` and `FS_COMPR_FL` of `ioctl_iflags(2)`, which exclude each other.
const NO_COPY_ON_WRITE: libc::c_int = 0x0080_0000;
const COMPRESSED: libc::c_int = 0x4;

#[allow(
    clippy::cast_possible_truncation,
    clippy::unnecessary_cast,
    reason = "32 bits, in a type that differs between targets"
)]
fn filesystem_of(file: &File) -> Option<u32> {
    fstatfs(file).ok().map(|status| status.filesystem_type().0 as u32)
}

fn flags_of(file: &File) -> libc::c_int {
    let mut flags: libc::c_int = 0;
    // SAFETY: the descriptor is open, and the kernel writes one `int` to `flags`, or nothing if it fails.
    unsafe { libc::ioctl(file.as_raw_fd(), libc::FS_IOC_GETFLAGS, &raw mut flags) };
    flags
}

/// Disables copy-on-write for a file on btrfs. That works only while the file is empty; [`needs_space`] tells whether
/// it did.
pub(crate) fn overwrite_in_place(file: &File) {
    if filesystem_of(file) == Some(BTRFS) {
        let flags: libc::c_int = flags_of(file) & !COMPRESSED | NO_COPY_ON_WRITE;
        // SAFETY: the descriptor is open, and the kernel reads one `int` from `flags`.
        unsafe { libc::ioctl(file.as_raw_fd(), libc::FS_IOC_SETFLAGS, &raw const flags) };
    }
}

/// Whether any process has the file open for writing, such as a tool that is still copying it. `false` if the
/// filesystem cannot tell.
pub fn is_being_written(path: &Path) -> bool {
    /// The `fcntl(2)` command. Its value is the same on all architectures that Cairn runs on.
    const F_SETSIG: libc::c_int = 10;
    let Ok(file) = File::open(path) else { return false };
    // SAFETY: the descriptor is open, and both commands take an integer. The lease ends with `file`. A writer that comes before that
    // causes a signal, which is first changed to one that is ignored by default.
    let is_refused: bool = unsafe {
        libc::fcntl(file.as_raw_fd(), F_SETSIG, libc::SIGURG) == 0
            && libc::fcntl(file.as_raw_fd(), libc::F_SETLEASE, libc::F_RDLCK) != 0
    };
    is_refused && nix::errno::Errno::last() == nix::errno::Errno::EAGAIN
}

/// What a discard would do on a disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiscardSupport {
    /// The disk is a file, or a device that does not support discards.
    None,
    /// A discard would punch a hole in the file behind a loop device, whose space may have been allocated on purpose.
    PunchesHoles,
    /// The device supports discards.
    Native,
}

/// Finds out from sysfs what a discard would do on the disk at `path`.
pub fn discard_support(path: &Path) -> DiscardSupport {
    let device: Option<Metadata> = fs::metadata(path)
        .ok()
        .filter(|found| found.file_type().is_block_device());
    device
        .and_then(|device| sysfs_directory(&device))
        .map_or(DiscardSupport::None, |directory| discards_of(&directory))
}

pub(crate) fn sysfs_directory(device: &Metadata) -> Option<PathBuf> {
    let (major, minor) = (libc::major(device.rdev()), libc::minor(device.rdev()));
    PathBuf::from(format!("/sys/dev/block/{major}:{minor}"))
        .canonicalize()
        .ok()
}

fn discards_of(directory: &Path) -> DiscardSupport {
    if let Some(whole) = directory.parent().filter(|_| directory.join("partition").exists()) {
        return discards_of(whole);
    }
    let bytes_max: String = fs::read_to_string(directory.join("queue/discard_max_bytes")).unwrap_or_default();
    if bytes_max.trim().parse::<u64>().unwrap_or(0) == 0 {
        return DiscardSupport::None;
    }
    let below = fs::read_dir(directory.join("slaves")).into_iter().flatten().flatten();
    let mut below = below.filter_map(|device| device.path().canonicalize().ok());
    if directory.join("loop").exists() || below.any(|device| discards_of(&device) == DiscardSupport::PunchesHoles) {
        return DiscardSupport::PunchesHoles;
    }
    DiscardSupport::Native
}

/// Describes the backing storage if overwrites on it may need free space, such as "a file on ZFS, with copy-on-write".
pub fn needs_space(path: &Path) -> Option<String> {
    let metadata: Metadata = fs::metadata(path).ok()?;
    if metadata.file_type().is_block_device() {
        return of_device(&sysfs_directory(&metadata)?);
    }
    let file = File::open(path).ok()?;
    let filesystem: u32 = filesystem_of(&file)?;
    match COPYING.iter().find(|(magic, _)| *magic == filesystem) {
        Some((_, name)) if flags_of(&file) & NO_COPY_ON_WRITE == 0 => {
            Some(format!("a file on {name}, with copy-on-write"))
        }
        _ => (metadata.blocks() * 512 < metadata.len()).then(|| "a sparse file".to_owned()),
    }
}

/// [`needs_space`] for a block device, given its directory in sysfs.
fn of_device(directory: &Path) -> Option<String> {
    let text = |path: PathBuf| fs::read_to_string(path).ok().map(|text| text.trim_end().to_owned());
    if directory.join("partition").exists() {
        return of_device(directory.parent()?);
    }
    if directory.file_name()?.to_string_lossy().starts_with("zd") {
        return Some("a ZFS volume, with copy-on-write".to_owned());
    }
    if text(directory.join("dm/uuid")).is_some_and(|uuid| uuid.ends_with("-tpool") || uuid.ends_with("-pool")) {
        return Some("a volume in a thin pool".to_owned());
    }
    if let Some(file) = text(directory.join("loop/backing_file")) {
        return needs_space(Path::new(&file)).map(|what| format!("a loop device on {what}"));
    }
    let mut below = fs::read_dir(directory.join("slaves")).ok()?.flatten();
    below.find_map(|device| of_device(&device.path().canonicalize().ok()?))
}
