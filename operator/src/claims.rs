//! Finds the PVCs that a selector matches, and the PVC and PV manifests from which another cluster can recreate them.

use std::fmt::Debug;

use anyhow::Result;
use cairn_api::claims::{MIGRATION_PREFIX, is_carried_over};
pub(crate) use cairn_api::labels::DRIVER;
use cairn_api::labels::SLEEP_CHANGED;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::jiff::Timestamp;
use kube::api::{Api, ListParams, PostParams};
use kube::core::Selector;
use kube::{Client, ResourceExt as _};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::objects::{MANAGER, Objects, name};
use crate::{binding, field_managers};

#[derive(Clone, Default)]
pub(crate) struct Claim {
    pub(crate) name: String,
    pub(crate) volume: String,
    /// When the PVC got its volume, or when that volume last fell asleep or woke.
    pub(crate) since: Timestamp,
    /// The PVC's and PersistentVolume's manifests, as stored with a backup ([`cairn_api::notes::OBJECTS`]).
    pub(crate) objects: Value,
    /// Whether a pod owns the PVC, or the PVC is being deleted.
    pub(crate) is_temporary: bool,
    pub(crate) attributes_class: Option<String>,
    pub(crate) is_asleep: bool,
    /// Whether the volume was provisioned for this PVC without a data source.
    pub(crate) began_empty: bool,
}

pub(crate) async fn find(client: &Client, namespace: &str, selector: &LabelSelector) -> Result<Vec<Claim>> {
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), namespace);
    let selected: ListParams = ListParams::default().labels_from(&Selector::try_from(selector.clone())?);
    let mut found: Vec<Claim> = Vec::new();
    for claim in claims.list(&selected).await? {
        let volume: Option<PersistentVolume> = binding::volume_of(client, &claim).await?;
        found.extend(volume.and_then(|volume| describe(&claim, &volume)));
    }
    Ok(found)
}

/// Whether a PVC that this pod owns is its generic ephemeral volume, which Kubernetes names `POD-VOLUME`. A pod also comes to own the
/// PVCs that its StatefulSet deletes on a scale-down, and those hold a database.
pub(crate) fn is_ephemeral_of(claim: &str, pod: &str) -> bool {
    claim.strip_prefix(pod).is_some_and(|rest| rest.starts_with('-'))
}

/// Creates an object. It is no error if one of that name exists.
pub(crate) async fn create<K: Clone + Debug + Serialize + DeserializeOwned>(api: &Api<K>, object: Value) -> Result<()> {
    let params = PostParams {
        dry_run: false,
        field_manager: Some(MANAGER.to_owned()),
    };
    match api.create(&params, &serde_json::from_value(object)?).await {
        Err(kube::Error::Api(status)) if status.reason == "AlreadyExists" => Ok(()),
        Err(kube::Error::Api(status)) => anyhow::bail!("{}", status.message),
        created => Ok(created.map(drop)?),
    }
}

/// Creates a PVC in such a way that a deployment tool can apply it later.
pub(crate) async fn recreate(client: &Client, namespace: &str, claim: Value) -> Result<()> {
    let own: String = name(&claim).to_owned();
    create(
        &Api::<PersistentVolumeClaim>::namespaced(client.clone(), namespace),
        claim,
    )
    .await?;
    Ok(field_managers::release(&Objects::claims(client, namespace), &own).await?)
}

/// When the PVC's volume last fell asleep or woke; the Unix epoch if never.
fn sleep_changed(claim: &PersistentVolumeClaim) -> Timestamp {
    claim
        .annotations()
        .get(SLEEP_CHANGED)
        .and_then(|text| text.parse().ok())
        .unwrap_or_default()
}

/// Describes a PVC without the ids and data sources that are valid only in this cluster. The node affinity and the
/// attributes class are included so that a restore can warn about them.
fn describe(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Option<Claim> {
    let spec = volume.spec.as_ref()?;
    // A migration's partly copied PVC would count as the latest backup of the PVC that takes its volume over.
    if claim.name_any().starts_with(MIGRATION_PREFIX) {
        return None;
    }
    let source = spec.csi.as_ref()?;
    let class: &str = spec.storage_class_name.as_deref().unwrap_or_default();
    let mut annotations = claim.annotations().clone();
    annotations.retain(|key, _| is_carried_over(key));
    let objects = json!([
        {
            "apiVersion": "v1",
            "kind": "PersistentVolumeClaim",
            "metadata": {"name": claim.name_any(), "namespace": claim.namespace(), "labels": claim.labels(), "annotations": annotations},
            "spec": {"storageClassName": class, "accessModes": spec.access_modes, "volumeMode": spec.volume_mode, "resources": {"requests": spec.capacity}},
        },
        {
            "apiVersion": "v1",
            "kind": "PersistentVolume",
            "metadata": {"annotations": {"pv.kubernetes.io/provisioned-by": DRIVER}},
            "spec": {
                "storageClassName": class,
                "accessModes": spec.access_modes,
                "volumeMode": spec.volume_mode,
                "capacity": spec.capacity,
                "mountOptions": spec.mount_options,
                "persistentVolumeReclaimPolicy": spec.persistent_volume_reclaim_policy,
                "claimRef": {"name": claim.name_any(), "namespace": claim.namespace()},
                "csi": source,
                "nodeAffinity": spec.node_affinity,
                "volumeAttributesClassName": spec.volume_attributes_class_name,
            },
        },
    ]);
    Some(Claim {
        name: claim.name_any(),
        volume: source.volume_handle.clone(),
        attributes_class: spec.volume_attributes_class_name.clone(),
        since: volume.creation_timestamp()?.0.max(sleep_changed(claim)),
        objects,
        began_empty: source.volume_handle == format!("pvc-{}", claim.uid().unwrap_or_default())
            && (claim.spec.iter()).all(|own| own.data_source.is_none() && own.data_source_ref.is_none()),
        is_asleep: claim.annotations().contains_key(cairn_api::labels::SLEEPING),
        is_temporary: claim.metadata.deletion_timestamp.is_some()
            || claim.owner_references().iter().any(|owner| owner.kind == "Pod"),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::from_value;

    use super::*;

    #[test]
    fn the_temporary_claim_of_a_migration_is_not_backed_up() {
        let volume: PersistentVolume = from_value(json!({
            "metadata": {"creationTimestamp": "2026-01-01T00:00:00Z"},
            "spec": {"claimRef": {"uid": "u"}, "csi": {"driver": DRIVER, "volumeHandle": "v"}},
        }))
        .unwrap();
        let claim = |name: &str| from_value(json!({"metadata": {"name": name, "uid": "u"}})).unwrap();
        assert!(describe(&claim("data"), &volume).is_some());
        assert!(describe(&claim("cairn-migrate-1234"), &volume).is_none());
    }
}
