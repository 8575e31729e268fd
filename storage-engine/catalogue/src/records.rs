//! The catalogue's record types, and the properties that can be derived from a single record.

use std::collections::BTreeSet;
use std::fmt;

use cairn_api::ids::{ClusterId, DiskId, GroupId, LogIndex, NodeId, ReplicaId, RequestId, SnapshotId};
use cairn_api::limits::VolumeLimits;
use cairn_api::reserved::LOST_KEY;
use cairn_api::units::BLOCK_BYTES;
use cairn_core::event::{self, Base, GroupSpec, Member, MemberKind};

use crate::former::FormerNode;
use crate::member_changes::MemberChanges;
use crate::policy::{Domain, Drain, VolumePolicy};
use crate::rebuilds::RebuildSettings;
use crate::shape::Shape;
use crate::sharing::Sharing;
use crate::undo::{Binned, SnapshotKind};

/// The cluster's own record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Cluster {
    /// The cluster's id.
    pub id: ClusterId,
    /// The cluster's display name.
    pub name: String,
    /// The members of the meta group, as they are now.
    pub members: Vec<Member>,
    /// The meta group's planned and past membership changes.
    pub member_changes: MemberChanges,
    /// The number the next volume gets.
    pub next_group: GroupId,
    /// The number the next replica gets.
    pub next_replica: ReplicaId,
    /// The number the next snapshot gets.
    pub next_snapshot: SnapshotId,
    /// Rises with each salvage. Engines compare it, so that one that was offline learns what is fenced before it
    /// serves.
    pub salvages: u64,
    /// For each lost meta group, the first volume id that it may have assigned without its successor's knowledge.
    pub unaccounted: Vec<GroupId>,
    /// Nodes that have left, the latest last.
    pub former_nodes: Vec<FormerNode>,
    /// Disks that are being emptied for their removal.
    pub leaving_disks: BTreeSet<DiskId>,
    /// The settings for limiting and pausing rebuilds.
    pub rebuilds: RebuildSettings,
}

/// A node: one engine and its disks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeRecord {
    /// The node's id.
    pub id: NodeId,
    /// The node's name.
    pub name: String,
    /// `host:port` of its control API.
    pub control_address: String,
    /// `host:port` of its peers' listener.
    pub data_address: String,
    /// `host:port` of its NBD listener; empty if off.
    pub nbd_address: String,
    /// The node's disks.
    pub disks: Vec<DiskRecord>,
    /// The version of the catalogue's rules that the engine knows. No command's result may depend on it, because old
    /// log entries were decided without it.
    pub rules: u32,
    /// The zone and rack from the engine's configuration. No command's result may depend on them either.
    pub configured: Domain,
    /// The zone and rack that were set through the API. Configured ones take precedence.
    pub located: Domain,
    /// The node's drain requests and approval.
    pub drain: Drain,
}

impl Default for NodeRecord {
    fn default() -> Self {
        Self {
            id: NodeId::NIL,
            name: String::new(),
            control_address: String::new(),
            data_address: String::new(),
            nbd_address: String::new(),
            disks: Vec::new(),
            rules: 0,
            configured: Domain::default(),
            located: Domain::default(),
            drain: Drain::default(),
        }
    }
}

impl NodeRecord {
    /// The node's zone; empty for none.
    pub fn zone(&self) -> &str {
        if self.configured.zone.is_empty() {
            &self.located.zone
        } else {
            &self.configured.zone
        }
    }

    /// The node's rack; empty for none.
    pub fn rack(&self) -> &str {
        if self.configured.rack.is_empty() {
            &self.located.rack
        } else {
            &self.configured.rack
        }
    }
}

/// A disk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DiskRecord {
    /// The disk's id.
    pub id: DiskId,
    /// The disk's path on its node.
    pub path: String,
    /// The disk's size; 0 if it stores no replicas, and only serves as a gateway to volumes on other disks.
    pub size_bytes: u64,
    /// The disk's pool. No command's result may depend on it, because old log entries were decided without it.
    pub pool: String,
}

/// A replica of a volume.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicaRecord {
    /// The Raft member id, unique within the group.
    pub id: ReplicaId,
    /// The node that has the replica.
    pub node: NodeId,
    /// The disk that has the replica.
    pub disk: DiskId,
    /// Whether it is a data replica or a witness.
    pub kind: MemberKind,
    /// Whether the engine has created the replica. It is never created again, since it would vote with an empty log.
    pub created: bool,
    /// Whether the engine has dropped the replica.
    pub dropped: bool,
}

/// A volume.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct VolumeRecord {
    /// The id of the Raft group, unique in the cluster.
    pub group: GroupId,
    /// Its name, unique among the volumes that are neither hidden nor being deleted.
    pub name: String,
    /// The volume's capacity, a multiple of the block size.
    pub size_bytes: u64,
    /// The volume's capacity at its creation, which every new replica starts with.
    pub created_bytes: u64,
    /// The volume's QoS limits.
    pub limits: VolumeLimits,
    /// The present replicas. A new one stays in `member_changes` until its move is complete.
    pub replicas: Vec<ReplicaRecord>,
    /// Whether the volume's replicas are being dropped.
    pub deleting: bool,
    /// The volume's planned and past membership changes.
    pub member_changes: MemberChanges,
    /// Its wrapped data key, if it is encrypted.
    pub encryption: Option<WrappedKey>,
    /// The source of the volume's content, if it is a clone or was restored.
    pub origin: Option<CloneOrigin>,
    /// Whether the volume is deleted, but retained for its clones, its kept snapshots or the bin. It is dropped once
    /// nothing needs it. Its name is free unless it has visible snapshots.
    pub hidden: bool,
    /// The volume's placement policy, settings and labels.
    pub policy: VolumePolicy,
    /// Its shared attachments or its iSCSI export.
    pub sharing: Sharing,
    /// Set while the volume is in the bin, where it is hidden and can be undeleted.
    pub binned: Option<Binned>,
    /// The request that created it, if that had an id.
    pub request: Option<RequestId>,
}

/// A volume's lifecycle state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VolumePhase {
    /// Some replica has not been created yet.
    Creating,
    /// All replicas have been created.
    Ready,
    /// Some replica is not dropped yet.
    Deleting,
}

impl VolumeRecord {
    /// The volume's id before it first slept, by which its backups know it. Each sleep assigns a new id.
    pub fn first_group(&self) -> GroupId {
        self.policy.tier.first_group.map_or(self.group, GroupId)
    }

    /// Whether some of the volume's data may still be only in the backup that it is restored from.
    pub fn is_restoring(&self) -> bool {
        self.origin
            .as_ref()
            .is_some_and(|origin| origin.base().is_backup() && !origin.is_whole())
    }

    /// The volume's lifecycle state.
    pub fn phase(&self) -> VolumePhase {
        if self.deleting {
            VolumePhase::Deleting
        } else if self.replicas.iter().all(|replica| replica.created) {
            VolumePhase::Ready
        } else {
            VolumePhase::Creating
        }
    }

    /// Whether a quorum of the replicas has been created, so that the volume can serve. The others can be created at
    /// any later time: a replica that never existed has neither acknowledged nor voted, so it may begin with an empty
    /// log.
    pub fn has_majority(&self) -> bool {
        let made = self.replicas.iter().filter(|replica| replica.created).count();
        made * 2 > self.replicas.len()
    }

    /// Its replicas as members of the group.
    pub fn members(&self) -> Vec<Member> {
        self.replicas.iter().map(ReplicaRecord::member).collect()
    }

    /// The replicas that store data, which are all but a witness.
    pub fn data_replicas(&self) -> impl Iterator<Item = &ReplicaRecord> + Clone {
        self.replicas.iter().filter(|replica| replica.kind == MemberKind::Data)
    }

    /// Whether the volume has a witness, and is not being reduced to one replica.
    pub fn relies_on_witness(&self) -> bool {
        self.shape().witnesses > 0 && self.replicas_wanted() > 1
    }

    /// The volume's numbers of data replicas and witnesses.
    pub fn shape(&self) -> Shape {
        let data: usize = self.data_replicas().count();
        Shape {
            data,
            witnesses: self.replicas.len() - data,
        }
    }

    /// The number of data replicas that the volume should have.
    pub fn replicas_wanted(&self) -> usize {
        self.policy
            .replicas
            .map_or_else(|| self.replicas_planned(), |count| count as usize)
    }

    /// The source volume, while this one is an unflattened clone that reads from it.
    pub fn reads_from(&self) -> Option<GroupId> {
        let origin: &CloneOrigin = self.origin.as_ref()?;
        (!origin.is_whole() && !origin.base().is_backup()).then_some(origin.group)
    }

    /// The number of data replicas once all additions and removals in progress are done.
    pub fn replicas_planned(&self) -> usize {
        let is_own = |member: &Member| self.data_replicas().any(|replica| replica.id == member.replica);
        let moves = self.member_changes.moves.iter().filter(|own| !own.joining.is_witness());
        let more = moves
            .filter(|replica_move| !replica_move.leaving.iter().any(is_own))
            .count();
        let fewer = self.member_changes.departing.iter().filter(|member| is_own(member));
        self.shape().data + more - fewer.count()
    }

    /// The present members, followed by the joining ones.
    pub fn members_and_coming(&self) -> impl Iterator<Item = Member> + '_ {
        let coming = self
            .member_changes
            .moves
            .iter()
            .map(|replica_move| replica_move.joining);
        self.members().into_iter().chain(coming)
    }

    /// The members whose replicas differ from the version that clients use.
    pub fn set_aside(&self) -> Vec<Member> {
        let set_aside: &[ReplicaId] = &self.member_changes.set_aside;
        let mut members: Vec<Member> = set_aside.first().map(|_| self.salvageable()).unwrap_or_default();
        members.retain(|member| set_aside.contains(&member.replica));
        members
    }

    /// The replicas that a salvage may continue from: all that are not permanently fenced.
    pub fn salvageable(&self) -> Vec<Member> {
        let changes: &MemberChanges = &self.member_changes;
        let leaving = changes.moves.iter().flat_map(|replica_move| &replica_move.leaving);
        let withheld = changes.removed.iter().filter(|_| changes.is_salvaging());
        let mut all: Vec<Member> = leaving.chain(&changes.departing).chain(withheld).copied().collect();
        all.extend(self.members_and_coming());
        all.sort_by_key(|member| member.replica);
        all.dedup();
        all
    }

    /// The Raft group as it was created. Every new replica starts from this.
    pub fn spec(&self) -> GroupSpec {
        GroupSpec {
            base: self.origin.as_ref().map(CloneOrigin::base),
            group: self.group,
            size_blocks: self.created_bytes / BLOCK_BYTES,
            members: self.member_changes.initial(&self.members()),
        }
    }

    /// Whether the volume's size, QoS limits or sharing differ from a gateway's defaults, so that it must be told.
    pub fn was_changed(&self) -> bool {
        self.size_bytes != self.created_bytes || self.limits != VolumeLimits::default() || self.sharing.term > 0
    }

    /// The core command that tells gateways and their connections the volume's size, limits and writer. A disk thread
    /// that has neither ignores it.
    pub fn update(&self) -> event::Command {
        event::Command::UpdateVolume {
            group: self.group,
            size_bytes: self.size_bytes,
            limits: self.limits,
            writer: self.sharing.for_gateways(),
        }
    }

    /// The Raft group with its present members, to which a gateway sends requests.
    pub fn present_spec(&self) -> GroupSpec {
        GroupSpec {
            members: self.members(),
            ..self.spec()
        }
    }
}

impl ReplicaRecord {
    /// The record of a replica that has not been created yet.
    pub const fn planned(member: Member) -> Self {
        Self {
            id: member.replica,
            node: member.node,
            disk: member.disk,
            kind: member.kind,
            created: false,
            dropped: false,
        }
    }

    /// The record of a replica that has been created.
    pub const fn made(member: Member) -> Self {
        Self {
            created: true,
            ..Self::planned(member)
        }
    }

    /// The replica as a member of its group.
    pub const fn member(&self) -> Member {
        Member {
            replica: self.id,
            node: self.node,
            disk: self.disk,
            kind: self.kind,
        }
    }
}

impl DiskRecord {
    /// Whether replicas may be placed on it.
    pub const fn takes_replicas(&self) -> bool {
        self.size_bytes > 0
    }
}

impl Cluster {
    /// The meta group as it was created.
    pub fn meta_spec(&self) -> GroupSpec {
        GroupSpec {
            base: None,
            group: GroupId::META,
            size_blocks: 0,
            members: self.member_changes.initial(&self.members),
        }
    }
}

/// The snapshot or backup from which a clone or a restored volume gets its content.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CloneOrigin {
    /// The source volume.
    pub group: GroupId,
    /// The source's snapshot.
    pub snapshot: SnapshotId,
    /// The length of the range at the clone's start that may be read from the snapshot.
    pub size_bytes: u64,
    /// The source's name at the time: `VOLUME` or `VOLUME@SNAPSHOT`.
    pub name: String,
    /// For a restore, the handle by which a backup worker finds the backup. It is opaque to engines.
    pub backup: String,
    /// The replicas that are flattened, and so have dropped their base.
    pub whole: Vec<ReplicaId>,
    /// Whether all replicas were flattened. The snapshot is then not needed any more, even by later replicas.
    pub is_released: bool,
    /// Whether a salvage has lost the snapshot, or one that the source reads from in turn.
    pub is_lost: bool,
    /// The first volume that had the data key, if the source is encrypted and a clone itself. Engines of 0.1.0 drop it,
    /// so copies of the catalogue may differ in it, and it must decide nothing but warnings.
    pub key_owner: Option<GroupId>,
}

impl CloneOrigin {
    /// The origin in the form that the core takes.
    pub fn base(&self) -> Base {
        Base {
            group: self.group,
            snapshot: self.snapshot,
            blocks: self.size_bytes / BLOCK_BYTES,
        }
    }

    /// Whether the volume is known to be flattened or fully restored.
    pub const fn is_whole(&self) -> bool {
        self.is_released || !self.whole.is_empty()
    }

    /// Whether the clone still needs a snapshot that is lost. Only a fenced replica of its source can flatten it then.
    pub const fn lacks_base(&self) -> bool {
        self.is_lost && !self.is_whole()
    }
}

/// A snapshot's lifecycle state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SnapshotPhase {
    /// The snapshot is requested, and not yet taken.
    Creating,
    /// The snapshot can be read.
    Ready,
    /// The snapshot's deletion is requested, and not yet done.
    Deleting,
}

impl SnapshotPhase {
    /// The phase's number in stored records.
    pub const fn code(self) -> u32 {
        match self {
            Self::Creating => 1,
            Self::Ready => 2,
            Self::Deleting => 3,
        }
    }

    /// The phase of this number.
    pub const fn from_code(code: u32) -> Option<Self> {
        match code {
            1 => Some(Self::Creating),
            2 => Some(Self::Ready),
            3 => Some(Self::Deleting),
            _ => None,
        }
    }
}

/// A snapshot of a volume.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotRecord {
    /// The volume.
    pub group: GroupId,
    /// The id of the snapshot within its volume.
    pub id: SnapshotId,
    /// Its name, unique among the volume's snapshots.
    pub name: String,
    /// When the snapshot was requested, by the meta leader's clock.
    pub created_unix_s: u64,
    /// The snapshot's lifecycle state.
    pub phase: SnapshotPhase,
    /// The index of the volume's log entry that took the snapshot; 0 until then.
    pub index: LogIndex,
    /// The volume's size when the snapshot was taken; 0 until then.
    pub size_bytes: u64,
    /// The group snapshot that this one is a part of, if any.
    pub together: Option<Together>,
    /// Whether users cannot see the snapshot: it was taken for a clone, or is deleted but retained for clones or the
    /// bin. It is dropped once nothing needs it.
    pub hidden: bool,
    /// Set while the snapshot is in the bin, where it is hidden and can be undeleted.
    pub binned: Option<Binned>,
    /// Whether the snapshot is an ordinary one, a kept one, or the undo snapshot of a revert.
    pub kind: SnapshotKind,
    /// Whether its filesystem was frozen while it was taken.
    pub frozen: bool,
    /// Whether a user also keeps this worker's snapshot, under [`Self::kept_name`].
    pub is_kept: bool,
    /// The volume's attachment epoch at the end of the revert that began with this snapshot; 0 if that is not recorded.
    pub reverted_epoch: u64,
    /// The request that created it, if that had an id.
    pub request: Option<RequestId>,
}

impl SnapshotRecord {
    /// An ordinary snapshot that is asked for, and not taken yet.
    pub(crate) const fn requested(group: GroupId, id: SnapshotId, name: String, created_unix_s: u64) -> Self {
        Self {
            group,
            id,
            name,
            created_unix_s,
            phase: SnapshotPhase::Creating,
            index: LogIndex(0),
            size_bytes: 0,
            together: None,
            hidden: false,
            binned: None,
            kind: SnapshotKind::Plain,
            frozen: false,
            is_kept: false,
            reverted_epoch: 0,
            request: None,
        }
    }
}

/// A snapshot's membership in a crash-consistent group snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Together {
    /// The id of the group's first snapshot.
    pub first: SnapshotId,
    /// The number of snapshots in the group.
    pub parts: u32,
    /// The id of the attempt that takes the group snapshot.
    pub token: u64,
}

/// The kind of key service that wraps data keys.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum ServiceKind {
    /// Master keys in a file.
    File,
    /// The Transit engine of Vault.
    Vault,
    /// AWS KMS.
    Kms,
}

impl ServiceKind {
    /// The service's name in messages and configuration.
    pub const fn name(self) -> &'static str {
        match self {
            Self::File => "file",
            Self::Vault => "vault",
            Self::Kms => "kms",
        }
    }

    /// The service's number in stored records.
    pub const fn code(self) -> u32 {
        match self {
            Self::File => 1,
            Self::Vault => 2,
            Self::Kms => 3,
        }
    }

    /// The service with this number in stored records.
    pub const fn from_code(code: u32) -> Option<Self> {
        match code {
            1 => Some(Self::File),
            2 => Some(Self::Vault),
            3 => Some(Self::Kms),
            _ => None,
        }
    }
}

/// A data key that a master key has wrapped.
#[derive(Clone, PartialEq, Eq)]
pub struct WrappedKey {
    /// The key service that wrapped the key.
    pub service: ServiceKind,
    /// The master key's name.
    pub key_name: String,
    /// The master key's version.
    pub version: u32,
    /// The wrapped envelope, as the service returned it. It is erased, and so empty, once the volume is being deleted.
    pub bytes: Vec<u8>,
}

impl WrappedKey {
    /// A placeholder for a key that a salvage has lost. Every release treats it as erased, so the volume can be neither
    /// opened nor cloned.
    pub fn lost() -> Self {
        Self {
            service: ServiceKind::File,
            key_name: LOST_KEY.to_owned(),
            version: 0,
            bytes: Vec::new(),
        }
    }

    /// Whether this is the placeholder [`Self::lost`].
    pub fn is_lost(&self) -> bool {
        self.key_name == LOST_KEY
    }

    /// Whether the key was erased.
    pub const fn is_erased(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Describes the master key that wrapped this key.
    pub fn master(&self) -> String {
        format!(
            "version {} of {} key '{}'",
            self.version,
            self.service.name(),
            self.key_name
        )
    }
}

impl fmt::Debug for WrappedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "WrappedKey({}, {} bytes)", self.master(), self.bytes.len())
    }
}
