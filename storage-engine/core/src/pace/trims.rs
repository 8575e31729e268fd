//! Paces the trims of a disk. Freeing blocks that were written one by one takes time for each, and a filesystem may discard terabytes at
//! once. So after much was freed, further long trims wait for about twice as long as that took, and other volumes are served meanwhile.

use std::time::Duration;

use crate::time::Timestamp;

/// Shorter trims never wait, because all entries of their volume would wait behind them.
pub(crate) const LONG_TRIM_BLOCKS: u64 = 2048;
/// The time that a trim is charged for each block that it frees, in nanoseconds.
const BLOCK_NANOS: u64 = 100;
/// Trims may be charged this much time before they have to pause.
const BURST: Duration = Duration::from_millis(2);

#[derive(Debug, Default)]
pub(crate) struct TrimPace {
    /// The time up to which the trims so far have been charged.
    paid: Timestamp,
    /// When long trims may be applied again.
    resumes: Timestamp,
}

impl TrimPace {
    /// Charges a trim for the blocks that it has freed, or left to a snapshot.
    pub(crate) fn freed(&mut self, now: Timestamp, blocks: u64) {
        self.paid = self.paid.max(now).after(Duration::from_nanos(blocks * BLOCK_NANOS));
        if self.paid.since(now) > BURST {
            self.resumes = self.paid;
        }
    }

    pub(crate) const fn resumes(&self) -> Timestamp {
        self.resumes
    }
}
