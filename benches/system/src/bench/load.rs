//! A load for any system under test, and its translation for fio.

use std::ops::Range;
use std::time::Duration;

use cairn_tests::fio::{Job, Target};

/// The time limit of a load that is meant to end by its bytes.
const UNTIMED_SECONDS: u32 = 3600;
/// How long a request may take beyond the end of its load.
const GRACE: Duration = Duration::from_secs(300);

/// The order of a load's addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Sequential,
    /// Uniform and independent.
    Random,
}

/// What each request of a load is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    Read,
    Write,
    /// A write, and then a flush.
    Commit,
}

/// What a system is asked for.
#[derive(Debug, Clone)]
pub(super) struct Load {
    pub(super) operation: Operation,
    pub(super) access: Access,
    pub(super) block_bytes: u64,
    pub(super) depth: u32,
    /// The bytes of the volume that it covers.
    pub(super) range: Range<u64>,
    /// Loads with the same seed repeat each other's addresses, which caches would notice.
    pub(super) seed: u64,
    /// The IOPS limit, if there is one.
    pub(super) rate: Option<u32>,
    /// It ends after so long,
    pub(super) seconds: u32,
    /// or when so much was moved.
    pub(super) bytes_max: u64,
}

impl Load {
    /// Writes the first `bytes` of a volume once, in order.
    pub(super) const fn fill(bytes: u64) -> Self {
        Self {
            operation: Operation::Write,
            access: Access::Sequential,
            block_bytes: 1 << 20,
            depth: 8,
            range: 0..bytes,
            seed: 0,
            rate: None,
            seconds: UNTIMED_SECONDS,
            bytes_max: bytes,
        }
    }

    /// Random writes of 4 KiB that add up to `percent` of the volume.
    pub(super) const fn overwrite(volume_bytes: u64, percent: u64, depth: u32) -> Self {
        Self {
            access: Access::Random,
            block_bytes: 4096,
            depth,
            seed: percent,
            bytes_max: volume_bytes / 4096 * percent / 100 * 4096,
            ..Self::fill(volume_bytes)
        }
    }

    pub(super) fn is_write(&self) -> bool {
        self.operation != Operation::Read
    }

    /// The same for fio.
    pub(super) fn fio(&self, target: Target) -> Job {
        let rw: &str = match (self.access, self.is_write()) {
            (Access::Sequential, false) => "read",
            (Access::Sequential, true) => "write",
            (Access::Random, false) => "randread",
            (Access::Random, true) => "randwrite",
        };
        // A file is written with `O_DSYNC`, which includes the flush.
        let flushes: bool = self.operation == Operation::Commit && !matches!(target, Target::File(_));
        Job::new(target, rw, &self.block_bytes.to_string(), self.depth)
            .with(&format!("offset={}", self.range.start))
            .with(&format!("size={}", self.range.end - self.range.start))
            .with(&format!("io_size={}", self.bytes_max))
            .with(&format!("runtime={}", self.seconds))
            // Otherwise fio 3.33 ignores the seed.
            .with("randrepeat=0")
            .with(&format!("randseed={}", self.seed))
            .with(&format!("fsync={}", u8::from(flushes)))
            .with(&format!("rate_iops={}", self.rate.unwrap_or(0)))
            .with("norandommap=1")
            .timeout(Duration::from_secs(self.seconds.into()) + GRACE)
    }
}
