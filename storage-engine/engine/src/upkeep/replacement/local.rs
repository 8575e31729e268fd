//! This engine's own part in the replacement of disks: makes the replicas that are to take others' places here, and drops
//! those whose places were taken.
//!
//! A new replica is made on the word of the current leader, like any replica: made again from an old word, on a disk that has
//! lost it, it could have voted before. One that was removed is dropped under its number only: the catalogue says that it
//! was removed when a majority of the group knew it, and that stays true for ever.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cairn_api::ids::{DiskId, GroupId, LogIndex, ReplicaId};
use cairn_catalogue::{Catalogue, MoveStep, ReplicaMove};
use cairn_core::event::{Command as CoreCommand, Member};

use super::leader;
use crate::disks::ask;
use crate::peers::report;
use crate::peers::route;
use crate::state::Engine;
use crate::upkeep::init;

/// How long a core may take for a control command.
const COMMAND_PATIENCE: Duration = Duration::from_secs(10);

/// The replicas that this engine's disks hold.
pub(in crate::upkeep) type Present = BTreeSet<(DiskId, GroupId, ReplicaId)>;

/// Whether something on these disks is to be made or dropped.
pub(in crate::upkeep) fn is_needed(view: &Catalogue, disks: &[DiskId]) -> bool {
    let mut comes = view
        .moves()
        .filter(|(_, replica_move)| replica_move.step == MoveStep::Make);
    comes.any(|(_, replica_move)| disks.contains(&replica_move.joining.disk))
        || view.removed().any(|(_, member)| disks.contains(&member.disk))
}

/// Makes and drops on one disk; what did not work comes back.
pub(in crate::upkeep) async fn make_and_drop(
    engine: &Arc<Engine>,
    view: &Catalogue,
    disk: DiskId,
    present: &Present,
) -> Vec<String> {
    let mut problems = Vec::new();
    for (group, member) in view.removed().filter(|(_, member)| member.disk == disk) {
        let is_present = present.contains(&(disk, group, member.replica));
        if let Err(problem) = drop_replica(engine, view, group, member, is_present).await {
            problems.push(format!(
                "{}: replica {}: {problem}",
                view.group_name(group),
                member.replica
            ));
        }
    }
    let here = present.iter().filter(|(on, ..)| *on == disk);
    for (_, group, replica) in here.filter(|(_, group, _)| view.is_forgotten(*group)) {
        if let Err(problem) = drop_forgotten(engine, disk, *group, *replica).await {
            problems.push(format!("group {group}: replica {replica}: {problem}"));
        }
    }
    let comes = view
        .moves()
        .filter(|(_, replica_move)| replica_move.joining.disk == disk);
    for (group, replica_move) in comes.filter(|(_, replica_move)| replica_move.step == MoveStep::Make) {
        if let Err(problem) = make_replica(engine, group, replica_move).await {
            let replica = replica_move.joining.replica;
            problems.push(format!("{}: replica {replica}: {problem}", view.group_name(group)));
        }
    }
    problems
}

/// Makes a new replica, and says so.
async fn make_replica(engine: &Arc<Engine>, group: GroupId, replica_move: &ReplicaMove) -> Result<(), String> {
    let current = route::current_catalogue(engine)
        .await
        .map_err(|status| status.message().to_owned())?;
    let (replica, disk) = (replica_move.joining.replica, replica_move.joining.disk);
    let planned = current
        .member_changes(group)
        .and_then(|member_changes| member_changes.move_of(replica));
    if planned.is_none_or(|replica_move| replica_move.step != MoveStep::Make) {
        return Ok(());
    }
    let spec = match current.volumes.get(&group) {
        Some(volume) => volume.spec(),
        None => current.cluster.as_ref().ok_or("there is no cluster")?.meta_spec(),
    };
    let thread = engine.disks.thread_of(disk).ok_or("its disk does not serve")?;
    ask(&thread, CoreCommand::CreateGroup { spec, replica }, COMMAND_PATIENCE)
        .await
        .map_err(|error| format!("not made: {error}"))?;
    if group == GroupId::META {
        init::attach_meta_group(engine, disk, &thread)
            .await
            .map_err(|error| format!("not attached: {error}"))?;
    }
    tracing::info!(group = current.group_name(group), %replica, %disk, "made a new replica");
    leader::report(engine, group, replica, MoveStep::Join, LogIndex(0)).await
}

/// Drops a replica of a volume that was deleted while this disk was given up: nobody waited for it.
async fn drop_forgotten(engine: &Arc<Engine>, disk: DiskId, group: GroupId, replica: ReplicaId) -> Result<(), String> {
    let thread = engine.disks.thread_of(disk).ok_or("its disk does not serve")?;
    ask(&thread, CoreCommand::DropGroup(group), COMMAND_PATIENCE)
        .await
        .map_err(|error| format!("not dropped: {error}"))?;
    tracing::info!(%group, %replica, %disk, "dropped a replica of a volume that was deleted meanwhile");
    Ok(())
}

/// Drops a replica that is no member any more, and says so.
async fn drop_replica(
    engine: &Arc<Engine>,
    view: &Catalogue,
    group: GroupId,
    member: &Member,
    is_present: bool,
) -> Result<(), String> {
    let (replica, disk) = (member.replica, member.disk);
    if is_present {
        let thread = engine.disks.thread_of(disk).ok_or("its disk does not serve")?;
        if group == GroupId::META {
            engine.meta.detach(disk);
        }
        ask(&thread, CoreCommand::DropGroup(group), COMMAND_PATIENCE)
            .await
            .map_err(|error| format!("not dropped: {error}"))?;
        tracing::info!(group = view.group_name(group), %replica, %disk, "dropped a replica that is no member any more");
    }
    report::replica(engine, group, replica, true).await
}
