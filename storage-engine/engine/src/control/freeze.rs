//! Freezes filesystems around the creation of snapshots and clones (`docs/internals/snapshots.md`).
//!
//! A snapshot is marked as frozen only if it did not exist once the freeze had begun, was complete before the thaw was requested, the
//! node confirms that the freeze lasted until that request, and the attachment is the same. No clocks are compared.
//!
//! A clone of a volume's current content is based on a hidden snapshot. The filesystem is frozen for that snapshot
//! where possible, but the snapshot is never marked, since no user can see it.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cairn_api::client::{ClientId, FILE_SERVER_PREFIX};
use cairn_api::control as api;
use cairn_api::freeze::{ANSWER_TIME_MAX, FREEZE_TIME_MAX};
use cairn_api::holder::Holder;
use cairn_api::ids::{GroupId, SnapshotId};
use cairn_catalogue::limits::{TOGETHER_MAX, check_snapshot_name};
use cairn_catalogue::{Catalogue, Command, NodeRecord, SnapshotPhase, Source, UndoCommand, VolumeRecord};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::Status;

use super::clones;
use crate::meta::group::MetaError;
use crate::peers::survey::{self, Survey};
use crate::peers::volume_state;
use crate::state::Engine;
use crate::state::freezes::Key;
use crate::tasks::SpawnBoxed as _;

/// The timeout of a freeze or thaw. It exceeds the other engine's own, so that its error message arrives.
const TIMEOUT: Duration = ANSWER_TIME_MAX.saturating_add(Duration::from_millis(500));

/// A volume and the node that has mounted it.
pub(super) struct Mounted {
    volume: VolumeRecord,
    node: NodeRecord,
    client: ClientId,
    token: u64,
}

/// Why a volume's filesystem was not frozen.
#[derive(Debug, thiserror::Error)]
enum FreezeError {
    #[error("volume '{0}': it is unavailable, or not mounted")]
    NotMounted(String),
    #[error("volume '{0}': its client is not a node of this cluster")]
    ForeignClient(String),
    #[error("volume '{volume}' on node {node}: {reason}")]
    Failed {
        volume: String,
        node: String,
        reason: String,
    },
}

/// Serves `FreezeVolume` on the node that has mounted the volume.
pub(super) async fn serve(
    engine: &Engine,
    request: api::FreezeVolumeRequest,
) -> Result<api::FreezeVolumeReply, Status> {
    let key: Key = (request.volume, request.token);
    let done: std::io::Result<()> = if request.thaw {
        engine.freezes.thaw(&key).await
    } else {
        engine
            .freezes
            .freeze(Path::new(&engine.addresses.nbd_socket), key)
            .await
    };
    done.map(|()| api::FreezeVolumeReply {})
        .map_err(|error| Status::failed_precondition(error.to_string()))
}

/// The source of a clone, if its present content is cloned and a node has mounted it.
pub(super) async fn mounted_source(engine: &Arc<Engine>, source: Option<&Source>) -> Option<Mounted> {
    let source: &Source = source.filter(|own| own.backup.is_none() && own.snapshot.is_none())?;
    let volume: VolumeRecord = engine.meta.view().volumes.get(&source.group)?.clone();
    locate(Arc::clone(engine), volume).await.ok()
}

/// Keeps the source frozen from before `create` records the clone until the clone's snapshot is taken.
pub(super) async fn around_clone(
    engine: &Arc<Engine>,
    source: Mounted,
    create: impl Future<Output = Result<GroupId, Status>>,
) -> Result<GroupId, Status> {
    let is_frozen: bool = ask(engine, &source, false).await.is_ok();
    let created: Result<GroupId, Status> = create.await;
    if is_frozen {
        if let Ok(clone) = &created {
            engine.signals.wake();
            let is_taken =
                |view: &Arc<Catalogue>| view.volumes.get(clone).is_none_or(|own| clones::is_there(view, own));
            let _ = timeout(FREEZE_TIME_MAX, engine.meta.watch_view().wait_for(is_taken)).await;
        }
        let _ = ask(engine, &source, true).await;
    }
    created
}

/// Runs `take` while the volumes' filesystems are frozen, as far as `mode` asks, and marks the snapshots that were.
pub(super) async fn around(
    engine: &Arc<Engine>,
    volumes: &[String],
    name: &str,
    mode: api::Freeze,
    take: impl Future<Output = Result<Vec<api::Snapshot>, Status>>,
) -> Result<Vec<api::Snapshot>, Status> {
    // The catalogue refuses such a group, so nothing is frozen for it.
    let is_invalid: bool = volumes.len() > TOGETHER_MAX || BTreeSet::from_iter(volumes).len() < volumes.len();
    if mode == api::Freeze::Never || is_invalid {
        return take.await;
    }
    check_snapshot_name(name).map_err(MetaError::from)?;
    let mut wanted: Vec<VolumeRecord> = volume_state::admit_snapshots(engine, volumes, name).await?.0;
    let catalogue: Arc<Catalogue> = engine.meta.view();
    wanted.retain(|volume| {
        catalogue
            .snapshot_by_name(volume.group, name)
            .is_none_or(|own| own.phase != SnapshotPhase::Ready)
    });
    let locating: JoinSet<Result<Mounted, FreezeError>> = wanted
        .into_iter()
        .map(|volume| locate(Arc::clone(engine), volume))
        .collect();
    let located: Vec<Result<Mounted, FreezeError>> = locating.join_all().await;
    require(mode, &located)?;
    let freezing: JoinSet<Result<Mounted, FreezeError>> = located
        .into_iter()
        .flatten()
        .map(|mounted| freeze(Arc::clone(engine), mounted))
        .collect();
    let frozen: Vec<Result<Mounted, FreezeError>> = freezing.join_all().await;
    let before: Option<Arc<Catalogue>> = if frozen.iter().any(Result::is_ok) {
        engine.meta.barrier().await.ok()
    } else {
        None
    };
    let mut taken: Result<Vec<api::Snapshot>, Status> = match require(mode, &frozen) {
        Ok(()) => take.await,
        Err(status) => Err(status),
    };
    let mut thawing: JoinSet<Option<SnapshotId>> = JoinSet::new();
    for mounted in frozen.into_iter().flatten() {
        let own: Option<SnapshotId> = taken
            .iter()
            .flatten()
            .find(|own| own.volume_id == mounted.volume.group.get() && own.state() == api::SnapshotState::Ready)
            .map(|own| SnapshotId(own.snapshot_id))
            .filter(|id| {
                before
                    .as_ref()
                    .is_some_and(|before| !before.snapshots.contains_key(&(mounted.volume.group, *id)))
            });
        thawing.spawn_boxed(thaw_and_mark(Arc::clone(engine), mounted, own));
    }
    let marked: Vec<Option<SnapshotId>> = thawing.join_all().await;
    for snapshot in taken.iter_mut().flatten() {
        snapshot.frozen |= marked.contains(&Some(SnapshotId(snapshot.snapshot_id)));
    }
    taken
}

fn require(mode: api::Freeze, results: &[Result<Mounted, FreezeError>]) -> Result<(), Status> {
    let problem: Option<&FreezeError> = results
        .iter()
        .find_map(|result| result.as_ref().err())
        .filter(|_| mode == api::Freeze::Required);
    problem.map_or(Ok(()), |problem| {
        Err(Status::failed_precondition(format!(
            "cannot freeze {problem}; retry, or take the snapshot without requiring a freeze"
        )))
    })
}

async fn holder(engine: &Arc<Engine>, volume: &VolumeRecord) -> Option<ClientId> {
    let found: Survey = survey::survey(engine, &engine.meta.view(), Some(volume)).await;
    Holder::from_api(&survey::leader_of(volume, &found)?.1.holder).client()
}

/// Finds the node whose plugin has the volume, for a pod or for a file server.
async fn locate(engine: Arc<Engine>, volume: VolumeRecord) -> Result<Mounted, FreezeError> {
    let client: ClientId = holder(&engine, &volume)
        .await
        .ok_or_else(|| FreezeError::NotMounted(volume.name.clone()))?;
    let catalogue: Arc<Catalogue> = engine.meta.view();
    let is_own = |node: &&NodeRecord| {
        client.is_called(&node.name) || client.is_called(&format!("{FILE_SERVER_PREFIX}{}", node.name))
    };
    if let Some(node) = catalogue.nodes.values().find(is_own).cloned() {
        return Ok(Mounted {
            volume,
            node,
            client,
            token: uuid::Uuid::new_v4().as_u64_pair().1,
        });
    }
    let reason: &str = "its client is not a node of this cluster";
    tracing::info!(volume = volume.name, reason, "not frozen for a snapshot");
    Err(FreezeError::ForeignClient(volume.name))
}

async fn freeze(engine: Arc<Engine>, mounted: Mounted) -> Result<Mounted, FreezeError> {
    ask(&engine, &mounted, false)
        .await
        .map_err(|status| FreezeError::Failed {
            volume: mounted.volume.name.clone(),
            node: mounted.node.name.clone(),
            reason: status.message().to_owned(),
        })?;
    Ok(mounted)
}

/// Thaws the filesystem, and marks the snapshot as frozen if the freeze lasted. Returns the snapshot's id if it was
/// marked.
async fn thaw_and_mark(engine: Arc<Engine>, mounted: Mounted, snapshot: Option<SnapshotId>) -> Option<SnapshotId> {
    ask(&engine, &mounted, true).await.ok()?;
    let command = Command::Undo(UndoCommand::Frozen(mounted.volume.group, snapshot?));
    holder(&engine, &mounted.volume)
        .await
        .filter(|client| *client == mounted.client)?;
    engine.meta.execute(&command).await.ok().and(snapshot)
}

async fn ask(engine: &Engine, mounted: &Mounted, thaw: bool) -> Result<(), Status> {
    let request = api::FreezeVolumeRequest {
        volume: mounted.volume.name.clone(),
        token: mounted.token,
        thaw,
    };
    let asked = async {
        if mounted.node.id == engine.node() {
            return serve(engine, request).await.map(drop);
        }
        let mut client = engine.channels.client(&mounted.node.control_address)?;
        client.freeze_volume(request).await.map(drop)
    };
    timeout(TIMEOUT, asked)
        .await
        .unwrap_or_else(|_| Err(Status::deadline_exceeded("its engine does not answer")))
        .inspect_err(|status| {
            tracing::info!(
                volume = mounted.volume.name,
                reason = status.message(),
                "not frozen for a snapshot"
            );
        })
}
