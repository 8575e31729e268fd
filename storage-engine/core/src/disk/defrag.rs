//! Read-triggered defragmentation: chooses the parts of volumes that are worth rewriting sequentially.
//!
//! Random overwrites fragment a volume, so that a long read takes many disk reads. Only such reads show that fragmentation matters. So
//! they queue the 2 MiB parts that they touch, and garbage collection rewrites those (`maintenance::collect`).
//!
//! **The cost is bounded by the benefit.** A read of *n* blocks queues its part with probability *n* / (*k* × the part's length), where
//! *k* is the setting `after_reads`, 4 by default. On average a part is copied once it has been read *k* times, so defragmentation
//! writes at most 1/*k* of what clients read in fragments, whatever they write. Sampling needs no memory: a volume of any size that is
//! read in full every night is defragmented after a few nights.

use std::collections::VecDeque;
use std::ops::Range;

use cairn_api::ids::GroupId;

use super::DiskContext;
use crate::map::LEAF_SLOTS;

/// A disk read of this many blocks counts as sequential: a longer one would hardly be faster.
const SEQUENTIAL_READ_BLOCKS: u64 = 16;
/// The length limit of the queue. A part that does not fit is queued when clients read it again.
const PARTS_MAX: usize = 256;

/// A range of consecutive blocks of a volume.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct VolumePart {
    pub(crate) group: GroupId,
    pub(crate) blocks: Range<u64>,
}

/// The queue of volume parts to defragment.
#[derive(Debug, Default)]
pub(crate) struct DefragTracker {
    parts: VecDeque<VolumePart>,
    /// A part was skipped because too much of it is still in the log. It is queued again when it is next read.
    is_held_by_log: bool,
}

impl DefragTracker {
    pub(crate) fn first(&self) -> Option<VolumePart> {
        self.parts.front().cloned()
    }

    /// Advances the first queued part, which covers `blocks`, past the block `last`. Dequeues it at its end.
    pub(crate) fn advance(&mut self, blocks: &Range<u64>, last: Option<u64>) {
        let next: u64 = last.map_or(blocks.end, |last| last + 1);
        match self.parts.front_mut() {
            Some(part) if next < blocks.end => part.blocks.start = next,
            _ => drop(self.parts.pop_front()),
        }
    }

    pub(crate) const fn is_held_by_log(&self) -> bool {
        self.is_held_by_log
    }

    pub(crate) const fn wait_for_log(&mut self) {
        self.is_held_by_log = true;
    }

    pub(crate) const fn stop_waiting(&mut self) {
        self.is_held_by_log = false;
    }
}

/// Whether `blocks` blocks in `pieces` contiguous runs are fragmented enough to be worth rewriting.
pub(crate) const fn is_fragmented(blocks: u64, pieces: u64) -> bool {
    pieces > 1 && pieces * SEQUENTIAL_READ_BLOCKS > blocks
}

impl DiskContext {
    /// Samples a client's read of the live volume, which took `reads` disk reads, for defragmentation.
    pub(crate) fn note_client_read(&mut self, group: GroupId, blocks: Range<u64>, reads: usize) {
        let settings = self.config.limits.ordering;
        let length = blocks.end - blocks.start;
        if settings.after_reads == 0 || length < settings.read_blocks_min || !is_fragmented(length, reads as u64) {
            return;
        }
        let mut at = blocks.start;
        while at < blocks.end {
            let part = at - at % LEAF_SLOTS;
            let end = blocks.end.min(part + LEAF_SLOTS);
            let is_due = self.random_below(LEAF_SLOTS * u64::from(settings.after_reads)) < end - at;
            let part = VolumePart {
                group,
                blocks: part..part + LEAF_SLOTS,
            };
            if is_due && self.defrag.parts.len() < PARTS_MAX && !self.defrag.parts.contains(&part) {
                self.defrag.parts.push_back(part);
            }
            at = end;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_many_short_runs_count_as_fragmented() {
        assert!(!is_fragmented(256, 1));
        assert!(!is_fragmented(256, 16), "64 KiB each");
        assert!(is_fragmented(256, 17));
        assert!(!is_fragmented(1, 1));
        assert!(is_fragmented(2, 2));
    }
}
