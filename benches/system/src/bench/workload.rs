//! The workloads of the suite `raw`: access pattern, block size, queue depth and limits.

use super::REGION_BYTES;
use super::peers::Load;

/// One line of the benchmark.
#[derive(Debug)]
pub(super) struct Workload {
    /// As it stands in the table and the JSON.
    pub(super) name: &'static str,
    is_write: bool,
    is_random: bool,
    block_bytes: u64,
    depth: u32,
    /// Requests a second, if the system can do more.
    rate: Option<u32>,
    /// The most that all rounds move together, whatever the time: writes use up the disk, whose space is not reclaimed yet.
    bytes_max: u64,
    /// The least that a round may move.
    bytes_min: u64,
}

/// In the order of measuring: the sequential write comes first and fills the volume, so that no read finds a hole. At depth 1
/// each block costs two on disk (a header and the payload), at depth 32 less than 1.3, so that all of it fits a disk.
pub(super) const WORKLOADS: [Workload; 8] = [
    Workload {
        name: "write-1m-qd8",
        is_write: true,
        is_random: false,
        block_bytes: 1 << 20,
        depth: 8,
        rate: None,
        bytes_max: 3 << 30,
        bytes_min: REGION_BYTES,
    },
    Workload {
        name: "read-1m-qd8",
        is_write: false,
        is_random: false,
        block_bytes: 1 << 20,
        depth: 8,
        rate: None,
        bytes_max: 64 << 30,
        bytes_min: 0,
    },
    Workload {
        name: "randwrite-4k-qd1",
        is_write: true,
        is_random: true,
        block_bytes: 4096,
        depth: 1,
        rate: None,
        bytes_max: 300 << 20,
        bytes_min: 0,
    },
    Workload {
        name: "randwrite-4k-qd32",
        is_write: true,
        is_random: true,
        block_bytes: 4096,
        depth: 32,
        rate: None,
        bytes_max: 1536 << 20,
        bytes_min: 0,
    },
    Workload {
        name: "randwrite-4k-qd32-8000",
        is_write: true,
        is_random: true,
        block_bytes: 4096,
        depth: 32,
        rate: Some(8000),
        bytes_max: 300 << 20,
        bytes_min: 0,
    },
    Workload {
        name: "randread-4k-qd1",
        is_write: false,
        is_random: true,
        block_bytes: 4096,
        depth: 1,
        rate: None,
        bytes_max: 64 << 30,
        bytes_min: 0,
    },
    Workload {
        name: "randread-4k-qd32",
        is_write: false,
        is_random: true,
        block_bytes: 4096,
        depth: 32,
        rate: None,
        bytes_max: 64 << 30,
        bytes_min: 0,
    },
    // What the random writes have left is no longer in one piece.
    Workload {
        name: "read-1m-qd8-overwritten",
        is_write: false,
        is_random: false,
        block_bytes: 1 << 20,
        depth: 8,
        rate: None,
        bytes_max: 64 << 30,
        bytes_min: 0,
    },
];

impl Workload {
    /// The load of one round. It ends after `seconds` or when its share of the bytes is done, which is a whole pass over the region at least
    /// for the sequential write that fills it.
    pub(super) fn load(&self, seconds: u32, rounds: u32) -> Load {
        Load {
            is_write: self.is_write,
            is_random: self.is_random,
            block_bytes: self.block_bytes,
            depth: self.depth,
            rate: self.rate,
            seconds,
            bytes_max: (self.bytes_max / u64::from(rounds)).max(self.bytes_min),
        }
    }
}
