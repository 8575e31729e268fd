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
    /// Its id.
    pub id: ClusterId,
    /// Its name, for people.
    pub name: String,
    /// The members of the meta group, as they are now.
    pub members: Vec<Member>,
    /// How its members change.
    pub member_changes: MemberChanges,
    /// The number the next volume gets.
    pub next_group: GroupId,
    /// The number the next replica gets.
    pub next_replica: ReplicaId,
    /// The number the next snapshot gets.
    pub next_snapshot: SnapshotId,
    /// Rises with each salvage. Engines compare it, so that one that was away learns what is fenced before it serves anybody.
    pub salvages: u64,
    /// For each meta group that was lost, the first volume number that it may have given out unknown to its successor.
    pub unaccounted: Vec<GroupId>,
    /// Nodes that have left, the latest last.
    pub former_nodes: Vec<FormerNode>,
    /// Disks that are being emptied for their removal.
    pub leaving_disks: BTreeSet<DiskId>,
    /// The limit on rebuilds.
    pub rebuilds: RebuildSettings,
}

/// An engine.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeRecord {
    /// Its id.
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// `host:port` of its control API.
    pub control_address: String,
    /// `host:port` of its peers' listener.
    pub data_address: String,
    /// `host:port` of its NBD listener; empty if off.
    pub nbd_address: String,
    /// Its disks.
    pub disks: Vec<DiskRecord>,
    /// The version of the catalogue's rules that it knows. No command's verdict may depend on it: stored logs have entries that were decided without it.
    pub rules: u32,
    /// Where it stands by its engine's configuration; likewise.
    pub configured: Domain,
    /// Where it stands by somebody else's word.
    pub located: Domain,
    /// Who wants it to be away.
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
    /// Its zone; empty for none.
    pub fn zone(&self) -> &str {
        if self.configured.zone.is_empty() {
            &self.located.zone
        } else {
            &self.configured.zone
        }
    }

    /// Its rack; empty for none.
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
    /// Its id.
    pub id: DiskId,
    /// Its path on its node.
    pub path: String,
    /// Its size in bytes; 0 if nothing is ever placed on it, because it only serves volumes of other disks.
    pub size_bytes: u64,
    /// Volumes of this pool are placed on it. No command's verdict may depend on it: stored logs have entries that were decided without it.
    pub pool: String,
}

/// A replica of a volume.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicaRecord {
    /// The Raft member id, unique within the group.
    pub id: ReplicaId,
    /// Its node.
    pub node: NodeId,
    /// Its disk.
    pub disk: DiskId,
    /// Whether it is a data replica or a witness.
    pub kind: MemberKind,
    /// Its engine has made it. It is never made a second time: it would vote with an empty log.
    pub created: bool,
    /// Its engine has dropped it.
    pub dropped: bool,
}

/// A volume.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct VolumeRecord {
    /// The id of the Raft group, unique in the cluster.
    pub group: GroupId,
    /// Its name, unique among the volumes that are neither hidden nor being deleted.
    pub name: String,
    /// Its capacity in bytes; whole blocks.
    pub size_bytes: u64,
    /// Its capacity when it was created, which is what every replica of it is made with.
    pub created_bytes: u64,
    /// What it may be asked for.
    pub limits: VolumeLimits,
    /// Its replicas, as they are now; one that is to take another's place is in `member_changes` until it has.
    pub replicas: Vec<ReplicaRecord>,
    /// It is being deleted.
    pub deleting: bool,
    /// How its replicas change.
    pub member_changes: MemberChanges,
    /// Its wrapped data key, if it is encrypted.
    pub encryption: Option<WrappedKey>,
    /// What it was made of, if it is a clone.
    pub origin: Option<CloneOrigin>,
    /// Deleted, but for clones that still read from it, or snapshots that were to stay: it goes when nothing needs it any more. Its name is
    /// free unless somebody can see snapshots of it.
    pub hidden: bool,
    /// Where it belongs.
    pub policy: VolumePolicy,
    /// Its shared attachments or its iSCSI export.
    pub sharing: Sharing,
    /// It is hidden, and can be undeleted.
    pub binned: Option<Binned>,
    /// The request that created it, if that had an id.
    pub request: Option<RequestId>,
}

/// Where a volume is in its life.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VolumePhase {
    /// Some replica is not made yet.
    Creating,
    /// All replicas are made.
    Ready,
    /// Some replica is not dropped yet.
    Deleting,
}

impl VolumeRecord {
    /// Its id before it first slept, by which its backups know it.
    pub fn first_group(&self) -> GroupId {
        self.policy.tier.first_group.map_or(self.group, GroupId)
    }

    /// Whether some of it may still be in a backup only.
    pub fn is_restoring(&self) -> bool {
        self.origin
            .as_ref()
            .is_some_and(|origin| origin.base().is_backup() && !origin.is_whole())
    }

    /// Where it is in its life.
    pub fn phase(&self) -> VolumePhase {
        if self.deleting {
            VolumePhase::Deleting
        } else if self.replicas.iter().all(|replica| replica.created) {
            VolumePhase::Ready
        } else {
            VolumePhase::Creating
        }
    }

    /// Whether so many of its replicas are made that it can serve. The others are made when their engines are there: one that never was has confirmed
    /// nothing and voted for nobody, so that it may begin with an empty log at any time.
    pub fn has_majority(&self) -> bool {
        let made = self.replicas.iter().filter(|replica| replica.created).count();
        made * 2 > self.replicas.len()
    }

    /// Its replicas as members of the group.
    pub fn members(&self) -> Vec<Member> {
        self.replicas.iter().map(ReplicaRecord::member).collect()
    }

    /// Its replicas without a witness.
    pub fn data_replicas(&self) -> impl Iterator<Item = &ReplicaRecord> + Clone {
        self.replicas.iter().filter(|replica| replica.kind == MemberKind::Data)
    }

    /// Whether it has a witness, and is not on its way to one replica.
    pub fn relies_on_witness(&self) -> bool {
        self.shape().witnesses > 0 && self.replicas_wanted() > 1
    }

    /// How many replicas of each kind it has.
    pub fn shape(&self) -> Shape {
        let data: usize = self.data_replicas().count();
        Shape {
            data,
            witnesses: self.replicas.len() - data,
        }
    }

    /// How many data replicas it is to have.
    pub fn replicas_wanted(&self) -> usize {
        self.policy
            .replicas
            .map_or_else(|| self.replicas_planned(), |count| count as usize)
    }

    /// The volume that it reads from on each of its disks, while it is a clone that is not flattened.
    pub fn reads_from(&self) -> Option<GroupId> {
        let origin: &CloneOrigin = self.origin.as_ref()?;
        (!origin.is_whole() && !origin.base().is_backup()).then_some(origin.group)
    }

    /// How many data replicas it has once those that are coming are there and those that are going are not.
    pub fn replicas_planned(&self) -> usize {
        let is_own = |member: &Member| self.data_replicas().any(|replica| replica.id == member.replica);
        let moves = self.member_changes.moves.iter().filter(|own| !own.joining.is_witness());
        let more = moves
            .filter(|replica_move| !replica_move.leaving.iter().any(is_own))
            .count();
        let fewer = self.member_changes.departing.iter().filter(|member| is_own(member));
        self.shape().data + more - fewer.count()
    }

    /// Its replicas as members of the group, and after them those that take another's place.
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

    /// The replicas that a salvage may go on from: all that are not fenced for good.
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

    /// The Raft group as it was created, which is how every replica of it is made.
    pub fn spec(&self) -> GroupSpec {
        GroupSpec {
            base: self.origin.as_ref().map(CloneOrigin::base),
            group: self.group,
            size_blocks: self.created_bytes / BLOCK_BYTES,
            members: self.member_changes.initial(&self.members()),
        }
    }

    /// Whether anything of it that a gateway must know is not as the gateway assumes.
    pub fn was_changed(&self) -> bool {
        self.size_bytes != self.created_bytes || self.limits != VolumeLimits::default() || self.sharing.term > 0
    }

    /// What gateways and their clients' connections are told of the volume, on any disk's thread; one that has none ignores it.
    pub fn update(&self) -> event::Command {
        event::Command::UpdateVolume {
            group: self.group,
            size_bytes: self.size_bytes,
            limits: self.limits,
            writer: self.sharing.for_gateways(),
        }
    }

    /// The Raft group with its present members, which is whom a gateway asks.
    pub fn present_spec(&self) -> GroupSpec {
        GroupSpec {
            members: self.members(),
            ..self.spec()
        }
    }
}

impl ReplicaRecord {
    /// A member that is not made yet.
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

    /// A member that was made once.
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

/// What a clone was made of.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CloneOrigin {
    /// The source.
    pub group: GroupId,
    /// Its snapshot.
    pub snapshot: SnapshotId,
    /// So much of the clone the snapshot may show through.
    pub size_bytes: u64,
    /// What it was called: `VOLUME` or `VOLUME@SNAPSHOT`.
    pub name: String,
    /// If it is a backup: what a worker finds that by. It means nothing to engines.
    pub backup: String,
    /// The replicas that have dropped their base.
    pub whole: Vec<ReplicaId>,
    /// All had: the snapshot is not needed any more, whoever takes a replica's place.
    pub is_released: bool,
    /// A salvage has lost the snapshot, or one that the source reads from in turn.
    pub is_lost: bool,
    /// The first volume that had the data key, if the source is encrypted and a clone itself. Engines of 0.1.0 drop it, so copies of
    /// the catalogue may differ in it, and it must decide nothing but warnings.
    pub key_owner: Option<GroupId>,
}

impl CloneOrigin {
    /// As the core has it.
    pub fn base(&self) -> Base {
        Base {
            group: self.group,
            snapshot: self.snapshot,
            blocks: self.size_bytes / BLOCK_BYTES,
        }
    }

    /// Whether it is known to be whole.
    pub const fn is_whole(&self) -> bool {
        self.is_released || !self.whole.is_empty()
    }

    /// Whether the clone still needs a snapshot that is lost. Only a fenced replica of its source can flatten it then.
    pub const fn lacks_base(&self) -> bool {
        self.is_lost && !self.is_whole()
    }
}

/// Where a snapshot is in its life.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SnapshotPhase {
    /// Asked for, and not made yet.
    Creating,
    /// It can be read.
    Ready,
    /// To be deleted, and not gone yet.
    Deleting,
}

impl SnapshotPhase {
    /// Its number in records.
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
    /// When it was asked for, in seconds since 1970 by the clock of the meta leader.
    pub created_unix_s: u64,
    /// Where it is in its life.
    pub phase: SnapshotPhase,
    /// The entry of the volume's log that made it; 0 while it is not made.
    pub index: LogIndex,
    /// The volume's size when it was made; 0 while it is not.
    pub size_bytes: u64,
    /// What it belongs to, if it is made together with snapshots of other volumes.
    pub together: Option<Together>,
    /// Nobody sees it: it was made for a clone, or deleted while clones still read from it. It goes when they are whole.
    pub hidden: bool,
    /// It is hidden, and can be undeleted.
    pub binned: Option<Binned>,
    /// How it comes to be.
    pub kind: SnapshotKind,
    /// Whether its filesystem was frozen while it was taken.
    pub frozen: bool,
    /// A user holds it too, under [`Self::kept_name`].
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

/// What a snapshot belongs to that is made together with others.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Together {
    /// The number of the first one.
    pub first: SnapshotId,
    /// How many there are.
    pub parts: u32,
    /// The attempt that makes them.
    pub token: u64,
}

/// Who wraps keys.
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
    /// Its name, for people and configurations.
    pub const fn name(self) -> &'static str {
        match self {
            Self::File => "file",
            Self::Vault => "vault",
            Self::Kms => "kms",
        }
    }

    /// Its number in the catalogue's records.
    pub const fn code(self) -> u32 {
        match self {
            Self::File => 1,
            Self::Vault => 2,
            Self::Kms => 3,
        }
    }

    /// The one of that number.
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
    /// Who wrapped it.
    pub service: ServiceKind,
    /// The master key's name.
    pub key_name: String,
    /// Its version.
    pub version: u32,
    /// The wrapped envelope, as the service made it. Empty once the volume is being deleted: erased.
    pub bytes: Vec<u8>,
}

impl WrappedKey {
    /// Stands in for a key that a salvage has lost. To every release it is an erased key, with which nothing can be opened or cloned.
    pub fn lost() -> Self {
        Self {
            service: ServiceKind::File,
            key_name: LOST_KEY.to_owned(),
            version: 0,
            bytes: Vec::new(),
        }
    }

    /// Whether it is [`Self::lost`].
    pub fn is_lost(&self) -> bool {
        self.key_name == LOST_KEY
    }

    /// Whether it was erased.
    pub const fn is_erased(&self) -> bool {
        self.bytes.is_empty()
    }

    /// What wrapped it, in words.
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
