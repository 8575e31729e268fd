//! The two system calls.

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

/// Lets them continue.
///
/// # Errors
/// `EINVAL` if it is not frozen.
pub fn thaw(file: &File) -> io::Result<()> {
    call(file, 120)
}

fn call(file: &File, number: u8) -> io::Result<()> {
    let request: libc::Ioctl = nix::request_code_readwrite!(b'X', number, size_of::<c_int>());
    // SAFETY: the descriptor is borrowed for the call, and both requests ignore their argument.
    Errno::result(unsafe { libc::ioctl(file.as_raw_fd(), request, 0) })?;
    Ok(())
}
