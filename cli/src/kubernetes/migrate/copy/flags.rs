//! Finds inode flags that would be lost. rsync copies none, and a copy with the immutable or append-only flag could not be updated.
//!
//! Flags that only tune their own filesystem, such as compression and copy-on-write, do not count.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use nix::libc::{O_NOFOLLOW, O_NONBLOCK};
use rustix::fs::ioctl_getflags;

/// The `FS_*_FL` of `linux/fs.h` that programs can notice, with the letters of `chattr`.
const FLAGS: [(u32, &str); 8] = [
    (0x10, "immutable (i)"),
    (0x20, "append-only (a)"),
    (0x8, "synchronous (S)"),
    (0x1_0000, "synchronous directory (D)"),
    (0x40, "no dump (d)"),
    (0x80, "no access time (A)"),
    (0x10_0000, "verity (V)"),
    (0x4000_0000, "case-insensitive (F)"),
];

/// Fails with [`ErrorKind::Unsupported`] if the file or directory at `path` has one of [`FLAGS`]. The error names it as
/// `file`.
pub(super) fn check(path: &Path, file: &Path) -> io::Result<()> {
    // The file may have become a link or a pipe since it was listed. If it cannot be opened, it has vanished, or the
    // copy will fail on it.
    let opened: Option<File> = OpenOptions::new()
        .read(true)
        .custom_flags(O_NOFOLLOW | O_NONBLOCK)
        .open(path)
        .ok();
    let bits: u32 = opened
        .and_then(|opened| ioctl_getflags(opened).ok())
        .map_or(0, |flags| flags.bits());
    match FLAGS.iter().find(|(bit, _)| bits & bit != 0) {
        None => Ok(()),
        Some((_, name)) => Err(io::Error::new(
            ErrorKind::Unsupported,
            format!(
                "{:?} has the inode flag {name}, which is not copied",
                Path::new(".").join(file)
            ),
        )),
    }
}
