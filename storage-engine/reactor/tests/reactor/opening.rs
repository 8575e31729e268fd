//! What a disk shows when it is opened is on its media.

use std::fs::{File, OpenOptions};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;

use cairn_reactor::disk;

use crate::common::{Bench, DISK_SIZE};

/// `cachestat(2)`, which has this number on every architecture.
const SYS_CACHESTAT: libc::c_long = 451;

/// The pages of a file that are dirty or being written back; `None` before Linux 6.5.
fn unwritten_pages(file: &File) -> Option<u64> {
    let (whole, mut counts) = ([0_u64; 2], [0_u64; 5]);
    // SAFETY: the descriptor is open. The kernel reads the two numbers of a range, and writes five counts.
    let result = unsafe { libc::syscall(SYS_CACHESTAT, file.as_raw_fd(), &raw const whole, &raw mut counts, 0) };
    (result == 0).then(|| counts[1] + counts[2])
}

#[test]
fn a_disk_that_was_just_copied_is_flushed_before_anything_reads_it() {
    let bench = Bench::new();
    let path = bench.format("disk", DISK_SIZE);
    let file = OpenOptions::new().write(true).open(&path).unwrap();
    file.write_all_at(&[7; 4096], 16 << 20).unwrap();
    if unwritten_pages(&file).is_none_or(|pages| pages == 0) {
        return cairn_skip::skip("the kernel shows no dirty pages of a file here");
    }
    let _disk = disk::open(&path, None).unwrap();
    assert_eq!(unwritten_pages(&file), Some(0));
}
