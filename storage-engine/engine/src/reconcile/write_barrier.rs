//! Requests that quiesce a volume's writes (a write barrier) for a group snapshot: both the coordinator's side and that of the leader's engine.
//!
//! Each request is sent at most once. Without a reply the outcome is unknown, so the coordinator aborts the whole attempt.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::ids::{GroupId, NodeId, SnapshotId};
use cairn_api::units::BLOCK_BYTES;
use cairn_catalogue::{Catalogue, VolumeRecord};
use cairn_core::event::{BarrierRequest, BarrierStep, Command, CommandError, CommandReply};
use tokio::task::JoinSet;
use tonic::Status;

use crate::disks::{AskError, DiskThread, ask};
use crate::peers::route;
use crate::state::Engine;
use crate::tasks::SpawnBoxed as _;

/// How long a core, or another engine, may take. A hold lasts no longer, so a longer wait would be useless.
const TIMEOUT: Duration = cairn_core::event::BARRIER_TIME_MAX;

/// No engine has quiesced the named volume, for these reasons.
#[derive(Debug, thiserror::Error)]
#[error("no leader of volume '{0}' has paused its writes: {1}")]
pub(crate) struct NotQuiesced(String, String);

/// Serves `HoldVolume`: carries out a step of a write barrier, if a local replica leads the volume.
pub(crate) async fn serve(
    engine: &Arc<Engine>,
    request: api::HoldVolumeRequest,
) -> Result<api::HoldVolumeReply, Status> {
    route::require_cluster(engine)?;
    let step = match request.step() {
        api::HoldStep::Begin => BarrierStep::Begin,
        api::HoldStep::Take => BarrierStep::Take(SnapshotId(request.snapshot_id)),
        api::HoldStep::End => BarrierStep::End,
        api::HoldStep::Unspecified => return Err(Status::invalid_argument("step is missing: begin, take or end")),
    };
    let wanted = BarrierRequest {
        group: GroupId(request.volume_id),
        token: request.token,
        step,
    };
    let mut reason = "no disk of this engine serves".to_owned();
    for (_, thread) in engine.disks.serving() {
        match ask(&thread, Command::WriteBarrier(wanted), TIMEOUT).await {
            Ok(CommandReply::Committed(index)) => {
                return Ok(api::HoldVolumeReply {
                    index: index.get(),
                    size_bytes: size_of(&thread, wanted).await?,
                });
            }
            // The end of a barrier goes to all disks, and succeeds on one that has no barrier too.
            Ok(_) if step == BarrierStep::End => {}
            Ok(_) => return Ok(api::HoldVolumeReply::default()),
            Err(AskError::Core(error @ (CommandError::UnknownGroup(_) | CommandError::NotLeader { .. }))) => {
                reason = error.to_string();
            }
            Err(error) if thread.is_unresponsive() => reason = error.to_string(),
            Err(error) => return Err(Status::failed_precondition(error.to_string())),
        }
    }
    if step == BarrierStep::End {
        return Ok(api::HoldVolumeReply::default());
    }
    Err(Status::failed_precondition(reason))
}

/// The volume's size in the snapshot that was just made.
async fn size_of(thread: &Arc<dyn DiskThread>, wanted: BarrierRequest) -> Result<u64, Status> {
    let told = ask(thread, Command::Snapshots(wanted.group), TIMEOUT).await;
    let Ok(CommandReply::Snapshots(all)) = told else {
        return Err(Status::unavailable(
            "the snapshot was made, and its size is not reported",
        ));
    };
    let BarrierStep::Take(snapshot) = wanted.step else {
        return Err(Status::internal("only what was taken has a size"));
    };
    let found = all.iter().find(|one| one.id == snapshot);
    let found = found.ok_or_else(|| Status::aborted("the snapshot was deleted meanwhile"))?;
    Ok(found.size_blocks * BLOCK_BYTES)
}

pub(crate) fn request(group: GroupId, token: u64, step: api::HoldStep, snapshot_id: u64) -> api::HoldVolumeRequest {
    api::HoldVolumeRequest {
        volume_id: group.get(),
        token,
        step: step.into(),
        snapshot_id,
    }
}

/// Sends a step of a write barrier to the engine at `address`, or serves it here if there is none.
pub(crate) async fn ask_engine(
    engine: &Arc<Engine>,
    address: Option<&str>,
    request: api::HoldVolumeRequest,
) -> Result<api::HoldVolumeReply, Status> {
    let asked = async {
        match address {
            None => serve(engine, request).await,
            Some(address) => {
                let mut client = engine.channels.client(address)?;
                client.hold_volume(request).await.map(tonic::Response::into_inner)
            }
        }
    };
    let answer = tokio::time::timeout(TIMEOUT, asked).await;
    answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("the engine did not answer in time")))
}

/// The control addresses of the engines with a replica of a volume; `None` for this engine.
fn holders(engine: &Engine, catalogue: &Catalogue, volume: &VolumeRecord) -> Vec<Option<String>> {
    let nodes: BTreeSet<NodeId> = volume.members_and_coming().map(|member| member.node).collect();
    let found = nodes.iter().filter_map(|node| catalogue.nodes.get(node));
    found
        .map(|node| (node.id != engine.node()).then(|| node.control_address.clone()))
        .collect()
}

/// Has the volume's leader quiesce its writes. Returns the address of the leader's engine, or `None` for this one.
pub(crate) async fn begin(
    engine: &Arc<Engine>,
    catalogue: &Catalogue,
    volume: &VolumeRecord,
    token: u64,
) -> Result<Option<String>, NotQuiesced> {
    let mut asked = JoinSet::new();
    for address in holders(engine, catalogue, volume) {
        let engine = Arc::clone(engine);
        let request = request(volume.group, token, api::HoldStep::Begin, 0);
        asked.spawn_boxed(async move {
            let answer = ask_engine(&engine, address.as_deref(), request).await;
            answer.map(|_| address)
        });
    }
    let mut reasons = BTreeSet::new();
    while let Some(answer) = asked.join_next().await {
        match answer {
            Ok(Ok(address)) => return Ok(address),
            Ok(Err(status)) => reasons.insert(status.message().to_owned()),
            Err(error) => reasons.insert(error.to_string()),
        };
    }
    let reasons: Vec<String> = reasons.into_iter().collect();
    Err(NotQuiesced(volume.name.clone(), reasons.join("; ")))
}
