//! The block map of a volume: each block's location on the disk and its checksum, with redirect-on-write snapshots.
//!
//! Applying a write only changes this map; the payload stays where the log put it. An unmapped block reads as zeros. Every slot records
//! its **birth**, the Raft index of the entry that wrote it. Births are equal on all replicas, so decisions based on them are too. A
//! leaf covers 2 MiB. It stores extents, with 4 bytes of checksum per block, while it has few, and otherwise 16 bytes per slot.
//!
//! # Snapshots
//! The map consists of a *head*, the current volume, and one *delta* per snapshot. A snapshot is the Raft index `at` of the entry that
//! created it, and creating it only adds an empty delta. When a slot of the head is overwritten, it **moves** into the newest
//! snapshot's delta if it was born at or before that snapshot. Otherwise no snapshot can see it, and its block is garbage at once. So
//! every slot is in exactly one place. There is no sharing and no reference counting, and relocating a block changes one slot.
//!
//! Snapshots are ordered by their indices. A slot is *visible* in a snapshot if it was in the head when the snapshot was taken. So a
//! slot born at `b` and replaced at `d` is visible in the snapshots from `b` up to, but excluding, `d`. These rules follow:
//!
//! 1. *A slot in a delta is visible in that snapshot, and in no newer one.* It was born by then and replaced later, and it moved to the
//!    newest snapshot that existed.
//! 2. *At one address, slots get younger from older to newer deltas, and the head's is the youngest.* Each was born when its
//!    predecessor was replaced, or later: their lifetimes do not overlap.
//! 3. *To read an address in snapshot `s`,* search the delta of `s`, then the newer deltas in order, then the head. The first slot
//!    found is the block, if it was born at or before `s`. If it was born later, or there is none, the block was a hole. This is right
//!    because slots replaced before `s` are only in older deltas, and by rule 2 all further slots are younger than the first.
//! 4. *Deleting `s`* hides it at once. Its delta keeps its position in the order, and is merged away in steps. Let `p` be the next
//!    older snapshot that is not deleted. A slot in the delta of `s` that was born at or before `p` is visible in `p`, because it was
//!    replaced after `s > p`. It moves to the delta of `p`, which has no slot at that address, since only one can be visible in `p`. A
//!    slot born after `p` is visible neither in `p` nor in an older snapshot, nor by rule 1 in a newer one: it is garbage. By rule 3,
//!    every snapshot reads the same at each step, because the delta of `s` is searched after that of `p` and before all newer ones.
//! 5. While `s` is being merged away, slots replaced in the head move to the newest snapshot that is *not* deleted, by the same rule.
//!
//! # Clones
//! A clone's map overlays its *base*, a snapshot of another volume, which is visible wherever the map has no slot. A trim within the
//! base therefore leaves a tombstone, [`Slot::Trimmed`], which is kept, moved and merged like any other slot. [`fill`] explains how a
//! clone becomes independent of its base.

mod absent;
mod chain;
mod changed;
mod digest;
mod fill;
mod frozen;
mod index_size;
mod layer;
mod leaf;
mod leaf_digests;
mod leaves;
pub(crate) mod locate;
mod misfit;
mod paging;
mod patch;
mod relocate;
mod restage;
mod runs;
mod snapshots;
mod space;
mod state;
mod transfer;
mod versions;
mod view;
mod volume;
mod witness;

#[cfg(test)]
mod tests;

use std::borrow::Cow;

use cairn_api::ids::GroupId;
use cairn_api::units::Lba;

pub(crate) use self::absent::Missing;
pub use self::changed::{Change, ChangeKind, ChangedRows};
pub(crate) use self::index_size::IndexSize;
pub use self::layer::{LeafId, Owner};
pub use self::leaf::{Content, LEAF_SLOTS, Leaf, Piece};
pub(crate) use self::leaf_digests::mix;
pub(crate) use self::leaves::{DIRECTORY_BYTES, Dismantled, Eviction};
pub(crate) use self::misfit::Misfit;
pub(crate) use self::paging::{Touching, Weight, WeightChange};
pub use self::patch::patch_slots_max;
pub(crate) use self::restage::{Mismatch, StagedRow};
pub use self::space::{HeadSpace, SnapshotSpace};
pub(crate) use self::state::{LocatedBlock, Marked, StagedMap};
pub use self::view::View;
pub use self::volume::{BaseState, BlockMap};

/// Access to the maps of a disk's groups, for code that reads several maps and needs nothing else of the groups.
pub(crate) trait Maps {
    /// The map of this group, if it is on the disk.
    fn map(&self, group: GroupId) -> Option<&BlockMap>;

    /// The map of this group, if clones may read their base from it.
    fn source_map(&self, group: GroupId) -> Option<&BlockMap>;
}

/// A block address on the disk, in units of `BLOCK_SIZE` from its first byte.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct DiskBlock(pub u64);

impl DiskBlock {
    /// The largest address: the three above it mark slots without data inside leaves. 2^48 blocks are an exbibyte.
    pub const MAX: Self = Self((1 << 48) - 4);

    /// The block `count` further on.
    #[must_use]
    pub const fn advance(self, count: u64) -> Self {
        Self(self.0 + count)
    }
}

/// Blocks that are contiguous on the disk.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct DiskRun {
    /// The disk address of the first block.
    pub block: u64,
    /// The number of blocks.
    pub count: u64,
}

impl DiskRun {
    /// The run of `count` blocks from `block` on.
    pub const fn new(block: u64, count: u64) -> Self {
        Self { block, count }
    }

    /// The range of disk addresses.
    pub const fn blocks(self) -> std::ops::Range<u64> {
        self.block..self.block + self.count
    }
}

/// What the map knows of one block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Slot {
    /// Never written, or trimmed: reads as zeros, or as what a base has there.
    Hole,
    /// Allocated zeros that take no space on the disk.
    Zero,
    /// Trimmed in a clone: reads as zeros, whatever the base has.
    Trimmed,
    /// The block contains data.
    Data {
        /// The data's address on the disk.
        block: DiskBlock,
        /// CRC32C of its 4 KiB.
        crc: u32,
    },
}

/// A run of consecutive blocks of one kind.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MapRun<'a> {
    /// Data that is contiguous on the disk.
    Data {
        /// The volume address of the first block.
        lba: Lba,
        /// The disk address of the first block. The others follow it.
        block: DiskBlock,
        /// CRC32C of each block; borrowed from the map unless the run was joined.
        crcs: Cow<'a, [u32]>,
        /// The number of blocks, which equals the number of checksums.
        blocks: u64,
    },
    /// Allocated zeros.
    Zeros {
        /// The volume address of the first block.
        lba: Lba,
        /// The number of blocks.
        blocks: u64,
    },
    /// Trimmed over a base: reads as zeros.
    Trimmed {
        /// The volume address of the first block.
        lba: Lba,
        /// The number of blocks.
        blocks: u64,
    },
    /// Unmapped blocks, which read as zeros, or as the base's blocks in a clone.
    Hole {
        /// The volume address of the first block.
        lba: Lba,
        /// The number of blocks.
        blocks: u64,
    },
}

impl MapRun<'_> {
    /// The volume address of the first block.
    pub const fn lba(&self) -> Lba {
        match self {
            Self::Data { lba, .. } | Self::Zeros { lba, .. } | Self::Trimmed { lba, .. } | Self::Hole { lba, .. } => {
                *lba
            }
        }
    }

    /// The number of blocks.
    pub const fn blocks(&self) -> u64 {
        match self {
            Self::Data { blocks, .. }
            | Self::Zeros { blocks, .. }
            | Self::Trimmed { blocks, .. }
            | Self::Hole { blocks, .. } => *blocks,
        }
    }
}
