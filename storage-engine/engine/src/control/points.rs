//! Recovery points: listing, taking and keeping them, and choosing the moment that a revert goes back to.

use std::sync::Arc;

use cairn_api::control as api;
use cairn_api::history::{POINT_STEP_S, POINTS_S, Point};
use cairn_api::holder::Holder;
use cairn_api::ids::{LogIndex, SnapshotId};
use cairn_api::notes::ROLLOUT;
use cairn_api::reserved::Owner;
use cairn_api::units::BLOCK_BYTES;
use cairn_catalogue::{Catalogue, Command, Outcome, SnapshotCommand, SnapshotRecord, UndoCommand, VolumeRecord};
use cairn_core::event::{Command as CoreCommand, CommandReply};
use tonic::{Request, Response, Status};

use super::admission::Trial;
use super::volume_leader::{self, Found, Leader};
use super::{create_snapshot, update};
use crate::access;
use crate::clock::now_unix_s;
use crate::peers::survey::{Survey, survey};
use crate::peers::volume_state;
use crate::peers::{lookup, on_leader, purge, route};
use crate::reconcile::points::take;
use crate::state::Engine;

/// How many seconds a client's clock may be ahead of the engine's.
const SKEW_S: u64 = 60;

/// A recovery point or a visible snapshot.
pub(super) type Moment = (SnapshotId, api::RecoveryPoint);

/// The volume's recovery points and visible snapshots, in log order.
async fn moments(leader: &Leader) -> Result<Vec<Moment>, Status> {
    let CommandReply::Snapshots(all) = leader.ask(CoreCommand::Snapshots(leader.volume.group)).await? else {
        return Err(Status::internal("the disk does not list its snapshots"));
    };
    let moments = all.into_iter().filter_map(|own| {
        let record: Option<&SnapshotRecord> = leader.catalogue.snapshots.get(&(leader.volume.group, own.id));
        let named: Option<(String, u64)> = record
            .filter(|record| !record.hidden)
            .map(|record| (record.name.clone(), record.created_unix_s));
        let (name, unix_s): (String, u64) =
            named.or_else(|| Point::of(own.id).map(|point| (point.name(), point.unix_s)))?;
        Some((
            own.id,
            api::RecoveryPoint {
                name,
                unix_s,
                kept_bytes: own.kept * BLOCK_BYTES,
                outdated: own.is_outdated,
            },
        ))
    });
    Ok(moments.collect())
}

/// Chooses a revert's target by name, or else by time. By time it takes the last moment before the first one that is
/// too late, so a leader whose clock was behind cannot add later writes.
pub(super) async fn choose(leader: &Leader, name: &str, unix_s: Option<u64>) -> Result<Moment, Status> {
    let (mut all, volume): (Vec<Moment>, &str) = (moments(leader).await?, &leader.volume.name);
    let keepable: Option<SnapshotId> = leader.catalogue.keepable(leader.volume.group, name).map(|own| own.id);
    if let Some(named) = all.iter().find(|(id, own)| own.name == name || Some(*id) == keepable) {
        return Ok(named.clone());
    }
    // Partial rounds and diverged snapshots are skipped: no client saw their content at the time that they carry.
    all.retain(|(_, own)| !matches!(Owner::of(&own.name), Owner::PartialRound | Owner::Diverged));
    let hint = format!("see `cairn snapshot list {volume}` and `cairn volume points {volume}`");
    match unix_s {
        None => Err(Status::not_found(format!(
            "'{name}' is neither a snapshot of the volume nor a time such as 2026-03-01T14:30Z or '15m ago': {hint}"
        ))),
        Some(time) if time > now_unix_s() + SKEW_S => Err(Status::invalid_argument(format!(
            "'{name}' is in the future. Times are in UTC, unless they have an offset such as +02:00"
        ))),
        Some(time) => {
            let missing: String = match by_time(&all, time, now_unix_s()) {
                Ok((_, last)) if crosses_gap(&leader.volume, last.unix_s, time) => {
                    let why: &str = "because a standby takes none";
                    format!(
                        "no recovery point covers '{name}', {why}. Look in the other cluster, or name '{}'",
                        last.name
                    )
                }
                Ok(moment) => return Ok(moment.clone()),
                Err(Some(last)) => {
                    format!("no recovery point covers '{name}'. The last snapshot before it is '{last}'")
                }
                Err(None) => format!("it has no snapshot or recovery point as old as '{name}'"),
            };
            Err(Status::not_found(format!("{missing}: {hint}")))
        }
    }
}

/// Whether a copy may have changed the volume between a moment and a later time.
fn crosses_gap(volume: &VolumeRecord, moment: u64, time: u64) -> bool {
    let mut gaps = volume
        .policy
        .protection
        .rewrite
        .iter()
        .flat_map(|rewrite| &rewrite.gaps);
    moment < time && gaps.any(|gap| moment < gap.until_unix_s && gap.from_unix_s < time)
}

/// The moment that covers `time`, or else the name of the last earlier one. Points are dropped oldest first, so after a
/// point that still exists, a gap within the last day means that no client has written.
fn by_time(all: &[Moment], time: u64, now: u64) -> Result<&Moment, Option<&str>> {
    let earlier: &[Moment] = &all[..all.iter().take_while(|(_, own)| own.unix_s <= time).count()];
    let last: &Moment = earlier.last().ok_or(None)?;
    let is_covered: bool = time + POINTS_S >= now && earlier.iter().any(|(id, _)| Point::of(*id).is_some());
    if is_covered || time <= last.1.unix_s + POINT_STEP_S {
        Ok(last)
    } else {
        Err(Some(&last.1.name))
    }
}

pub(super) async fn list(
    engine: &Arc<Engine>,
    request: Request<api::GetVolumeRequest>,
) -> Result<Response<api::ListPointsReply>, Status> {
    match volume_leader::find(engine, &request, &request.get_ref().name).await? {
        Found::Elsewhere(mut client) => client
            .list_points(route::forward(request.into_inner()))
            .await
            .map_err(route::relayed),
        Found::Here(leader) => {
            let all = moments(&leader).await?.into_iter().map(|(_, own)| own);
            Ok(Response::new(api::ListPointsReply {
                points: all.filter(|own| Point::named(&own.name).is_some()).collect(),
            }))
        }
    }
}

pub(super) async fn create(
    engine: &Arc<Engine>,
    request: Request<api::CreatePointRequest>,
) -> Result<Response<api::CreatePointReply>, Status> {
    let api::CreatePointRequest { volume, pod } = request.get_ref();
    let has_points: bool = lookup::volume(&engine.meta.view(), volume)?.policy.protection.points == Some(true);
    if let Some(node) = access::calling_node(&request).filter(|_| has_points) {
        require_attached(engine, volume, node).await?;
    }
    if has_points || route::was_forwarded(&request) {
        match volume_leader::find(engine, &request, volume).await? {
            Found::Elsewhere(mut client) => {
                return client
                    .create_point(route::forward(request.into_inner()))
                    .await
                    .map_err(route::relayed);
            }
            Found::Here(leader) => before_pod(engine, &leader, Point::tag_of(pod)).await?,
        }
    }
    Ok(Response::new(api::CreatePointReply {}))
}

/// Refuses a node that has not attached the volume. Otherwise any node could displace a volume's points with new ones.
async fn require_attached(engine: &Arc<Engine>, name: &str, node: &str) -> Result<(), Status> {
    let catalogue: Arc<Catalogue> = route::catalogue_with_volume(engine, name).await?;
    let volume: &VolumeRecord = lookup::volume(&catalogue, name)?;
    let seen: Survey = survey(engine, &catalogue, Some(volume)).await;
    if is_user(volume, &volume_state::leader(volume, &seen)?.holder, node) {
        return Ok(());
    }
    Err(Status::permission_denied(format!(
        "node '{node}' may not take a recovery point of volume '{name}', which it has not attached"
    )))
}

fn is_user(volume: &VolumeRecord, holder: &str, node: &str) -> bool {
    Holder::from_api(holder).client().is_some_and(|own| own.is_called(node))
        || volume.sharing.clients().any(|own| own.name == node)
}

/// Takes the recovery point before a pod starts. If there is no space for it, the note on the workload's revisions is
/// cleared.
async fn before_pod(engine: &Arc<Engine>, leader: &Leader, tag: u64) -> Result<(), Status> {
    let is_own = |(_, own): &Moment| Point::named(&own.name).is_some_and(|point| point.tag == tag);
    if leader.ask(take(&leader.volume, tag)).await? == CommandReply::Done
        && ROLLOUT.is_set(&leader.volume.policy.labels)
        && !moments(leader).await?.iter().any(is_own)
    {
        let request: Request<api::UpdateVolumeRequest> = Request::new(api::UpdateVolumeRequest::labelling(
            &leader.volume.name,
            [ROLLOUT.clear()],
        ));
        on_leader!(engine, request, update_volume, |engine, request| update::serve(
            &engine, request
        ))?;
    }
    Ok(())
}

fn gone(request: &api::CreateSnapshotRequest) -> Status {
    Status::not_found(format!(
        "volume '{}' has no recovery point '{}'",
        request.volume, request.name
    ))
}

/// The volume, and the command that keeps its recovery point or its worker's snapshot.
fn keeping<'a>(
    catalogue: &'a Catalogue,
    request: &api::CreateSnapshotRequest,
) -> Result<(&'a VolumeRecord, Command), Status> {
    let volume: &VolumeRecord = lookup::volume(catalogue, &request.volume)?;
    let keepable: Option<&SnapshotRecord> = catalogue.keepable(volume.group, &request.name);
    let command: UndoCommand = match (
        Point::named(&request.name),
        keepable.or_else(|| catalogue.snapshot_by_name(volume.group, &request.name)),
    ) {
        (Some(point), known) => {
            volume_state::check_reserve(catalogue, volume, usize::from(known.is_none()))?;
            UndoCommand::Keep(volume.group, point.id())
        }
        (None, Some(own)) if own.kept_name() == request.name => UndoCommand::SetKept(volume.group, own.id, true),
        (None, _) => return Err(gone(request)),
    };
    Ok((volume, Command::Undo(command)))
}

/// The catalogue as [`keep`] would leave it.
pub(super) fn as_if_kept(catalogue: &Catalogue, request: &api::CreateSnapshotRequest) -> Result<Catalogue, Status> {
    let (volume, command): (&VolumeRecord, Command) = keeping(catalogue, request)?;
    let mut trial = Trial::new(catalogue);
    if let Outcome::Snapshot(snapshot) = trial.run(&command)? {
        // Volumes only grow, so the point is no larger.
        trial.run(&Command::Snapshot(SnapshotCommand::Report {
            group: volume.group,
            snapshot,
            made: Some((LogIndex(0), volume.size_bytes)),
        }))?;
    }
    Ok(trial.into_catalogue())
}

/// Serves `KeepPoint` on the meta leader: turns a recovery point into a snapshot.
pub(super) async fn keep(engine: &Arc<Engine>, request: api::CreateSnapshotRequest) -> Result<api::Snapshot, Status> {
    let catalogue: Arc<Catalogue> = engine.meta.barrier().await?;
    let (volume, command): (&VolumeRecord, Command) = keeping(&catalogue, &request)?;
    let gone: Status = gone(&request);
    purge::free_snapshot_slots(engine, &command).await;
    let outcome: Outcome = engine.meta.execute(&command).await?;
    let kept = api::Snapshot {
        name: request.name,
        ..create_snapshot::until_taken(engine, volume, outcome, gone).await?
    };
    Some(kept)
        .filter(|kept| kept.state() == api::SnapshotState::Ready)
        .ok_or_else(|| Status::unavailable("the volume's leader has not kept the point yet"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_uses_only_a_volume_that_it_holds() {
        let mut catalogue: Catalogue = cairn_catalogue::samples::sample(1);
        let group: cairn_api::ids::GroupId = cairn_catalogue::samples::add_volume(&mut catalogue, "v", 8192, &[1]);
        let holder: String = Holder::from(cairn_api::client::ClientId::new("a", 7).unwrap()).to_api();
        let found: [bool; 3] = [(&*holder, "a"), (&holder, "b"), ("", "a")]
            .map(|(holder, node)| is_user(&catalogue.volumes[&group], holder, node));
        assert_eq!(found, [true, false, false]);
    }

    #[test]
    fn a_time_does_not_fall_through_a_gap_to_an_old_snapshot() {
        let moment = |id: SnapshotId, unix_s: u64| {
            (
                id,
                api::RecoveryPoint {
                    name: unix_s.to_string(),
                    unix_s,
                    ..Default::default()
                },
            )
        };
        let all: [Moment; 2] = [
            moment(SnapshotId(1), 1000),
            moment(Point { unix_s: 9000, tag: 0 }.id(), 9000),
        ];
        let chosen =
            [999, 1600, 1601, 10_000, 90_000].map(|time| by_time(&all, time, 100_000).map(|(_, own)| own.unix_s));
        assert_eq!(
            chosen,
            [Err(None), Ok(1000), Err(Some("1000")), Err(Some("9000")), Ok(9000)]
        );
    }
}
