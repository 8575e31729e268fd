//! Creates and deletes the snapshots that the catalogue asks for. It acts on the engine whose replica leads the volume.
//!
//! Snapshots that the catalogue shows as creating or deleting are passed to the core in the order of their ids, and the result is reported
//! to the meta leader. Each step is idempotent (`cairn_core`'s entries take effect once), so the next leader can continue after any crash.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::ids::{DiskId, GroupId};
use cairn_api::units::BLOCK_BYTES;
use cairn_catalogue::SnapshotKey;
use cairn_catalogue::{Catalogue, SnapshotKind, SnapshotPhase, SnapshotRecord};
use cairn_core::event::{Command, CommandReply, HistoryStep, Role};
use tonic::Request;

use super::error::StepError;
use super::task::Task;
use crate::disks::DiskSet;
use crate::disks::ask;
use crate::peers::report::report_snapshot;
use crate::peers::survey;
use crate::reconcile::group_snapshots;
use crate::state::Engine;

/// How long a snapshot's log entry may take to commit.
const ENTRY_TIMEOUT: Duration = Duration::from_secs(5);

/// Creates and deletes snapshots, and remembers each volume's last problem so that it is logged once.
#[derive(Default)]
pub(super) struct SnapshotDriver {
    problems: BTreeMap<GroupId, String>,
}

/// The replica that leads a volume here.
#[derive(Clone, Copy)]
struct Leader {
    disk: DiskId,
    generation: u8,
}

/// The volumes with snapshots that are pending creation or deletion.
fn wanted(view: &Catalogue) -> BTreeSet<GroupId> {
    let pending = view.snapshots.with(SnapshotKey::Pending);
    let is_there = |group: &GroupId| view.volumes.get(group).is_some_and(|volume| !volume.deleting);
    pending.map(|snapshot| snapshot.group).filter(is_there).collect()
}

impl Task for SnapshotDriver {
    const BUSY_PAUSE: Duration = Duration::from_millis(100);
    const IDLE_PAUSE: Duration = Duration::from_secs(1);

    /// Handles the pending snapshots of the volumes led on this engine. Returns whether the cluster has any.
    async fn pass(&mut self, engine: &Arc<Engine>) -> bool {
        let view = engine.meta.view();
        let wanted = wanted(&view);
        self.problems.retain(|group, _| wanted.contains(group));
        if wanted.is_empty() {
            return false;
        }
        if engine.meta.is_leader() {
            group_snapshots::abort_orphaned(engine).await;
        }
        for (disk, status) in survey::local_groups(engine, Some(&wanted)).await {
            let group = status.spec.group;
            if status.role != Role::Leader {
                continue;
            }
            let leader = Leader {
                disk,
                generation: status.membership.generation(),
            };
            if let Err(problem) = volume(engine, &view, leader, group)
                .await
                .map_err(|error| error.to_string())
                && self.problems.get(&group) != Some(&problem)
            {
                tracing::info!(volume = view.group_name(group), problem, "snapshots have to wait");
                self.problems.insert(group, problem);
            }
        }
        true
    }
}

/// Handles one volume's pending snapshots in the order of their ids, since a lower id cannot be created after a higher
/// one.
async fn volume(engine: &Arc<Engine>, view: &Catalogue, leader: Leader, group: GroupId) -> Result<(), StepError> {
    // The salvage would delete a snapshot that it has not found on the survivor.
    if view
        .volumes
        .get(&group)
        .is_some_and(|volume| volume.member_changes.is_salvaging())
    {
        return Err(StepError::SalvageIncomplete);
    }
    for snapshot in view.snapshots_of(group) {
        match snapshot.phase {
            // A group snapshot is taken by its coordinator, and those with higher ids must wait for it.
            SnapshotPhase::Creating if snapshot.together.is_some() => return Ok(()),
            SnapshotPhase::Creating => make(engine, leader, snapshot).await?,
            SnapshotPhase::Deleting => delete(engine, leader, snapshot).await?,
            SnapshotPhase::Ready => {}
        }
    }
    Ok(())
}

async fn ask_core(disks: &DiskSet, disk: DiskId, command: Command) -> Result<CommandReply, StepError> {
    let thread = disks.thread_of(disk).ok_or(StepError::DiskNotServing)?;
    Ok(ask(&thread, command, ENTRY_TIMEOUT).await?)
}

async fn make(engine: &Arc<Engine>, leader: Leader, record: &SnapshotRecord) -> Result<(), StepError> {
    let (group, snapshot) = (record.group, record.id);
    let command: Command = match record.kind {
        SnapshotKind::Plain => Command::CreateSnapshot { group, snapshot },
        SnapshotKind::Kept(point) => Command::History(group, HistoryStep::Keep { snapshot, point }),
        SnapshotKind::BeforeRevert(target) => Command::History(group, HistoryStep::Revert { snapshot, target }),
    };
    let reply: CommandReply = ask_core(&engine.disks, leader.disk, command).await?;
    if matches!(reply, CommandReply::Done) && record.kind != SnapshotKind::Plain {
        return delete(engine, leader, record).await;
    }
    let CommandReply::Committed(index) = reply else {
        return Err(StepError::UnexpectedReply(Box::new(reply)));
    };
    let size_bytes = match ask_core(&engine.disks, leader.disk, Command::Snapshots(group)).await? {
        CommandReply::Snapshots(found) => found.iter().find(|one| one.id == snapshot).map(|one| one.size_blocks),
        _ => None,
    };
    let size_bytes = size_bytes.ok_or(StepError::SnapshotGone)? * BLOCK_BYTES;
    let made = api::ReportSnapshotRequest {
        volume_id: group.get(),
        snapshot_id: snapshot.get(),
        deleted: false,
        index: index.get(),
        size_bytes,
        generation: Some(leader.generation.into()),
    };
    tell(engine, made).await?;
    tracing::info!(%group, %snapshot, name = record.name, %index, "made a snapshot");
    Ok(())
}

async fn delete(engine: &Arc<Engine>, leader: Leader, record: &SnapshotRecord) -> Result<(), StepError> {
    let (group, snapshot) = (record.group, record.id);
    ask_core(&engine.disks, leader.disk, Command::DeleteSnapshot { group, snapshot }).await?;
    let deleted = api::ReportSnapshotRequest {
        volume_id: group.get(),
        snapshot_id: snapshot.get(),
        deleted: true,
        generation: Some(leader.generation.into()),
        ..api::ReportSnapshotRequest::default()
    };
    tell(engine, deleted).await?;
    tracing::info!(%group, %snapshot, name = record.name, "deleted a snapshot");
    Ok(())
}

async fn tell(engine: &Arc<Engine>, request: api::ReportSnapshotRequest) -> Result<(), StepError> {
    report_snapshot(engine, Request::new(request))
        .await
        .map(drop)
        .map_err(StepError::NotReported)
}
