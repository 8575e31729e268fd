//! The interface through which a backup reads a volume's snapshots.

use bytes::Bytes;

use crate::error::Result;
use crate::format::{Lost, Run};
use crate::store::Pending;

/// Blocks that differ between two snapshots.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Change {
    /// The range of block numbers.
    pub blocks: std::ops::Range<u64>,
    /// Whether the blocks were trimmed or zeroed.
    pub is_zero: bool,
}

/// Changes in the order of their blocks.
pub type Changes<'a> = Box<dyn Iterator<Item = Result<Change>> + 'a>;

/// The result of a read.
#[derive(Clone, Default, Debug)]
pub struct Blocks {
    /// The data of all requested runs, concatenated.
    pub data: Bytes,
    /// The blocks that the volume has lost. They are zeros in `data`.
    pub lost: Lost,
}

/// Selects one of the two snapshots of an incremental backup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Side {
    /// The snapshot of the earlier backup that the new one builds on.
    Base,
    /// The snapshot that is being backed up.
    New,
}

/// A snapshot of a volume, and perhaps an earlier one.
pub trait Source {
    /// The changes since the base snapshot, or else all allocated blocks, starting at block `first`.
    fn changes(&self, is_since_base: bool, first: u64) -> Changes<'_>;
    /// Starts reading these runs of blocks from one of the snapshots.
    fn read(&self, side: Side, runs: Vec<Run>) -> Pending<Blocks>;
    /// Fails unless all that was read so far came from the snapshots that the backup began with.
    fn confirm(&self, is_since_base: bool) -> Result<()>;
    /// Reports how many bytes of the changes have been backed up.
    fn progress(&self, changed_bytes: u64);
}
