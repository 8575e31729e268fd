//! Purges entries of the recycle bin, and frees its space on request.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::features::Feature;
use cairn_api::ids::{DiskId, GroupId, ReplicaId, SnapshotId};
use cairn_api::notes::CLAIM;
use cairn_catalogue::bin::unreachable_to_shed;
use cairn_catalogue::planner::displacement::displaced;
use cairn_catalogue::{Binned, Catalogue, Command, Item, Refusal, SnapshotRecord, UndoCommand, VolumeRecord};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use tonic::{Request, Response, Status};

use super::survey::{self, Survey};
use super::{convert, feature_gates, shared_key};
use crate::audit::PURGE_EXPIRED;
use crate::clock::now_unix_s;
use crate::meta::group::MetaError;
use crate::state::Engine;

/// How long a new snapshot waits for the place of one that is being deleted, which takes two commits.
const SLOT_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between two checks whether a snapshot slot is free.
const SLOT_PAUSE: Duration = Duration::from_millis(20);

pub(crate) fn item(volume_id: u64, snapshot_id: u64) -> Item {
    Item {
        group: GroupId(volume_id),
        snapshot: (snapshot_id != 0).then_some(SnapshotId(snapshot_id)),
    }
}

pub(crate) fn entry(catalogue: &Catalogue, (binned, item): (Binned, Item)) -> Option<api::BinEntry> {
    let volume: &VolumeRecord = catalogue.volumes.get(&item.group)?;
    let snapshot: Option<&SnapshotRecord> = item.snapshot.and_then(|id| catalogue.snapshots.get(&(item.group, id)));
    Some(api::BinEntry {
        volume_id: item.group.get(),
        snapshot_id: item.snapshot.map_or(0, SnapshotId::get),
        deleted_unix_s: binned.deleted_unix_s,
        until_unix_s: binned.until_unix_s,
        volume: volume.name.clone(),
        tenant: volume.policy.terms.tenant.clone(),
        allocated_bytes: None,
        warning: String::new(),
        snapshot: snapshot.map(|own| own.name.clone()).unwrap_or_default(),
        size_bytes: snapshot.map_or(volume.size_bytes, |own| own.size_bytes),
        claim: CLAIM.text(&volume.policy.labels).unwrap_or_default().to_owned(),
        claim_manifest: volume
            .policy
            .protection
            .claim
            .clone()
            .filter(|_| snapshot.is_none())
            .unwrap_or_default(),
    })
}

/// Has the meta leader purge entries, wherever it is.
pub(crate) async fn empty_bin(
    engine: &Arc<Engine>,
    request: Request<api::BinEntries>,
) -> Result<Response<api::BinEntries>, Status> {
    on_leader!(engine, request, empty_bin, |engine, request| purge(&engine, request))
}

async fn purge(engine: &Engine, request: api::BinEntries) -> Result<api::BinEntries, Status> {
    let before: Arc<Catalogue> = engine.meta.barrier().await?;
    let mut entries: Vec<api::BinEntry> = Vec::new();
    for own in request.entries {
        let command: UndoCommand = UndoCommand::Purge(item(own.volume_id, own.snapshot_id), own.deleted_unix_s);
        match engine.meta.execute(&Command::Undo(command)).await {
            Ok(_) => entries.push(own),
            Err(MetaError::Refused(Refusal::NotFound(_))) => {}
            Err(error) => return Err(error.into()),
        }
        engine.signals.wake();
    }
    let after: Arc<Catalogue> = engine.meta.view();
    for own in entries.iter_mut().filter(|own| own.snapshot_id == 0) {
        own.warning = shared_key::warning(&before, &after, GroupId(own.volume_id)).unwrap_or_default();
    }
    Ok(api::BinEntries { entries })
}

/// On the meta leader: purges snapshots from the bin to free the slots that a command needs. If that fails, the command
/// is refused as usual.
pub(crate) async fn free_snapshot_slots(engine: &Engine, command: &Command) {
    let deadline: Instant = Instant::now() + SLOT_TIMEOUT;
    while Instant::now() < deadline {
        let view: Arc<Catalogue> = engine.meta.view();
        let leaving: Vec<&SnapshotRecord> = displaced(&view, command);
        if leaving.is_empty() {
            return;
        }
        let entries: Vec<api::BinEntry> = leaving
            .iter()
            .filter_map(|own| entry(&view, (own.binned?, item(own.group.get(), own.id.get()))))
            .collect();
        match purge(engine, api::BinEntries { entries }).await {
            Ok(purged) => purged
                .entries
                .iter()
                .for_each(|own| report(engine, own, "a new snapshot needs its place")),
            Err(status) => return tracing::warn!(%status, "cannot purge the bin for a new snapshot"),
        }
        sleep(SLOT_PAUSE).await;
    }
}

/// Logs and audits a purge. `reason` is for an entry that has not expired.
pub(crate) fn report(engine: &Engine, own: &api::BinEntry, reason: &str) {
    let mut what: Value =
        json!({"volume": own.volume, "snapshot": own.snapshot, "tenant": own.tenant, "claim": own.claim});
    if own.until_unix_s <= now_unix_s() {
        tracing::info!(own.volume, own.snapshot, "expired from the bin");
        return audit(engine, PURGE_EXPIRED, what);
    }
    engine.metrics.bin_purged_early.fetch_add(1, Ordering::Relaxed);
    tracing::warn!(
        own.volume,
        own.snapshot,
        own.tenant,
        own.claim,
        reason,
        "purged from the bin before its time"
    );
    what["reason"] = json!(reason);
    audit(engine, "PurgeEarly", what);
}

/// Records another engine's request for space from the bin, on the engine whose disk a write waits for.
pub(crate) async fn note_request(
    engine: &Engine,
    request: &api::RequestBinSpaceRequest,
) -> Result<api::RequestBinSpaceReply, Status> {
    let disk: DiskId = convert::parse_id("disk_id", &request.disk_id)?;
    let mut requests = engine.bin_requests.lock().await;
    let blocks: &mut u64 = requests.entry(disk).or_default();
    *blocks = request.blocks.max(*blocks);
    Ok(api::RequestBinSpaceReply {})
}

/// Has the meta leader remove a replica from a disk that needs its space.
pub(crate) async fn shed_replica(
    engine: &Arc<Engine>,
    request: Request<api::ShedReplicaRequest>,
) -> Result<Response<api::ShedReplicaReply>, Status> {
    on_leader!(engine, request, shed_replica, |engine, request| shed_for_space(
        &engine, request
    ))
}

async fn shed_for_space(
    engine: &Arc<Engine>,
    request: api::ShedReplicaRequest,
) -> Result<api::ShedReplicaReply, Status> {
    let group = GroupId(request.volume_id);
    shed(engine, group, ReplicaId(request.replica_id), NEEDED).await?;
    let catalogue: Arc<Catalogue> = engine.meta.barrier().await?;
    if let Some(volume) = catalogue.volumes.get(&group) {
        let seen: Survey = survey::survey(engine, &catalogue, Some(volume)).await;
        let offline: Vec<ReplicaId> = unreachable_to_shed(&catalogue, group, |replica| seen.is_alive(replica));
        for replica in offline {
            shed(
                engine,
                group,
                replica,
                "it is unreachable, and another disk needs the space",
            )
            .await?;
        }
    }
    Ok(api::ShedReplicaReply {})
}

/// The reason that is logged when a disk takes space from the bin.
pub(crate) const NEEDED: &str = "a write or a rebuild needs the space";

/// On the meta leader: removes one replica of a volume in the bin, and audits that.
pub(crate) async fn shed(engine: &Engine, group: GroupId, replica: ReplicaId, reason: &str) -> Result<(), Status> {
    let catalogue: Arc<Catalogue> = feature_gates::catalogue_with(engine, Feature::BinOnDemand).await?;
    engine
        .meta
        .execute(&Command::Undo(UndoCommand::Shed(group, replica)))
        .await?;
    engine.signals.wake();
    if let Some(volume) = catalogue.volumes.get(&group)
        && let Some(own) = volume.replicas.iter().find(|own| own.id == replica)
    {
        let node: String = catalogue.node_name(own.node);
        tracing::info!(
            volume = volume.name,
            node,
            reason,
            "a volume in the bin loses a replica"
        );
        audit(
            engine,
            "ShedReplica",
            json!({"volume": volume.name, "node": node, "disk": own.disk.to_string(), "reason": reason}),
        );
    }
    Ok(())
}

/// Notes in the audit log what was taken from the bin, without the fields that are empty.
pub(crate) fn audit(engine: &Engine, call: &str, mut what: Value) {
    if let (Some(log), Value::Object(fields)) = (&engine.audit, &mut what) {
        fields.retain(|_, field| *field != "");
        log.record(call, what);
    }
}
