//! The interface through which a backup reads a volume's snapshots.

use bytes::Bytes;

use crate::error::Result;
use crate::format::{Lost, Run};
use crate::store::Pending;

/// Blocks that differ between two snapshots.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Change {
    /// Which.
    pub blocks: std::ops::Range<u64>,
    /// They were trimmed or zeroed.
    pub is_zero: bool,
}

/// Changes in the order of their blocks.
pub type Changes<'a> = Box<dyn Iterator<Item = Result<Change>> + 'a>;

/// The result of a read.
#[derive(Clone, Default, Debug)]
pub struct Blocks {
    /// That of all runs, one behind the other.
    pub data: Bytes,
    /// Those that the volume has lost. Their data is zeros.
    pub lost: Lost,
}

/// Which snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Side {
    /// That of the backup that is built on.
    Base,
    /// The one that is backed up.
    New,
}

/// A snapshot of a volume, and perhaps an earlier one.
pub trait Source {
    /// From a block on: what changed since the base, or all that the snapshot holds.
    fn changes(&self, is_since_base: bool, first: u64) -> Changes<'_>;
    /// Reads these runs.
    fn read(&self, side: Side, runs: Vec<Run>) -> Pending<Blocks>;
    /// Fails unless all that was read so far came from the snapshots that the backup began with.
    fn confirm(&self, is_since_base: bool) -> Result<()>;
    /// So many bytes of the changes are done.
    fn progress(&self, changed_bytes: u64);
}
