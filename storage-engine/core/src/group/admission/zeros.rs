//! Admission control for zeros and trims. They have no payload, but can grow a block map without bound: allocated zeros have leaves,
//! and so has a trim where it hides a clone's base.
//!
//! While the disk's maps stay within their allowance, this costs nothing (`disk::space::ledger`). Beyond it, such an entry is growth
//! like a write to new blocks, and needs the free segments by which it enlarges the next checkpoint.
//!
//! A long one also takes time to apply, and may be acknowledged before that. So a leader admits only a short backlog of them.

use std::ops::Range;

use cairn_format::entry::EntryHeader;

use crate::map::{BlockMap, IndexSize, LEAF_SLOTS};

/// The most map leaves that admitted trims may still have to empty: 2 GiB of data, which take 50 ms.
const BACKLOG_LEAVES_MAX: usize = 1024;

/// The work and map growth of the zero and trim entries that a leader has admitted but not applied.
#[derive(Debug, Default)]
pub(super) struct Unapplied {
    bytes: u64,
    /// The index of the last admitted entry that can grow the map.
    index: u64,
    /// The map leaves that admitted long trims cover. `long_index` is the last of their entries.
    leaves: usize,
    long_index: u64,
}

impl Unapplied {
    /// The leaves that long trims still have to empty; `None` if they are too many to admit another.
    pub(super) fn backlog(&self, applied: u64) -> Option<usize> {
        Some(self.leaves * usize::from(applied < self.long_index)).filter(|backlog| *backlog < BACKLOG_LEAVES_MAX)
    }

    /// Adds a long trim, which is to be the entry at `index`, to the backlog.
    pub(super) fn note_long(&mut self, map: &BlockMap, backlog: usize, blocks: &Range<u64>, index: u64) {
        self.leaves = backlog + map.head_leaves_in(blocks, BACKLOG_LEAVES_MAX);
        self.long_index = index;
    }

    /// The bytes that admitted entries may still add to the map.
    pub(super) const fn growth(&self, applied: u64) -> u64 {
        if applied < self.index { self.bytes } else { 0 }
    }

    /// Records that the entries up to `index` may grow the map by `bytes`.
    pub(super) const fn note_growth(&mut self, bytes: u64, index: u64) {
        (self.bytes, self.index) = (bytes, index);
    }
}

/// The bytes that an entry without payload adds to the map at most.
pub(super) fn index_growth(map: &BlockMap, header: &EntryHeader) -> u64 {
    let EntryHeader::Zero {
        lba, blocks, allocate, ..
    } = *header
    else {
        return 0;
    };
    let marked: Range<u64> = if allocate { 0..u64::MAX } else { map.base_range() };
    let (start, end): (u64, u64) = (lba.0.max(marked.start), lba.0.saturating_add(blocks).min(marked.end));
    if start >= end {
        return 0;
    }
    (end.div_ceil(LEAF_SLOTS) - start / LEAF_SLOTS) * IndexSize::ZERO_LEAF_BYTES
}
