//! Why a leaf from a checkpoint or a state transfer is inconsistent with its map.

use super::DiskBlock;

/// A leaf refers to a block, address or snapshot that its map cannot have.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum Misfit {
    #[error("{0:?} is not a place on a disk")]
    OutsideDisk(DiskBlock),
    #[error("leaf {number} is not in a volume of {size} blocks")]
    LeafOutsideVolume { number: u64, size: u64 },
    #[error("block {end} is not in a volume of {size_blocks} blocks")]
    BlockOutsideVolume { end: u64, size_blocks: u64 },
    #[error("the volume has no snapshot of index {0}")]
    NoSnapshot(u64),
    #[error("there is no snapshot of index {0}")]
    NoSnapshotInState(u64),
}
