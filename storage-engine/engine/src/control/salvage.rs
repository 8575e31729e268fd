//! The last resorts after a permanent loss of quorum: salvaging a volume, or the meta group. `docs/internals/salvage.md` has the
//! procedures.
//!
//! Without `confirmed`, a request only returns what would be lost. A request that was interrupted is completed by asking again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::history::Revert;
use cairn_api::holder::{Holder, HolderKind};
use cairn_api::ids::{DiskId, GroupId, LogIndex, NodeId, ReplicaId, SnapshotId};
use cairn_api::state::Operation;
use cairn_api::units::{ByteSize, counted};
use cairn_catalogue::salvage::Unsalvageable;
use cairn_catalogue::{
    Catalogue, Command, NodeRecord, Remains, SalvageCommand, SnapshotCommand, SnapshotKind, SnapshotPhase,
    SnapshotRecord, VolumeRecord, codec, salvage,
};
use cairn_core::event::{Command as CoreCommand, Member, MemberChange, Salvage};
use tonic::{Request, Status};

use super::admission::rejected;
use super::{commits, salvaged_copy};
use crate::disks::ask;
use crate::peers::remains::{self, Left};
use crate::peers::survey::{self, Survey};
use crate::peers::{convert, lookup, route, volume_state};
use crate::state::Engine;

/// How long a salvage waits for the surviving replica's disk, or for the new meta group.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Serves `SalvageVolume` on the meta leader.
pub(super) async fn volume(
    engine: &Arc<Engine>,
    request: api::SalvageVolumeRequest,
) -> Result<api::SalvageReply, Status> {
    let catalogue: Arc<Catalogue> = engine.meta.barrier().await?;
    let volume: &VolumeRecord = lookup::volume_or_kept(&catalogue, &request.name)?;
    volume_state::check(engine, &catalogue, volume, Operation::Salvage).await?;
    let from: Option<NodeId> = match request.from_node.as_str() {
        "" => None,
        name => Some(lookup::node(&catalogue, name)?.id),
    };
    let group: GroupId = volume.group;
    let found: Vec<Remains> = replicas_left(engine, &catalogue, volume).await?;
    let (chosen, stall): (&Remains, Option<String>) = choose(engine, &catalogue, volume, &found, from).await?;
    let survivor: Member = chosen.member;
    let mut consequences: Vec<String> = Vec::from_iter(stall);
    consequences.extend(salvage::consequences(&catalogue, volume, &found, chosen));
    consequences.extend(further_consequences(engine, &catalogue, volume, survivor).await);
    let mut reply = api::SalvageReply {
        node: catalogue.node_name(survivor.node),
        consequences,
        done: request.confirmed,
    };
    if !request.confirmed {
        return Ok(reply);
    }
    engine
        .meta
        .execute(&Command::Salvage(SalvageCommand::Begin { group, survivor }))
        .await?;
    let mut cancelled: Vec<SnapshotId> = unfinished(&*engine.meta.barrier().await?, group)
        .map(|record| record.id)
        .collect();
    salvaged_copy::suspect(engine, group).await?;
    let salvaged: Remains = salvage_on_survivor(engine, group, survivor).await?;
    salvaged_copy::clear_if_whole(engine, group, survivor).await?;
    let snapshots: Vec<SnapshotId> = salvaged.snapshots.iter().map(|(id, ..)| *id).collect();
    cancelled.retain(|snapshot| !snapshots.contains(snapshot));
    lose_snapshots(engine, group, cancelled).await?;
    // The survivor has applied the end of its log by now, and may have more snapshots than before, or fewer.
    let feared: Vec<String> = salvage::snapshot_losses(&catalogue, chosen);
    reply.consequences.retain(|sentence| !feared.contains(sentence));
    reply
        .consequences
        .extend(salvage::snapshot_losses(&engine.meta.view(), &salvaged));
    let latest: Arc<Catalogue> = engine.meta.barrier().await?;
    let lost = salvage::lost_snapshots(&latest, group, &snapshots).map(|record| record.id);
    lose_snapshots(engine, group, lost.collect()).await?;
    let complete = SalvageCommand::Complete {
        group,
        revision: salvaged.revision,
        snapshots,
    };
    engine.meta.execute(&Command::Salvage(complete)).await?;
    engine.signals.wake();
    tracing::warn!(volume = volume.name, from = reply.node, "a volume is salvaged");
    Ok(reply)
}

/// The replicas of the volume that respond, and those of its sources on the same nodes.
async fn replicas_left(
    engine: &Arc<Engine>,
    catalogue: &Catalogue,
    volume: &VolumeRecord,
) -> Result<Vec<Remains>, Status> {
    let mut holders: BTreeSet<NodeId> = volume.salvageable().iter().map(|member| member.node).collect();
    let mut found: Vec<Remains> = Vec::new();
    for asked in std::iter::once(volume).chain(salvage::sources(catalogue, volume)) {
        let nodes = holders.iter().filter_map(|node| catalogue.nodes.get(node));
        let question = api::GetRemainsRequest {
            // The catalogue distinguishes the replicas of another salvage of the cluster from those of this one.
            with_catalogue: true,
            with_replicas: true,
            volume_id: asked.group.get(),
        };
        let left: Left = remains::gather(engine, nodes.cloned().collect(), question).await?;
        found.extend(left.replicas);
        holders = left.nodes;
    }
    Ok(found)
}

/// Chooses the survivor, unless the volume commits. If a quorum responds and commits nothing, also returns a sentence
/// that says so.
async fn choose<'a>(
    engine: &Arc<Engine>,
    catalogue: &Catalogue,
    volume: &VolumeRecord,
    found: &'a [Remains],
    from: Option<NodeId>,
) -> Result<(&'a Remains, Option<String>), Status> {
    let (name, nodes): (String, String) = match salvage::choose(catalogue, volume, found, from) {
        Err(Unsalvageable::HasQuorum { name, nodes }) => (name, nodes),
        chosen => return Ok((chosen.map_err(rejected)?, None)),
    };
    let Some(seen) = commits::standstill(engine, catalogue, volume, found).await else {
        return Err(rejected(Unsalvageable::HasQuorum { name, nodes }));
    };
    let lacks_space = |replica: ReplicaId| seen.replicas.get(&replica).is_some_and(|own| own.lacking_bytes > 0);
    let chosen: &Remains = salvage::choose_in_stalled(catalogue, volume, found, from, lacks_space).map_err(rejected)?;
    let stall: String = format!(
        "A quorum responds, on {nodes}, but has committed nothing for {} s. That may pass: see `cairn volume explain {name}`.",
        commits::WATCHED_FOR.as_secs()
    );
    Ok((chosen, Some(stall)))
}

/// What [`salvage::consequences`] does not know: the survivor's present state, and the snapshots that are cancelled here.
async fn further_consequences(
    engine: &Arc<Engine>,
    catalogue: &Catalogue,
    volume: &VolumeRecord,
    survivor: Member,
) -> Vec<String> {
    let seen: Survey = survey::survey_group(engine, catalogue, volume.group, &[survivor.node].into()).await;
    let status: Option<&api::ReplicaStatus> = seen.replicas.get(&survivor.replica);
    let node: String = catalogue.node_name(survivor.node);
    let mut told: Vec<String> = Vec::new();
    if status.is_some_and(|status| status.catch_up.is_some()) {
        told.push(format!(
            "The replica on {node} was catching up. It goes back to its state before that, and may be far behind."
        ));
    }
    if let Some(status) = status.filter(|status| status.lacking_bytes > 0 && volume.shape().witnesses > 0) {
        told.push(format!(
            "The witness has later writes, for which the replica on {node} lacks {}. To keep them, free so much on its disk, or \
             enlarge that, instead of salvaging.",
            ByteSize(status.lacking_bytes)
        ));
    }
    if let Some(lost) = status.and_then(|status| status.lost.as_ref()) {
        told.push(format!(
            "The replica on {node} has {} of lost blocks. Reads of them fail until they are repaired or overwritten.",
            ByteSize(lost.bytes)
        ));
    }
    let holder: Option<Holder> = status.map(|status| Holder::from_api(&status.holder));
    told.extend(holder.and_then(|holder| unfinished_rewrite(catalogue, volume, holder, &node)));
    for record in unfinished(catalogue, volume.group) {
        told.extend(salvage::readers(catalogue, record.group, record.id).iter().map(|clone| {
            format!(
                "Volume '{}' is a clone of an unfinished snapshot, and is lost unless the remaining replica has that.",
                clone.name
            )
        }));
    }
    let cancelled = unfinished(catalogue, volume.group).filter(|record| !record.hidden);
    told.extend(cancelled.map(|record| {
        format!(
            "Snapshot '{}' is unfinished, and is cancelled unless the remaining replica has it.",
            record.name
        )
    }));
    told
}

/// A warning if the survivor is held by a copy or a revert. It keeps that holder, whatever happened later on the other
/// replicas.
fn unfinished_rewrite(catalogue: &Catalogue, volume: &VolumeRecord, holder: Holder, node: &str) -> Option<String> {
    if matches!(holder.kind(), HolderKind::Standby(_)) {
        return Some(format!(
            "The replica on {node} is fenced by a copy, and may hold half a round. It stays fenced until `cairn copy run` or `cairn copy release` has seen to that."
        ));
    }
    let revert: Revert = holder.revert()?;
    let undo: Option<&SnapshotRecord> = catalogue
        .snapshots_of(volume.group)
        .find(|own| own.index == revert.begun);
    let way_back: String = undo.map_or_else(String::new, |own| {
        format!(" Snapshot '{}' has the content before it.", own.name)
    });
    Some(format!(
        "The replica on {node} is in the middle of a revert, and finishes it, even if it was cancelled later.{way_back}"
    ))
}

/// Deletes snapshots that the survivor lacks, also those that clones need.
async fn lose_snapshots(engine: &Arc<Engine>, group: GroupId, lost: Vec<SnapshotId>) -> Result<(), Status> {
    for snapshot in lost {
        let command = SnapshotCommand::Lose { group, snapshot };
        engine.meta.execute(&Command::Snapshot(command)).await?;
    }
    Ok(())
}

/// The snapshots that a salvage cancels unless the survivor has them. The lost replicas may have taken one, and their late report
/// would mark it as ready. The snapshot of a revert stays, because the survivor may go on with the revert.
fn unfinished(catalogue: &Catalogue, group: GroupId) -> impl Iterator<Item = &SnapshotRecord> {
    catalogue.snapshots_of(group).filter(|record| {
        record.phase == SnapshotPhase::Creating && !matches!(record.kind, SnapshotKind::BeforeRevert(_))
    })
}

/// Asks the survivor's engine to carry out the salvage that the catalogue has recorded.
async fn salvage_on_survivor(engine: &Arc<Engine>, group: GroupId, survivor: Member) -> Result<Remains, Status> {
    let view: Arc<Catalogue> = engine.meta.view();
    let order: Option<Salvage> = view
        .volumes
        .get(&group)
        .and_then(|volume| salvage::order(&view, volume));
    let (Some(order), Some(node)) = (
        order.filter(|order| order.survivor == survivor),
        view.nodes.get(&survivor.node),
    ) else {
        return Err(Status::aborted("another request is salvaging or deleting the volume"));
    };
    let request = api::SalvageReplicaRequest {
        volume_id: group.get(),
        replica_id: survivor.replica.get(),
        disk_id: survivor.disk.to_string(),
        replica_last: order.replica_last.get(),
        generation: order.generation.into(),
    };
    let reply: api::SalvageReplicaReply = if node.id == engine.node() {
        replica(engine, &request).await?
    } else {
        let mut client = engine.channels.client(&node.control_address)?;
        client
            .salvage_replica(request)
            .await
            .map_err(|status| Status::unavailable(status.message()))?
            .into_inner()
    };
    codec::decode_remains(&reply.replica).map_err(|error| Status::internal(error.to_string()))
}

/// Serves `SalvageReplica` on the survivor's engine: makes that replica its group's only member.
pub(super) async fn replica(
    engine: &Engine,
    request: &api::SalvageReplicaRequest,
) -> Result<api::SalvageReplicaReply, Status> {
    let (group, disk): (GroupId, DiskId) = (
        GroupId(request.volume_id),
        convert::parse_id("disk_id", &request.disk_id)?,
    );
    let unfinished = |why: &dyn std::fmt::Display| {
        Status::unavailable(format!("the salvage is not complete, so repeat the command: {why}"))
    };
    let change = MemberChange::Salvage(Salvage {
        survivor: Member::data(ReplicaId(request.replica_id), engine.node(), disk),
        replica_last: ReplicaId(request.replica_last),
        generation: u8::try_from(request.generation)
            .map_err(|_| Status::invalid_argument("generation is above 255"))?,
    });
    let thread = engine
        .disks
        .thread_of(disk)
        .ok_or_else(|| unfinished(&"the disk does not serve"))?;
    ask(&thread, CoreCommand::ChangeMembers { group, change }, TIMEOUT)
        .await
        .map_err(|error| unfinished(&error))?;
    let groups = survey::groups_by_disk(&engine.disks, None)
        .await
        .remove(&disk)
        .unwrap_or_default();
    let status = groups.iter().find(|status| status.spec.group == group);
    let salvaged: Remains = remains::describe(
        engine,
        disk,
        status.ok_or_else(|| unfinished(&"the disk does not answer"))?,
    )
    .await?;
    Ok(api::SalvageReplicaReply {
        replica: codec::encode_remains(&salvaged),
    })
}

/// Serves `SalvageCluster` on any engine. The request goes to the reachable engine with the lowest id, so that
/// concurrent requests found only one new meta group.
pub(super) async fn cluster(
    engine: &Arc<Engine>,
    request: Request<api::SalvageClusterRequest>,
) -> Result<api::SalvageReply, Status> {
    route::require_cluster(engine)?;
    let one_at_a_time = engine.locks.initialising().await;
    let (best, left): (Catalogue, Left) = what_is_left(engine, &request.get_ref().engines).await?;
    refuse_with_quorum(&best, &left)?;
    let founder = left.nodes.iter().find_map(|node| best.nodes.get(node));
    let founder: &NodeRecord =
        founder.ok_or_else(|| Status::failed_precondition("no engine that answers has a disk that responds"))?;
    if founder.id != engine.node() && !route::was_forwarded(&request) {
        drop(one_at_a_time);
        let mut client = engine.channels.client(&founder.control_address)?;
        let answering = left.nodes.iter().filter_map(|node| best.nodes.get(node));
        let request = api::SalvageClusterRequest {
            engines: answering
                .map(|node| node.control_address.clone())
                .chain([engine.addresses.control.clone()])
                .collect(),
            ..request.into_inner()
        };
        let reply = client.salvage_cluster(route::forward(request)).await;
        return Ok(reply.map_err(route::relayed)?.into_inner());
    }
    let disks = engine.disks.serving().into_iter().map(|(disk, _)| disk);
    let disk = disks.filter(|disk| best.disk(*disk).is_some() && !engine.disks.is_unresponsive(*disk));
    let disk = disk.min_by_key(|disk| best.is_lost_or_replaced(*disk));
    let own = disk.map(|disk| Member::data(ReplicaId(0), engine.node(), disk));
    let declared: &[u64] = &request.get_ref().unencrypted_volume_ids;
    let unencrypted: BTreeSet<GroupId> = declared.iter().copied().map(GroupId).collect();
    let Some((next, learnt)) = own.and_then(|own| salvage::refound(&best, &left.replicas, own, &unencrypted)) else {
        return Err(Status::failed_precondition(format!(
            "engine '{}' has no disk for the meta group",
            engine.config.name
        )));
    };
    check_unencrypted(&next, &unencrypted)?;
    let reply = api::SalvageReply {
        node: engine.config.name.clone(),
        consequences: [consequences(&best, &left), learnt].concat(),
        done: request.get_ref().confirmed,
    };
    if reply.done {
        let planned: LogIndex = next.applied;
        engine.meta.keep_copy(next);
        engine.meta.fence().await;
        engine.signals.wake();
        let mut view = engine.meta.watch_view();
        let founded = tokio::time::timeout(TIMEOUT, view.wait_for(|view| view.applied > planned)).await;
        founded
            .map(drop)
            .map_err(|_| Status::deadline_exceeded("the new meta group does not run yet: see the engine's log"))?;
    }
    Ok(reply)
}

/// Finds the newest copy of the catalogue and the remaining replicas, by asking every node that any copy names. The
/// copies of the engines at `others` count too, as do those of engines that have called this one.
async fn what_is_left(engine: &Arc<Engine>, others: &[String]) -> Result<(Catalogue, Left), Status> {
    let view: Arc<Catalogue> = engine.meta.view();
    let is_unknown = |address: &String| view.nodes.values().all(|node| node.control_address != *address);
    let strangers = others
        .iter()
        .cloned()
        .chain(engine.hints.addresses())
        .filter(is_unknown);
    let theirs: Option<Catalogue> = remains::best_catalogue(engine, strangers.collect()).await;
    let newer: Option<&Catalogue> = theirs.as_ref().filter(|copy| copy.applied > view.applied);
    let mut nodes: Vec<NodeRecord> = newer.unwrap_or(&view).nodes.values().cloned().collect();
    let question = api::GetRemainsRequest {
        with_catalogue: true,
        with_replicas: true,
        volume_id: 0,
    };
    loop {
        let mut left: Left = remains::gather(engine, nodes.clone(), question).await?;
        let best: Catalogue = left.catalogue.take().filter(|copy| copy.applied > LogIndex(0)).ok_or_else(|| {
            Status::failed_precondition(format!(
                "engine '{}' has no copy of the catalogue: ask another engine, or read the disks with `cairn disk export`",
                engine.config.name
            ))
        })?;
        let is_asked = |node: &NodeRecord| {
            nodes
                .iter()
                .any(|known| (known.id, &known.control_address) == (node.id, &node.control_address))
        };
        let more: Vec<NodeRecord> = best.nodes.values().filter(|node| !is_asked(node)).cloned().collect();
        if more.is_empty() {
            return Ok((best, left));
        }
        nodes.extend(more);
    }
}

/// A mistyped id must not go unnoticed, since the salvage cannot be repeated.
fn check_unencrypted(next: &Catalogue, unencrypted: &BTreeSet<GroupId>) -> Result<(), Status> {
    for group in unencrypted {
        let why: &str = match next.volumes.get(group) {
            None => "the salvage finds no such volume",
            Some(volume) if volume.encryption.is_some() => {
                "it, or the volume that it is a clone of, counts as encrypted"
            }
            Some(_) => continue,
        };
        return Err(Status::invalid_argument(format!(
            "volume {group} cannot be declared unencrypted: {why}"
        )));
    }
    Ok(())
}

fn refuse_with_quorum(best: &Catalogue, left: &Left) -> Result<(), Status> {
    let Some(nodes) = salvage::meta_quorum(best, &left.replicas) else {
        return Ok(());
    };
    Err(Status::failed_precondition(format!(
        "the meta group has a quorum, on {nodes}, and needs no salvage. A volume without a quorum needs `cairn volume salvage`"
    )))
}

fn consequences(best: &Catalogue, left: &Left) -> Vec<String> {
    let missing = best.nodes.values().filter(|node| !left.nodes.contains(&node.id));
    let missing: BTreeSet<&str> = missing.map(|node| node.name.as_str()).collect();
    let missing: String = Vec::from_iter(missing).join(", ");
    let volumes: String = counted(best.visible_volumes().count(), "volume");
    let usage: &str = if best.accounts.months.is_empty() {
        "That copy has no usage records, which only members of the meta group keep. All recorded usage is lost, also that of past months."
    } else {
        "Usage that was recorded after that revision is lost."
    };
    vec![
        format!(
            "These nodes do not answer, or have no disk that does: {missing}. If they are still running elsewhere, stop them first."
        ),
        format!(
            "The most recent copy of the catalogue has revision {} and {volumes}. Later changes, such as deletions, labels and limits, are lost.",
            best.applied
        ),
        usage.to_owned(),
        "The former members of the meta group are fenced. No volume's data changes.".to_owned(),
    ]
}
