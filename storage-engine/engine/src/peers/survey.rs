//! The live state of replicas: every engine is asked at once, none for longer than a second.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::holder::{AttachedTo, Holder};
use cairn_api::ids::{DiskId, GroupId, NodeId, ReplicaId};
use cairn_api::status::{MemberRole, VolumeHealth};
use cairn_catalogue::VolumeKey;
use cairn_catalogue::observation::ReplicaReport;
use cairn_catalogue::redundancy::{self, Presence};
use cairn_catalogue::shape::Shape;
use cairn_catalogue::{Catalogue, CloneOrigin, RebuildProgress, ReplicaRecord, VolumePhase, VolumeRecord, generation};
use cairn_core::event::{Command, CommandReply, GroupStatus, Member};
use cairn_core::membership::generation_of;
use tonic::Status;

use super::{convert, lost, route};
use crate::disks::{AskError, DiskSet, ask};
use crate::state::Engine;
use crate::tasks::spawn_boxed;

/// How long an engine may take to report its replicas.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The status of replicas, collected from the engines.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    /// Each replica that was found.
    pub replicas: BTreeMap<ReplicaId, api::ReplicaStatus>,
    /// The engines that answered.
    pub answered: BTreeSet<NodeId>,
    /// The volumes whose requests are stalled, each with the node through which they were sent.
    stalled: BTreeSet<(u64, NodeId)>,
    /// The names of clients by their ids, as far as the engines know them.
    holders: BTreeMap<String, String>,
}

impl Survey {
    fn add(&mut self, replica: ReplicaId, status: api::ReplicaStatus) {
        if !status.holder_name.is_empty() {
            self.holders.insert(status.holder.clone(), status.holder_name.clone());
        }
        self.replicas.insert(replica, status);
    }

    /// A new leader may not have applied the last attachment yet, though its predecessor has acknowledged it. So a leader is given the
    /// newest one that any of these replicas of its volume has applied.
    fn share_attachment(&mut self, replicas: &[ReplicaId]) {
        let statuses = replicas.iter().filter_map(|replica| self.replicas.get(replica));
        let Some(newest) = statuses.max_by_key(|status| status.epoch) else {
            return;
        };
        let (epoch, holder): (u64, String) = (newest.epoch, newest.holder.clone());
        for replica in replicas {
            if let Some(status) = self.replicas.get_mut(replica)
                && status.role == MemberRole::Leader
                && status.epoch < epoch
                && generation_of(status.epoch) == generation_of(epoch)
            {
                (status.epoch, status.holder) = (epoch, holder.clone());
                status.holder_name = self.holders.get(&holder).cloned().unwrap_or_default();
            }
        }
    }

    /// Whether the replica's engine answers, and its disk has it and does not hang.
    pub fn is_alive(&self, replica: ReplicaId) -> bool {
        is_alive(self.replicas.get(&replica))
    }

    /// The bytes of the volume's data and snapshots, on the replica that reports the most.
    pub fn allocated(&self, volume: &VolumeRecord) -> u64 {
        let statuses = volume
            .replicas
            .iter()
            .filter_map(|replica| self.replicas.get(&replica.id));
        statuses
            .map(|status| status.allocated_bytes + status.snapshot_bytes)
            .max()
            .unwrap_or(0)
    }
}

/// The Raft groups on each of this engine's disks. A disk that is missing from the result is busy or stopping, and its
/// groups must not be taken for gone.
pub async fn groups_by_disk(disks: &DiskSet, only: Option<&BTreeSet<GroupId>>) -> BTreeMap<DiskId, Vec<GroupStatus>> {
    let command: Command = only.map_or(Command::Inspect, |only| {
        Command::InspectOnly(only.iter().copied().collect())
    });
    let groups = |(disk, reply): (DiskId, CommandReply)| match reply {
        CommandReply::Groups(found) => Some((disk, found)),
        _ => None,
    };
    ask_disks(disks, &command)
        .await
        .into_iter()
        .filter_map(groups)
        .collect()
}

/// The replies of those serving disks that answer in time.
pub(crate) async fn ask_disks(disks: &DiskSet, command: &Command) -> BTreeMap<DiskId, CommandReply> {
    let inspect = |(disk, thread)| {
        let command: Command = command.clone();
        (disk, spawn_boxed(async move { ask(&thread, command, TIMEOUT).await }))
    };
    let mut told: BTreeMap<DiskId, CommandReply> = BTreeMap::new();
    for (disk, answer) in Vec::from_iter(disks.serving().into_iter().map(inspect)) {
        match answer.await.unwrap_or(Err(AskError::Gone)) {
            Ok(reply) => _ = told.insert(disk, reply),
            Err(error) => tracing::warn!(%disk, %error, "the disk's core does not report its groups"),
        }
    }
    told
}

/// The Raft groups on this engine's responsive disks. Replicas that a salvage has fenced are left out, since they
/// belong to an abandoned history.
pub async fn local_groups(engine: &Engine, only: Option<&BTreeSet<GroupId>>) -> Vec<(DiskId, GroupStatus)> {
    let told = groups_by_disk(&engine.disks, only).await.into_iter();
    let view: Arc<Catalogue> = engine.meta.view();
    told.flat_map(|(disk, groups)| groups.into_iter().map(move |status| (disk, status)))
        .filter(|(_, status)| !is_fenced(&view, status))
        .collect()
}

/// The number of replicas on each of this engine's disks, without fenced ones.
pub(super) async fn local_counts(engine: &Engine) -> BTreeMap<DiskId, usize> {
    let view: Arc<Catalogue> = engine.meta.view();
    let salvaged: BTreeSet<GroupId> = view
        .volumes
        .with(VolumeKey::Salvaged)
        .map(|volume| volume.group)
        .chain([GroupId::META])
        .collect();
    let (counts, doubtful) = tokio::join!(
        ask_disks(&engine.disks, &Command::CountGroups),
        groups_by_disk(&engine.disks, Some(&salvaged))
    );
    let count = |(disk, reply): (DiskId, CommandReply)| {
        let CommandReply::Count(all) = reply else { return None };
        let fenced = doubtful.get(&disk)?.iter().filter(|status| is_fenced(&view, status));
        Some((disk, all.saturating_sub(fenced.count())))
    };
    counts.into_iter().filter_map(count).collect()
}

fn is_fenced(view: &Catalogue, status: &GroupStatus) -> bool {
    let Some(volume) = view.volumes.get(&status.spec.group) else {
        let is_meta: bool = status.spec.group == GroupId::META;
        return is_meta && generation::of_meta_group(&status.spec) < generation::of(view.applied.get());
    };
    let is_earlier: bool = status.membership.generation() < volume.member_changes.generation();
    is_earlier
        && volume
            .members_and_coming()
            .all(|member| member.replica != status.replica)
}

/// Serves `ListLocalReplicas`. A `volume_id` of 0 asks for all volumes.
pub async fn local_reply(engine: &Engine, asked: &api::ListLocalReplicasRequest) -> api::ListLocalReplicasReply {
    api::ListLocalReplicasReply {
        replicas: local_replicas(engine, asked).await,
        holder_name: (asked.holder.parse().ok())
            .and_then(|id| engine.clients.name_of(id))
            .unwrap_or_default(),
        stalled_volume_ids: engine.metrics.stalled().keys().map(|group| group.get()).collect(),
    }
}

/// The status of the requested replicas on this engine, including those that are missing from their disks.
pub async fn local_replicas(engine: &Engine, asked: &api::ListLocalReplicasRequest) -> Vec<api::LocalReplica> {
    let named: BTreeSet<GroupId> = asked
        .volume_ids
        .iter()
        .copied()
        .chain([asked.volume_id])
        .filter(|id| *id != 0)
        .map(GroupId)
        .collect();
    let only: Option<&BTreeSet<GroupId>> = (!named.is_empty()).then_some(&named);
    // The catalogue is read first, or a replica created after its disk has answered would seem to be missing.
    let view = engine.meta.view();
    let told = groups_by_disk(&engine.disks, only).await;
    let of_disk = |(disk, groups): (&DiskId, &Vec<GroupStatus>)| -> Vec<api::LocalReplica> {
        let groups = groups
            .iter()
            .filter(|status| only.is_some() || status.spec.group != GroupId::META);
        let disk_unresponsive: bool = engine.disks.is_unresponsive(*disk);
        let replica = |status: &GroupStatus| api::LocalReplica {
            volume_id: status.spec.group.get(),
            replica_id: status.replica.get(),
            disk_id: disk.to_string(),
            status: Some(api::ReplicaStatus {
                holder_name: engine.clients.name_of(status.holder).unwrap_or_default(),
                disk_unresponsive,
                ..convert::replica_status(status)
            }),
        };
        groups.map(replica).collect()
    };
    let mut replicas: Vec<api::LocalReplica> = told.iter().flat_map(of_disk).collect();
    if asked.volume_id == 0 {
        let losses = replicas
            .iter_mut()
            .filter_map(|replica| replica.status.as_mut()?.lost.as_mut());
        losses.for_each(|own| own.ranges.truncate(lost::LISTED_RANGES_MAX));
    }
    if asked.with_snapshots {
        for replica in &mut replicas {
            let spaces = snapshot_space(&engine.disks, replica).await;
            if let Some(status) = &mut replica.status {
                status.snapshot_space = spaces;
            }
        }
    }
    replicas.extend(damaged(&view, &told, only));
    replicas
}

/// The space usage of each snapshot, if the replica is the leader.
async fn snapshot_space(disks: &DiskSet, replica: &api::LocalReplica) -> Vec<api::SnapshotSpace> {
    let has_any: bool = replica
        .status
        .as_ref()
        .is_some_and(|status| status.role == MemberRole::Leader && (status.snapshots > 0 || status.snapshot_bytes > 0));
    let thread = replica.disk_id.parse().ok().and_then(|disk| disks.thread_of(disk));
    let Some(thread) = thread.filter(|_| has_any) else {
        return Vec::new();
    };
    match ask(&thread, Command::Snapshots(GroupId(replica.volume_id)), TIMEOUT).await {
        Ok(CommandReply::Snapshots(found)) => found.iter().map(convert::snapshot_space).collect(),
        _ => Vec::new(),
    }
}

/// The replicas that were created on a local disk, but are missing from that disk's report.
fn damaged(
    view: &Catalogue,
    told: &BTreeMap<DiskId, Vec<GroupStatus>>,
    only: Option<&BTreeSet<GroupId>>,
) -> Vec<api::LocalReplica> {
    let there: BTreeSet<(DiskId, ReplicaId)> = told
        .iter()
        .flat_map(|(disk, groups)| groups.iter().map(|status| (*disk, status.replica)))
        .collect();
    let is_missing =
        |replica: &ReplicaRecord| told.contains_key(&replica.disk) && !there.contains(&(replica.disk, replica.id));
    let on_disks = || {
        told.keys()
            .flat_map(|disk| view.replicas_on(*disk))
            .map(|(volume, _)| volume.group)
            .collect()
    };
    only.cloned()
        .unwrap_or_else(on_disks)
        .iter()
        .filter_map(|group| view.volumes.get(group))
        .filter(|volume| volume.phase() != VolumePhase::Deleting)
        .flat_map(|volume| volume.replicas.iter().map(move |replica| (volume, replica)))
        .filter(|(_, replica)| replica.created && is_missing(replica))
        .map(|(volume, replica)| api::LocalReplica {
            volume_id: volume.group.get(),
            replica_id: replica.id.get(),
            disk_id: replica.disk.to_string(),
            status: Some(api::ReplicaStatus {
                role: MemberRole::Damaged.name().to_owned(),
                ..api::ReplicaStatus::default()
            }),
        })
        .collect()
}

/// Asks the engines that hold replicas of `volume`, or every engine if none is given.
pub async fn survey(engine: &Arc<Engine>, catalogue: &Catalogue, volume: Option<&VolumeRecord>) -> Survey {
    let holds = |node: NodeId| {
        volume.is_none_or(|volume| {
            let mut all = volume.members_and_coming();
            all.any(|member| member.node == node)
        })
    };
    let volume_id = volume.map_or(0, |volume| volume.group.get());
    ask_engines(engine, catalogue, volume_id, holds).await
}

/// Like [`survey`], with the space usage of each snapshot.
pub async fn survey_with_snapshots(
    engine: &Arc<Engine>,
    catalogue: &Catalogue,
    volume: Option<&VolumeRecord>,
) -> Survey {
    if let Some(volume) = volume {
        return survey_snapshots_of(engine, catalogue, &[volume]).await;
    }
    let question = api::ListLocalReplicasRequest {
        with_snapshots: true,
        ..Default::default()
    };
    ask_each(engine, catalogue, |_| Some(question.clone())).await
}

/// Surveys some volumes, with the space usage of each snapshot.
pub(crate) async fn survey_snapshots_of(
    engine: &Arc<Engine>,
    catalogue: &Catalogue,
    volumes: &[&VolumeRecord],
) -> Survey {
    let ids: BTreeMap<NodeId, Vec<u64>> = ids_by_node(volumes);
    let question = |node: NodeId| {
        Some(api::ListLocalReplicasRequest {
            volume_ids: ids.get(&node)?.clone(),
            with_snapshots: true,
            ..Default::default()
        })
    };
    ask_each(engine, catalogue, question).await
}

/// Asks these nodes for their replicas of one group, which may be the meta group.
pub async fn survey_group(
    engine: &Arc<Engine>,
    catalogue: &Catalogue,
    group: GroupId,
    nodes: &BTreeSet<NodeId>,
) -> Survey {
    ask_engines(engine, catalogue, group.get(), |node| nodes.contains(&node)).await
}

/// Asks those of these nodes that are members of the meta group for their replicas of it.
pub(super) async fn survey_meta(engine: &Arc<Engine>, catalogue: &Catalogue, nodes: &BTreeSet<NodeId>) -> Survey {
    let meta = catalogue.group(GroupId::META);
    let members: BTreeSet<NodeId> = meta
        .iter()
        .flat_map(|group| group.all())
        .map(|member| member.node)
        .collect();
    survey_group(engine, catalogue, GroupId::META, &(&members & nodes)).await
}

/// Asks these nodes for all their replicas, that of the meta group included.
pub async fn survey_nodes(engine: &Arc<Engine>, catalogue: &Catalogue, nodes: &BTreeSet<NodeId>) -> Survey {
    let (mut all, meta) = tokio::join!(
        ask_engines(engine, catalogue, 0, |node| nodes.contains(&node)),
        survey_meta(engine, catalogue, nodes)
    );
    all.replicas.extend(meta.replicas);
    all
}

/// Surveys some volumes, asking each engine only for the replicas that it should have. `is_asked` selects the nodes,
/// and is told whether a node has any: one without may still have stalled clients.
pub(crate) async fn survey_volumes(
    engine: &Arc<Engine>,
    catalogue: &Catalogue,
    volumes: &[&VolumeRecord],
    is_asked: impl Fn(NodeId, bool) -> bool,
) -> Survey {
    let ids: BTreeMap<NodeId, Vec<u64>> = ids_by_node(volumes);
    let question = |node: NodeId| {
        let volume_ids: Vec<u64> = ids.get(&node).cloned().unwrap_or_else(|| vec![GroupId::META.get()]);
        is_asked(node, ids.contains_key(&node)).then(|| api::ListLocalReplicasRequest {
            volume_ids,
            ..Default::default()
        })
    };
    ask_each(engine, catalogue, question).await
}

fn ids_by_node(volumes: &[&VolumeRecord]) -> BTreeMap<NodeId, Vec<u64>> {
    let mut ids: BTreeMap<NodeId, Vec<u64>> = BTreeMap::new();
    for volume in volumes {
        for member in volume.salvageable() {
            ids.entry(member.node).or_default().push(volume.group.get());
        }
    }
    ids
}

/// A `volume_id` of 0 asks for all volumes.
async fn ask_engines(
    engine: &Arc<Engine>,
    catalogue: &Catalogue,
    volume_id: u64,
    holds: impl Fn(NodeId) -> bool,
) -> Survey {
    ask_each(engine, catalogue, |node| {
        holds(node).then_some(api::ListLocalReplicasRequest {
            volume_id,
            ..Default::default()
        })
    })
    .await
}

async fn ask_each(
    engine: &Arc<Engine>,
    catalogue: &Catalogue,
    question: impl Fn(NodeId) -> Option<api::ListLocalReplicasRequest>,
) -> Survey {
    let mut asked = Vec::new();
    for node in catalogue.nodes.values() {
        let Some(question) = question(node.id) else { continue };
        let engine = Arc::clone(engine);
        let (id, address) = (node.id, node.control_address.clone());
        asked.push((
            id,
            spawn_boxed(async move { ask_engine(&engine, id, &address, question).await }),
        ));
    }
    let mut survey = Survey::default();
    let mut by_volume: BTreeMap<u64, Vec<ReplicaId>> = BTreeMap::new();
    for (node, answer) in asked {
        match answer.await {
            Ok(Ok(reply)) => {
                survey.answered.insert(node);
                survey
                    .stalled
                    .extend(reply.stalled_volume_ids.into_iter().map(|volume| (volume, node)));
                for replica in reply.replicas {
                    if let Some(status) = replica.status {
                        survey.add(ReplicaId(replica.replica_id), status);
                        by_volume
                            .entry(replica.volume_id)
                            .or_default()
                            .push(ReplicaId(replica.replica_id));
                    }
                }
            }
            Ok(Err(status)) => tracing::debug!(%node, %status, "an engine does not report its replicas"),
            Err(error) => tracing::error!(%node, %error, "asking an engine for its replicas failed"),
        }
    }
    by_volume
        .values()
        .for_each(|replicas| survey.share_attachment(replicas));
    survey
}

async fn ask_engine(
    engine: &Arc<Engine>,
    node: NodeId,
    address: &str,
    request: api::ListLocalReplicasRequest,
) -> Result<api::ListLocalReplicasReply, Status> {
    if node == engine.node() {
        return Ok(local_reply(engine, &request).await);
    }
    let mut client = engine.channels.client(address)?;
    let reply = route::within(TIMEOUT, client.list_local_replicas(request)).await?;
    Ok(reply.into_inner())
}

/// The volume's leader, of those that the survey found.
pub fn leader_of<'a>(volume: &VolumeRecord, survey: &'a Survey) -> Option<(Member, &'a api::ReplicaStatus)> {
    // A deposed leader may still believe in itself: the highest term is right.
    // A new replica may lead before the catalogue has heard that it took its place.
    volume
        .members_and_coming()
        // A witness that leads serves no clients, and does not know what the volume stores.
        .filter(|member| !member.is_witness())
        .filter_map(|member| Some((member, survey.replicas.get(&member.replica)?)))
        .filter(|(_, status)| status.role == MemberRole::Leader)
        .max_by_key(|(_, status)| status.term)
}

/// Whether the volume's holder is on another node than this one.
pub(crate) fn is_used_elsewhere(catalogue: &Catalogue, volume: &VolumeRecord, holder: &str, node: NodeId) -> bool {
    let user = holder.parse().ok().and_then(|holder| catalogue.node_of_holder(holder));
    !volume.sharing.is_active() && user.is_some_and(|user| user.id != node)
}

/// Whether the volume's requests are stalled on some node. A partitioned node from which the volume has failed over
/// does not count.
fn is_stalled(catalogue: &Catalogue, volume: &VolumeRecord, survey: &Survey, holder: &str) -> bool {
    let id: u64 = volume.group.get();
    survey
        .stalled
        .range((id, NodeId::NIL)..(id + 1, NodeId::NIL))
        .any(|(_, node)| !is_used_elsewhere(catalogue, volume, holder, *node))
}

/// A volume's status as the API shows it: its record in the catalogue, with the live state from the survey.
pub fn describe(catalogue: &Catalogue, volume: &VolumeRecord, survey: &Survey) -> api::Volume {
    let mut message = convert::volume(catalogue, volume);
    let hidden = catalogue.hidden_snapshots(volume.group);
    for replica in message.replicas.iter_mut().chain(&mut message.joining) {
        replica.status = survey.replicas.get(&ReplicaId(replica.replica_id)).cloned();
        if let Some(status) = &mut replica.status {
            status.snapshots = status.snapshots.saturating_sub(hidden);
            // The ranges are listed once, for the volume, from its leader.
            status.lost.iter_mut().for_each(|own| own.ranges.clear());
        }
    }
    let leader = leader_of(volume, survey);
    if let Some((member, status)) = &leader {
        message.leader = catalogue.node_name(member.node);
        message.served_bytes = status.size_bytes;
        message.rebuilds = rebuilds(&message, status);
        message.writes_slowed = status.slowing_writes;
        message.losing_points = status.losing_points && message.recovery_points && !volume.hidden;
        (message.witness_full, message.one_copy) = (status.witness_full, status.one_copy && volume.relies_on_witness());
        message.lost = status
            .lost
            .as_ref()
            .map(|own| lost::with_snapshots(catalogue, volume.group, own));
        if let Some(origin) = message.origin.as_mut().filter(|origin| !origin.whole) {
            origin.filled_bytes = status.filled_bytes.min(origin.size_bytes);
        }
        message.attached_to = match (&volume.sharing.iscsi, &volume.sharing.writer) {
            _ if Holder::from_api(&status.holder).is_fence() => AttachedTo::Fence.as_str().to_owned(),
            (Some(_), Some(serving)) => format!("iSCSI on {}", serving.name),
            (Some(_), None) => "iSCSI".to_owned(),
            (None, Some(writer)) => writer.name.clone(),
            (None, None) => match volume.sharing.readers.first() {
                Some(reader) => reader.name.clone(),
                None => holder_name(catalogue, survey, &status.holder),
            },
        };
    }
    if volume.phase() != VolumePhase::Deleting && volume.has_majority() {
        message.health = leader
            .filter(|(member, _)| !volume.member_changes.set_aside.contains(&member.replica))
            .filter(|(_, status)| !is_stalled(catalogue, volume, survey, &status.holder))
            .filter(|_| !volume.origin.as_ref().is_some_and(CloneOrigin::lacks_base))
            .map_or(VolumeHealth::Unavailable, |(_, status)| {
                health_under(status, &message, volume.policy.replicas.unwrap_or(0))
            })
            .name()
            .to_owned();
    }
    // This comes after the health, which may rely only on the leader's own report that it needs no other vote.
    message.one_copy |= redundancy::has_one_copy(catalogue, volume, |replica| match survey.replicas.get(&replica) {
        Some(status) if status.role == MemberRole::Damaged => Presence::Destroyed,
        status if is_alive(status) => Presence::Present,
        _ => Presence::Absent,
    });
    message
}

/// The health of a volume whose leader serves. A replica that catches up from the log is not up to date, but is part of a quorum
/// if it is about to be.
fn health_under(leader: &api::ReplicaStatus, volume: &api::Volume, replicas_wanted: u32) -> VolumeHealth {
    let leader: ReplicaReport = convert::replica_report(leader);
    let (mut all, mut serving, mut up_to_date): (u32, u32, u32) = (0, 0, 0);
    for replica in volume
        .replicas
        .iter()
        .filter(|replica| !volume.departing_replica_ids.contains(&replica.replica_id))
    {
        all += 1;
        let Some(status) = replica.status.as_ref().filter(|status| is_alive(Some(status))) else {
            continue;
        };
        let is_current: bool = convert::replica_report(status)
            .trouble(ReplicaId(replica.replica_id), Some(&leader))
            .is_none();
        // A replica that is cut off from the replication network still answers the survey, but remains a candidate.
        let takes_entries: bool =
            status.role != MemberRole::Candidate && status.lacking_bytes == 0 && status.catch_up.is_none();
        up_to_date += u32::from(is_current);
        serving += u32::from(is_current || (takes_entries && !leader.finds_far_behind(ReplicaId(replica.replica_id))));
    }
    if up_to_date == all
        && volume.set_aside_nodes.is_empty()
        && all as usize >= Shape::wanted(replicas_wanted as usize).members()
    {
        match volume.lost {
            Some(_) => VolumeHealth::Corrupt,
            None => VolumeHealth::Healthy,
        }
    } else if (serving * 2 > all || volume.one_copy) && !volume.witness_full {
        VolumeHealth::Degraded
    } else {
        VolumeHealth::Unavailable
    }
}

/// The replicas that the leader is bringing up to date.
fn rebuilds(volume: &api::Volume, leader: &api::ReplicaStatus) -> Vec<api::Rebuild> {
    let rebuild = |replica: &api::Replica| {
        let progress: RebuildProgress = convert::replica_report(replica.status.as_ref()?)
            .rebuild(ReplicaId(replica.replica_id), &convert::replica_report(leader))?;
        Some(api::Rebuild {
            replica_id: replica.replica_id,
            node: replica.node.clone(),
            bytes_per_s: progress.bytes_per_s,
            left_bytes: progress.left_bytes,
            left_s: progress.left_s(),
        })
    };
    if leader.backlogs.is_empty() {
        return Vec::new();
    }
    volume
        .replicas
        .iter()
        .chain(&volume.joining)
        .filter_map(rebuild)
        .collect()
}

/// The name of the node or client that the volume is attached to. A client that no surveyed engine knows is shown by
/// its id.
fn holder_name(catalogue: &Catalogue, survey: &Survey, holder: &str) -> String {
    match (holder.parse(), survey.holders.get(holder)) {
        (Err(_), _) => String::new(),
        (Ok(_), Some(name)) => name.clone(),
        (Ok(holder), None) => catalogue.holder_name(holder),
    }
}

fn is_alive(status: Option<&api::ReplicaStatus>) -> bool {
    status.is_some_and(|status| {
        !MemberRole::parse(&status.role).is_some_and(MemberRole::is_defunct) && !status.disk_unresponsive
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_catalogue::samples::{add_volume, sample};

    fn status(role: &str, term: u64) -> api::ReplicaStatus {
        api::ReplicaStatus {
            role: role.to_owned(),
            term,
            ..api::ReplicaStatus::default()
        }
    }

    #[test]
    fn a_new_leader_does_not_bring_an_ended_attachment_back() {
        for (others_epoch, holder) in [(2, "old"), (4, "")] {
            let mut survey: Survey = Survey::default();
            for (replica, role, epoch, holder) in [(1, "leader", 3, "old"), (2, "follower", others_epoch, "")] {
                let told: api::ReplicaStatus = api::ReplicaStatus {
                    epoch,
                    holder: holder.to_owned(),
                    ..status(role, 7)
                };
                survey.add(ReplicaId(replica), told);
            }
            survey.share_attachment(&[1, 2].map(ReplicaId));
            assert_eq!(survey.replicas[&ReplicaId(1)].holder, holder);
        }
    }

    fn health(made: usize, roles: [Option<(&str, u64)>; 3]) -> (String, String) {
        let mut catalogue = sample(3);
        let group = add_volume(&mut catalogue, "v", 8192, &[1, 2, 3]);
        let mut volume: VolumeRecord = catalogue.volumes[&group].clone();
        volume
            .replicas
            .iter_mut()
            .take(made)
            .for_each(|replica| replica.created = true);
        catalogue.volumes.insert(group, volume.clone());
        let mut survey = Survey::default();
        for (replica, role) in volume.replicas.iter().zip(roles) {
            if let Some((role, term)) = role {
                survey.replicas.insert(replica.id, status(role, term));
            }
        }
        let message = describe(&catalogue, &volume, &survey);
        (message.health, message.leader)
    }

    #[test]
    fn whoever_has_a_volume_is_called_by_name() {
        let catalogue = sample(3);
        let client = Holder::from(cairn_api::client::ClientId::new("db-1", 5).unwrap()).to_api();
        let mut survey = Survey::default();
        let tell = |holder_name: &str| api::ReplicaStatus {
            holder: client.clone(),
            holder_name: holder_name.to_owned(),
            ..status("follower", 1)
        };
        survey.add(ReplicaId(1), tell(""));
        assert_eq!(holder_name(&catalogue, &survey, &client), client, "nobody knows it");
        survey.add(ReplicaId(2), tell("db-1"));
        assert_eq!(holder_name(&catalogue, &survey, &client), "db-1");
        let node = cairn_catalogue::samples::node(2).to_string();
        assert_eq!(holder_name(&catalogue, &survey, &node), "n2");
        assert_eq!(holder_name(&catalogue, &survey, ""), "");
    }

    #[test]
    fn health_follows_the_replicas_that_answer_and_the_leader_of_the_highest_term() {
        let follower = Some(("follower", 2));
        let leader = Some(("leader", 2));
        assert_eq!(health(3, [leader, follower, follower]), ("healthy".into(), "n1".into()));
        assert_eq!(health(3, [None, leader, follower]), ("degraded".into(), "n2".into()));
        assert_eq!(health(3, [Some(("damaged", 0)), leader, follower]).0, "degraded");
        assert_eq!(health(3, [None, None, leader]).0, "unavailable");
        assert_eq!(
            health(3, [follower, follower, follower]),
            ("unavailable".into(), String::new())
        );
        assert_eq!(health(3, [Some(("leader", 1)), leader, follower]).1, "n2");
        assert_eq!(health(1, [leader, follower, follower]).0, "creating");
        assert_eq!(
            health(2, [leader, follower, None]).0,
            "degraded",
            "the third comes later"
        );
    }

    #[test]
    fn the_leader_says_who_is_up_to_date_whatever_the_count_of_entries() {
        let replica = |replica_id: u64| api::Replica {
            replica_id,
            status: Some(status("follower", 2)),
            ..Default::default()
        };
        let volume: api::Volume = api::Volume {
            replicas: [1, 2, 3].map(replica).into(),
            ..Default::default()
        };
        for (committed, lagging_replica_ids, expected) in [
            (9000, vec![], "healthy"),
            (1, vec![3], "degraded"),
            (1, vec![2, 3], "degraded"),
        ] {
            let leader: api::ReplicaStatus = api::ReplicaStatus {
                committed,
                lagging_replica_ids,
                ..status("leader", 2)
            };
            assert_eq!(health_under(&leader, &volume, 3).name(), expected);
        }
        for (log_bytes, expected) in [(20 << 20, "degraded"), (300 << 20, "unavailable")] {
            let backlog = |replica_id: u64| api::Backlog {
                replica_id,
                bytes_per_s: 8 << 20,
                log_bytes,
            };
            let leader: api::ReplicaStatus = api::ReplicaStatus {
                lagging_replica_ids: vec![2, 3],
                backlogs: [2, 3].map(backlog).into(),
                ..status("leader", 2)
            };
            assert_eq!(health_under(&leader, &volume, 3).name(), expected);
        }
    }
}
