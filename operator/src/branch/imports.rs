//! The temporary VolumeSnapshots through which the ordinary provisioner creates a branch's volumes.

use anyhow::Result;
use cairn_api::claims::BRANCH_PREFIX;
use cairn_backup::claims::{OF_NAMESPACE, SAME_VOLUME_MODE};
use kube::api::{Api, DeleteParams, DynamicObject, Patch, PatchParams};
use kube::{Client, Resource as _, ResourceExt as _};
use serde_json::{Value, json};

use crate::backup_owner::ScheduledName;
use crate::binding::{self, SNAPSHOT_GROUP};
use crate::claims::{DRIVER, create};
use crate::crds::{BranchedVolume, VolumeBranch};

/// The label of an import's VolumeSnapshotContent. Its value is the uid of the branch.
pub(super) const LABEL: &str = "cairn.storage/branch";
/// The annotation of an import's VolumeSnapshotContent that names the source PVC, which a grant has to cover.
pub(super) const SOURCE: &str = "cairn.storage/branch-source";

/// The name of the engines' snapshots that a branch takes.
pub(super) fn snapshot_name(branch: &VolumeBranch) -> String {
    format!("{BRANCH_PREFIX}{}", branch.uid().unwrap_or_default())
}

pub(super) fn import_name(branch: &VolumeBranch, index: usize) -> String {
    format!("{}-{index}", snapshot_name(branch))
}

/// The volume's name, if `handle` refers to a snapshot that this branch takes itself.
pub(super) fn own_volume<'a>(branch: &VolumeBranch, handle: &'a str) -> Option<&'a str> {
    handle.strip_suffix(&snapshot_name(branch))?.strip_suffix('@')
}

pub(super) struct Imports {
    pub(super) snapshots: Api<DynamicObject>,
    pub(super) contents: Api<DynamicObject>,
}

impl Imports {
    pub(super) fn new(client: &Client, namespace: &str) -> Self {
        Self {
            snapshots: binding::snapshots(client, namespace),
            contents: binding::contents(client),
        }
    }

    /// Imports a snapshot or backup, and returns the `dataSource` for a PVC. Deleting an import never deletes the data.
    pub(super) async fn create(
        &self,
        branch: &VolumeBranch,
        name: &str,
        volume: &BranchedVolume,
        volume_mode: &Value,
    ) -> Result<Value> {
        let version = format!("{SNAPSHOT_GROUP}/v1");
        let snapshot = json!({
            "apiVersion": version, "kind": "VolumeSnapshot",
            "metadata": {"name": name, "ownerReferences": [branch.owner_ref(&())]},
            "spec": {"source": {"volumeSnapshotContentName": name}},
        });
        // The mode may come from a `Backup`, which a tenant can write. A node must not mount what a tenant wrote to a raw volume.
        let condition: &str = branch.spec.backup.as_ref().map_or("", |_| SAME_VOLUME_MODE);
        let mut handle = format!("{}{condition}", volume.handle);
        if ScheduledName::parse(&volume.handle).is_some_and(|name| name.is_weak()) && branch.spec.backup.is_some() {
            handle.extend([OF_NAMESPACE, &branch.spec.from]);
        }
        let content = json!({
            "apiVersion": version, "kind": "VolumeSnapshotContent",
            "metadata": {"name": name, "labels": {LABEL: branch.uid()}, "annotations": {SOURCE: volume.source}},
            "spec": {
                "driver": DRIVER, "source": {"snapshotHandle": handle}, "sourceVolumeMode": volume_mode,
                "deletionPolicy": "Retain",
                "volumeSnapshotRef": {"name": name, "namespace": branch.namespace()},
            },
        });
        create(&self.contents, content).await?;
        create(&self.snapshots, snapshot).await?;
        Ok(json!({"apiGroup": SNAPSHOT_GROUP, "kind": "VolumeSnapshot", "name": name}))
    }

    /// Deletes an import. The content's finalizers are removed, because a pending PVC would otherwise keep it, and the
    /// provisioner would go on using it.
    pub(super) async fn delete(&self, name: &str) -> kube::Result<()> {
        let unfinalized: Patch<Value> = Patch::Merge(json!({"metadata": {"finalizers": null}}));
        [
            self.snapshots.delete(name, &DeleteParams::default()).await.map(drop),
            self.contents.delete(name, &DeleteParams::default()).await.map(drop),
            self.contents
                .patch(name, &PatchParams::default(), &unfinalized)
                .await
                .map(drop),
        ]
        .into_iter()
        .filter(|result| !matches!(result, Err(kube::Error::Api(status)) if status.code == 404))
        .collect()
    }
}
