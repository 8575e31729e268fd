//! Takes a snapshot or a group snapshot, on the meta leader: admits the request, freezes the filesystems ([`freeze`]),
//! commits the record, and waits until the volume's leader has taken the snapshot.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::reserved::Owner;
use cairn_catalogue::limits::check_snapshot_name;
use cairn_catalogue::{Command, Outcome, SnapshotCommand, SnapshotPhase, VolumeRecord};
use tokio::time::Instant;
use tonic::Status;

use super::tenants::admit_snapshots;
use super::{exempt, freeze, hung, rewrite};
use crate::clock::now_unix_s;
use crate::meta::group::MetaError;
use crate::peers::{convert, requests, volume_state};
use crate::reconcile::group_snapshots;
use crate::state::Engine;
use crate::state::attempts::SnapshotAttempt;

/// How long a creation waits for the volume's leader before it returns the snapshot unfinished.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The pause between two checks for hung disks.
const HUNG_PAUSE: Duration = Duration::from_secs(1);

/// Serves `CreateSnapshot`.
pub(super) async fn single(engine: &Arc<Engine>, request: api::CreateSnapshotRequest) -> Result<api::Snapshot, Status> {
    let volumes: &[String] = std::slice::from_ref(&request.volume);
    requests::admit_snapshots(engine, volumes, &request.name, &request.request_id).await?;
    // A retry must not see the snapshot before it is marked as frozen: its caller would discard it.
    let attempt: Option<SnapshotAttempt<'_>> = engine.snapshot_attempts.begin_single(&request.volume, &request.name);
    if attempt.is_none() && request.freeze() == api::Freeze::Required {
        return Err(Status::aborted(format!(
            "snapshot '{}' is being taken; retry",
            request.name
        )));
    }
    if request.actor() != api::Actor::Cairn {
        admit_snapshots(engine, volumes, &request.name).await?;
    }
    let take = async { Ok(vec![commit(engine, request.clone()).await?]) };
    let mut taken: Vec<api::Snapshot> = freeze::around(engine, volumes, &request.name, request.freeze(), take).await?;
    Ok(taken.remove(0))
}

/// Serves `CreateSnapshotsTogether`. All filesystems are frozen before any write is held, because a freeze has to write.
pub(super) async fn group(
    engine: &Arc<Engine>,
    request: &api::CreateSnapshotsTogetherRequest,
) -> Result<api::ListSnapshotsReply, Status> {
    let _turn = engine.snapshot_attempts.take_turn().await;
    if request.actor() != api::Actor::Cairn {
        requests::admit_snapshots(engine, &request.volumes, &request.name, &request.request_id).await?;
        admit_snapshots(engine, &request.volumes, &request.name).await?;
    }
    let take = async { Ok(group_snapshots::create(engine, request).await?.snapshots) };
    Ok(api::ListSnapshotsReply {
        snapshots: freeze::around(engine, &request.volumes, &request.name, request.freeze(), take).await?,
    })
}

/// Commits the snapshot's record, and waits until the volume's leader has taken the snapshot.
async fn commit(engine: &Arc<Engine>, request: api::CreateSnapshotRequest) -> Result<api::Snapshot, Status> {
    check_snapshot_name(&request.name).map_err(MetaError::from)?;
    if Owner::of(&request.name) == Owner::PartialRound {
        rewrite::begin(engine, &request.volume).await?;
    }
    let (volumes, turn) =
        volume_state::admit_snapshots(engine, std::slice::from_ref(&request.volume), &request.name).await?;
    let volume: &VolumeRecord = &volumes[0];
    let command = SnapshotCommand::Create {
        group: volume.group,
        name: request.name.clone(),
        created_unix_s: now_unix_s(),
    };
    let command: Command = requests::marked(Command::Snapshot(command), requests::id(engine, &request.request_id)?);
    let outcome: Outcome = exempt::execute(engine, &command, request.actor()).await?;
    drop(turn);
    let gone = Status::not_found("the snapshot was deleted meanwhile");
    until_taken(engine, volume, outcome, gone).await
}

/// Waits up to [`TIMEOUT`] for the snapshot that a command has requested. Fails with `gone` if it is deleted meanwhile.
pub(super) async fn until_taken(
    engine: &Arc<Engine>,
    volume: &VolumeRecord,
    outcome: Outcome,
    gone: Status,
) -> Result<api::Snapshot, Status> {
    let Outcome::Snapshot(id) = outcome else {
        return Err(Status::internal("a snapshot was created without a number"));
    };
    let deadline = Instant::now() + TIMEOUT;
    let mut asked = Instant::now();
    loop {
        let view = engine.meta.view();
        let snapshot = view
            .snapshots
            .get(&(volume.group, id))
            .filter(|snapshot| snapshot.phase != SnapshotPhase::Deleting)
            .ok_or_else(|| gone.clone())?;
        if snapshot.phase != SnapshotPhase::Creating || Instant::now() >= deadline {
            return Ok(convert::snapshot(&view, volume, snapshot, &BTreeMap::new()));
        }
        if asked.elapsed() >= HUNG_PAUSE {
            hung::of_volume(engine, &view, volume).await?;
            asked = Instant::now();
        }
        engine
            .meta
            .wait_for_change(&view, deadline.min(asked + HUNG_PAUSE))
            .await;
    }
}
