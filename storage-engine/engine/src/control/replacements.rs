//! Disk replacement: the meta leader's checks before it proposes the plan, and progress reports.
//!
//! The catalogue refuses invalid requests ([`cairn_catalogue::decide`]). This module refuses those that cannot succeed at present: a new
//! disk that does not serve, is in another pool or lacks free space, or a group without a live quorum. Once the plan is committed these checks no longer apply,
//! and repeating the request only reports progress.
//!
//! The old disk's regions are assigned round-robin to those of the new disk, with one command each. All are checked before the first
//! command.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_api::control as api;
use cairn_api::ids::{DiskId, GroupId, NodeId};
use cairn_api::reason::Reason;
use cairn_api::units::{BLOCK_BYTES, ByteSize};
use cairn_catalogue::names::some_of;
use cairn_catalogue::observation::Observation;
use cairn_catalogue::planner::admission;
use cairn_catalogue::{Catalogue, Command, Fate, PlacementCommand, ReplicaMove, VolumeRecord, decide, donors};
use cairn_client::regions;
use tonic::{Code, Status};

use super::admission::{Turn, rejected, turn};
use super::cluster::ask_node;
use super::disk_removal::{reasons_to_keep, refuse_last_copy};
use crate::meta::group::MetaError;
use crate::peers::survey::{self, Survey};
use crate::peers::{convert, fates, observe, route};
use crate::state::Engine;

/// The most volumes that a refusal names.
const NAMED_MAX: usize = 3;

/// On the meta leader: checks the replacement, commits its plan, and reports its progress.
pub(super) async fn replace(
    engine: &Arc<Engine>,
    request: &api::ReplaceDiskRequest,
) -> Result<api::Replacement, Status> {
    let old: DiskId = convert::parse_id("old_disk_id", &request.old_disk_id)?;
    let new: DiskId = convert::parse_id("new_disk_id", &request.new_disk_id)?;
    if old == new
        && let Some(cancelled) = cancel(engine, old).await?
    {
        return Ok(cancelled);
    }
    begin(engine, old, new, request.force)
        .await
        .map_err(|status| with_bin(&engine.meta.view(), old, status))
}

/// Adds a hint on the disk's volumes in the bin to a refusal, which may be about a volume that the user has deleted.
fn with_bin(catalogue: &Catalogue, old: DiskId, status: Status) -> Status {
    let groups = convert::regions_of(catalogue, old)
        .into_iter()
        .flat_map(|region| catalogue.groups_on(region));
    let binned: Vec<&str> = groups
        .filter(|group| catalogue.is_only_binned(*group))
        .filter_map(|group| Some(catalogue.volumes.get(&group)?.name.as_str()))
        .collect();
    if binned.is_empty() || status.code() != Code::FailedPrecondition || Reason::of(&status).is_some() {
        return status;
    }
    Status::failed_precondition(format!(
        "{}. Volumes in the bin move too, unless you run `cairn bin empty NAME`: {}",
        status.message(),
        some_of(&binned)
    ))
}

async fn begin(engine: &Arc<Engine>, old: DiskId, new: DiskId, force: bool) -> Result<api::Replacement, Status> {
    let turn: Turn<'_> = turn(engine).await?;
    let (departure, after) = admission::meta_departure(&turn.catalogue, &turn.seen, old, new).unzip();
    let catalogue: Arc<Catalogue> = after.map_or_else(|| Arc::clone(&turn.catalogue), Arc::new);
    let pairs = convert::regions_of(&catalogue, old)
        .into_iter()
        .zip(convert::regions_of(&catalogue, new).into_iter().cycle());
    let (mut commands, mut taken): (Vec<Command>, BTreeMap<DiskId, u64>) = Default::default();
    for (old, new) in pairs {
        let command = Command::ReplaceDisk { old, new };
        let (_, changes) = decide(&catalogue, &command).map_err(|refusal| Status::from(MetaError::from(refusal)))?;
        if !changes.is_empty() {
            let owed: u64 = admission::replacement(&catalogue, &turn.seen, old, new).map_err(rejected)?;
            check(engine, &catalogue, (old, new), owed, taken.entry(new).or_default()).await?;
            if !force {
                refuse_crowding(&catalogue, old, new)?;
                refuse_last_copy(&catalogue, &turn.seen, &[old])?;
            }
            commands.push(command);
        }
    }
    for command in departure.filter(|_| !commands.is_empty()).into_iter().chain(commands) {
        if let Command::ReplaceDisk { old, .. } = &command {
            fates::note_if_last(engine, *old, Fate::Removed).await?;
        }
        engine.meta.execute(&command).await?;
        engine.signals.wake();
        tracing::info!(%old, %new, "a disk is to be replaced");
    }
    drop(turn);
    describe(engine, &engine.meta.view(), old).await
}

/// Refuses to bring a volume's replica to a node that has another. The catalogue allows that if no other node has a disk.
fn refuse_crowding(catalogue: &Catalogue, old: DiskId, new: DiskId) -> Result<(), Status> {
    let from: Option<NodeId> = catalogue.node_of(old).map(|node| node.id);
    let Some(to) = catalogue.node_of(new).filter(|node| Some(node.id) != from) else {
        return Ok(());
    };
    let is_crowded = |volume: &&VolumeRecord| {
        let (changes, members) = (&volume.member_changes, volume.members());
        !volume.deleting
            && changes.is_on(&members, old)
            && changes.staying(&members, old).iter().any(|own| own.node == to.id)
    };
    catalogue.visible_volumes().find(is_crowded).map_or(Ok(()), |volume| {
        Err(Reason::NeedsForce.refusal(format!(
            "volume '{}' would have two replicas on node '{}', and could stop without that node: choose a disk of another node, or add --force if no other node has one",
            volume.name, to.name
        )))
    })
}

/// Cancels the disk's replacement, and returns its progress until then; `None` if there is no replacement.
async fn cancel(engine: &Engine, old: DiskId) -> Result<Option<api::Replacement>, Status> {
    let catalogue: Arc<Catalogue> = engine.meta.barrier().await?;
    let replaced = catalogue
        .replaced_regions(old)
        .map(|known| convert::replacement(&catalogue, known));
    let summed: Option<api::Replacement> = regions::replacements(replaced).pop();
    if summed.is_some() {
        engine
            .meta
            .execute(&PlacementCommand::cancel_replacement(&catalogue, old).into())
            .await?;
        tracing::info!(%old, "a disk's replacement is cancelled");
    }
    Ok(summed)
}

/// Serves `GetReplacement`: the progress of a disk's replacement.
pub(super) async fn get(
    engine: &Arc<Engine>,
    request: &api::GetReplacementRequest,
) -> Result<api::Replacement, Status> {
    route::require_cluster(engine)?;
    let old: DiskId = convert::parse_id("old_disk_id", &request.old_disk_id)?;
    let has = |known: &Catalogue| {
        let mut regions = convert::regions_of(known, old).into_iter();
        regions.any(|region| known.replacements.contains_key(&region))
    };
    let catalogue = route::catalogue_with(engine, has).await?;
    describe(engine, &catalogue, old).await
}

async fn describe(engine: &Arc<Engine>, catalogue: &Catalogue, old: DiskId) -> Result<api::Replacement, Status> {
    let each = convert::regions_of(catalogue, old)
        .into_iter()
        .filter_map(|region| catalogue.replacements.get(&region));
    let summed = regions::replacements(each.map(|replacement| convert::replacement(catalogue, replacement))).pop();
    let mut message = summed.ok_or_else(|| Status::not_found(format!("disk {old} is not being replaced")))?;
    if message.done {
        message.last_copies = last_copies(engine, catalogue, old).await;
    }
    let is_old = |disk: DiskId| disk.whole() == old.whole();
    let moves: Vec<(GroupId, &ReplicaMove)> = catalogue
        .moves()
        .filter(|(_, own)| own.leaving.iter().any(|member| is_old(member.disk)))
        .collect();
    if moves.is_empty() {
        return Ok(message);
    }
    let mut survey = survey::survey(engine, catalogue, None).await;
    if moves.iter().any(|(group, _)| *group == GroupId::META) {
        let nodes = catalogue.nodes.keys().copied().collect();
        let meta = survey::survey_group(engine, catalogue, GroupId::META, &nodes).await;
        survey.replicas.extend(meta.replicas);
    }
    let items = moves
        .into_iter()
        .map(|(group, replica_move)| item(catalogue, old, group, replica_move, &survey));
    message.items = items.collect();
    Ok(message)
}

/// The reasons why a replaced disk must be kept although it has no replicas left.
async fn last_copies(engine: &Arc<Engine>, catalogue: &Catalogue, old: DiskId) -> Vec<String> {
    let mut regions: Vec<DiskId> = convert::regions_of(catalogue, old);
    regions.retain(|region| catalogue.removed_from(*region).next().is_some());
    let Some(known) = regions.iter().find_map(|region| catalogue.replacements.get(region)) else {
        return Vec::new();
    };
    let seen: Observation = observe::around(engine, catalogue, known.old_node).await;
    reasons_to_keep(&regions, |region| donors::last_copies_after(catalogue, &seen, region)).collect()
}

fn item(
    catalogue: &Catalogue,
    old: DiskId,
    group: GroupId,
    replica_move: &ReplicaMove,
    survey: &Survey,
) -> api::ReplacementItem {
    let volume = catalogue.volumes.get(&group);
    let members: Vec<_> = match volume {
        Some(volume) => volume.members(),
        None => catalogue
            .cluster
            .iter()
            .flat_map(|cluster| cluster.members.clone())
            .collect(),
    };
    let statuses = members.iter().filter_map(|member| survey.replicas.get(&member.replica));
    let leaving = replica_move
        .leaving
        .iter()
        .find(|member| member.disk.whole() == old.whole());
    let held = survey
        .replicas
        .get(&replica_move.joining.replica)
        .map_or(0, |status| status.last);
    api::ReplacementItem {
        volume_id: group.get(),
        volume: volume.map(|volume| volume.name.clone()).unwrap_or_default(),
        old_replica_id: leaving.map_or(0, |member| member.replica.get()),
        new_replica_id: replica_move.joining.replica.get(),
        step: replica_move.step.name().to_owned(),
        entries_held: held,
        entries_last: statuses.map(|status| status.last).max().unwrap_or(0).max(held),
    }
}

/// Refuses a replacement that could not succeed now. `taken` accumulates the bytes that go to the new region, and
/// `owed` is what unfinished work will write there.
async fn check(
    engine: &Arc<Engine>,
    catalogue: &Catalogue,
    (old, new): (DiskId, DiskId),
    owed: u64,
    taken: &mut u64,
) -> Result<(), Status> {
    let target = ask_disk(engine, catalogue, new).await;
    let target = target.map_err(|problem| {
        Status::failed_precondition(format!(
            "disk {new} cannot replace another disk: {problem}; check that its engine runs and the disk is 'ok' \
             (`cairn disk list`)"
        ))
    })?;
    let source = ask_disk(engine, catalogue, old).await;
    let survey = survey::survey(engine, catalogue, None).await;
    let living = catalogue.volumes.values().filter(|volume| !volume.deleting);
    // The replacement also waits for the replicas that are leaving the disk already.
    let mut concerned: Vec<&VolumeRecord> = living
        .filter(|volume| volume.member_changes.has_on(&volume.members(), old))
        .collect();
    check_majorities(catalogue, &concerned, &survey)?;
    concerned.retain(|volume| volume.member_changes.is_on(&volume.members(), old));
    let is_beside = |volume: &&&VolumeRecord| {
        volume
            .member_changes
            .staying(&volume.members(), old)
            .iter()
            .any(|member| member.disk.whole() == new.whole())
    };
    if let Some(volume) = concerned.iter().find(is_beside) {
        return Err(Status::failed_precondition(format!(
            "disk {} holds a replica of volume '{}' already: choose another disk",
            new.whole(),
            volume.name
        )));
    }
    *taken += match &source {
        // Only live data is copied: not the old disk's garbage, nor its reserve.
        Ok(disk) => disk.used_bytes,
        Err(_) => concerned.iter().map(|volume| survey.allocated(volume)).sum(),
    };
    let free_bytes: u64 = target.free_bytes.saturating_sub(owed);
    if free_bytes < *taken {
        let (part, remedy) = if convert::regions_of(catalogue, new).len() > 1 {
            ("a region of ", ", or one with fewer regions")
        } else {
            ("", "")
        };
        let (old, new): (DiskId, DiskId) = (old.whole(), new.whole());
        return Err(Status::failed_precondition(format!(
            "{part}disk {new} has {} free, and what it would take from disk {old} needs {}: choose an emptier or a larger one{remedy}",
            ByteSize(free_bytes),
            ByteSize(taken.next_multiple_of(BLOCK_BYTES)),
        )));
    }
    Ok(())
}

/// Refuses volumes without a quorum. They cannot change their members, and may have lost acknowledged writes.
fn check_majorities(catalogue: &Catalogue, volumes: &[&VolumeRecord], survey: &Survey) -> Result<(), Status> {
    let mut lacking = Vec::new();
    for volume in volumes {
        let silent: Vec<String> = volume
            .replicas
            .iter()
            .filter(|replica| !survey.is_alive(replica.id))
            .map(|replica| format!("{} on {}", replica.id, catalogue.node_name(replica.node)))
            .collect();
        let all = volume.replicas.len();
        if (all - silent.len()) * 2 <= all {
            lacking.push(format!(
                "volume '{}' has {} of {all} replicas (unreachable: {})",
                volume.name,
                all - silent.len(),
                silent.join(", ")
            ));
        }
    }
    if lacking.is_empty() {
        return Ok(());
    }
    let more = match lacking.len().saturating_sub(NAMED_MAX) {
        0 => String::new(),
        more => format!("; and {more} more"),
    };
    lacking.truncate(NAMED_MAX);
    Err(Status::failed_precondition(format!(
        "too few replicas answer to rebuild from: {}{more}. Restore the quorum first",
        lacking.join("; ")
    )))
}

/// Why a disk cannot take part in a replacement.
#[derive(Debug, thiserror::Error)]
enum DiskUnusable {
    #[error("it is not in the cluster")]
    Unknown,
    #[error("the engine of node '{node}' says: {reason}")]
    NoAnswer { node: String, reason: String },
    #[error("node '{0}' is stopping")]
    NodeStopping(String),
    #[error("the engine of node '{0}' has no such disk now")]
    Missing(String),
    #[error("it is {state} on node '{node}'")]
    NotServing { node: String, state: String },
}

/// The disk's status as its engine reports it, if the disk serves.
async fn ask_disk(engine: &Arc<Engine>, catalogue: &Catalogue, disk: DiskId) -> Result<api::Disk, DiskUnusable> {
    let record = catalogue.node_of(disk).ok_or(DiskUnusable::Unknown)?;
    let info = ask_node(engine, record).await;
    let node: String = record.name.clone();
    let info = info.map_err(|status| DiskUnusable::NoAnswer {
        node: node.clone(),
        reason: status.message().to_owned(),
    })?;
    if info.state == i32::from(api::NodeState::Draining) {
        return Err(DiskUnusable::NodeStopping(node));
    }
    let id = disk.to_string();
    match info.disks.into_iter().find(|disk| disk.disk_id == id) {
        None => Err(DiskUnusable::Missing(node)),
        Some(disk) if !disk.condition().serves() => Err(DiskUnusable::NotServing {
            node,
            state: disk.state,
        }),
        Some(disk) => Ok(disk),
    }
}

#[cfg(test)]
mod tests {
    use cairn_catalogue::samples::{add_volume, disk, sample};

    use super::*;

    #[test]
    fn a_replica_needs_force_to_join_another_on_its_node() {
        let mut catalogue = sample(4);
        add_volume(&mut catalogue, "v", 8192, &[1, 2, 3]);
        let reason = |new: u8| refuse_crowding(&catalogue, disk(1), disk(new)).map_err(|status| Reason::of(&status));
        assert_eq!([reason(2), reason(4)], [Err(Some(Reason::NeedsForce)), Ok(())]);
    }
}
