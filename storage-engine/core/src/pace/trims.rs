//! Paces the trims of a disk. Freeing blocks that were written one by one takes time for each, and a filesystem may discard terabytes at
//! once. So after much was freed, further long trims wait for about twice as long as that took, and other volumes are served meanwhile.

use std::time::Duration;

use crate::time::Timestamp;

/// Shorter trims never wait, because all entries of their volume would wait behind them.
pub(crate) const LONG_TRIM_BLOCKS: u64 = 2048;
/// For each block that leaves the volume.
const BLOCK_NANOS: u64 = 100;
/// So much work is done without a pause.
const BURST: Duration = Duration::from_millis(2);

#[derive(Debug, Default)]
pub(crate) struct TrimPace {
    /// When the work so far is paid for.
    paid: Timestamp,
    /// When the last pause ends.
    resumes: Timestamp,
}

impl TrimPace {
    /// A trim has freed so many blocks, or left them to a snapshot.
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
