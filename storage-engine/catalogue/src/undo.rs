//! The records and commands of the bin, recovery points and reverts (`docs/internals/undo.md`).

use cairn_api::ids::{GroupId, ReplicaId, SnapshotId};

use crate::wire::{RevertRecord, RevertStage, RevisionChange, Rewrite};

/// The stay of a deleted volume or snapshot in the bin, by the meta leader's clock.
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
    /// `None` for the volume itself.
    pub snapshot: Option<SnapshotId>,
}

/// A volume's protection from mistakes. `None` is the default in a record, and no change in a command.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Protection {
    /// How long it and its snapshots stay in the bin.
    pub bin_s: Option<u64>,
    /// Whether it has recovery points.
    pub points: Option<bool>,
    /// What is needed to recreate its PVC. The catalogue does not read it.
    pub claim: Option<String>,
    /// When a copy last replaced its content.
    pub rewrite: Option<Rewrite>,
    /// The last changes of its workload's revision. A command adds to them. This and the next fields need version 12, too.
    pub revision_changes: Vec<RevisionChange>,
    /// The operator's reverts. A command replaces those of the same uid.
    pub reverts: Vec<RevertRecord>,
    /// Whether the bin purges it first.
    pub temporary: Option<bool>,
}

impl Protection {
    /// The revert that has reserved the volume.
    pub fn reservation(&self) -> Option<&RevertRecord> {
        self.reverts.iter().find(|own| own.stage() == RevertStage::Reserved)
    }
}

/// How a snapshot comes to be.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SnapshotKind {
    /// It is taken.
    Plain,
    /// The recovery point or the worker's snapshot of this id becomes it.
    Kept(SnapshotId),
    /// It is taken by the entry that begins a revert to this snapshot.
    BeforeRevert(SnapshotId),
}

/// Commands for the bin, recovery points and reverts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum UndoCommand {
    /// Moves something to the bin.
    Bin {
        /// What.
        item: Item,
        /// For how long.
        binned: Binned,
        /// Whether a volume's snapshots go with it or stay. With `None` it must have none.
        with_snapshots: Option<bool>,
    },
    /// Brings it back under this name.
    Undelete(Item, String),
    /// Deletes it for good, if it is in the bin since this time.
    Purge(Item, u64),
    /// Removes a replica of a volume in the bin, which keeps its replica count. It needs version 14 of the rules.
    Shed(GroupId, ReplicaId),
    /// Changes a volume's protection.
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
        /// When it is asked for.
        unix_s: u64,
        /// See [`crate::SnapshotRecord::reverted_epoch`].
        reverted_epoch: u64,
    },
}
