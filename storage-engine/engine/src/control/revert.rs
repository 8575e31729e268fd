//! Reverts: what one would change, its beginning, its progress and its cancellation (`docs/internals/undo.md`).

use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::history::{Point, Revert};
use cairn_api::holder::Holder;
use cairn_api::ids::{Epoch, GroupId, SnapshotId};
use cairn_api::state::Operation;
use cairn_api::units::{BLOCK_BYTES, Lba};
use cairn_catalogue::limits::check_new_name;
use cairn_catalogue::observation::Observation;
use cairn_catalogue::planner::admission;
use cairn_catalogue::{
    Catalogue, Command, Outcome, SnapshotCommand, SnapshotKind, SnapshotPhase, SnapshotRecord, UndoCommand,
    VolumeRecord,
};
use cairn_core::event::{
    AttachmentChange, ChangesRequest, Command as CoreCommand, CommandReply, HistoryStep, Standing,
};
use cairn_core::map::ChangeKind;
use cairn_core::membership::generation_of;
use tokio::time::Instant;
use tonic::{Code, Request, Response, Status};

use super::admission::{Trial, Turn, rejected, turn_with};
use super::volume_leader::{self, Found, Leader};
use super::{attach, create_snapshot, exempt, points, sharing};
use crate::clock::now_unix_s;
use crate::peers::survey::{self, Survey};
use crate::peers::volume_status;
use crate::peers::{lookup, observe, on_leader, route, standing, volume_state};
use crate::state::Engine;

/// How long the engine works on one page of a revert's plan before it replies.
const PAGE_TIME: Duration = Duration::from_secs(1);

pub(super) async fn plan(
    engine: &Arc<Engine>,
    request: Request<api::PlanRevertRequest>,
) -> Result<Response<api::RevertPlan>, Status> {
    let asked: &api::PlanRevertRequest = request.get_ref();
    let leader: Box<Leader> = match volume_leader::find(engine, &request, &asked.volume).await? {
        Found::Elsewhere(mut client) => {
            return client
                .plan_revert(route::forward(asked.clone()))
                .await
                .map_err(route::relayed);
        }
        Found::Here(leader) => leader,
    };
    let (to, moment): points::Moment = points::choose(&leader, &asked.to, asked.unix_s).await?;
    let mut plan = api::RevertPlan {
        to: moment.name,
        unix_s: moment.unix_s,
        is_point: Point::of(to).is_some(),
        next_byte: asked.first_byte,
        volume_id: leader.volume.group.get(),
        ..api::RevertPlan::default()
    };
    // A worker may delete its snapshot at any time, so that is kept like a point.
    if let Some(own) = leader.catalogue.snapshots.get(&(leader.volume.group, to))
        && own.owner().is_worker()
    {
        (plan.to, plan.is_point) = (own.kept_name(), !own.is_kept);
    }
    let begun = Instant::now();
    loop {
        let wanted = ChangesRequest {
            group: leader.volume.group,
            from: None,
            to,
            lba: Lba(plan.next_byte / BLOCK_BYTES),
        };
        let CommandReply::Changes(part) = leader.ask(CoreCommand::ChangesBack(wanted)).await? else {
            return Err(Status::internal("the disk does not list the changes"));
        };
        for row in part.rows {
            match row.kind {
                ChangeKind::Data => plan.write_bytes += row.blocks * BLOCK_BYTES,
                ChangeKind::Zero => plan.trim_bytes += row.blocks * BLOCK_BYTES,
            }
        }
        plan.next_byte = part.next.map_or(0, |next| next.0 * BLOCK_BYTES);
        if plan.next_byte == 0 {
            let write_bytes: u64 = asked.write_bytes.saturating_add(plan.write_bytes);
            let verdict: Result<(), Status> = dry_run(engine, &leader, write_bytes, plan.is_point).await;
            plan.obstacle = verdict
                .err()
                .map(|refusal| refusal.message().to_owned())
                .unwrap_or_default();
        }
        if plan.next_byte == 0 || begun.elapsed() >= PAGE_TIME {
            return Ok(Response::new(plan));
        }
    }
}

async fn dry_run(engine: &Arc<Engine>, leader: &Leader, write_bytes: u64, keeps_target: bool) -> Result<(), Status> {
    let Leader { catalogue, volume, .. } = leader;
    admit(engine, catalogue, &[(volume, keeps_target)]).await?;
    let seen: Observation = observe::everything(engine, catalogue).await;
    admission::revert(catalogue, &seen, volume, write_bytes).map_err(rejected)
}

/// Checks the volumes' states, and that their limits allow all the snapshots that the reverts add. The flag says whether a revert has
/// yet to keep its target.
async fn admit(engine: &Arc<Engine>, catalogue: &Catalogue, reverts: &[(&VolumeRecord, bool)]) -> Result<(), Status> {
    let mut trial = Trial::new(catalogue);
    let needed: usize = reverts
        .iter()
        .map(|(_, keeps_target)| 1 + usize::from(*keeps_target))
        .sum();
    for (volume, keeps_target) in reverts {
        volume_state::admit(engine, catalogue, &volume.name, Operation::Revert).await?;
        volume_state::check_reserve(catalogue, volume, 1 + usize::from(*keeps_target))?;
        for _ in 0..=u8::from(*keeps_target) {
            let create = SnapshotCommand::Create {
                group: volume.group,
                name: format!("trial-{}", uuid::Uuid::new_v4()),
                created_unix_s: 0,
            };
            trial.run(&Command::Snapshot(create)).map_err(|refusal| match needed {
                1 => refusal,
                _ => Status::with_details(
                    refusal.code(),
                    format!("it needs {needed} more snapshots, and with them {}", refusal.message()),
                    refusal.details().to_vec().into(),
                ),
            })?;
        }
    }
    Ok(())
}

pub(super) async fn admit_all(
    engine: &Arc<Engine>,
    request: api::AdmitRevertsRequest,
) -> Result<api::AdmitRevertsReply, Status> {
    let catalogue: Arc<Catalogue> = engine.meta.barrier().await?;
    let (mut reverts, mut writes): (Vec<_>, Vec<_>) = Default::default();
    for plan in &request.plans {
        let found: Option<&VolumeRecord> = catalogue.volumes.get(&GroupId(plan.volume_id));
        let volume: &VolumeRecord = found.ok_or_else(|| Status::not_found("one of the volumes was deleted"))?;
        reverts.push((volume, plan.is_point));
        writes.push((volume, plan.write_bytes));
    }
    admit(engine, &catalogue, &reverts).await?;
    let seen: Observation = observe::everything(engine, &catalogue).await;
    admission::reverts(&catalogue, &seen, &writes).map_err(rejected)?;
    Ok(api::AdmitRevertsReply {})
}

/// A reserved volume is reverted only for the request that has reserved it. That request was admitted for all its
/// volumes, so it acts as Cairn, and no quota stops it halfway.
fn actor_of(volume: &VolumeRecord, request: &api::RevertVolumeRequest) -> Result<api::Actor, Status> {
    match volume.policy.protection.reservation() {
        None => Ok(api::Actor::default()),
        Some(own) if own.uid == request.reserved_by => Ok(api::Actor::Cairn),
        Some(other) => Err(Status::failed_precondition(format!(
            "it is being reverted for {}: wait for that",
            other.request
        ))),
    }
}

/// A request whose undo snapshot exists is a retry of the revert that took it. It is admitted only if no client can
/// have written since.
async fn admit_repetition(
    engine: &Arc<Engine>,
    catalogue: &Catalogue,
    volume: &VolumeRecord,
    undo: &SnapshotRecord,
) -> Result<(), Status> {
    let taken = |why: &str| {
        Status::already_exists(format!(
            "snapshot '{}' {why}: delete it, or choose another name with --undo-snapshot",
            undo.name
        ))
    };
    if !matches!(undo.kind, SnapshotKind::BeforeRevert(target) if target != undo.id) {
        return Err(taken("already exists"));
    }
    if undo.phase != SnapshotPhase::Ready {
        return Ok(());
    }
    let seen: Survey = survey::survey(engine, catalogue, Some(volume)).await;
    let leader: &api::ReplicaStatus = volume_state::leader(volume, &seen)?;
    let running: Option<Revert> = Holder::from_api(&leader.holder).revert();
    if leader.epoch > undo.reverted_epoch && running.is_none_or(|revert| revert.begun != undo.index) {
        return Err(taken(
            "is of an earlier revert, and the volume may have been written since",
        ));
    }
    Ok(())
}

pub(super) async fn revert(
    engine: &Arc<Engine>,
    request: api::RevertVolumeRequest,
) -> Result<api::RevertProgress, Status> {
    let catalogue: Arc<Catalogue> = engine.meta.barrier().await?;
    let volume: &VolumeRecord = lookup::volume(&catalogue, &request.volume)?;
    if ![0, volume.group.get()].contains(&request.volume_id) {
        return Err(Status::not_found(
            "the volume was deleted, and another one has its name",
        ));
    }
    let actor: api::Actor = actor_of(volume, &request)?;
    let (mut reverted_epoch, mut observed): (u64, Option<Observation>) = (0, None);
    if let Some(undo) = catalogue.snapshot_by_name(volume.group, &request.undo_snapshot) {
        admit_repetition(engine, &catalogue, volume, undo).await?;
    } else {
        check_new_name("snapshot name", &request.undo_snapshot).map_err(route::refuse)?;
        if actor == api::Actor::Cairn {
            volume_state::check(engine, &catalogue, volume, Operation::Revert).await?;
        } else {
            // An empty target asks only for the check, which a client does before it keeps a recovery point.
            admit(engine, &catalogue, &[(volume, request.to.is_empty())]).await?;
        }
        let seen: &Observation = observed.insert(observe::everything(engine, &catalogue).await);
        admission::revert(&catalogue, seen, volume, request.write_bytes).map_err(rejected)?;
        let detached: Epoch = require_detached(engine, &catalogue, volume).await?;
        // The revert attaches the volume, and detaches it again.
        reverted_epoch = detached.next().next().get();
    }
    if request.to.is_empty() {
        return Ok(api::RevertProgress::default());
    }
    let target: SnapshotId = lookup::snapshot(&catalogue, volume, &request.to)?.id;
    if standing::is_kept(engine, &catalogue) {
        // The revert's log entry ends older connections only if the volume's log has a `Standing`, so one is recorded
        // first.
        standing::record(engine, volume, Standing::default()).await?;
    }
    let command = UndoCommand::Revert {
        group: volume.group,
        target,
        name: request.undo_snapshot.clone(),
        unix_s: now_unix_s(),
        reverted_epoch,
    };
    let refused: Status =
        Status::failed_precondition("it was attached again, or the snapshot was deleted, before the revert began");
    // The space is checked again under the lock, which is not held while the volume's own group is asked.
    let turn: Option<Turn<'_>> = match observed {
        Some(seen) => Some(turn_with(engine, seen).await),
        None => None,
    };
    if let Some(turn) = &turn {
        admission::revert(&turn.catalogue, &turn.seen, volume, request.write_bytes).map_err(rejected)?;
    }
    let outcome: Outcome = exempt::execute(engine, &Command::Undo(command), actor).await?;
    drop(turn);
    create_snapshot::until_taken(engine, volume, outcome, refused).await?;
    let undo = api::GetSnapshotRequest {
        volume: request.volume,
        name: request.undo_snapshot,
    };
    progress(engine, undo).await
}

/// Refuses an attached volume. The attachment of a holder that is gone is ended instead.
async fn require_detached(engine: &Arc<Engine>, catalogue: &Catalogue, volume: &VolumeRecord) -> Result<Epoch, Status> {
    sharing::require_unshared(engine, volume).await?;
    match attach::hand(engine, volume, AttachmentChange::detach(false)).await {
        Err(status) if status.code() == Code::FailedPrecondition => {
            let survey: Survey = survey::survey(engine, catalogue, Some(volume)).await;
            let holder: String = attach::holder_words(
                catalogue,
                &volume_status::describe(catalogue, volume, &survey).attached_to,
            );
            Err(Status::failed_precondition(format!(
                "it must be unmounted and disconnected, and is attached to {holder}"
            )))
        }
        result => result,
    }
}

/// On the meta leader: the progress of the revert whose undo snapshot the request names.
pub(super) async fn progress(
    engine: &Arc<Engine>,
    request: api::GetSnapshotRequest,
) -> Result<api::RevertProgress, Status> {
    let view: Arc<Catalogue> = engine.meta.view();
    let volume: &VolumeRecord = lookup::volume(&view, &request.volume)?;
    let survey: Survey = survey::survey(engine, &view, Some(volume)).await;
    let catalogue: Arc<Catalogue> = engine.meta.barrier().await?;
    let ended = || {
        Status::aborted(format!(
            "the revert was cancelled or could not begin, or its snapshot '{}' was deleted",
            request.name
        ))
    };
    let is_undo = |own: &&SnapshotRecord| {
        matches!(own.kind, SnapshotKind::BeforeRevert(target) if target != own.id)
            && own.phase != SnapshotPhase::Deleting
    };
    let undo: &SnapshotRecord = catalogue
        .snapshot_by_name(volume.group, &request.name)
        .filter(is_undo)
        .ok_or_else(ended)?;
    let mut progress = api::RevertProgress {
        size_bytes: volume.size_bytes,
        ..api::RevertProgress::default()
    };
    // After a salvage the snapshot's log index may belong to another entry, unless the survivor had the snapshot. That
    // is only known once the salvage has ended.
    let is_current = |leader: &api::ReplicaStatus| {
        let changes = catalogue.volumes.get(&volume.group).map(|now| &now.member_changes);
        changes.is_some_and(|own| !own.is_salvaging() && own.generation() == generation_of(leader.epoch))
    };
    match survey::leader_of(volume, &survey) {
        Some((_, leader)) if !is_current(leader) => "the volume is being salvaged".clone_into(&mut progress.obstacle),
        Some((_, leader)) if undo.phase == SnapshotPhase::Ready && leader.applied >= undo.index.get() => {
            match Holder::from_api(&leader.holder).revert() {
                Some(revert) if revert.begun == undo.index => {
                    (progress.reverted_bytes, progress.obstacle) =
                        (leader.reverted_bytes, leader.revert_obstacle.clone());
                }
                _ => progress.done = true,
            }
        }
        Some(_) => {}
        None => "the volume has no leader".clone_into(&mut progress.obstacle),
    }
    Ok(progress)
}

/// Serves `CancelRevert`. The catalogue records the cancellation first, so that no waiting client mistakes the revert's
/// end for a success.
pub(super) async fn cancel(
    engine: &Arc<Engine>,
    request: Request<api::CancelRevertRequest>,
) -> Result<Response<api::CancelRevertReply>, Status> {
    if request.get_ref().recorded && route::was_forwarded(&request) {
        return cancel_on_volume_leader(engine, request).await;
    }
    on_leader!(engine, request, cancel_revert, |engine, request| record_and_cancel(
        &engine, request
    ))
}

async fn record_and_cancel(
    engine: &Arc<Engine>,
    request: api::CancelRevertRequest,
) -> Result<api::CancelRevertReply, Status> {
    let catalogue: Arc<Catalogue> = engine.meta.barrier().await?;
    let volume: &VolumeRecord = lookup::volume(&catalogue, &request.name)?;
    let survey: Survey = survey::survey(engine, &catalogue, Some(volume)).await;
    let is_beginning: bool = catalogue
        .snapshots_of(volume.group)
        .any(|own| own.phase == SnapshotPhase::Creating && matches!(own.kind, SnapshotKind::BeforeRevert(_)));
    let (_, leader) = survey::leader_of(volume, &survey)
        .filter(|_| !is_beginning)
        .ok_or_else(|| Status::unavailable("the volume's leader has not answered yet"))?;
    let revert: Revert = Holder::from_api(&leader.holder)
        .revert()
        .ok_or_else(|| Status::failed_precondition("it is not being reverted"))?;
    if let Some(undo) = catalogue
        .snapshots_of(volume.group)
        .find(|own| own.index == revert.begun)
    {
        engine
            .meta
            .execute(&Command::Undo(UndoCommand::Cancel(volume.group, undo.id)))
            .await?;
    }
    let request = Request::new(api::CancelRevertRequest {
        recorded: true,
        ..request
    });
    cancel_on_volume_leader(engine, request).await.map(Response::into_inner)
}

async fn cancel_on_volume_leader(
    engine: &Arc<Engine>,
    request: Request<api::CancelRevertRequest>,
) -> Result<Response<api::CancelRevertReply>, Status> {
    match volume_leader::find(engine, &request, &request.get_ref().name).await? {
        Found::Elsewhere(mut client) => client
            .cancel_revert(route::forward(request.into_inner()))
            .await
            .map_err(route::relayed),
        Found::Here(leader) => leader
            .ask(CoreCommand::History(leader.volume.group, HistoryStep::Cancel))
            .await
            .map(|_| Response::new(api::CancelRevertReply {})),
    }
}
