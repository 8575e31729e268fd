//! Finding the backing device of a loop device.
//!
//! The kubelet puts a loop device on each raw block device that it gives to a pod, and that device is not opened exclusively.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::Path;

/// `LOOP_GET_STATUS64` of `linux/loop.h`.
const GET_STATUS: libc::Ioctl = 0x4C05;

/// `struct loop_info64` of `linux/loop.h`, 232 bytes. The fields that are not needed here are lumped into `rest`.
#[repr(C)]
#[derive(Default)]
struct LoopInfo {
    /// The device of the filesystem that holds the backing file.
    device: u64,
    inode: u64,
    /// The backing file's device number if it is a device node, otherwise 0.
    rdevice: u64,
    rest: [u64; 26],
}

/// The `MAJOR:MINOR` of the block device that backs a loop device; `None` if a regular file backs it. Fails if `node`
/// is not an attached loop device.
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
