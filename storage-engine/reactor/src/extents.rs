//! Whether a range of a file is allocated and written, by the FIEMAP ioctl (Linux, `Documentation/filesystems/fiemap.rst`).
//!
//! `SEEK_HOLE` cannot tell: it reports an unwritten extent as data once its pages are cached.

use std::fs::File;
use std::ops::Range;
use std::os::fd::AsRawFd;

/// Extents asked for in one call. A range that has more counts as not written.
const EXTENTS_MAX: u32 = 64;
/// `FIEMAP_FLAG_SYNC`: dirty pages are written first, so that their extents are final.
const SYNC: u32 = 1;
/// `FIEMAP_EXTENT_LAST`. Any other flag (unwritten, shared, compressed, ...) may mean that a write changes metadata.
const LAST: u32 = 1;

/// `struct fiemap`, without its extents.
#[repr(C)]
#[derive(Default)]
struct Header {
    start: u64,
    length: u64,
    flags: u32,
    mapped_extents: u32,
    extent_count: u32,
    reserved: u32,
}

/// `struct fiemap_extent`.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct Extent {
    logical: u64,
    physical: u64,
    length: u64,
    reserved_64: [u64; 2],
    flags: u32,
    reserved_32: [u32; 3],
}

#[repr(C)]
struct Request {
    header: Header,
    extents: [Extent; EXTENTS_MAX as usize],
}

/// Whether plain, written extents cover all of `range` (bytes). False where that is unknown: on a device, or on a file
/// system without FIEMAP.
pub(crate) fn is_written(file: &File, range: Range<u64>) -> bool {
    let mut request = Request {
        header: Header {
            start: range.start,
            length: range.end - range.start,
            flags: SYNC,
            extent_count: EXTENTS_MAX,
            ..Header::default()
        },
        extents: [Extent::default(); EXTENTS_MAX as usize],
    };
    let fiemap: libc::Ioctl = libc::_IOWR::<Header>(u32::from(b'f'), 11);
    // SAFETY: the descriptor is open; `request` has the kernel's layout, and space for the `extent_count` extents that
    // the kernel may write behind the header.
    if unsafe { libc::ioctl(file.as_raw_fd(), fiemap, &raw mut request) } != 0 {
        return false;
    }
    let mut covered: u64 = range.start;
    for extent in request.extents.iter().take(request.header.mapped_extents as usize) {
        if extent.logical > covered || extent.flags & !LAST != 0 {
            return false;
        }
        covered = extent.logical + extent.length;
    }
    covered >= range.end
}
