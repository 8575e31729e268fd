//! What block maps take in a checkpoint. It is updated with each change of a leaf, so that the ledger never walks a map.

use cairn_format::page::page_bytes;
use cairn_format::table::LEAF_BYTES;

/// The size of one map, or of all on a disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct IndexSize {
    /// In memory or evicted. Each has an entry in the table.
    pub(crate) leaves: usize,
    /// The pages of clean leaves.
    pub(crate) clean_bytes: usize,
    /// An upper bound on the pages of dirty leaves.
    pub(crate) dirty_bytes: usize,
}

impl IndexSize {
    /// What a range of zeros adds for each leaf that it covers.
    pub(crate) const ZERO_LEAF_BYTES: u64 = (LEAF_BYTES + page_bytes(1, 0)) as u64;

    /// What the next checkpoint has to write of it.
    pub(crate) const fn unwritten_bytes(&self) -> u64 {
        (self.leaves * LEAF_BYTES + self.dirty_bytes) as u64
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.unwritten_bytes() + self.clean_bytes as u64
    }

    /// One of the maps in this sum has changed its size.
    pub(crate) const fn replace(&mut self, before: Self, now: Self) {
        self.leaves = self.leaves + now.leaves - before.leaves;
        self.clean_bytes = self.clean_bytes + now.clean_bytes - before.clean_bytes;
        self.dirty_bytes = self.dirty_bytes + now.dirty_bytes - before.dirty_bytes;
    }
}
