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
        /// Its id.
        id: ClusterId,
        /// Its name.
        name: String,
        /// Its nodes.
        nodes: Vec<NodeRecord>,
        /// The meta group's members.
        members: Vec<Member>,
    },
    /// A node's addresses and disks: adds it or brings it up to date.
    RegisterNode(NodeRecord),
    /// Makes a volume on these disks; its numbers are given when it is applied.
    CreateVolume {
        /// Its name.
        name: String,
        /// Its capacity.
        size_bytes: u64,
        /// A node and a disk of it, for each replica.
        places: Vec<(NodeId, DiskId)>,
        /// What it may be asked for.
        limits: VolumeLimits,
        /// Its key, if it is to be encrypted.
        encryption: Option<PlannedEncryption>,
        /// What it is to be a clone of, if it is: the places are its source's then.
        source: Option<Source>,
    },
    /// A replica of a clone has dropped its base: the entry that filled the last of it is applied there.
    ReportWhole {
        /// The clone.
        group: GroupId,
        /// The replica.
        replica: ReplicaId,
    },
    /// Puts another wrapping of a volume's key in the place of one.
    RewrapVolume {
        /// The volume.
        group: GroupId,
        /// The wrapping that must still be there.
        replaces: Vec<u8>,
        /// The new one.
        key: WrappedKey,
    },
    /// A replica was made, or dropped.
    ReportReplica {
        /// The volume.
        group: GroupId,
        /// The replica.
        replica: ReplicaId,
        /// Dropped rather than made.
        dropped: bool,
    },
    /// Changes what a volume may be asked for.
    LimitVolume {
        /// The volume.
        group: GroupId,
        /// What is different from then on.
        change: LimitChange,
    },
    /// Gives a volume more replicas, or fewer.
    SetReplicas {
        /// The volume.
        group: GroupId,
        /// A node and a disk of it, for each that comes.
        coming: Vec<(NodeId, DiskId)>,
        /// Those that go.
        going: Vec<ReplicaId>,
    },
    /// Makes a volume larger.
    ResizeVolume {
        /// The volume.
        group: GroupId,
        /// Its capacity from then on.
        size_bytes: u64,
    },
    /// Begins to delete a volume.
    DeleteVolume {
        /// The volume.
        group: GroupId,
        /// Its snapshots, too; without, a volume that has some is kept.
        snapshots: bool,
        /// Its snapshots stay, and it goes with the last of them.
        keep_snapshots: bool,
    },
    /// Something of snapshots.
    Snapshot(SnapshotCommand),
    /// A step of salvaging a volume.
    Salvage(SalvageCommand),
    /// A volume's leader has found replicas that differ from its own.
    SetAside(DifferenceReport),
    /// Something of nodes that are away, and of where replicas belong.
    Maintenance(MaintenanceCommand),
    /// A volume's stored pool and count, or the cancellation of unfinished work.
    Placement(PlacementCommand),
    /// Changes who shares a volume, or its iSCSI export.
    Share(GroupId, SharingChange),
    /// The bin, recovery points and reverts.
    Undo(UndoCommand),
    /// Terms, quotas, usage and cold data.
    Tenancy(Box<TenancyCommand>),
    /// Changes several settings of a volume, all or none.
    Update(Box<Update>),
    /// A step of one of Cairn's own procedures. It counts for quotas, but none refuses it.
    Exempt(Box<Command>),
    /// A creation of a volume or of snapshots, which only the same request may repeat. It needs version 14 of the rules.
    Requested(RequestId, Box<Command>),
    /// Gives a disk up for another one: every replica on it is to be replaced by one on the other.
    ReplaceDisk {
        /// The disk that is given up.
        old: DiskId,
        /// The one that takes its place.
        new: DiskId,
    },
    /// Gives a disk up that was lost with its machine: each group on it is to get a replica somewhere else. Also asked again, when nothing is left.
    GiveUpDisk(DiskId),
    /// A disk that was given up by itself is back.
    KeepDisk(DiskId),
    /// A new replica on this disk is to take the place of another.
    MoveReplica {
        /// The group.
        group: GroupId,
        /// The replica that goes.
        replica: ReplicaId,
        /// Where the new one comes.
        place: (NodeId, DiskId),
    },
    /// A replica that takes another's place has come so far.
    AdvanceMove {
        /// The group.
        group: GroupId,
        /// The replica that comes.
        joining: ReplicaId,
        /// How far it is.
        step: MoveStep,
        /// For the last step, the index of the group's last change of members.
        revision: LogIndex,
    },
}

/// What a volume's leader has found.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DifferenceReport {
    /// The volume.
    pub group: GroupId,
    /// That leader.
    pub by: ReplicaId,
    /// The replicas that differ from its own.
    pub difference: cairn_core::event::Difference,
    /// When, in seconds since 1970 by the clock of the meta leader.
    pub found_unix_s: u64,
}

/// Which of a volume's limits are to be others; `None` leaves one as it is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LimitChange {
    /// Requests a second; `Some(None)` lifts the limit.
    pub iops: Option<Option<u64>>,
    /// Bytes a second; `Some(None)` lifts the limit.
    pub bytes_per_s: Option<Option<u64>>,
    /// Milliseconds' worth of both.
    pub burst_ms: Option<u32>,
    /// The limits that it sets do not follow the tenant's defaults. It needs version 14 of the rules.
    pub is_explicit: bool,
}

/// A change of the settings that move no data. What is absent stays as it is.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Update {
    /// The volume.
    pub group: GroupId,
    /// The terms that it must still have, and its new ones.
    pub terms: Option<(Terms, Terms)>,
    /// Its QoS limits.
    pub limits: LimitChange,
    /// Its time in the bin; `Some(None)` for the engines' default.
    pub bin_s: Option<Option<u64>>,
    /// Whether it gets recovery points.
    pub points: Option<bool>,
    /// Whether it is spread strictly.
    pub is_strict: Option<bool>,
    /// Labels to set, also Cairn's own; an empty value removes one.
    pub labels: BTreeMap<String, String>,
}

/// What a clone is asked to be made of.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Source {
    /// Instead of all that follows, a backup: its name, and [`crate::records::CloneOrigin::backup`].
    pub backup: Option<(String, String)>,
    /// The volume.
    pub group: GroupId,
    /// A snapshot of it; none for the volume as it is.
    pub snapshot: Option<SnapshotId>,
    /// When it is asked for, in seconds since 1970.
    pub created_unix_s: u64,
}

/// The encryption of a volume that is to be made.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PlannedEncryption {
    /// The number that the volume must get: it is inside the wrapping, where no other can be put.
    pub volume: GroupId,
    /// Its key.
    pub key: WrappedKey,
}

/// A change of the catalogue's snapshots.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SnapshotCommand {
    /// Asks for a snapshot; its number is given when it is applied.
    Create {
        /// The volume.
        group: GroupId,
        /// Its name.
        name: String,
        /// When it is asked for, in seconds since 1970.
        created_unix_s: u64,
    },
    /// A snapshot was made, or deleted.
    Report {
        /// The volume.
        group: GroupId,
        /// The id of the snapshot within its volume.
        snapshot: SnapshotId,
        /// The entry of the volume's log that made it, and the volume's size then in bytes; none if it was deleted.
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
    /// Asks for snapshots of several volumes at one instant; whoever proposes it makes them.
    CreateTogether {
        /// The volumes.
        groups: Vec<GroupId>,
        /// The name of each snapshot.
        name: String,
        /// When they are asked for, in seconds since 1970.
        created_unix_s: u64,
        /// The attempt: no other is called the same.
        token: u64,
    },
    /// All snapshots of an attempt were made.
    CompleteTogether {
        /// The attempt.
        token: u64,
        /// Its snapshots.
        made: Vec<Made>,
    },
    /// Gives an attempt up; what is complete stays.
    AbortTogether {
        /// The attempt.
        token: u64,
        /// The volumes that it was for.
        groups: Vec<GroupId>,
    },
}

/// The salvage of a volume that has lost its quorum for good.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SalvageCommand {
    /// One replica is to go on alone.
    Begin {
        /// The volume.
        group: GroupId,
        /// That replica.
        survivor: Member,
    },
    /// It does: the others may be dropped.
    Complete {
        /// The volume.
        group: GroupId,
        /// The revision of its members since.
        revision: LogIndex,
        /// The snapshots that it has.
        snapshots: Vec<SnapshotId>,
    },
    /// After a salvage of the meta group, a replica knows its volume better than the catalogue.
    Correct(Box<Remains>),
}

/// A snapshot that was made.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Made {
    /// The volume.
    pub group: GroupId,
    /// The id of the snapshot within its volume.
    pub snapshot: SnapshotId,
    /// The entry of the volume's log that made it.
    pub index: LogIndex,
    /// The volume's size then.
    pub size_bytes: u64,
}

/// What the planner goes by. Every engine must know these commands before the first one is proposed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MaintenanceCommand {
    /// Calls a move off: the replica that was to leave stays, and the newcomer goes.
    CancelMove {
        /// The group.
        group: GroupId,
        /// The newcomer.
        joining: ReplicaId,
    },
    /// Somebody wants a node to be away, or does not any more.
    SetDrain {
        /// The node.
        node: NodeId,
        /// Who; everybody if empty, to end their requests.
        holder: String,
        /// What he wants.
        request: Option<DrainRequest>,
    },
    /// A node may be away.
    GrantPermit {
        /// The node.
        node: NodeId,
        /// Those that had a permit when that was judged: refused if another one has got one since.
        beside: Vec<NodeId>,
    },
    /// Says where a node stands.
    LocateNode {
        /// The node.
        node: NodeId,
        /// Its zone and rack.
        domain: Domain,
    },
    /// Changes a volume's policy.
    SetPolicy {
        /// The volume.
        group: GroupId,
        /// What is different from then on.
        change: PolicyChange,
    },
    /// All replicas of a volume are in a pool. Does nothing if the volume was sent to another one meanwhile.
    EndPoolMove {
        /// The volume.
        group: GroupId,
        /// The pool.
        pool: String,
    },
    /// Limits, pauses or resumes rebuilds; what is absent stays as it is.
    SetRebuilds {
        /// 0 lifts the limit.
        bytes_per_s: Option<u64>,
        /// Whether they stand still.
        is_paused: Option<bool>,
    },
    /// Gives the meta group more members, or fewer.
    SetMetaMembers {
        /// A node and a disk of it, for each that comes.
        coming: Vec<(NodeId, DiskId)>,
        /// Those that go.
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
    /// Stores a volume's pool and count, unless they are stored already.
    Record {
        /// The volume.
        group: GroupId,
        /// Its pool.
        pool: String,
        /// Its count; `None` for as many as it has.
        replicas: Option<u32>,
        /// [`crate::VolumePolicy::restore_bytes`].
        restore_bytes: u64,
    },
    /// Stores a volume's count, and takes a step towards it if replicas are named.
    SetCount {
        /// The volume.
        group: GroupId,
        /// The count that must still be stored.
        from: Option<u32>,
        /// The count from then on.
        to: u32,
        /// A node and a disk of it, for each replica that comes.
        coming: Vec<(NodeId, DiskId)>,
        /// Those that go.
        going: Vec<ReplicaId>,
    },
    /// As [`Command::MoveReplica`], for a replica that is of no use any more: also of a clone that is not flattened, or of its source.
    Rebuild {
        /// The volume.
        group: GroupId,
        /// The replica that goes.
        replica: ReplicaId,
        /// Where the new one comes.
        place: (NodeId, DiskId),
    },
    /// As [`Command::MoveReplica`], for a move that is recorded as optional.
    OptionalMove {
        /// The volume.
        group: GroupId,
        /// The replica that goes.
        replica: ReplicaId,
        /// Where the new one comes.
        place: (NodeId, DiskId),
    },
    /// Adds replicas to a volume that has fewer than its count, even while clones read from it.
    Regrow {
        /// The volume.
        group: GroupId,
        /// A node and a disk of it, for each replica that comes.
        coming: Vec<(NodeId, DiskId)>,
    },
    /// Cancels a move at any step; if it adds a replica, the other additions, too.
    CancelMoves {
        /// The group.
        group: GroupId,
        /// One of the newcomers.
        joining: ReplicaId,
    },
    /// A volume stays in the pool that it came from; the planner brings back what has moved.
    CancelPoolMove(GroupId),
    /// A disk that is being replaced is as before, in all its regions, with the replicas that have not left it.
    CancelReplacement {
        /// Any of its regions.
        disk: DiskId,
        /// It was lost before, and is again.
        stays_lost: bool,
    },
    /// Notes how a node leaves, before its last disk is given up, or corrects that afterwards.
    SetFate {
        /// The node.
        node: NodeId,
        /// How it leaves.
        fate: Fate,
    },
    /// A disk gets no new replicas, and the planner moves those that it has.
    EmptyDisk(DiskId),
    /// It stays in service after all.
    CancelEmptying(DiskId),
    /// A disk that was emptied is taken out for good.
    RemoveDisk(DiskId),
}

impl PlacementCommand {
    /// The cancellation of a disk's replacement, by what this catalogue remembers of the disk.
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
    /// Replaces a volume's terms, if they are still the first.
    SetTerms(GroupId, Terms, Terms),
    /// Replaces or removes a tenant's quota.
    SetQuota(String, Option<Quota>),
    /// Adds readings to the month's usage.
    Sample(Sample),
    /// Records the space of backups.
    ReportBackups(BackupReport),
    /// Sends a volume to its cold pool, or back.
    SetCold(GroupId, bool),
    /// Opens the attempt of this number to put a volume to sleep.
    BeginSleep(GroupId, u64),
    /// Completes it.
    Sleep(GroupId, Sleep),
    /// Ends an open attempt, or the sleep.
    Wake(GroupId),
}

/// What replaces a volume's data while it sleeps.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Sleep {
    /// The attempt.
    pub attempt: u64,
    /// As [`Source::backup`].
    pub backup: (String, String),
    /// How much data that holds.
    pub restore_bytes: u64,
    /// A new key, if the volume is encrypted.
    pub encryption: Option<PlannedEncryption>,
    /// Only for a volume that sleeps already: its new disks.
    pub places: Vec<(NodeId, DiskId)>,
    /// Whether the record keeps what the volume was created from. It is false in entries stored before version 12 of the rules.
    pub keeps_provenance: bool,
}

impl From<TenancyCommand> for Command {
    fn from(command: TenancyCommand) -> Self {
        Self::Tenancy(Box::new(command))
    }
}
