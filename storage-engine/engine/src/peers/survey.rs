//! The live state of replicas: every engine is asked at once, none for longer than a second.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::ids::{DiskId, GroupId, NodeId, ReplicaId};
use cairn_api::status::MemberRole;
use cairn_catalogue::VolumeKey;
use cairn_catalogue::{Catalogue, ReplicaRecord, VolumePhase, VolumeRecord, generation};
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
    pub(super) stalled: BTreeSet<(u64, NodeId)>,
    /// The names of clients by their ids, as far as the engines know them.
    pub(super) holders: BTreeMap<String, String>,
}

impl Survey {
    pub(super) fn add(&mut self, replica: ReplicaId, status: api::ReplicaStatus) {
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

pub(super) fn is_alive(status: Option<&api::ReplicaStatus>) -> bool {
    status.is_some_and(|status| {
        !MemberRole::parse(&status.role).is_some_and(MemberRole::is_defunct) && !status.disk_unresponsive
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_leader_does_not_bring_an_ended_attachment_back() {
        for (others_epoch, holder) in [(2, "old"), (4, "")] {
            let mut survey = Survey::default();
            for (replica, role, epoch, holder) in [(1, "leader", 3, "old"), (2, "follower", others_epoch, "")] {
                let told = api::ReplicaStatus {
                    epoch,
                    holder: holder.to_owned(),
                    role: role.to_owned(),
                    term: 7,
                    ..Default::default()
                };
                survey.add(ReplicaId(replica), told);
            }
            survey.share_attachment(&[1, 2].map(ReplicaId));
            assert_eq!(survey.replicas[&ReplicaId(1)].holder, holder);
        }
    }
}
