//! Lost blocks as the control plane sees them, and what it can do about them (`docs/internals/repair.md`).

use std::sync::Arc;

use cairn_api::ids::{DiskId, LogIndex};
use cairn_api::units::Lba;

use super::Supplied;

/// The blocks of a replica that are corrupt, and that no other replica could supply. Reads of them fail.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LostBlocks {
    /// The lost ranges, by address. They overlap where several versions of a block are lost.
    pub ranges: Arc<[LostRange]>,
    /// More blocks are lost than the disk can list. A scrub counts all of them.
    pub is_truncated: bool,
}

impl LostBlocks {
    /// Whether nothing is known to be lost.
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty() && !self.is_truncated
    }

    /// The number of listed lost blocks, in the volume and its snapshots together.
    pub fn blocks(&self) -> u64 {
        self.ranges.iter().map(|range| range.blocks).sum()
    }
}

/// Consecutive lost blocks that belong to the same snapshots.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LostRange {
    /// The address of the first lost block.
    pub lba: Lba,
    /// The length of the range in blocks.
    pub blocks: u64,
    /// Whether the live volume still has these blocks: they were not overwritten or trimmed since.
    pub is_in_volume: bool,
    /// The range of log indices of the snapshots and recovery points that have these blocks, inclusive.
    pub snapshots: Option<(LogIndex, LogIndex)>,
}

impl LostRange {
    /// Whether the snapshot that was taken at this log index has these blocks.
    pub fn is_in_snapshot(&self, at: LogIndex) -> bool {
        self.snapshots
            .is_some_and(|(oldest, newest)| (oldest..=newest).contains(&at))
    }
}

/// A request to any replica about its lost blocks. Each is idempotent, and only repaired blocks survive a restart.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RepairStep {
    /// Fences a former member: it neither votes, leads nor takes entries, but supplies blocks by checksum.
    Fence,
    /// Sets the donors: disks with fenced replicas, which are asked for blocks too. Lost blocks are retried at once.
    SetDonors(Vec<DiskId>),
    /// Scrubs and repairs the whole replica. Replies at once with [`super::CommandReply::Verified`]. That is true once
    /// a pass has ended that began after the last change of donors, and that asked every donor for every block still
    /// lost.
    Verify,
    /// Repairs the lost blocks whose checksums match these bytes. Replies with their [`super::CommandReply::Count`].
    /// They leave the list of lost blocks once the repair is durable.
    Supply(Vec<Supplied>),
}
