//! The uncommitted entries (the *tails*) of a disk's replicas, and the space that they cost.
//!
//! Any tail may stay for good, because its volume may lose its quorum at any moment. It then pins the disk's log, and
//! all garbage in that, until it is copied to the log's end (`group::uncommitted`). The copy must fit when no garbage
//! can be collected any more. Three rules see to that:
//!
//! 1. **Writers leave the space for a copy of all tails free.** The margin and half of the reserve are free anyway.
//!    What the tails need beyond those is the *excess*. It is taken from every credit, and garbage collection frees it.
//! 2. **The excess stays within the burst pool.** Beyond that, a leader adds to a tail only while that is shorter than
//!    the longest entry. So volumes with a quorum go on, whatever the others hold. Less cannot be promised: an entry
//!    is written whole, and nobody knows beforehand whether it will commit.
//! 3. **A tail that has long had no leader is charged to the capacity**, so that growth does not take the garbage from
//!    which the space for its copy is won.
//!
//! A sole voter has no tail in this sense: it commits what it has written.

use cairn_format::entry::ENTRY_BLOCKS_MAX;

/// Each block of a stranded tail is charged this many times: for itself and for its copy, each at the worst packing.
const STRANDED_CHARGE: u64 = 4;

/// The uncommitted entries of one replica, or of all on a disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Tail {
    /// Their payload, and a block for each header.
    pub(crate) blocks: u64,
    /// The part of `blocks` that has long had no leader.
    pub(crate) stranded_blocks: u64,
}

/// The sum of a disk's tails, and its limits.
#[derive(Debug, Default)]
pub(crate) struct Tails {
    sum: Tail,
    /// What can be copied into the reserve.
    in_reserve: u64,
    /// What can be copied into the reserve and the margin.
    covered: u64,
    pool_blocks: u64,
}

impl Tails {
    pub(super) const fn set_limits(&mut self, in_reserve: u64, margin_blocks: u64, pool_blocks: u64) {
        (self.in_reserve, self.covered, self.pool_blocks) = (in_reserve, in_reserve + margin_blocks, pool_blocks);
    }

    /// Replaces what is counted for one replica.
    pub(crate) const fn replace(&mut self, counted: &mut Tail, new: Tail) {
        self.sum.blocks = self.sum.blocks + new.blocks - counted.blocks;
        self.sum.stranded_blocks = self.sum.stranded_blocks + new.stranded_blocks - counted.stranded_blocks;
        *counted = new;
    }

    pub(crate) const fn blocks(&self) -> u64 {
        self.sum.blocks
    }

    /// The free blocks that writers must leave beyond the margin.
    pub(super) const fn excess_blocks(&self) -> u64 {
        self.sum.blocks.saturating_sub(self.covered)
    }

    /// Whether a leader may add an entry to its own tail.
    pub(crate) const fn may_extend(&self, own: Tail) -> bool {
        own.blocks < ENTRY_BLOCKS_MAX as u64 || self.sum.blocks < self.covered + self.pool_blocks
    }

    /// The free blocks that even a replica which catches up must leave, although it may use the margin.
    pub(super) const fn kept_blocks(&self) -> u64 {
        self.sum.stranded_blocks.saturating_sub(self.in_reserve)
    }

    /// The blocks of capacity that stranded tails are charged.
    pub(super) const fn charged_blocks(&self) -> u64 {
        self.sum.stranded_blocks * STRANDED_CHARGE
    }
}
