//! Finding the backing device of a loop device.
//!
//! The kubelet puts a loop device on each raw block device that it gives to a pod, and that device is not opened exclusively.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::Path;

/// `LOOP_GET_STATUS64` of `linux/loop.h`.
const GET_STATUS: libc::Ioctl = 0x4C05;

/// `struct loop_info64`, 232 bytes, of `linux/loop.h`, as far as it is needed here; the rest is room for what the kernel writes.
#[repr(C)]
#[derive(Default)]
struct LoopInfo {
    /// The filesystem of the file behind it.
    device: u64,
    inode: u64,
    /// The device that this file is, if it is one.
    rdevice: u64,
    rest: [u64; 26],
}

/// The number, `MAJOR:MINOR`, of the block device that a loop device stands on; `None` if it stands on an ordinary file.
///
/// # Errors
/// If `node` is no loop device, or stands on nothing.
pub fn device_below(node: &Path) -> io::Result<Option<String>> {
    let file = File::open(node)?;
    let mut info = LoopInfo::default();
    const { assert!(size_of::<LoopInfo>() == 232, "the kernel writes so many bytes") };
    // SAFETY: the descriptor is open, and the kernel writes one `loop_info64` to `info`, which has as many bytes and is made of integers.
    let result = unsafe { libc::ioctl(file.as_raw_fd(), GET_STATUS, &raw mut info) };
    if result != 0 {
        return Err(io::Error::last_os_error());
    }
    let (major, minor) = (libc::major(info.rdevice), libc::minor(info.rdevice));
    Ok((info.rdevice != 0).then(|| format!("{major}:{minor}")))
}
