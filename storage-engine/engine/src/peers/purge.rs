//! Entries of the bin as messages, and the request that deletes them for good.

use std::sync::Arc;

use cairn_api::ids::{GroupId, SnapshotId};
use cairn_api::{control as api, labels};
use cairn_catalogue::{Binned, Catalogue, Command, Item, Refusal, SnapshotRecord, UndoCommand, VolumeRecord};
use tonic::{Request, Response, Status};

use crate::meta::group::MetaError;
use crate::state::Engine;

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
        snapshot: snapshot.map(|own| own.name.clone()).unwrap_or_default(),
        size_bytes: snapshot.map_or(volume.size_bytes, |own| own.size_bytes),
        claim: volume.policy.labels.get(labels::CLAIM).cloned().unwrap_or_default(),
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
    engine.meta.barrier().await?;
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
    Ok(api::BinEntries { entries })
}
