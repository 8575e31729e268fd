//! Volumes and their replicas.

use std::collections::BTreeMap;

use cairn_api::control;
use cairn_api::limits::BURST_MS_DEFAULT;
use cairn_api::notes::ORPHANED;
use cairn_api::spec::VolumeSpec;
use cairn_api::status::MemberRole;
use cairn_api::units::ByteSize;
use cairn_client::reports::Replication;
use cairn_client::words;
use serde::Serialize;

use super::iscsi::{PortalView, SessionView};
use super::key::EncryptionView;
use super::replica_state::ReplicaState;
use super::table::{Table, properties};
use super::{LostView, NOTHING, RebuildView, View, claim_of, non_empty, or_nothing, size};

/// Node names by node id.
pub(crate) type NodeNames = BTreeMap<String, String>;

/// NAMESPACE/NAME of PVCs, by the names of their volumes.
pub(crate) type ClaimNames = BTreeMap<String, String>;

/// A volume, with its replicas.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct VolumeView {
    pub(crate) name: String,
    /// NAMESPACE/NAME of the volume's current or last PVC.
    pub(crate) claim: Option<String>,
    /// Unique, and never reused.
    pub(crate) volume_id: u64,
    pub(crate) size_bytes: u64,
    /// The size that the leader serves, which is less than `size_bytes` during an expansion. Absent without a reachable
    /// leader.
    pub(crate) served_bytes: Option<u64>,
    pub(crate) limits: LimitsView,
    /// `creating`, `ready`, `locked`, `deleting` or `unknown`.
    pub(crate) state: String,
    /// `healthy`, `corrupt`, `degraded`, `unavailable`, `creating` or `deleting`.
    pub(crate) health: String,
    /// The corrupt blocks that no replica could supply, as the leader lists them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) lost: Option<LostView>,
    /// Whether writes are blocked, because one of two replicas is missing and the witness is full.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) witness_full: bool,
    /// Whether a two-replica volume is running on only one replica.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) one_copy: bool,
    /// The nodes whose replicas differ from the version that clients use.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) set_aside: Vec<String>,
    /// The snapshot that preserves each replica's content after they were found to differ.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) versions_snapshot: Option<String>,
    /// The node whose replica leads, if one is known.
    pub(crate) leader: Option<String>,
    /// The node or client that may write, if there is one.
    pub(crate) attached_to: Option<String>,
    /// The clients of a shared attachment, the writer first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) shared_with: Vec<String>,
    /// The nodes that may have a writable NFS mount.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) mounted_by: Vec<String>,
    /// The nodes whose NFS mount is fenced, and that have not mounted it again.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) fenced_mounts: Vec<String>,
    /// The nodes whose NFS fence has only begun. They can write until the next failover, and must be fenced again.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) incomplete_fences: Vec<String>,
    /// The replicas that are being rebuilt or moved, or are catching up.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) rebuilds: Vec<RebuildView>,
    /// The iSCSI target name, if the volume is exported.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) iscsi_target: Option<String>,
    /// The portals of a multipath export.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) iscsi_portals: Vec<PortalView>,
    /// The iSCSI export's sessions. A list of volumes omits them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) iscsi_sessions: Vec<SessionView>,
    /// The attachment's fencing epoch, if a replica has reported it.
    pub(crate) epoch: Option<u64>,
    /// The space that the volume's data uses on each replica's disk, as the leader counts it.
    pub(crate) allocated_bytes: Option<u64>,
    /// The part of `allocated_bytes` that is shared with a snapshot.
    pub(crate) shared_bytes: Option<u64>,
    /// The part of `allocated_bytes` that is in no snapshot.
    pub(crate) exclusive_bytes: Option<u64>,
    /// Overwritten data that only the volume's snapshots keep.
    pub(crate) snapshot_bytes: Option<u64>,
    /// The number of snapshots.
    pub(crate) snapshots: Option<u64>,
    /// The data replicas, and the witness if there is one.
    pub(crate) replicas: Vec<ReplicaView>,
    /// Replicas that are about to take the place of others.
    pub(crate) joining: Vec<ReplicaView>,
    /// Absent if the engine does not support pools.
    pub(crate) pool: Option<String>,
    /// Whether some replicas have yet to move to `pool`.
    pub(crate) changing_pool: bool,
    /// How replicas are spread over failure domains: `strict`, or `best` for best effort.
    pub(crate) spread: &'static str,
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) encryption: Option<EncryptionView>,
    /// The source of a clone or of a restored volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) origin: Option<OriginView>,
    /// The volume's own retention period in the bin, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) bin_s: Option<u64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) recovery_points: bool,
    /// The volume's asynchronous replication to another cluster, and this cluster's role in it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) replication: Option<Replication>,
    #[serde(flatten)]
    pub(crate) terms: super::TermsView,
}

/// The source of a clone or of a restored volume, and the progress of copying from it.
#[derive(Serialize, Clone, PartialEq, Eq, Debug)]
pub(crate) struct OriginView {
    /// `VOLUME` or `VOLUME@SNAPSHOT`, as the source was named at the time.
    pub(crate) name: String,
    /// Whether the source is a backup.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) backup: bool,
    /// Whether the volume is flattened or fully restored, and so independent of its source.
    pub(crate) whole: bool,
    /// Whether a salvage has lost data of the source that the volume still needs.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) lost: bool,
    /// The size of the part of the volume that came from the source.
    pub(crate) size_bytes: u64,
    /// How much of `size_bytes` has been copied; absent without a reachable leader.
    pub(crate) filled_bytes: Option<u64>,
    /// Whether the volume is archived, so that nothing is restored until it is used.
    #[serde(skip)]
    pub(crate) is_asleep: bool,
}

impl OriginView {
    fn new(origin: &control::VolumeOrigin, has_leader: bool, is_asleep: bool) -> Self {
        Self {
            is_asleep,
            name: origin.name.clone(),
            backup: !origin.backup.is_empty(),
            whole: origin.whole,
            lost: origin.lost,
            size_bytes: origin.size_bytes,
            filled_bytes: (origin.whole || has_leader).then_some(origin.filled_bytes),
        }
    }

    /// How far the clone is flattened, or the backup restored.
    pub(crate) fn progress(&self) -> String {
        let done: &str = if self.backup { "restored" } else { "flattened" };
        match self.filled_bytes {
            _ if self.is_asleep => "asleep until it is used".to_owned(),
            _ if self.whole => format!("fully {done}"),
            _ if self.lost => "which a salvage has lost before this clone was flattened".to_owned(),
            Some(filled) => format!("{} % {done}", percent(filled, self.size_bytes)),
            None => format!("not fully {done}"),
        }
    }
}

/// A volume's QoS limits.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct LimitsView {
    /// Absent if unlimited.
    pub(crate) iops: Option<u64>,
    /// The limit on reads and writes together; absent if unlimited.
    pub(crate) bytes_per_s: Option<u64>,
    /// The burst allowance, in milliseconds' worth of both limits.
    pub(crate) burst_ms: u32,
    /// Whether the IOPS limit is the tenant's default, and changes with it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) iops_follows_default: bool,
    /// Whether the bandwidth limit is the tenant's default, and changes with it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) bandwidth_follows_default: bool,
}

impl LimitsView {
    fn new(volume: &control::Volume) -> Self {
        let some = |value: u64| (value > 0).then_some(value);
        let limits = volume.limits.unwrap_or_default();
        Self {
            iops: some(limits.iops),
            bytes_per_s: some(limits.bytes_per_s),
            burst_ms: limits.burst_ms.unwrap_or(BURST_MS_DEFAULT),
            iops_follows_default: volume.iops_explicit == Some(false),
            bandwidth_follows_default: volume.bandwidth_explicit == Some(false),
        }
    }

    /// The limits as short text; `None` if there are none.
    pub(crate) fn words(&self) -> Option<String> {
        self.words_with("")
    }

    /// The limits as short text, with `note` after each one that is the tenant's default.
    fn words_with(&self, note: &str) -> Option<String> {
        let [iops_note, bytes_note]: [&str; 2] =
            [self.iops_follows_default, self.bandwidth_follows_default].map(|follows| if follows { note } else { "" });
        let iops = self.iops.map(|iops| format!("{iops} IOPS{iops_note}"));
        let bytes = self
            .bytes_per_s
            .map(|bytes| format!("{}/s{bytes_note}", ByteSize(bytes)));
        let words: Vec<String> = iops.into_iter().chain(bytes).collect();
        (!words.is_empty()).then(|| words.join(", "))
    }

    /// The limits as text, with the burst, and a note on those that are the tenant's default.
    fn sentence(&self) -> String {
        match self.words_with(" (tenant's default)") {
            Some(words) => format!("{words}, bursts of {} ms", self.burst_ms),
            None => "none".to_owned(),
        }
    }
}

/// A replica. The optional fields come from its engine, and are absent while that is unreachable.
#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct ReplicaView {
    /// The Raft member id, unique within the group.
    pub(crate) replica_id: u64,
    /// The node's name, or its id if the name is not known.
    pub(crate) node: String,
    pub(crate) disk_id: String,
    /// Whether this is a witness: the third voter of two replicas, which stores only what one of them lacks.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) witness: bool,
    /// Whether the engine has created the replica.
    pub(crate) created: bool,
    /// Whether the engine has reported the replica's state.
    pub(crate) answering: bool,
    /// `leader`, `follower` or `candidate`. A new replica is `joining`, then `learner`. A replaced one is `removed`,
    /// and one that is gone from its disk is `damaged`.
    pub(crate) role: Option<String>,
    pub(crate) term: Option<u64>,
    /// The highest Raft log index that the replica knows to be committed.
    pub(crate) committed: Option<u64>,
    /// The highest Raft log index that the replica has applied.
    pub(crate) applied: Option<u64>,
    /// The last index in the replica's Raft log.
    pub(crate) last: Option<u64>,
    /// Entries in the leader's log that this replica has not applied.
    pub(crate) lag: Option<u64>,
    /// The space that the volume's data uses on the replica's disk.
    pub(crate) allocated_bytes: Option<u64>,
    /// The progress of a state transfer, while the replica is too far behind to catch up from the leader's log.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) catch_up: Option<CatchUpView>,
    /// The additional free space that the replica's disk needs for it to keep up.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) lacking_bytes: Option<u64>,
}

/// The progress of a replica that is receiving the leader's state.
#[derive(Serialize, Clone, Copy, PartialEq, Debug)]
pub(crate) struct CatchUpView {
    /// The data received so far.
    pub(crate) bytes: u64,
    /// How much of the state is in place, in per cent: an estimate, since writes go on.
    pub(crate) percent: u64,
}

/// The leader's status. A joining replica may lead before the catalogue records it as a member. A witness is skipped,
/// since it does not know what the volume stores.
fn leader_of(volume: &control::Volume) -> Option<&control::ReplicaStatus> {
    let replicas = volume.replicas.iter().chain(&volume.joining);
    replicas
        .filter(|replica| !replica.witness)
        .filter_map(|replica| replica.status.as_ref())
        .filter(|status| status.role == MemberRole::Leader)
        .max_by_key(|status| status.term)
}

fn fences_at(volume: &control::Volume, stage: control::FenceStage) -> Vec<String> {
    let fences = volume.mount_fences.iter().filter(|fence| fence.stage() == stage);
    fences.map(|fence| fence.node.clone()).collect()
}

impl VolumeView {
    pub(crate) fn new(volume: &control::Volume, names: &NodeNames) -> Self {
        let leader: Option<&control::ReplicaStatus> = leader_of(volume);
        let state = match volume.state() {
            control::VolumeState::Unspecified => "unknown",
            control::VolumeState::Creating => "creating",
            control::VolumeState::Ready if volume.is_key_lost() => "locked",
            control::VolumeState::Ready => "ready",
            control::VolumeState::Deleting => "deleting",
        };
        Self {
            name: volume.name.clone(),
            claim: claim_of(volume),
            volume_id: volume.volume_id,
            size_bytes: volume.size_bytes,
            served_bytes: (volume.served_bytes > 0).then_some(volume.served_bytes),
            limits: LimitsView::new(volume),
            state: state.to_owned(),
            health: volume.health.clone(),
            lost: volume.lost.as_ref().map(LostView::new),
            witness_full: volume.witness_full,
            one_copy: volume.one_copy,
            set_aside: volume.set_aside_nodes.clone(),
            versions_snapshot: non_empty(&volume.versions_snapshot),
            leader: non_empty(&volume.leader),
            attached_to: non_empty(&volume.attached_to),
            bin_s: volume.bin_s,
            recovery_points: volume.recovery_points,
            replication: Replication::of(volume),
            terms: super::TermsView::new(volume),
            rebuilds: RebuildView::all(volume),
            shared_with: volume.shared_with.clone(),
            mounted_by: volume.mounted_by.clone(),
            fenced_mounts: fences_at(volume, control::FenceStage::Complete),
            incomplete_fences: fences_at(volume, control::FenceStage::Begun),
            iscsi_target: non_empty(&volume.iscsi_target),
            iscsi_portals: volume.iscsi_portals.iter().map(PortalView::new).collect(),
            iscsi_sessions: SessionView::all(volume),
            epoch: volume
                .replicas
                .iter()
                .filter_map(|replica| replica.status.as_ref())
                .map(|status| status.epoch)
                .max(),
            allocated_bytes: leader.map(|status| status.allocated_bytes),
            shared_bytes: leader.map(|status| status.shared_bytes),
            exclusive_bytes: leader.map(|status| status.allocated_bytes.saturating_sub(status.shared_bytes)),
            snapshot_bytes: leader.map(|status| status.snapshot_bytes),
            snapshots: leader.map(|status| status.snapshots),
            replicas: volume
                .replicas
                .iter()
                .map(|replica| ReplicaView::new(replica, leader, names))
                .collect(),
            joining: volume
                .joining
                .iter()
                .map(|replica| ReplicaView::new(replica, leader, names))
                .collect(),
            pool: non_empty(&volume.pool),
            changing_pool: !volume.moving_to_pool.is_empty(),
            spread: if volume.strict_spread { "strict" } else { "best" },
            labels: volume.labels.clone().into_iter().collect(),
            encryption: volume.encryption.as_ref().map(EncryptionView::new),
            origin: volume
                .origin
                .as_ref()
                .map(|origin| OriginView::new(origin, leader.is_some(), volume.asleep)),
        }
    }

    /// The replicas that store the volume's data, which excludes a witness.
    pub(crate) fn data_replicas(&self) -> impl Iterator<Item = &ReplicaView> {
        self.replicas.iter().filter(|replica| !replica.witness)
    }

    /// The display name: the PVC if there is one, else the volume's name.
    pub(crate) fn title(&self) -> &str {
        self.claim.as_deref().unwrap_or(&self.name)
    }

    /// The name to use in a suggested command: the PVC, if that resolves to this volume and needs no quoting.
    pub(crate) fn word(&self) -> &str {
        words::argument(&self.name, self.claim.as_deref(), ORPHANED.is_set(&self.labels))
    }

    /// The volume's policy for a full witness, `alone` or `wait`; `None` if it has no witness.
    fn witness_setting(&self) -> Option<&'static str> {
        let is_alone: bool = VolumeSpec::from_labels(&self.labels).witness_full == Some(true);
        let has_witness: bool = self.replicas.iter().any(|replica| replica.witness);
        has_witness.then_some(if is_alone { "alone" } else { "wait" })
    }

    fn health_in_words(&self) -> String {
        match (self.witness_full, self.one_copy) {
            (true, _) => format!(
                "{}: a replica is missing and the witness is full, so writes wait",
                self.health
            ),
            (_, true) => format!("{}: only one replica has its data", self.health),
            _ => self.health.clone(),
        }
    }

    /// The size as text, with the part that is available so far during an expansion.
    fn size(&self) -> String {
        let size = ByteSize(self.size_bytes);
        match self.served_bytes {
            Some(served) if served < self.size_bytes => {
                format!("{size}, of which {} are available so far", ByteSize(served))
            }
            _ => size.to_string(),
        }
    }
}

impl ReplicaView {
    fn new(replica: &control::Replica, leader: Option<&control::ReplicaStatus>, names: &NodeNames) -> Self {
        let status = replica.status.as_ref();
        Self {
            replica_id: replica.replica_id,
            node: names.get(&replica.node_id).unwrap_or(&replica.node_id).clone(),
            disk_id: replica.disk_id.clone(),
            witness: replica.witness,
            created: replica.created,
            answering: status.is_some(),
            role: status.and_then(|status| non_empty(&status.role)),
            term: status.map(|status| status.term),
            committed: status.map(|status| status.committed),
            applied: status.map(|status| status.applied),
            last: status.map(|status| status.last),
            lag: status
                .zip(leader)
                .map(|(own, leader)| leader.last.saturating_sub(own.applied)),
            allocated_bytes: status.map(|status| status.allocated_bytes),
            catch_up: status.and_then(|status| status.catch_up).map(|catch_up| CatchUpView {
                bytes: catch_up.bytes,
                percent: percent(catch_up.staged_blocks, catch_up.estimated_blocks),
            }),
            lacking_bytes: status.map(|status| status.lacking_bytes).filter(|bytes| *bytes > 0),
        }
    }

    pub(crate) fn state(&self, volume: &VolumeView) -> ReplicaState {
        let role: Option<MemberRole> = self.role.as_deref().and_then(MemberRole::parse);
        match (role, self.lacking_bytes, self.catch_up) {
            _ if self.role.is_none() && !self.created => ReplicaState::Creating,
            _ if self.role.is_none() => ReplicaState::Offline,
            (Some(MemberRole::Damaged), ..) => ReplicaState::Corrupt,
            (Some(MemberRole::Removed), ..) => ReplicaState::Removed,
            (_, Some(lacking_bytes), _) => ReplicaState::OutOfSpace { lacking_bytes },
            (_, _, Some(CatchUpView { percent, bytes })) => ReplicaState::Rebuilding {
                percent,
                received_bytes: bytes,
            },
            _ if volume.joining.contains(self) => ReplicaState::CatchingUp,
            _ => ReplicaState::Online,
        }
    }

    /// The replica's Raft role, or `witness`. The values `removed` and `damaged` of the API's field are not roles, and
    /// are left out.
    pub(crate) fn raft_role(&self) -> Option<&str> {
        self.role
            .as_deref()
            .filter(|role| !MemberRole::parse(role).is_some_and(MemberRole::is_defunct))
            .filter(|_| !self.witness)
            .or(self.witness.then_some("witness"))
    }

    /// A paragraph with a remedy, if the replica cannot keep up because its disk is full.
    fn problem(&self) -> Option<String> {
        let lacking = ByteSize(self.lacking_bytes?);
        Some(format!(
            "\n\nReplica {} on node '{}' cannot keep up: its disk is full and lacks {lacking}. Delete or trim something on that disk, or let \
             a larger one take its place: cairn disk replace {} NEW",
            self.replica_id, self.node, self.disk_id
        ))
    }
}

/// `part` as a percentage of `whole`, capped at 99, since progress is only shown for unfinished work.
fn percent(part: u64, whole: u64) -> u64 {
    part.saturating_mul(100).checked_div(whole).unwrap_or(0).min(99)
}

impl View for VolumeView {
    fn table(&self) -> String {
        let snapshots = match self.snapshots {
            Some(0) => "none".to_owned(),
            Some(count) => format!("{count}, which keep {}", size(self.snapshot_bytes)),
            None => NOTHING.to_owned(),
        };
        let mut pairs = vec![
            ("Volume", format!("{} (number {})", self.name, self.volume_id)),
            ("Size", self.size()),
            ("Allocated", size(self.allocated_bytes)),
            ("Shared", size(self.shared_bytes)),
            ("Exclusive", size(self.exclusive_bytes)),
            ("Snapshots", snapshots),
            ("Limits", self.limits.sentence()),
            ("State", self.state.clone()),
            ("Health", self.health_in_words()),
            ("Leader", or_nothing(self.leader.as_deref())),
            (
                "Attached to",
                match (&self.attached_to, self.epoch) {
                    (Some(node), Some(epoch)) => format!("{node} (epoch {epoch})"),
                    (Some(node), None) => node.clone(),
                    (None, _) => "nobody".to_owned(),
                },
            ),
        ];
        pairs.extend(
            self.witness_setting()
                .map(|setting| ("Witness full", setting.to_owned())),
        );
        pairs.extend(self.lost.as_ref().map(|lost| ("Lost blocks", lost.summary())));
        pairs.extend(non_empty(&self.set_aside.join(", ")).map(|nodes| ("Differs on", nodes)));
        pairs.extend(self.versions_snapshot.clone().map(|name| ("Versions kept in", name)));
        pairs.extend(non_empty(&self.shared_with.join(", ")).map(|clients| ("Shared by", clients)));
        pairs.extend(non_empty(&self.fenced_mounts.join(", ")).map(|nodes| ("Fenced mounts", nodes)));
        pairs.extend(non_empty(&self.incomplete_fences.join(", ")).map(|nodes| ("Incomplete fences", nodes)));
        pairs.extend(self.bin_s.map(|seconds| ("Time in the bin", super::span(seconds))));
        pairs.extend(self.terms.pairs());
        pairs.extend(self.recovery_points.then(|| ("Recovery points", "on".to_owned())));
        pairs.extend(self.replication.as_ref().map(|own| ("Replication", own.to_string())));
        pairs.extend(self.iscsi_target.clone().map(|target| ("iSCSI target", target)));
        pairs.extend(self.iscsi_portals.iter().map(|portal| ("iSCSI portal", portal.line())));
        pairs.extend(self.iscsi_sessions.iter().map(|own| ("iSCSI session", own.line())));
        if let Some(claim) = &self.claim {
            pairs.insert(1, ("PVC", claim.clone()));
        }
        if let Some(origin) = &self.origin {
            pairs.push((
                if origin.backup { "Restored from" } else { "Clone of" },
                format!("{}, {}", origin.name, origin.progress()),
            ));
        }
        if let Some(pool) = &self.pool {
            let moving: &str = if self.changing_pool { " (moving there)" } else { "" };
            pairs.push(("Pool", format!("{pool}{moving}")));
        }
        if let Some(encryption) = &self.encryption {
            pairs.push(("Encryption", encryption.cipher.clone()));
            pairs.push(("Master key", encryption.master()));
        }
        let lost: String = self.lost.as_ref().map_or_else(String::new, |lost| {
            format!(
                "\n\n{}\n\nReads of these ranges fail. `cairn runbook BlocksLost` says what to do.",
                lost.table()
            )
        });
        format!("{}\n\n{}{lost}", properties(&pairs), self.replica_table())
    }
}

impl VolumeView {
    fn replica_table(&self) -> String {
        let replicas = || self.replicas.iter().chain(&self.joining);
        let problems: String = replicas().filter_map(ReplicaView::problem).collect();
        let table: String = Table::of(replicas())
            .number("REPLICA", |replica| replica.replica_id)
            .words("NODE", |replica| &replica.node)
            .words("ROLE", |replica| or_nothing(replica.raft_role()))
            .number("TERM", |replica| or_nothing(replica.term))
            .number("APPLIED", |replica| or_nothing(replica.applied))
            .number("LAG", |replica| or_nothing(replica.lag))
            .number("ALLOCATED", |replica| size(replica.allocated_bytes))
            .words("DISK", |replica| &replica.disk_id)
            .words("STATE", |replica| replica.state(self))
            .render();
        table + &problems
    }
}

#[derive(Serialize, Clone, PartialEq, Debug)]
pub(crate) struct VolumeListView {
    /// Sorted by name.
    pub(crate) volumes: Vec<VolumeView>,
}

impl VolumeListView {
    pub(crate) fn new(volumes: &[control::Volume], names: &NodeNames) -> Self {
        let mut volumes: Vec<VolumeView> = volumes.iter().map(|volume| VolumeView::new(volume, names)).collect();
        volumes.sort_by(|left, right| left.name.cmp(&right.name));
        Self { volumes }
    }
}

impl View for VolumeListView {
    fn table(&self) -> String {
        if self.volumes.is_empty() {
            return "No volumes yet: `cairn volume create NAME --size 10GiB` makes one.".to_owned();
        }
        let source = |origin: &OriginView| format!("{}, {}", origin.name, origin.progress());
        // The optional columns come last, so that scripts find the others in fixed places.
        Table::of(&self.volumes)
            .words("VOLUME", |volume| &volume.name)
            .number("SIZE", |volume| ByteSize(volume.size_bytes))
            .number("REPLICAS", |volume| volume.data_replicas().count())
            .words("STATE", |volume| &volume.state)
            .words("HEALTH", |volume| &volume.health)
            .words("LEADER", |volume| or_nothing(volume.leader.as_deref()))
            .words("ATTACHED TO", |volume| or_nothing(volume.attached_to.as_deref()))
            .words("LIMITS", |volume| or_nothing(volume.limits.words()))
            .optional("CLONE OF", |volume| volume.origin.as_ref().map(source))
            .optional("MASTER KEY", |volume| {
                volume.encryption.as_ref().map(EncryptionView::master)
            })
            .optional("PVC", |volume| volume.claim.as_deref())
            .render()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_with_a_lost_key_is_locked_and_not_ready() {
        let volume: control::Volume = control::Volume {
            state: control::VolumeState::Ready.into(),
            encryption: Some(control::VolumeEncryption {
                key_name: cairn_api::reserved::LOST_KEY.to_owned(),
                ..Default::default()
            }),
            ..Default::default()
        };
        assert_eq!(VolumeView::new(&volume, &NodeNames::new()).state, "locked");
    }
}
