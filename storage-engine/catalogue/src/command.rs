//! The commands that change the catalogue.

use std::collections::BTreeMap;

use cairn_api::ids::{ClusterId, DiskId, GroupId, LogIndex, NodeId, ReplicaId, RequestId, SnapshotId};
use cairn_api::limits::VolumeLimits;
use cairn_core::event::Member;

use crate::catalogue::Catalogue;
use crate::former::Fate;
use crate::member_changes::MoveStep;
use crate::policy::{Domain, DrainRequest, PolicyChange, VolumePolicy};
use crate::records::{NodeRecord, WrappedKey};
use crate::remains::Remains;
use crate::sharing::SharingChange;
use crate::undo::UndoCommand;
use crate::wire::{BackupReport, Quota, Sample, Terms};

/// A command of the catalogue.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Command {
    /// The first command of a cluster.
    FoundCluster {
        /// The cluster's id.
        id: ClusterId,
        /// The cluster's name.
        name: String,
        /// The founding nodes.
        nodes: Vec<NodeRecord>,
        /// The meta group's members.
        members: Vec<Member>,
    },
    /// Adds a node, or updates its addresses and disks.
    RegisterNode(NodeRecord),
    /// Creates a volume. Its id and those of its replicas are assigned when the command is applied.
    CreateVolume {
        /// The volume's name.
        name: String,
        /// The volume's capacity.
        size_bytes: u64,
        /// The node and disk of each replica.
        places: Vec<(NodeId, DiskId)>,
        /// The volume's QoS limits.
        limits: VolumeLimits,
        /// The wrapped data key, if the volume is encrypted.
        encryption: Option<PlannedEncryption>,
        /// The source, if the volume is a clone or a restore. A clone's `places` must be those of its source.
        source: Option<Source>,
    },
    /// Reports that a clone's replica is flattened: it has applied the entry that copied the last of its base.
    ReportWhole {
        /// The clone.
        group: GroupId,
        /// The replica.
        replica: ReplicaId,
    },
    /// Replaces a volume's wrapped data key with another wrapping of the same key.
    RewrapVolume {
        /// The volume.
        group: GroupId,
        /// The wrapped key that must still be stored.
        replaces: Vec<u8>,
        /// The newly wrapped key.
        key: WrappedKey,
    },
    /// Reports that an engine has created or dropped a replica.
    ReportReplica {
        /// The volume.
        group: GroupId,
        /// The replica.
        replica: ReplicaId,
        /// True if the replica was dropped, false if it was created.
        dropped: bool,
    },
    /// Changes a volume's QoS limits.
    LimitVolume {
        /// The volume.
        group: GroupId,
        /// The limits to change.
        change: LimitChange,
    },
    /// Adds replicas to a volume, or removes some.
    SetReplicas {
        /// The volume.
        group: GroupId,
        /// The node and disk of each new replica.
        coming: Vec<(NodeId, DiskId)>,
        /// The replicas to remove.
        going: Vec<ReplicaId>,
    },
    /// Expands a volume.
    ResizeVolume {
        /// The volume.
        group: GroupId,
        /// The new capacity.
        size_bytes: u64,
    },
    /// Begins to delete a volume.
    DeleteVolume {
        /// The volume.
        group: GroupId,
        /// Deletes the snapshots too. Without this or `keep_snapshots`, a volume that has snapshots is refused.
        snapshots: bool,
        /// Keeps the snapshots. The volume's data is dropped with the last of them.
        keep_snapshots: bool,
    },
    /// Creates or deletes snapshots, or reports on them.
    Snapshot(SnapshotCommand),
    /// A step of salvaging a volume.
    Salvage(SalvageCommand),
    /// Reports that a volume's leader has found replicas whose data differs from its own.
    SetAside(DifferenceReport),
    /// Drains, failure domains, volume policies, rebuild limits and the meta group's size.
    Maintenance(MaintenanceCommand),
    /// Stored pools and replica counts, moves, disk removal, and the cancellation of unfinished work.
    Placement(PlacementCommand),
    /// Changes who shares a volume, or its iSCSI export.
    Share(GroupId, SharingChange),
    /// The bin, recovery points and reverts.
    Undo(UndoCommand),
    /// Tenants' volume settings, quotas, usage and cold data.
    Tenancy(Box<TenancyCommand>),
    /// Changes several settings of a volume, all or none.
    Update(Box<Update>),
    /// A step of one of Cairn's own procedures. It counts towards quotas, but no quota refuses it.
    Exempt(Box<Command>),
    /// A creation of a volume or of snapshots, which only the same request may repeat. It needs version 14 of the
    /// rules.
    Requested(RequestId, Box<Command>),
    /// Replaces a disk: each replica on it is rebuilt on the new disk.
    ReplaceDisk {
        /// The disk to replace.
        old: DiskId,
        /// The replacement disk.
        new: DiskId,
    },
    /// Declares a disk lost, so that each group rebuilds its replica elsewhere. Proposed again once the disk is empty.
    GiveUpDisk(DiskId),
    /// Reinstates a disk that was declared lost and has returned.
    KeepDisk(DiskId),
    /// Moves a replica: a new one is built on another disk, and then replaces it.
    MoveReplica {
        /// The group.
        group: GroupId,
        /// The replica to replace.
        replica: ReplicaId,
        /// The node and disk of the new replica.
        place: (NodeId, DiskId),
    },
    /// Reports the progress of a replica move.
    AdvanceMove {
        /// The group.
        group: GroupId,
        /// The new replica.
        joining: ReplicaId,
        /// The step that the move has reached.
        step: MoveStep,
        /// For the last step, the index of the group's last change of members.
        revision: LogIndex,
    },
}

/// A leader's report that some of its volume's replicas differ from its own.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DifferenceReport {
    /// The volume.
    pub group: GroupId,
    /// The reporting leader.
    pub by: ReplicaId,
    /// The replicas that differ from the leader's.
    pub difference: cairn_core::event::Difference,
    /// When the difference was found, by the meta leader's clock.
    pub found_unix_s: u64,
}

/// A change of a volume's QoS limits. `None` leaves a limit as it is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LimitChange {
    /// The IOPS limit; `Some(None)` lifts it.
    pub iops: Option<Option<u64>>,
    /// The bandwidth limit; `Some(None)` lifts it.
    pub bytes_per_s: Option<Option<u64>>,
    /// The allowed burst, in milliseconds' worth of both limits.
    pub burst_ms: Option<u32>,
    /// Marks the limits set here as explicit, so that they do not follow the tenant's defaults. It needs version 14 of
    /// the rules.
    pub is_explicit: bool,
}

/// A change of the settings that move no data. What is absent stays as it is.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Update {
    /// The volume.
    pub group: GroupId,
    /// The tenant, zone and tiering settings that the volume must still have, and the new ones.
    pub terms: Option<(Terms, Terms)>,
    /// The change of the volume's QoS limits.
    pub limits: LimitChange,
    /// The volume's retention in the bin; `Some(None)` for the engines' default.
    pub bin_s: Option<Option<u64>>,
    /// Whether the volume gets recovery points.
    pub points: Option<bool>,
    /// Whether the volume's replicas must be spread over zones or racks.
    pub is_strict: Option<bool>,
    /// Labels to set, also Cairn's own; an empty value removes one.
    pub labels: BTreeMap<String, String>,
}

/// The volume, snapshot or backup from which a new volume gets its content.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Source {
    /// For a restore, the backup's name and its [`crate::records::CloneOrigin::backup`]. The other fields are then
    /// ignored.
    pub backup: Option<(String, String)>,
    /// The volume to clone.
    pub group: GroupId,
    /// The snapshot to clone; `None` for the volume's present content.
    pub snapshot: Option<SnapshotId>,
    /// When the clone was requested.
    pub created_unix_s: u64,
}

/// The wrapped data key of a volume that is about to be created.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PlannedEncryption {
    /// The id that the volume must get, because it is sealed inside the wrapped key.
    pub volume: GroupId,
    /// The wrapped data key.
    pub key: WrappedKey,
}

/// A change of the catalogue's snapshots.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SnapshotCommand {
    /// Requests a snapshot. Its id is assigned when the command is applied.
    Create {
        /// The volume.
        group: GroupId,
        /// The snapshot's name.
        name: String,
        /// When the snapshot was requested.
        created_unix_s: u64,
    },
    /// Reports that a snapshot was taken or deleted.
    Report {
        /// The volume.
        group: GroupId,
        /// The id of the snapshot within its volume.
        snapshot: SnapshotId,
        /// The index of the volume's log entry that took the snapshot, and the volume's size in bytes at that point;
        /// `None` if the snapshot was deleted.
        made: Option<(LogIndex, u64)>,
    },
    /// Deletes a snapshot that a salvage has lost, even if clones need it, and marks those clones.
    Lose {
        /// The volume.
        group: GroupId,
        /// The id of the snapshot within its volume.
        snapshot: SnapshotId,
    },
    /// Begins to delete a snapshot.
    Delete {
        /// The volume.
        group: GroupId,
        /// The id of the snapshot within its volume.
        snapshot: SnapshotId,
    },
    /// Requests a crash-consistent group snapshot of several volumes. The proposing engine takes it.
    CreateTogether {
        /// The volumes.
        groups: Vec<GroupId>,
        /// The name of each snapshot.
        name: String,
        /// When the group snapshot was requested.
        created_unix_s: u64,
        /// A unique id of this attempt.
        token: u64,
    },
    /// Completes a group snapshot, all of whose snapshots were taken.
    CompleteTogether {
        /// The id of the attempt.
        token: u64,
        /// The snapshots that were taken.
        made: Vec<Made>,
    },
    /// Abandons an attempt at a group snapshot, unless it is already complete.
    AbortTogether {
        /// The id of the attempt.
        token: u64,
        /// The volumes of the attempt.
        groups: Vec<GroupId>,
    },
}

/// The salvage of a volume that has lost its quorum for good.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SalvageCommand {
    /// Makes one surviving replica the volume's only member.
    Begin {
        /// The volume.
        group: GroupId,
        /// The replica that the volume continues from.
        survivor: Member,
    },
    /// Reports that the survivor has taken over, so that the other replicas may be dropped.
    Complete {
        /// The volume.
        group: GroupId,
        /// The volume's membership revision after the salvage.
        revision: LogIndex,
        /// The snapshots that the survivor has.
        snapshots: Vec<SnapshotId>,
    },
    /// After a salvage of the meta group, corrects a volume's record from a replica that has newer knowledge.
    Correct(Box<Remains>),
}

/// One snapshot of a group snapshot, as it was taken.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Made {
    /// The volume.
    pub group: GroupId,
    /// The id of the snapshot within its volume.
    pub snapshot: SnapshotId,
    /// The index of the volume's log entry that took the snapshot.
    pub index: LogIndex,
    /// The volume's size at that entry.
    pub size_bytes: u64,
}

/// Commands that set the planner's input. Every engine must know them before the first one is proposed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MaintenanceCommand {
    /// Cancels a replica move: the old replica stays, and the new one is removed.
    CancelMove {
        /// The group.
        group: GroupId,
        /// The new replica.
        joining: ReplicaId,
    },
    /// Adds, renews or withdraws a request to drain a node.
    SetDrain {
        /// The node.
        node: NodeId,
        /// The requester's name. In a withdrawal, an empty name withdraws all requests.
        holder: String,
        /// The request; `None` withdraws it.
        request: Option<DrainRequest>,
    },
    /// Approves a drain: the node may go offline.
    GrantPermit {
        /// The node.
        node: NodeId,
        /// The nodes that had an approval when this one was checked. It is refused if another node has one by now.
        beside: Vec<NodeId>,
    },
    /// Sets a node's failure domain.
    LocateNode {
        /// The node.
        node: NodeId,
        /// The node's zone and rack.
        domain: Domain,
    },
    /// Changes a volume's policy.
    SetPolicy {
        /// The volume.
        group: GroupId,
        /// The parts of the policy to change.
        change: PolicyChange,
    },
    /// Ends a volume's move to a pool, once all replicas are there. Ignored if it has since been sent to another pool.
    EndPoolMove {
        /// The volume.
        group: GroupId,
        /// The pool that the replicas have reached.
        pool: String,
    },
    /// Limits, pauses or resumes rebuilds; what is absent stays as it is.
    SetRebuilds {
        /// The rebuild bandwidth limit; 0 lifts it.
        bytes_per_s: Option<u64>,
        /// Whether rebuilds are paused.
        is_paused: Option<bool>,
    },
    /// Adds members to the meta group, or removes some.
    SetMetaMembers {
        /// The node and disk of each new member.
        coming: Vec<(NodeId, DiskId)>,
        /// The members to remove.
        going: Vec<ReplicaId>,
    },
}

impl From<MaintenanceCommand> for Command {
    fn from(command: MaintenanceCommand) -> Self {
        Self::Maintenance(command)
    }
}

/// Commands for stored pools and replica counts, and for the moves that meet them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PlacementCommand {
    /// Stores a volume's pool and replica count, unless they are stored already.
    Record {
        /// The volume.
        group: GroupId,
        /// The volume's pool.
        pool: String,
        /// The replica count; `None` for the number that the volume has.
        replicas: Option<u32>,
        /// The amount of data in the backup that the volume is restored from; 0 if unknown.
        restore_bytes: u64,
    },
    /// Stores a volume's replica count, and adds or removes the named replicas as a step towards it.
    SetCount {
        /// The volume.
        group: GroupId,
        /// The replica count that must still be stored; `None` for any.
        from: Option<u32>,
        /// The new replica count.
        to: u32,
        /// The node and disk of each new replica.
        coming: Vec<(NodeId, DiskId)>,
        /// The replicas to remove.
        going: Vec<ReplicaId>,
    },
    /// Like [`Command::MoveReplica`], for a lost replica. It is also allowed for an unflattened clone and its source.
    Rebuild {
        /// The volume.
        group: GroupId,
        /// The replica to replace.
        replica: ReplicaId,
        /// The node and disk of the new replica.
        place: (NodeId, DiskId),
    },
    /// As [`Command::MoveReplica`], for a move that is recorded as optional.
    OptionalMove {
        /// The volume.
        group: GroupId,
        /// The replica to replace.
        replica: ReplicaId,
        /// The node and disk of the new replica.
        place: (NodeId, DiskId),
    },
    /// Adds replicas to a volume that has fewer than its count, even while clones read from it.
    Regrow {
        /// The volume.
        group: GroupId,
        /// The node and disk of each new replica.
        coming: Vec<(NodeId, DiskId)>,
    },
    /// Cancels a move at any step. If the move only adds a replica, the group's other additions are cancelled too.
    CancelMoves {
        /// The group.
        group: GroupId,
        /// The new replica of one of the moves.
        joining: ReplicaId,
    },
    /// Cancels a volume's move to another pool. The planner brings back the replicas that have already moved.
    CancelPoolMove(GroupId),
    /// Cancels the replacement of all regions of a disk. It keeps the replicas that have not yet left it.
    CancelReplacement {
        /// Any region of the disk.
        disk: DiskId,
        /// Whether the disk was lost before the replacement began, and so is declared lost again.
        stays_lost: bool,
    },
    /// Records why a node leaves, before its last disk is declared lost, or corrects that afterwards.
    SetFate {
        /// The node.
        node: NodeId,
        /// Whether the node is lost, removed or retired.
        fate: Fate,
    },
    /// Begins to empty a disk: it gets no new replicas, and the planner moves its replicas away.
    EmptyDisk(DiskId),
    /// Stops emptying a disk, which stays in service.
    CancelEmptying(DiskId),
    /// Permanently removes a disk that was emptied.
    RemoveDisk(DiskId),
}

impl PlacementCommand {
    /// The command that cancels a disk's replacement. The disk stays lost if it was lost before.
    pub fn cancel_replacement(catalogue: &Catalogue, disk: DiskId) -> Self {
        Self::CancelReplacement {
            disk,
            stays_lost: catalogue.was_lost(disk),
        }
    }
}

impl From<PlacementCommand> for Command {
    fn from(command: PlacementCommand) -> Self {
        Self::Placement(command)
    }
}

/// Commands for tenants, quotas, usage and cold data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TenancyCommand {
    /// A [`Command::CreateVolume`] whose volume has this policy from the start.
    Create(Command, Box<VolumePolicy>),
    /// Replaces a volume's [`Terms`] with the second value, provided that they still equal the first.
    SetTerms(GroupId, Terms, Terms),
    /// Replaces or removes a tenant's quota.
    SetQuota(String, Option<Quota>),
    /// Adds a sample of the volumes' meters to the month's usage.
    Sample(Sample),
    /// Records the space of backups.
    ReportBackups(BackupReport),
    /// Sends a volume to its cold pool, or back.
    SetCold(GroupId, bool),
    /// Begins the attempt with this number to put a volume to sleep, that is, to archive it in a backup.
    BeginSleep(GroupId, u64),
    /// Completes an attempt to put a volume to sleep.
    Sleep(GroupId, Sleep),
    /// Wakes a sleeping volume, or cancels an attempt to put it to sleep.
    Wake(GroupId),
}

/// The backup that replaces a volume's data while it sleeps.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Sleep {
    /// The number of the attempt that this completes.
    pub attempt: u64,
    /// The backup's name and handle, as in [`Source::backup`].
    pub backup: (String, String),
    /// The amount of data in the backup.
    pub restore_bytes: u64,
    /// A new key, if the volume is encrypted.
    pub encryption: Option<PlannedEncryption>,
    /// New disks for a volume that is already asleep; otherwise ignored.
    pub places: Vec<(NodeId, DiskId)>,
    /// Whether the record keeps what the volume was created from. It is false in entries stored before version 12 of
    /// the rules.
    pub keeps_provenance: bool,
}

impl From<TenancyCommand> for Command {
    fn from(command: TenancyCommand) -> Self {
        Self::Tenancy(Box::new(command))
    }
}
