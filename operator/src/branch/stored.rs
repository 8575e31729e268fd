//! Finds the snapshot or backup behind a VolumeSnapshot or a `Backup`, if it belongs to the namespace of that object.

use anyhow::Result;
use cairn_backup::BackupPath;
use kube::api::{Api, DynamicObject};
use kube::{Client, ResourceExt as _};
use serde_json::Value;

use super::imports::LABEL;
use crate::backup_owner::BackupOwner;
use crate::binding;
use crate::crds::Backup;

pub(super) struct Stored {
    /// The name of the source PVC; empty if that is unknown.
    pub(super) claim: String,
    pub(super) handle: String,
    pub(super) size_bytes: i64,
    pub(super) volume_mode: Option<String>,
}

/// Looks up a `Backup`. A tenant may write any handle into it, so the name in the repository has to confirm the
/// namespace.
pub(super) async fn backup(client: &Client, cluster: &str, namespace: &str, name: &str) -> Result<Option<Stored>> {
    let owner: BackupOwner = BackupOwner::read(client, cluster, namespace).await?;
    let is_owned = |path: BackupPath| path.name.is_some_and(|name| owner.schedule_of(&name).is_some());
    let backup: Option<Backup> = binding::get(&Api::namespaced(client.clone(), namespace), name).await?;
    Ok(backup
        .map(|own| own.spec)
        .filter(|own| !own.damaged && own.handle.parse().is_ok_and(is_owned))
        .map(|own| Stored {
            claim: own.claim.unwrap_or_default(),
            handle: own.handle,
            size_bytes: own.size_bytes,
            volume_mode: own.volume_mode,
        }))
}

/// Looks up a ready VolumeSnapshot. Another branch's import is ignored, because importing it again would outlive the
/// grant.
pub(super) async fn snapshot(client: &Client, namespace: &str, name: &str) -> Result<Option<Stored>> {
    let snapshot: Option<DynamicObject> = binding::get(&binding::snapshots(client, namespace), name).await?;
    let Some(snapshot) = snapshot.filter(|own| own.data["status"]["readyToUse"] == true) else {
        return Ok(None);
    };
    let content: Option<DynamicObject> = binding::content_of(client, &snapshot).await?;
    let Some(content) = content.filter(|own| !own.labels().contains_key(LABEL)) else {
        return Ok(None);
    };
    let text = |value: &Value| value.as_str().map(str::to_owned);
    Ok(text(&content.data["status"]["snapshotHandle"])
        .zip(content.data["status"]["restoreSize"].as_i64())
        .map(|(handle, size_bytes)| Stored {
            claim: text(&snapshot.data["spec"]["source"]["persistentVolumeClaimName"])
                .or_else(|| content.annotations().get(binding::SOURCE_CLAIM).cloned())
                .unwrap_or_default(),
            handle,
            size_bytes,
            volume_mode: text(&content.data["spec"]["sourceVolumeMode"]),
        }))
}
