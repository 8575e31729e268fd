//! The records and commands of the bin, recovery points and reverts (`docs/internals/undo.md`).

use cairn_api::ids::{GroupId, ReplicaId, SnapshotId};

use crate::wire::{RevertRecord, RevertStage, RevisionChange, Rewrite};

/// When a volume or snapshot entered the bin and when it expires, by the meta leader's clock.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Binned {
    /// When it was deleted.
    pub deleted_unix_s: u64,
    /// When it expires.
    pub until_unix_s: u64,
}

/// A volume, or one of its snapshots.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Item {
    /// The volume.
    pub group: GroupId,
    /// The snapshot; `None` for the volume itself.
    pub snapshot: Option<SnapshotId>,
}

/// A volume's settings for the bin, recovery points and reverts. `None` means the default in a record, and no change in
/// a command.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Protection {
    /// How long the deleted volume and its snapshots stay in the bin.
    pub bin_s: Option<u64>,
    /// Whether the volume has recovery points.
    pub points: Option<bool>,
    /// What is needed to recreate the volume's PVC. It is opaque to the catalogue.
    pub claim: Option<String>,
    /// When asynchronous replication last replaced the volume's content.
    pub rewrite: Option<Rewrite>,
    /// The latest changes of the workload's revision, to which a command appends.
    pub revision_changes: Vec<RevisionChange>,
    /// The operator's reverts. A command replaces those of the same uid.
    pub reverts: Vec<RevertRecord>,
    /// Whether the volume is temporary, so that the bin purges it first.
    pub temporary: Option<bool>,
}

impl Protection {
    /// The revert that has reserved the volume.
    pub fn reservation(&self) -> Option<&RevertRecord> {
        self.reverts.iter().find(|own| own.stage() == RevertStage::Reserved)
    }
}

/// How a snapshot was created.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SnapshotKind {
    /// An ordinary snapshot.
    Plain,
    /// The recovery point or worker's snapshot with this id, which a user has kept.
    Kept(SnapshotId),
    /// The undo snapshot that is taken when a revert to this snapshot begins.
    BeforeRevert(SnapshotId),
}

/// Commands for the bin, recovery points and reverts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum UndoCommand {
    /// Moves a volume or snapshot to the bin.
    Bin {
        /// The volume or snapshot to delete.
        item: Item,
        /// The times of its deletion and expiry.
        binned: Binned,
        /// Whether a volume's snapshots go with it or stay. With `None` it must have none.
        with_snapshots: Option<bool>,
    },
    /// Restores a volume or snapshot from the bin under this name.
    Undelete(Item, String),
    /// Permanently deletes a bin entry, provided that it was deleted at this time.
    Purge(Item, u64),
    /// Removes a replica of a volume in the bin, which keeps its replica count. It needs version 14 of the rules.
    Shed(GroupId, ReplicaId),
    /// Changes a volume's settings for the bin, recovery points and reverts.
    Protect(GroupId, Protection),
    /// Asks for a recovery point to become a snapshot.
    Keep(GroupId, SnapshotId),
    /// Records that the revert which began with this snapshot is to be cancelled: the snapshot becomes its own target.
    Cancel(GroupId, SnapshotId),
    /// Records that a snapshot is of a frozen filesystem.
    Frozen(GroupId, SnapshotId),
    /// Begins or ends a user's hold on a worker's snapshot.
    SetKept(GroupId, SnapshotId, bool),
    /// Ends a worker's hold on a snapshot that a user keeps. Unlike a deletion, it can be repeated.
    Disown(GroupId, SnapshotId),
    /// Asks for a revert.
    Revert {
        /// The volume.
        group: GroupId,
        /// The snapshot to write back.
        target: SnapshotId,
        /// The name for the snapshot of the present content.
        name: String,
        /// When the revert was requested.
        unix_s: u64,
        /// See [`crate::SnapshotRecord::reverted_epoch`].
        reverted_epoch: u64,
    },
}
