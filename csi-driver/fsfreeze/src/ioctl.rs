//! Safe wrappers of the ioctls that freeze and thaw a filesystem, and that rewrite its label.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;

use nix::errno::Errno;
use nix::libc::{self, c_int};

/// Flushes the filesystem of `file`, and blocks its writers.
///
/// # Errors
/// `EBUSY` if it is frozen already.
pub fn freeze(file: &File) -> io::Result<()> {
    call(file, 119)
}

/// Thaws the filesystem of `file`, so that its writers continue. Fails with `EINVAL` if it is not frozen.
pub fn thaw(file: &File) -> io::Result<()> {
    call(file, 120)
}

/// Sets the label of the filesystem of `file` to its current value, which makes XFS write its superblock. Fails with
/// `ENOTTY` if the filesystem has no label that can be set while it is mounted.
pub fn rewrite_label(file: &File) -> io::Result<()> {
    /// The size of the label buffer: the kernel's `FSLABEL_MAX`.
    const BYTES: usize = 256;
    let mut label: [u8; BYTES] = [0; BYTES];
    // `FS_IOC_GETFSLABEL` and `FS_IOC_SETFSLABEL`.
    for request in [
        nix::request_code_read!(0x94, 49, BYTES),
        nix::request_code_write!(0x94, 50, BYTES),
    ] {
        // SAFETY: the descriptor is borrowed for the call, and both requests access at most `BYTES` bytes of their argument.
        Errno::result(unsafe { libc::ioctl(file.as_raw_fd(), request, label.as_mut_ptr()) })?;
    }
    Ok(())
}

fn call(file: &File, number: u8) -> io::Result<()> {
    let request: libc::Ioctl = nix::request_code_readwrite!(b'X', number, size_of::<c_int>());
    // SAFETY: the descriptor is borrowed for the call, and both requests ignore their argument.
    Errno::result(unsafe { libc::ioctl(file.as_raw_fd(), request, 0) })?;
    Ok(())
}
