//! The coordinator of group snapshots: crash-consistent snapshots of several volumes at one instant. It runs on the meta leader.
//!
//! 1. One catalogue command creates the records of all snapshots, tagged with a token that is unique to this attempt.
//! 2. Every volume's leader quiesces its writes (a *hold*). The snapshots are of one instant if, and only if, all holds begin before the
//!    first snapshot is requested, and each is still in force when its own snapshot is. The proof is in `cairn_core`'s `group/write_barrier.rs`.
//! 3. Every leader takes its snapshot, and the waiting writes continue after it.
//! 4. One command completes all records.
//!
//! If a step fails or its outcome is unknown, the whole attempt is aborted: the records are marked for deletion, the leaders delete any
//! snapshots that were taken, and a new attempt begins with new snapshot ids. A request to a leader is never retried, because the two
//! requests could arrive under two different holds.
//!
//! **Crashes.** A hold times out automatically. Only the coordinator's process knows the tokens of its running attempts. The meta leader
//! aborts every attempt whose token it does not know ([`abort_orphaned`]), which deletes what a crashed or deposed
//! coordinator left
//! behind. A coordinator that is unaware of being deposed cannot complete an aborted attempt: completion and abort both go through the meta
//! group's log, which decides their order.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::ids::{GroupId, LogIndex};
use cairn_catalogue::{
    Catalogue, Command, Made, Outcome, Refusal, SnapshotCommand, SnapshotPhase, SnapshotRecord, VolumeRecord,
};
use tokio::task::{JoinError, JoinSet};
use tokio::time::Instant;
use tonic::Status;

use super::write_barrier;
use crate::clock::now_unix_s;
use crate::meta::group::Meta;
use crate::meta::group::MetaError;
use crate::peers::{convert, exempt, requests, volume_state};
use crate::state::Engine;
use crate::tasks::{SpawnBoxed as _, spawn_boxed};

/// How long a request keeps retrying. An attempt normally takes some ten milliseconds.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The pause between two attempts, in which the snapshots of the failed one can be deleted.
const PAUSE: Duration = Duration::from_millis(100);
/// How long an attempt waits for earlier snapshots of its volumes to be created.
const EARLIER_TIMEOUT: Duration = Duration::from_secs(3);

/// Why an attempt created no snapshots.
enum Failure {
    /// A retry would fail too.
    Final(Status),
    /// A retry may succeed soon.
    Again(AttemptError),
}

/// Why an attempt failed that is worth repeating.
#[derive(Debug, thiserror::Error)]
enum AttemptError {
    #[error("an earlier attempt is not abandoned yet")]
    EarlierAttempt,
    #[error("snapshot '{0}' of {1} is still being made")]
    EarlierSnapshot(String, String),
    #[error("a volume was deleted meanwhile")]
    VolumeDeleted,
    #[error(transparent)]
    NotQuiesced(write_barrier::NotQuiesced),
    #[error("{0}")]
    NotTaken(String),
    #[error(transparent)]
    Task(JoinError),
    #[error(transparent)]
    Meta(MetaError),
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        Self::Final(status)
    }
}

/// On the meta leader: creates all snapshots of a group, or none. The caller holds the lock of `snapshot_attempts`.
pub(crate) async fn create(
    engine: &Arc<Engine>,
    request: &api::CreateSnapshotsTogetherRequest,
) -> Result<api::ListSnapshotsReply, Status> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match attempt(engine, request).await {
            Ok(snapshots) => return Ok(api::ListSnapshotsReply { snapshots }),
            Err(Failure::Final(status)) => return Err(status),
            Err(Failure::Again(why)) => {
                tracing::info!(
                    name = request.name,
                    why = why.to_string(),
                    "a group snapshot is not taken yet"
                );
                if Instant::now() >= deadline {
                    return Err(Status::aborted(format!(
                        "the group snapshot failed, and no snapshot was created: {why}; the same request tries again"
                    )));
                }
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}

async fn attempt(
    engine: &Arc<Engine>,
    request: &api::CreateSnapshotsTogetherRequest,
) -> Result<Vec<api::Snapshot>, Failure> {
    let (wanted, turn) = volume_state::admit_snapshots(engine, &request.volumes, &request.name).await?;
    let catalogue: Arc<Catalogue> = engine.meta.view();
    let groups: Vec<GroupId> = wanted.iter().map(|volume| volume.group).collect();
    let attempt = engine.snapshot_attempts.begin();
    let token = attempt.token();
    let command = SnapshotCommand::CreateTogether {
        groups: groups.clone(),
        name: request.name.clone(),
        created_unix_s: now_unix_s(),
        token,
    };
    let command: Command = requests::marked(Command::Snapshot(command), requests::id(engine, &request.request_id)?);
    match exempt::execute(engine, &command, request.actor()).await {
        Ok(Outcome::Snapshot(_)) => {}
        Ok(_) => return Err(Status::internal("snapshots were created without numbers").into()),
        Err(error) if is_going(&catalogue, &wanted, &request.name) => {
            return Err(Failure::Again(AttemptError::Meta(error)));
        }
        Err(error) => return Err(Status::from(error).into()),
    }
    drop(turn);
    let records = records(engine, &wanted, &request.name);
    let is_others = |record: &SnapshotRecord| record.together.is_none_or(|together| together.token != token);
    if records.iter().any(is_others) {
        return match records.iter().all(|record| record.phase == SnapshotPhase::Ready) {
            true => Ok(describe(&engine.meta.view(), &wanted, &records)),
            false => Err(Failure::Again(AttemptError::EarlierAttempt)),
        };
    }
    let done = match take(engine, &wanted, &records, token).await {
        Ok(made) => {
            let command = Command::Snapshot(SnapshotCommand::CompleteTogether { token, made });
            engine.meta.execute(&command).await.map_err(AttemptError::Meta)
        }
        Err(why) => Err(why),
    };
    if let Err(why) = done {
        let command = SnapshotCommand::AbortTogether { token, groups };
        if let Err(error) = engine.meta.execute(&Command::Snapshot(command)).await {
            // The meta leader aborts it later, as an orphaned attempt.
            tracing::warn!(name = request.name, %error, "an attempt at a group snapshot is not abandoned yet");
        }
        return Err(Failure::Again(why));
    }
    Ok(describe(
        &engine.meta.view(),
        &wanted,
        &self::records(engine, &wanted, &request.name),
    ))
}

/// Whether one of the volumes has a snapshot of that name that is being deleted.
fn is_going(catalogue: &Catalogue, wanted: &[VolumeRecord], name: &str) -> bool {
    let mut found = wanted
        .iter()
        .filter_map(|volume| catalogue.snapshot_by_name(volume.group, name));
    found.any(|snapshot| snapshot.phase == SnapshotPhase::Deleting)
}

/// The current records of the volumes' snapshots of that name.
fn records(engine: &Engine, wanted: &[VolumeRecord], name: &str) -> Vec<SnapshotRecord> {
    let view = engine.meta.view();
    let found = wanted
        .iter()
        .filter_map(|volume| view.snapshot_by_name(volume.group, name).cloned());
    found.collect()
}

fn describe(catalogue: &Catalogue, wanted: &[VolumeRecord], records: &[SnapshotRecord]) -> Vec<api::Snapshot> {
    let pairs = wanted.iter().zip(records);
    pairs
        .map(|(volume, record)| convert::snapshot(catalogue, volume, record, &BTreeMap::new()))
        .collect()
}

/// Quiesces all volumes, and takes their snapshots.
async fn take(
    engine: &Arc<Engine>,
    wanted: &[VolumeRecord],
    records: &[SnapshotRecord],
    token: u64,
) -> Result<Vec<Made>, AttemptError> {
    if records.len() != wanted.len() {
        return Err(AttemptError::VolumeDeleted);
    }
    wait_for_earlier(&engine.meta, records).await?;
    let began = Instant::now();
    let leaders = hold_all(engine, wanted, token).await?;
    // All volumes are quiesced from here until the first snapshot is requested. This is the group snapshot's instant.
    let mut asked = JoinSet::new();
    for ((group, address), record) in leaders.into_iter().zip(records) {
        let (engine, snapshot) = (Arc::clone(engine), record.id);
        let request = write_barrier::request(group, token, api::HoldStep::Take, snapshot.get());
        asked.spawn_boxed(async move {
            let reply = write_barrier::ask_engine(&engine, address.as_deref(), request).await;
            let reply = reply.map_err(|status| (address, group, status.message().to_owned()))?;
            Ok(Made {
                group,
                snapshot,
                index: LogIndex(reply.index),
                size_bytes: reply.size_bytes,
            })
        });
    }
    let (mut made, mut failed) = (Vec::new(), Vec::new());
    while let Some(answer) = asked.join_next().await {
        match answer {
            Ok(Ok(one)) => made.push(one),
            Ok(Err(refused)) => failed.push(refused),
            Err(error) => return Err(AttemptError::Task(error)),
        }
    }
    if let Some((_, _, why)) = failed.first().cloned() {
        let held = failed.into_iter().map(|(address, group, _)| (group, address));
        end_all(engine, held.collect(), token);
        return Err(AttemptError::NotTaken(why));
    }
    tracing::info!(token, volumes = made.len(), took = ?began.elapsed(), "created a group snapshot");
    Ok(made)
}

/// Each volume with the address of its leader's engine (`None` for this one), in the request's order.
type Leaders = Vec<(GroupId, Option<String>)>;

/// Has all volumes' leaders quiesce their writes, in parallel. If one fails, the others are released.
async fn hold_all(engine: &Arc<Engine>, wanted: &[VolumeRecord], token: u64) -> Result<Leaders, AttemptError> {
    let catalogue = engine.meta.view();
    let mut asked = JoinSet::new();
    for volume in wanted {
        let (engine, catalogue, volume) = (Arc::clone(engine), Arc::clone(&catalogue), volume.clone());
        asked.spawn_boxed(async move {
            (
                volume.group,
                write_barrier::begin(&engine, &catalogue, &volume, token).await,
            )
        });
    }
    let (mut held, mut problem) = (BTreeMap::new(), None);
    while let Some(answer) = asked.join_next().await {
        match answer {
            Ok((group, Ok(address))) => {
                held.insert(group, address);
            }
            Ok((_, Err(why))) => problem = Some(AttemptError::NotQuiesced(why)),
            Err(error) => problem = Some(AttemptError::Task(error)),
        }
    }
    match problem {
        None => Ok(wanted
            .iter()
            .filter_map(|volume| held.remove_entry(&volume.group))
            .collect()),
        Some(why) => {
            end_all(engine, held.into_iter().collect(), token);
            Err(why)
        }
    }
}

/// Releases the quiesced volumes in the background. A hold also times out, so nobody waits for this.
fn end_all(engine: &Arc<Engine>, held: Leaders, token: u64) {
    for (group, address) in held {
        let engine = Arc::clone(engine);
        spawn_boxed(async move {
            let request = write_barrier::request(group, token, api::HoldStep::End, 0);
            if let Err(status) = write_barrier::ask_engine(&engine, address.as_deref(), request).await {
                tracing::debug!(%group, reason = status.message(), "cannot resume writes; their pause will time out");
            }
        });
    }
}

/// Waits for the volumes' pending snapshots with lower ids, which could not be created after one with a higher id.
async fn wait_for_earlier(meta: &Meta, records: &[SnapshotRecord]) -> Result<(), AttemptError> {
    let deadline = Instant::now() + EARLIER_TIMEOUT;
    loop {
        let Some((name, volume)) = earlier(&meta.view(), records) else {
            return Ok(());
        };
        if Instant::now() >= deadline {
            return Err(AttemptError::EarlierSnapshot(name, volume));
        }
        tokio::time::sleep(PAUSE / 10).await;
    }
}

/// The name of a pending snapshot with a lower id on one of the volumes, and that volume's name.
fn earlier(view: &Catalogue, records: &[SnapshotRecord]) -> Option<(String, String)> {
    for record in records {
        for other in view.snapshots_of(record.group) {
            if other.id < record.id && other.phase == SnapshotPhase::Creating {
                return Some((other.name.clone(), view.group_name(other.group)));
            }
        }
    }
    None
}

/// On the meta leader: aborts every incomplete attempt that this process is not running.
pub(crate) async fn abort_orphaned(engine: &Arc<Engine>) {
    let view = engine.meta.view();
    let mut strangers: BTreeMap<u64, Vec<GroupId>> = BTreeMap::new();
    for snapshot in view.snapshots.with(cairn_catalogue::SnapshotKey::Pending) {
        if let (SnapshotPhase::Creating, Some(together)) = (snapshot.phase, snapshot.together) {
            strangers.entry(together.token).or_default().push(snapshot.group);
        }
    }
    strangers.retain(|token, _| !engine.snapshot_attempts.is_running(*token));
    for (token, groups) in strangers {
        let command = SnapshotCommand::AbortTogether { token, groups };
        match engine.meta.execute(&Command::Snapshot(command)).await {
            Ok(_) => tracing::info!(token, "abandoned a group snapshot that another request had begun"),
            Err(MetaError::NotLeader | MetaError::Refused(Refusal::Precondition(_))) => {}
            Err(error) => tracing::warn!(token, %error, "cannot abandon an unfinished group snapshot"),
        }
    }
}
