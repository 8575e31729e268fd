//! Archives idle volumes in a backup (sleep), and recalls them (wake). `docs/internals/sleep.md` has the safety
//! argument.

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_api::client::ClientId;
use cairn_api::control as api;
use cairn_api::holder::Holder;
use cairn_api::ids::{DiskId, Epoch, GroupId, NodeId};
use cairn_api::state::Operation;
use cairn_catalogue::placement::PlacementRequest;
use cairn_catalogue::planner::admission::{lacking_space_for, space_on_own_disks};
use cairn_catalogue::{
    Catalogue, Sleep, SnapshotPhase, SnapshotRecord, TenancyCommand, VolumeRecord, salvage, tiering,
};
use cairn_core::event::AttachmentChange;
use tonic::{Request, Response, Status};

use super::admission::{self, Turn};
use super::encryption::DataKey;
use super::{bin, create_volume, restore, update, volumes};
use crate::peers::attachment::hand;
use crate::peers::survey::{self, Survey};
use crate::peers::traffic::ClusterTraffic;
use crate::peers::{lookup, on_leader, pools, route, standing, volume_state};
use crate::reconcile::tiers::end_attempts;
use crate::state::Engine;
use crate::state::channels::Client;

const ORDERS_MAX: usize = 100;

/// Whether these points, which a sleep would drop, may show more than the volume's present content. The newest point never expires, but
/// it shows the present once the volume is idle. All others expire, so an idle volume can sleep in the end.
///
/// A leader of 0.1.0 reports only `kept_bytes`, which omits the blocks that a newer snapshot shows too.
fn has_history(points: &[api::RecoveryPoint]) -> bool {
    points.len() > 1 || points.iter().any(|point| point.outdated || point.kept_bytes > 0)
}

/// Fetches the volume's recovery points from its leader. If points were turned off, they are about to be dropped, and
/// none are returned.
async fn points(
    engine: &Engine,
    catalogue: &Catalogue,
    volume: &VolumeRecord,
    leader: NodeId,
) -> Result<Vec<api::RecoveryPoint>, Status> {
    if volume.policy.protection.points != Some(true) {
        return Ok(Vec::new());
    }
    let node = catalogue
        .nodes
        .get(&leader)
        .ok_or_else(|| Status::unavailable(format!("volume '{}' has no leader now", volume.name)))?;
    let request = api::GetVolumeRequest {
        name: volume.name.clone(),
    };
    let mut client: Client = engine.channels.client(&node.control_address)?;
    let reply = client.list_points(route::forward(request)).await;
    Ok(reply.map_err(route::relayed)?.into_inner().points)
}

/// Checks that the volume can sleep now, and returns the worker's order together with the attachment epoch.
async fn order(
    engine: &Arc<Engine>,
    catalogue: &Catalogue,
    volume: &VolumeRecord,
    traffic: &ClusterTraffic,
) -> Result<(api::SleepOrder, u64), Status> {
    let text = |why: &str| format!("volume '{}' cannot sleep, since {why}", volume.name);
    let seen: Survey = survey::survey(engine, catalogue, Some(volume)).await;
    volume_state::of(catalogue, volume, &seen).admit(Operation::Sleep, &volume.name)?;
    // The catalogue's own refusal would name the clones' hidden snapshots, which no user can see or delete.
    let is_for_clones =
        |own: &SnapshotRecord| own.hidden && own.binned.is_none() && own.phase != SnapshotPhase::Deleting;
    if catalogue.snapshots_of(volume.group).any(is_for_clones) {
        return Err(Status::failed_precondition(text(
            "clones still read from it: wait until they are flattened",
        )));
    }
    if let Some(why) = tiering::obstacle(catalogue, volume) {
        return Err(Status::failed_precondition(text(why)));
    }
    // Not one of the catalogue's obstacles: engines of different releases must decide a command alike.
    if salvage::retains_fenced(catalogue, volume, bin::retention_s(engine, volume)) {
        return Err(Status::failed_precondition(text(&format!(
            "it has fenced replicas, which may have writes that its salvage has lost: export them (`cairn runbook \
             FencedReplicasKept`), then wait for the end of their retention, or end it with `cairn volume protect {} --bin 0`",
            volume.name
        ))));
    }
    let (leader, status) = survey::leader_of(volume, &seen)
        .filter(|_| traffic.has_all_engines)
        .ok_or_else(|| Status::unavailable(text("an engine does not answer")))?;
    if !Holder::from_api(&status.holder).is_nobody() || traffic.is_open(volume) {
        return Err(Status::failed_precondition(text(
            "it is attached: disconnect its client, or run `cairn volume detach`",
        )));
    }
    super::differences::refuse(volume)?;
    // Sleep would drop the checksums by which lost blocks can be repaired, and the replicas that list them. Losses in
    // snapshots do not count: only backups have snapshots here, and sleep deletes those.
    if status
        .lost
        .as_ref()
        .is_some_and(|lost| lost.volume_bytes > 0 || lost.truncated)
    {
        return Err(Status::failed_precondition(text(
            "it has lost blocks: see `cairn runbook BlocksLost`",
        )));
    }
    if has_history(&points(engine, catalogue, volume, leader.node).await?) {
        return Err(Status::failed_precondition(text(&format!(
            "it has recovery points, which its backup would not keep: wait until they expire, or run `cairn volume protect {} --points off`",
            volume.name
        ))));
    }
    let order = api::SleepOrder {
        volume: volume.name.clone(),
        volume_id: volume.group.get(),
        target: volume.policy.terms.sleep_target.clone(),
        backup: tiering::backup_name(catalogue, volume, status.epoch),
    };
    Ok((order, status.epoch))
}

/// Why the volume would not sleep now if its policy were due. It is `None` without a policy.
pub(super) async fn obstacle(engine: &Arc<Engine>, catalogue: &Catalogue, volume: &VolumeRecord) -> Option<String> {
    if volume.policy.terms.sleep_after_s == 0 || volume.policy.tier.is_asleep {
        return None;
    }
    let traffic: ClusterTraffic = ClusterTraffic::gather(engine).await;
    let refusal: Status = order(engine, catalogue, volume, &traffic).await.err()?;
    Some(refusal.message().to_owned())
}

async fn due(engine: &Arc<Engine>, catalogue: &Catalogue) -> Vec<api::SleepOrder> {
    let is_due = |volume: &&VolumeRecord| {
        let meter = catalogue
            .accounts
            .meters
            .as_ref()
            .and_then(|meters| meters.volumes.get(&volume.group.get()));
        meter.is_some_and(|meter| (1..=meter.unused_s).contains(&volume.policy.terms.sleep_after_s))
            && tiering::obstacle(catalogue, volume).is_none()
    };
    let (mut volumes, mut orders): (Vec<&VolumeRecord>, Vec<api::SleepOrder>) =
        (catalogue.volumes.values().filter(is_due).collect(), Vec::new());
    if volumes.is_empty() {
        return orders;
    }
    // The order is random, so that volumes which keep failing do not starve the others.
    volumes.sort_by_cached_key(|_| uuid::Uuid::new_v4());
    let traffic: ClusterTraffic = ClusterTraffic::gather(engine).await;
    for volume in volumes.into_iter().filter(|_| traffic.has_all_engines).take(ORDERS_MAX) {
        if let Some(last) = traffic.idle(catalogue, volume).and_then(|meter| meter.reading.as_ref())
            && let Ok((order, epoch)) = order(engine, catalogue, volume, &traffic).await
            && epoch == last.epoch
        {
            orders.push(order);
        }
    }
    orders
}

/// Those of `backups` that no volume sleeps in or can still sleep in. Epochs are read before the catalogue, so an
/// attempt to sleep that begins later finds the higher epoch, and fails.
async fn obsolete(engine: &Arc<Engine>, before: &Catalogue, backups: Vec<String>) -> Result<Vec<String>, Status> {
    let mut outdated: Vec<(GroupId, String)> = Vec::new();
    for name in backups {
        let Some((group, epoch)) = tiering::parse_backup_name(before, &name) else {
            continue;
        };
        let is_outdated: bool = match before.volumes.get(&group) {
            Some(volume) => survey::leader_of(volume, &survey::survey(engine, before, Some(volume)).await)
                .is_some_and(|(_, status)| status.epoch > epoch),
            None => before
                .cluster
                .as_ref()
                .is_some_and(|cluster| group < cluster.next_group),
        };
        outdated.extend(is_outdated.then_some((group, name)));
    }
    let after: Arc<Catalogue> = engine.meta.barrier().await?;
    let needed: BTreeSet<&str> = tiering::needed(&after).map(|(_, name)| name).collect();
    outdated.retain(|(group, name)| {
        !needed.contains(name.as_str())
            && after
                .volumes
                .get(group)
                .is_none_or(|volume| !volume.policy.tier.is_falling_asleep)
    });
    Ok(outdated.into_iter().map(|(_, name)| name).collect())
}

pub(super) async fn plan(engine: &Arc<Engine>, request: api::PlanSleepRequest) -> Result<api::SleepPlan, Status> {
    let catalogue: Arc<Catalogue> = engine.meta.barrier().await?;
    let due: Vec<api::SleepOrder> = match request.volume.as_str() {
        "" if request.backups.is_empty() => due(engine, &catalogue).await,
        "" => Vec::new(),
        name => {
            let volume: &VolumeRecord = lookup::volume(&catalogue, name)?;
            let traffic = ClusterTraffic::gather(engine).await;
            vec![order(engine, &catalogue, volume, &traffic).await?.0]
        }
    };
    let needed: BTreeSet<&str> = tiering::needed(&catalogue).map(|(_, name)| name).collect();
    let is_foreign =
        |name: &&String| tiering::parse_backup_name(&catalogue, name).is_none() && !needed.contains(name.as_str());
    Ok(api::SleepPlan {
        due,
        foreign: request.backups.iter().filter(is_foreign).cloned().collect(),
        obsolete: obsolete(engine, &catalogue, request.backups).await?,
        needed: tiering::needed(&catalogue).map(|(path, _)| path.to_owned()).collect(),
    })
}

pub(super) async fn complete(engine: &Arc<Engine>, request: api::SleepVolumeRequest) -> Result<api::Volume, Status> {
    let _turn = engine.planning.lock_sleeping().await;
    let catalogue: Arc<Catalogue> = engine.meta.barrier().await?;
    let asked: api::SleepOrder = request.order.unwrap_or_default();
    let (volume, path): (&VolumeRecord, String) = (
        lookup::volume(&catalogue, &asked.volume)?,
        format!("{}/{}@{}", asked.target, asked.volume, asked.backup),
    );
    if volume.origin.as_ref().is_some_and(|origin| origin.name == path) {
        return volumes::after_change(engine, volume.group).await;
    }
    if asked.target.is_empty() || !(request.abandon || request.source_backup.contains(&asked.backup)) {
        return Err(Status::invalid_argument(
            "the target is missing, or source_backup is not the backup of the order",
        ));
    }
    let used = || Status::aborted(format!("volume '{}' was used meanwhile, and stays awake", volume.name));
    let (current, epoch): (api::SleepOrder, u64) =
        order(engine, &catalogue, volume, &ClusterTraffic::gather(engine).await).await?;
    if current.backup != asked.backup {
        return Err(used());
    }
    let attempt: u64 = volume.policy.tier.attempts + 1;
    engine
        .meta
        .execute(&TenancyCommand::BeginSleep(volume.group, attempt).into())
        .await?;
    tracing::info!(
        volume = volume.name,
        attempt,
        backup = path,
        "a volume begins to fall asleep"
    );
    let replaced = async {
        let fence: AttachmentChange = AttachmentChange::take(ClientId::standby(attempt), false);
        if hand(engine, volume, fence).await? != Epoch(epoch + 1) {
            return Err(used());
        }
        // The fence has raised the epoch, which is part of the backup's name.
        if request.abandon {
            return Ok(volume.group);
        }
        tracing::info!(volume = volume.name, attempt, "a volume is fenced for its sleep");
        let sleep = Sleep {
            attempt,
            backup: (path.clone(), request.source_backup.clone()),
            restore_bytes: request.restore_bytes,
            encryption: None,
            places: Vec::new(),
            keeps_provenance: true,
        };
        replace(engine, volume, sleep).await
    };
    let replaced: Result<GroupId, Status> = replaced.await;
    if (replaced.is_err() || request.abandon)
        && let Some(volume) = engine.meta.view().volumes.get(&volume.group)
    {
        end_attempts(engine, volume).await?;
    }
    engine.signals.wake();
    create_volume::until_it_serves(engine, replaced?).await
}

async fn replace(engine: &Arc<Engine>, volume: &VolumeRecord, sleep: Sleep) -> Result<GroupId, Status> {
    let key: Option<DataKey> = volume
        .encryption
        .as_ref()
        .map(|key| DataKey::Fresh(Some(key.key_name.clone())));
    create_volume::commit(engine, &volume.name, key.as_ref(), |encryption| {
        let sleep = Sleep {
            encryption,
            ..sleep.clone()
        };
        TenancyCommand::Sleep(volume.group, sleep).into()
    })
    .await
}

/// A sleeping volume has no data of its own, so one without a quorum is created again on disks that respond.
async fn relocate(engine: &Arc<Engine>, turn: &Turn<'_>, volume: &VolumeRecord) -> Result<GroupId, Status> {
    let stuck = |why: &str| {
        Status::unavailable(format!(
            "volume '{}' cannot wake up: it has no quorum, and {why}. Do not delete it before its backup is restored under another name",
            volume.name
        ))
    };
    let (policy, origin) = (
        &volume.policy,
        volume.origin.as_ref().ok_or_else(|| stuck("no backup"))?,
    );
    if !tiering::needs_no_replica(&turn.catalogue, volume) {
        return Err(stuck(
            "it fell asleep before a salvage of the meta group, so it needs `cairn volume salvage`",
        ));
    }
    let placement: PlacementRequest<'_> = PlacementRequest {
        lacking_space: &lacking_space_for(&turn.catalogue, &turn.seen, policy.restore_bytes),
        zones: &policy.terms.zones,
        is_strict: policy.is_strict,
        ..PlacementRequest::of_volume(
            policy.replicas.map_or(volume.replicas.len(), |count| count as usize),
            policy.wanted_pool().unwrap_or_default(),
        )
    };
    let places: Vec<(NodeId, DiskId)> = pools::place_new(&turn.catalogue, turn.seen.clone(), placement, false)
        .map_err(|status| stuck(status.message()))?;
    let sleep = Sleep {
        attempt: 0,
        backup: (origin.name.clone(), origin.backup.clone()),
        restore_bytes: policy.restore_bytes,
        encryption: None,
        places,
        keeps_provenance: policy.tier.provenance.is_some(),
    };
    replace(engine, volume, sleep).await
}

/// Sets the workers' deadline first, so that the wake never looks stalled. A refused label does not prevent the wake.
async fn begin_waking(engine: &Arc<Engine>, group: GroupId) -> Result<(), Status> {
    if let Err(error) = update::label(engine, group, restore::first_deadline()).await {
        tracing::warn!(%group, %error, "a wake counts as stalled until a worker reports progress");
    }
    engine.meta.execute(&TenancyCommand::Wake(group).into()).await?;
    Ok(())
}

async fn wake_here(engine: &Arc<Engine>, request: api::GetVolumeRequest) -> Result<api::Volume, Status> {
    // Wait for a running attempt to put a volume to sleep, which is brief.
    drop(engine.planning.lock_sleeping().await);
    let catalogue: Arc<Catalogue> = engine.meta.barrier().await?;
    let volume: &VolumeRecord = lookup::volume(&catalogue, &request.name)?;
    if volume.policy.tier.is_asleep {
        let turn: Turn<'_> = admission::turn(engine).await?;
        let volume: &VolumeRecord = lookup::volume(&turn.catalogue, &request.name)?;
        if volume.policy.tier.is_asleep
            && turn
                .catalogue
                .group(volume.group)
                .is_some_and(|group| !turn.seen.has_quorum(&group))
        {
            let group: GroupId = relocate(engine, &turn, volume).await?;
            begin_waking(engine, group).await?;
            drop(turn);
            engine.signals.wake();
            return create_volume::until_it_serves(engine, group).await;
        }
        if volume.policy.tier.is_asleep {
            space_on_own_disks(&turn.catalogue, &turn.seen, volume, volume.policy.restore_bytes).map_err(|why| {
                Status::failed_precondition(format!(
                    "volume '{}' cannot wake up, since {why}, or move it with `cairn volume move`",
                    volume.name
                ))
            })?;
            begin_waking(engine, volume.group).await?;
        }
    } else if volume.policy.tier.attempts > 0 {
        end_attempts(engine, volume).await?;
    }
    let group: GroupId = lookup::volume(&engine.meta.view(), &request.name)?.group;
    volumes::after_change(engine, group).await
}

pub(super) async fn wake(
    engine: &Arc<Engine>,
    request: Request<api::GetVolumeRequest>,
) -> Result<Response<api::Volume>, Status> {
    on_leader!(engine, request, wake_volume, |engine, request| wake_here(
        &engine, request
    ))
}

/// Wakes a volume that sleeps or is falling asleep, before a client uses it. Returns its id if it had to be woken.
pub(crate) async fn wake_for_use(
    engine: &Arc<Engine>,
    name: &str,
    known: &Catalogue,
) -> Result<Option<GroupId>, Status> {
    if known
        .volume_by_name(name)
        .is_none_or(|volume| !volume.policy.tier.is_asleep && !volume.policy.tier.is_falling_asleep)
    {
        return Ok(None);
    }
    let request = Request::new(api::GetVolumeRequest { name: name.to_owned() });
    Ok(Some(GroupId(wake(engine, request).await?.get_ref().volume_id)))
}

/// Wakes the volume of this name if necessary, and returns a catalogue in which it is awake.
pub(super) async fn catalogue_for_use(engine: &Arc<Engine>, name: &str) -> Result<Arc<Catalogue>, Status> {
    awake(engine, name, standing::catalogue_for(engine, name).await?).await
}

/// Like [`catalogue_for_use`], given a catalogue that is known to be current for this name.
pub(super) async fn awake(engine: &Arc<Engine>, name: &str, known: Arc<Catalogue>) -> Result<Arc<Catalogue>, Status> {
    match wake_for_use(engine, name, &known).await? {
        Some(_) => route::current_catalogue(engine).await,
        None => Ok(known),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_single_point_that_shows_the_present_is_no_history() {
        let point = |kept_bytes: u64| api::RecoveryPoint {
            kept_bytes,
            ..Default::default()
        };
        assert!(!has_history(&[]) && !has_history(&[point(0)]));
        assert!(has_history(&[point(4096)]) && has_history(&[point(0), point(0)]));
        assert!(has_history(&[api::RecoveryPoint {
            outdated: true,
            ..point(0)
        }]));
    }
}
