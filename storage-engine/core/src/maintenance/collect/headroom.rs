//! How urgent garbage collection is: where the number of free segments lies between the mark that starts it and the one that stalls
//! writers.

use cairn_api::units::BLOCK_BYTES;

use crate::disk::DiskContext;

/// The longest read of collection: clients' requests wait for no more than that.
const READ_BLOCKS: u64 = (256 << 10) / BLOCK_BYTES;
/// The longest read while writers are about to wait for space, and so for collection.
const READ_BLOCKS_MAX: u64 = (1 << 20) / BLOCK_BYTES;
/// The longest pause after an operation, as a multiple of what that took.
const PAUSE_MAX: u32 = 8;
/// Of the segments between, the part, as a divisor, in which collection pauses; and the part that is left when it reads as much at once as it
/// may.
const PAUSE_PART: usize = 4;

/// The segments between those with which collection begins and those with which writers wait.
pub(super) struct Headroom {
    /// How many there are.
    span: usize,
    /// How many of them are free; more than all where collection need not begin.
    free: usize,
}

impl Headroom {
    pub(super) fn of(context: &DiskContext) -> Self {
        let (needed, low): (usize, usize) = (context.ledger.needed(), context.ledger.low());
        Self {
            span: low.saturating_sub(needed).max(1),
            free: context.log.free_segments_count().saturating_sub(needed),
        }
    }

    /// The longest read.
    pub(super) const fn read_blocks_max(&self) -> u64 {
        if self.free <= self.span / PAUSE_PART {
            READ_BLOCKS_MAX
        } else {
            READ_BLOCKS
        }
    }

    /// How long to pause after an operation, as a multiple of what that took: the longer the more is free, or soon will be.
    pub(super) fn pause(&self, dying: usize) -> f64 {
        let part = (self.span / PAUSE_PART).max(1);
        let above = (self.free + dying).saturating_sub(self.span - part) as f64 / part as f64;
        f64::from(PAUSE_MAX) * above.min(1.0)
    }
}
