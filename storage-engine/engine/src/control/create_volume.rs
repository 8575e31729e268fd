//! Volume creation, in order: validate the request, look for the volume that it has created already, choose the disks, wrap the data
//! key, commit the record, and wait until the volume serves.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::ids::{DiskId, GroupId, NodeId, RequestId};
use cairn_api::units::ByteSize;
use cairn_catalogue::commands::encryption::WantedEncryption;
use cairn_catalogue::commands::requests::check_volume as check_request;
use cairn_catalogue::limits::{check_limits, check_volume};
use cairn_catalogue::names::pool_or_default;
use cairn_catalogue::observation::Observation;
use cairn_catalogue::placement::PlacementRequest;
use cairn_catalogue::planner::admission::lacking_space_for;
use cairn_catalogue::{
    Catalogue, Command, Outcome, PlannedEncryption, Refusal, ReplicaRecord, Source, VolumePhase, VolumePolicy,
};
use tokio::sync::MutexGuard;
use tokio::time::Instant;
use tonic::Status;

use super::admission::{self, Trial, Turn};
use super::encryption::{self, DataKey};
use super::new_volume::{Creation, NewVolume, writable_bytes};
use super::wanted_volume::WantedVolume;
use super::{clones, freeze, hung, overcommit, points, restore, update};
use crate::meta::group::MetaError;
use crate::peers::quorum;
use crate::peers::route::refuse;
use crate::peers::volume_status;
use crate::peers::{convert, observe, pools, purge, requests, survey};
use crate::state::Engine;

/// How long a creation waits for its replicas and a leader before it returns the volume as it is then.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The pause between two polls for the leader of a new volume, which the catalogue does not record.
const PAUSE: Duration = Duration::from_millis(20);
/// After this time a node may be unreachable, so the engines are asked about the new replicas.
const USUAL_MAX: Duration = Duration::from_secs(2);
/// The pause between two polls once [`USUAL_MAX`] has passed.
const LATE_PAUSE: Duration = Duration::from_millis(250);
/// How often the creation of an encrypted volume is retried because other volumes were created meanwhile.
const RACES_MAX: u32 = 16;

/// Serves `CreateVolume` on the meta leader. A retry finds the existing volume.
pub(super) async fn create(engine: &Arc<Engine>, request: api::CreateVolumeRequest) -> Result<api::Volume, Status> {
    let id: Option<RequestId> = requests::admit_volume(engine, &request).await?;
    let wanted = WantedVolume::new(engine, &*engine.meta.barrier().await?, &request)?;
    if request.keep_source {
        keep_source(engine, &wanted).await?;
    }
    let (plan, turn): (Creation, Option<Turn<'_>>) = plan_any(engine, &wanted).await?;
    let (group, is_strict, writable_bytes) = match plan {
        Creation::Exists(group) => {
            // Another request may have created it since the name was admitted.
            id.map_or(Ok(()), |id| check_request(&engine.meta.view(), &request.name, id))
                .map_err(refuse)?;
            wanted.check_settings(&engine.meta.view(), group)?;
            update::mark_limits_explicit(engine, group, &wanted.named).await?;
            (group, false, None)
        }
        Creation::New(volume) => {
            let group: GroupId = Box::pin(record(engine, &volume, id, request.actor())).await?;
            (group, volume.policy.is_strict, volume.writable_bytes)
        }
    };
    drop(turn);
    // A clone begins on its source's disks, which may break its strict spread.
    if is_strict {
        engine.planning.lock_planner().await.plan_soon();
    }
    engine.signals.wake();
    Ok(api::Volume {
        writable_bytes: writable_bytes.unwrap_or(0),
        settings_applied: request.settings.is_some() && !wanted.spec.is_empty(),
        ..until_it_serves(engine, group).await?
    })
}

/// Plans a restore, a clone or an empty volume. The first two copy data, so they also return the admission lock.
async fn plan_any<'a>(
    engine: &'a Arc<Engine>,
    wanted: &WantedVolume<'_>,
) -> Result<(Creation, Option<Turn<'a>>), Status> {
    let request: &api::CreateVolumeRequest = wanted.request;
    if !request.source_backup.is_empty() {
        let source: Source = restore::source(request)?;
        let turn: Turn<'a> = admission::turn(engine).await?;
        Ok((plan(engine, wanted, Some((source, &turn))).await?, Some(turn)))
    } else if !request.source_volume.is_empty() {
        let turn: Turn<'a> = admission::turn(engine).await?;
        Ok((clones::plan(engine, &turn, wanted).await?, Some(turn)))
    } else if request.source_snapshot.is_empty() {
        Ok((plan(engine, wanted, None).await?, None))
    } else {
        let reason = "source_snapshot is a snapshot of source_volume, which is missing";
        Err(Status::invalid_argument(reason))
    }
}

/// Commits a new volume. For a clone the caller holds the admission lock, so clones of one filesystem freeze it one at
/// a time.
async fn record(
    engine: &Arc<Engine>,
    volume: &NewVolume,
    id: Option<RequestId>,
    actor: api::Actor,
) -> Result<GroupId, Status> {
    let create = Box::pin(async {
        let _admitted = admit_size(engine, volume, actor).await?;
        commit(engine, &volume.name, volume.key.as_ref(), |key| {
            requests::marked(volume.command(key), id)
        })
        .await
    });
    let Some(source) = freeze::mounted_source(engine, volume.source.as_ref()).await else {
        return create.await;
    };
    // Kubernetes repeats a refused request for ever, which must not stop the source's writers each time.
    let catalogue: Arc<Catalogue> = engine.meta.view();
    try_out(engine, &catalogue, volume, actor).await?;
    freeze::around_clone(engine, source, create).await
}

/// Refuses a volume as its creation would on this catalogue, and changes nothing.
async fn try_out(
    engine: &Arc<Engine>,
    catalogue: &Catalogue,
    volume: &NewVolume,
    actor: api::Actor,
) -> Result<(), Status> {
    drop(admit_size(engine, volume, actor).await?);
    let key: Option<PlannedEncryption> = match &volume.key {
        Some(key) => Some(wrap_for_next(engine, catalogue, key).await?),
        None => None,
    };
    Trial::new(catalogue).run(&volume.command(key)).map(drop)
}

/// Admits a volume under the overcommit limit. The caller keeps the result until the volume is in the catalogue.
async fn admit_size<'a>(
    engine: &'a Arc<Engine>,
    volume: &NewVolume,
    actor: api::Actor,
) -> Result<Option<MutexGuard<'a, ()>>, Status> {
    let VolumePolicy {
        settled_pool, replicas, ..
    } = &volume.policy;
    let bytes: u64 = volume.size_bytes.saturating_mul(replicas.map_or(0, u64::from));
    let counts = |view: &Catalogue| actor != api::Actor::Cairn && view.volume_by_name(&volume.name).is_none();
    overcommit::admit(engine, |view| settled_pool.clone().zip(counts(view).then_some(bytes))).await
}

/// Keeps the recovery point that a clone is to be made of. That cannot be taken back, so the clone is first tried on a catalogue
/// in which the point is kept.
async fn keep_source(engine: &Arc<Engine>, wanted: &WantedVolume<'_>) -> Result<(), Status> {
    let request: &api::CreateVolumeRequest = wanted.request;
    let point = api::CreateSnapshotRequest {
        volume: request.source_volume.clone(),
        name: request.source_snapshot.clone(),
        ..Default::default()
    };
    let mut turn: Turn<'_> = admission::turn(engine).await?;
    turn.catalogue = points::as_if_kept(&turn.catalogue, &point)?.into();
    if let Creation::New(volume) = clones::plan(engine, &turn, wanted).await? {
        try_out(engine, &turn.catalogue, &volume, request.actor()).await?;
    }
    drop(turn);
    points::keep(engine, point).await.map(drop)
}

/// Places an empty or restored volume, or finds the identical one that exists already.
async fn plan(
    engine: &Arc<Engine>,
    wanted: &WantedVolume<'_>,
    restored: Option<(Source, &Turn<'_>)>,
) -> Result<Creation, Status> {
    let (source, turn) = restored.unzip();
    let WantedVolume { request, spec, .. } = wanted;
    let (size_bytes, replicas): (u64, usize) = (spec.size_bytes.unwrap_or(0), spec.replicas.unwrap_or(0) as usize);
    check_volume(&request.name, size_bytes, replicas).map_err(refuse)?;
    check_limits(&wanted.limits).map_err(refuse)?;
    let encryption = encryption::wanted(spec.encrypted == Some(true), wanted.key_name())?;
    let catalogue = engine.meta.barrier().await?;
    if let Some(group) = wanted.existing(&catalogue, size_bytes, replicas, encryption, source.as_ref())? {
        pools::check_same(&catalogue, group, wanted.pool())?;
        return Ok(Creation::Exists(group));
    }
    let near = convert::nodes_named(&catalogue, &request.near)?;
    let data_bytes: u64 = if turn.is_some() { request.restore_bytes } else { 0 };
    let placement = PlacementRequest {
        near: &near,
        lacking_space: &turn.map_or_else(Vec::new, |turn| lacking_space_for(&catalogue, &turn.seen, data_bytes)),
        zones: spec.zones.as_deref().unwrap_or_default(),
        is_strict: spec.spread == Some(true),
        // A thin volume fits anywhere, but a node that is only preferred is skipped unless it has space for the whole
        // volume.
        size_bytes: if request.near_only { 0 } else { size_bytes },
        ..PlacementRequest::of_volume(replicas, wanted.pool())
    };
    let place = |seen: Observation, told: &[observe::Answer]| {
        pools::place_new(&catalogue, seen.clone(), placement, request.near_only)
            .map(|places| (seen, places))
            .map_err(|status| explained(status, data_bytes, told))
    };
    let (seen, places): Placed = if let Some(turn) = turn {
        place(turn.seen.clone(), &[])?
    } else if let Some(placed) = place_by_reports(engine, &catalogue, placement, request.near_only).await {
        placed
    } else {
        let told: Vec<observe::Answer> = observe::ask_everyone(engine, &catalogue).await;
        place(observe::disks(engine, &catalogue, &told), &told)?
    };
    Ok(Creation::New(Box::new(NewVolume {
        name: request.name.clone(),
        size_bytes,
        writable_bytes: writable_bytes(&seen, &places[..replicas], size_bytes),
        places,
        limits: wanted.limits,
        policy: VolumePolicy {
            settled_pool: Some(pool_or_default(wanted.pool().to_owned())),
            replicas: spec.replicas,
            ..wanted.policy()?
        },
        key: match encryption {
            WantedEncryption::Plain => None,
            WantedEncryption::Encrypted(key_name) => Some(DataKey::Fresh(key_name.map(str::to_owned))),
        },
        source,
    })))
}

/// An observation that covers at least the chosen disks, and those disks.
type Placed = (Observation, Vec<(NodeId, DiskId)>);

/// In a large cluster the engines' reports choose the nodes, and only those are asked to confirm.
async fn place_by_reports(
    engine: &Arc<Engine>,
    catalogue: &Catalogue,
    placement: PlacementRequest<'_>,
    must_be_near: bool,
) -> Option<Placed> {
    if !quorum::is_large(catalogue) {
        return None;
    }
    let mut known = observe::only_reported(engine, catalogue);
    let unreachable: BTreeSet<NodeId> = engine.planning.unreachable();
    known.extend(
        observe::ask_some(engine, catalogue, |node| {
            !known.contains_key(&node) && !unreachable.contains(&node)
        })
        .await,
    );
    let reported: Observation = observe::disks(engine, catalogue, &Vec::from_iter(known));
    let places: Vec<(NodeId, DiskId)> = pools::place_new(catalogue, reported, placement, must_be_near).ok()?;
    let answers: Vec<observe::Answer> =
        observe::ask_some(engine, catalogue, |node| places.iter().any(|(own, _)| *own == node)).await;
    let seen: Observation = observe::disks(engine, catalogue, &answers);
    places
        .iter()
        .all(|(_, disk)| seen.serves(*disk))
        .then_some((seen, places))
}

/// Adds two possible causes to a refusal for lack of disks: the size of the backup, and hung disks.
fn explained(status: Status, data_bytes: u64, told: &[observe::Answer]) -> Status {
    if status.code() != tonic::Code::FailedPrecondition {
        return status;
    }
    let backup: Option<String> = (data_bytes > 0).then(|| format!(
        "the backup holds {}, for which each replica needs space with a tenth of its disk to spare, after other unfinished work",
        ByteSize(data_bytes)
    ));
    let parts = backup
        .into_iter()
        .chain([status.message().to_owned()])
        .chain(hung::among(told).into_values());
    Status::failed_precondition(Vec::from_iter(parts).join("; "))
}

/// Commits the volume's record. Its data key is wrapped for the id that the volume will get, so no other volume can use
/// it.
pub(super) async fn commit(
    engine: &Arc<Engine>,
    name: &str,
    key: Option<&DataKey>,
    command: impl Fn(Option<PlannedEncryption>) -> Command,
) -> Result<GroupId, Status> {
    let Some(key) = key else {
        let plain: Command = command(None);
        purge::free_snapshot_slots(engine, &plain).await;
        return number_of(&engine.meta.execute(&plain).await?);
    };
    let _turn = engine.locks.encrypting().await;
    for _ in 0..RACES_MAX {
        let planned: PlannedEncryption = wrap_for_next(engine, &*engine.meta.barrier().await?, key).await?;
        let number: GroupId = planned.volume;
        let encrypted: Command = command(Some(planned));
        purge::free_snapshot_slots(engine, &encrypted).await;
        match engine.meta.execute(&encrypted).await {
            // Another volume has taken the id, so the key that was wrapped for it is discarded.
            Err(MetaError::Refused(Refusal::Precondition(_))) if next_number(&engine.meta.view()) != number => {}
            verdict => return number_of(&verdict?),
        }
    }
    Err(Status::aborted(format!(
        "volume '{name}' was not created: {RACES_MAX} others were being created at the same time; retry"
    )))
}

fn next_number(catalogue: &Catalogue) -> GroupId {
    catalogue
        .cluster
        .as_ref()
        .map(|cluster| cluster.next_group)
        .unwrap_or_default()
}

async fn wrap_for_next(
    engine: &Arc<Engine>,
    catalogue: &Catalogue,
    key: &DataKey,
) -> Result<PlannedEncryption, Status> {
    let volume: GroupId = next_number(catalogue);
    let key = key.wrap(engine, encryption::owner(catalogue, volume)?).await?;
    Ok(PlannedEncryption { volume, key })
}

fn number_of(outcome: &Outcome) -> Result<GroupId, Status> {
    match outcome {
        Outcome::Volume(group) => Ok(*group),
        Outcome::Done | Outcome::Snapshot(_) => Err(Status::internal("a creation was done without a volume")),
    }
}

/// Waits until all replicas are created and one of them leads, or until the timeout, and returns the volume. Replicas
/// on unreachable engines are not waited for: they are created when those return, and a quorum serves until then.
pub(super) async fn until_it_serves(engine: &Arc<Engine>, group: GroupId) -> Result<api::Volume, Status> {
    let begun = Instant::now();
    loop {
        let view = engine.meta.view();
        let volume = view
            .volumes
            .get(&group)
            .ok_or_else(|| Status::not_found("the volume was deleted meanwhile"))?;
        let is_over = volume.deleting || begun.elapsed() >= TIMEOUT;
        let is_there = clones::is_there(&view, volume);
        let is_late = begun.elapsed() >= USUAL_MAX;
        // Engines are polled only once the catalogue shows the volume as ready, or after a delay. Otherwise a hundred
        // concurrent creations would keep them busy with polls.
        if is_over || is_late || (volume.phase() == VolumePhase::Ready && is_there) {
            let survey = survey::survey(engine, &view, Some(volume)).await;
            let message = volume_status::describe(&view, volume, &survey);
            let hung: Vec<DiskId> = if is_late {
                hung::of_volume(engine, &view, volume).await?
            } else {
                Vec::new()
            };
            let is_coming = |replica: &ReplicaRecord| {
                !replica.created && survey.answered.contains(&replica.node) && !hung.contains(&replica.disk)
            };
            let is_made = !volume.replicas.iter().any(is_coming);
            let leads = !message.leader.is_empty() || !volume.has_majority();
            if is_over || (is_there && is_made && leads) {
                return Ok(message);
            }
            tokio::time::sleep(if is_late { LATE_PAUSE } else { PAUSE }).await;
        } else {
            engine.meta.wait_for_change(&view, begun + USUAL_MAX).await;
        }
    }
}
