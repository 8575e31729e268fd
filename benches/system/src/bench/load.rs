//! A load for any system under test, and its translation for fio.

use std::ops::Range;
use std::time::Duration;

use cairn_tests::fio::{Job, Target};

/// The time limit of a load that is meant to end by its bytes.
pub(super) const UNTIMED_SECONDS: u32 = 3600;
/// How long a request may take beyond the end of its load.
const GRACE: Duration = Duration::from_secs(300);

/// The order of a load's addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Sequential,
    /// Uniform and independent.
    Random,
    /// Each block once, in random order.
    Shuffled,
}

/// What each request of a load is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    Read,
    Write,
    /// A write, and then a flush.
    Commit,
    Trim,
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
    /// The load ends after this time, unless it reaches `bytes_max` first.
    pub(super) seconds: u32,
    /// The load ends after this many bytes.
    pub(super) bytes_max: u64,
}

impl Load {
    /// Writes the first `bytes` of a volume once, in order.
    pub(super) const fn fill(bytes: u64) -> Self {
        Self::in_order(0..bytes)
    }

    /// Writes `range` once, in order.
    pub(super) const fn in_order(range: Range<u64>) -> Self {
        Self {
            operation: Operation::Write,
            access: Access::Sequential,
            block_bytes: 1 << 20,
            depth: 8,
            bytes_max: range.end - range.start,
            range,
            seed: 0,
            rate: None,
            seconds: UNTIMED_SECONDS,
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
        matches!(self.operation, Operation::Write | Operation::Commit)
    }

    /// This load as a job of fio.
    pub(super) fn fio(&self, target: Target) -> Job {
        let order: &str = if self.access == Access::Sequential { "" } else { "rand" };
        let verb: &str = match self.operation {
            Operation::Read => "read",
            Operation::Write | Operation::Commit => "write",
            Operation::Trim => "trim",
        };
        // A file is written with `O_DSYNC`, which includes the flush.
        let flushes: bool = self.operation == Operation::Commit && !matches!(target, Target::File(_));
        Job::new(
            target,
            &format!("{order}{verb}"),
            &self.block_bytes.to_string(),
            self.depth,
        )
        .with(&format!("offset={}", self.range.start))
        .with(&format!("size={}", self.range.end - self.range.start))
        .with(&format!("io_size={}", self.bytes_max))
        .with(&format!("runtime={}", self.seconds))
        // Otherwise fio 3.33 ignores the seed.
        .with("randrepeat=0")
        .with(&format!("randseed={}", self.seed))
        .with(&format!("fsync={}", u8::from(flushes)))
        .with(&format!("rate_iops={}", self.rate.unwrap_or(0)))
        .with(&format!("norandommap={}", u8::from(self.access != Access::Shuffled)))
        .timeout(Duration::from_secs(self.seconds.into()) + GRACE)
    }
}
