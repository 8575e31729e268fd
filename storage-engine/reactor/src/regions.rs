//! Choosing the number of regions for a device. More threads help only on a fast device, and a volume's data must fit in one region.

use std::fs::File;
use std::num::NonZero;
use std::os::unix::fs::FileExt as _;
use std::time::{Duration, Instant};

use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};

use crate::aligned::AlignedBuffer;

/// The smallest automatic region, chosen so that the common devices of 3.84 and 7.68 TB get two and four.
const REGION_BYTES_MIN: u64 = 1536 << 30;
/// The CPUs that the machine needs for each region. A region uses one, and the rest are left to applications.
const CPUS_MIN: u64 = 4;
/// The highest read latency at which a device is split into regions. Local flash meets it; hard disks and network disks
/// do not.
const LATENCY_MAX: Duration = Duration::from_micros(120);
const READS: u64 = 33;

pub(crate) fn default_count(device: &File, size_bytes: u64) -> u8 {
    let cpus: usize = std::thread::available_parallelism().map_or(1, NonZero::get);
    choose(size_bytes, cpus as u64, || latency(device, size_bytes))
}

fn choose(size_bytes: u64, cpus: u64, latency: impl FnOnce() -> Duration) -> u8 {
    match (size_bytes / REGION_BYTES_MIN).min(cpus / CPUS_MIN) {
        count @ 2.. if latency() <= LATENCY_MAX => count.min(4) as u8,
        _ => 1,
    }
}

/// The median latency of single-block reads spread over the device.
fn latency(device: &File, size_bytes: u64) -> Duration {
    let mut block = AlignedBuffer::zeroed(BLOCK_SIZE as usize);
    let read = |number: u64| {
        let begun = Instant::now();
        device
            .read_exact_at(
                block.as_mut_slice(),
                size_bytes / BLOCK_BYTES / READS * number * BLOCK_BYTES,
            )
            .map_or(Duration::MAX, |()| begun.elapsed())
    };
    let mut times: Vec<Duration> = (0..READS).map(read).collect();
    times.sort_unstable();
    times[times.len() / 2]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_fast_and_large_is_divided_and_only_with_cpus_for_it() {
        for (gigabytes, cpus, micros, regions) in [
            (1920, 64, 20, 1),
            (3840, 64, 80, 2),
            (30_720, 64, 80, 4),
            (7680, 8, 80, 2),
            (7680, 4, 80, 1),
            (7680, 64, 400, 1),
        ] {
            assert_eq!(
                choose(gigabytes * 1_000_000_000, cpus, || Duration::from_micros(micros)),
                regions
            );
        }
        assert_eq!(
            latency(&File::open("/dev/null").unwrap(), 1 << 40),
            Duration::MAX,
            "what cannot be read is not fast"
        );
    }
}
