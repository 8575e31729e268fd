//! The request and reply for the blocks that changed between two snapshots.

use cairn_api::ids::{GroupId, SnapshotId};
use cairn_api::units::Lba;

use crate::map::Change;

/// A request for one page of the blocks that changed between two snapshots.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChangesRequest {
    /// The volume.
    pub group: GroupId,
    /// The earlier snapshot. `None` stands for an empty volume, which lists all allocated blocks of `to`.
    pub from: Option<SnapshotId>,
    /// The later snapshot.
    pub to: SnapshotId,
    /// The block at which the page starts.
    pub lba: Lba,
}

/// One page of the blocks that changed between two snapshots.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChangesPart {
    /// The changed ranges, in address order.
    pub rows: Vec<Change>,
    /// The later snapshot's size in blocks.
    pub size_blocks: u64,
    /// The block at which the next page starts, if there is one.
    pub next: Option<Lba>,
}
