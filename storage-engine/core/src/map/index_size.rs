//! The size of block maps in a checkpoint. It is updated with each change of a leaf, so that the ledger never walks a
//! map.

use cairn_format::listing::StoredLeaf;
use cairn_format::page::page_bytes;
use cairn_format::patch::PATCH_SLOT_BYTES;
use cairn_format::table::LEAF_BYTES;

/// The size of one map, or of all on a disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct IndexSize {
    /// The number of leaves, in memory or evicted. Each has an entry in the table.
    pub(crate) leaves: usize,
    /// The bytes of the pages of clean leaves.
    pub(crate) clean_bytes: usize,
    /// An upper bound on the bytes of the pages of dirty leaves.
    pub(crate) dirty_bytes: usize,
    /// The slots of all patches, and the blocks that they displace.
    pub(crate) patch_slots: usize,
    pub(crate) displaced_blocks: usize,
}

impl IndexSize {
    /// The bytes that a range of zeros adds for each leaf that it covers.
    pub(crate) const ZERO_LEAF_BYTES: u64 = (LEAF_BYTES + page_bytes(1, 0)) as u64;

    /// The bytes of the directory entries of all leaves, with their patches.
    pub(crate) const fn listing_bytes(&self) -> u64 {
        (self.leaves * LEAF_BYTES + self.patch_slots * PATCH_SLOT_BYTES) as u64
    }

    /// An upper bound on the bytes that the next checkpoint has to write.
    pub(crate) const fn unwritten_bytes(&self) -> u64 {
        self.listing_bytes() + self.dirty_bytes as u64
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.unwritten_bytes() + self.clean_bytes as u64
    }

    /// Adds a leaf's stored form to the sums.
    pub(super) fn add(&mut self, stored: &StoredLeaf) {
        self.clean_bytes += usize::from(stored.page.bytes);
        self.patch_slots += stored.patch.slots().len();
        self.displaced_blocks += stored.patch.displaced_count();
    }

    /// Subtracts a leaf's stored form, before it changes or becomes outdated.
    pub(super) fn remove(&mut self, stored: &StoredLeaf) {
        self.clean_bytes -= usize::from(stored.page.bytes);
        self.patch_slots -= stored.patch.slots().len();
        self.displaced_blocks -= stored.patch.displaced_count();
    }

    /// Updates a sum over several maps, after one of them has changed its size.
    pub(crate) const fn replace(&mut self, before: Self, now: Self) {
        self.leaves = self.leaves + now.leaves - before.leaves;
        self.clean_bytes = self.clean_bytes + now.clean_bytes - before.clean_bytes;
        self.dirty_bytes = self.dirty_bytes + now.dirty_bytes - before.dirty_bytes;
        self.patch_slots = self.patch_slots + now.patch_slots - before.patch_slots;
        self.displaced_blocks = self.displaced_blocks + now.displaced_blocks - before.displaced_blocks;
    }
}
