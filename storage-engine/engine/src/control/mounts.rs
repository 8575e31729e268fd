//! Fences a node's NFS mount of a shared filesystem (`docs/internals/shared-filesystems.md`).
//!
//! A file server asks [`admit`] about each mount, after it has attached the volume. [`fence`] first raises the node's generation in the
//! catalogue, and then detaches the file server. A server that admitted the old generation asked before the first step, so it was attached
//! by then, and nothing that it writes after the second step lands. Every later server is told to refuse the mount.

use std::sync::Arc;

use cairn_api::client::{FILE_SERVER_PREFIX, GENERATION_MAX};
use cairn_api::control as api;
use cairn_api::features::Feature;
use cairn_catalogue::{Catalogue, FenceStage, MountFence, NodeRecord, Sharer, SharingChange, VolumeRecord};
use tonic::Status;

use super::sharing::commit;
use crate::peers::{attachment, feature_gates, lookup, route};
use crate::state::Engine;

fn step(node: &str, generation: u64, stage: FenceStage) -> SharingChange {
    SharingChange::Mount(MountFence {
        node: node.to_owned(),
        generation,
        stage: stage.into(),
    })
}

/// On the meta leader: `FenceMount`.
pub(super) async fn fence(
    engine: &Arc<Engine>,
    request: api::FenceMountRequest,
) -> Result<api::FenceMountReply, Status> {
    let catalogue: Arc<Catalogue> = engine.meta.barrier().await?;
    let volume: &VolumeRecord = lookup::volume(&catalogue, &request.name)?;
    let last: MountFence = volume.sharing.fence_of(&request.node).cloned().unwrap_or_default();
    let generation: u64 = match last.stage() {
        FenceStage::Complete => return Ok(api::FenceMountReply {}),
        FenceStage::Begun => last.generation,
        FenceStage::Unspecified | FenceStage::Remounted => last.generation + 1,
    };
    commit(engine, volume.group, step(&request.node, generation, FenceStage::Begun)).await?;
    detach_server(engine, &catalogue, volume).await?;
    let complete: SharingChange = step(&request.node, generation, FenceStage::Complete);
    commit(engine, volume.group, complete).await?;
    Ok(api::FenceMountReply {})
}

/// Detaches the volume's file server. It tries the server name of each node, because a report of the holder may be
/// outdated, and a detachment without a name could hit another kind of client.
async fn detach_server(engine: &Arc<Engine>, catalogue: &Catalogue, volume: &VolumeRecord) -> Result<(), Status> {
    let mut nodes: Vec<&NodeRecord> = catalogue.nodes.values().collect();
    nodes.sort_by_key(|node| !volume.data_replicas().any(|replica| replica.node == node.id));
    for node in nodes {
        let request = api::DetachVolumeRequest {
            name: volume.name.clone(),
            force: true,
            client: format!("{FILE_SERVER_PREFIX}{}", node.name),
            generation: GENERATION_MAX,
        };
        if attachment::detach(engine, volume, &request).await? != 0 {
            break;
        }
    }
    Ok(())
}

/// On the meta leader: `AdmitMount`.
pub(super) async fn admit(
    engine: &Arc<Engine>,
    request: api::AdmitMountRequest,
) -> Result<api::AdmitMountReply, Status> {
    let mut volume: VolumeRecord = lookup::volume(&*engine.meta.barrier().await?, &request.name)?.clone();
    // Generation 0 needs no record.
    if request.generation > 0 {
        let remounted: SharingChange = step(&request.node, request.generation, FenceStage::Remounted);
        volume = commit(engine, volume.group, remounted).await?;
    }
    let fence: Option<&MountFence> = volume.sharing.fence_of(&request.node);
    Ok(api::AdmitMountReply {
        admitted: fence.is_none_or(|fence| fence.generation <= request.generation),
    })
}

/// On the meta leader: `RecordMount`.
pub(super) async fn record(
    engine: &Arc<Engine>,
    request: api::RecordMountRequest,
) -> Result<api::RecordMountReply, Status> {
    let catalogue: Arc<Catalogue> = feature_gates::catalogue_with(engine, Feature::MountRecords).await?;
    let volume: &VolumeRecord = lookup::volume(&catalogue, &request.name)?;
    let change = SharingChange::RecordMount {
        node: Sharer {
            name: request.node,
            generation: request.sequence,
        },
        is_writable: request.writable,
    };
    commit(engine, volume.group, change).await?;
    Ok(api::RecordMountReply {})
}

/// Refuses a file server that does not ask [`admit`] about its mounts, if it could serve a fenced mount.
pub(super) async fn check_server(
    engine: &Arc<Engine>,
    volume: &VolumeRecord,
    request: &api::AttachVolumeRequest,
) -> Result<(), Status> {
    let server: Option<&str> = request.client.strip_prefix(FILE_SERVER_PREFIX);
    let Some(node) = server.filter(|_| !request.admits_mounts) else {
        return Ok(());
    };
    let current: Option<Arc<Catalogue>> = route::current_catalogue(engine).await.ok();
    let newest: Option<&VolumeRecord> = current.as_ref().and_then(|own| own.volumes.get(&volume.group));
    let mut fences = newest.unwrap_or(volume).sharing.fences.iter();
    fences.find(|fence| fence.stage() != FenceStage::Remounted).map_or(Ok(()), |fence| {
        Err(Status::failed_precondition(format!(
            "volume '{}' has a fenced mount on node '{}', which the CSI node plugin on '{node}' would serve: upgrade that plugin",
            volume.name, fence.node
        )))
    })
}
