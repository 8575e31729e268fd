//! Follows references from a tenant's objects to the cluster-scoped ones that they are bound to.
//!
//! A tenant may be able to write every field in its namespace, also of a status. So a reference is only a hint where to look. It counts
//! if the cluster-scoped object, which no tenant can write, refers back by uid.

use std::fmt::Debug;

use cairn_api::labels::DRIVER;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec};
use kube::api::{Api, ApiResource, DynamicObject, GroupVersionKind};
use kube::{Client, ResourceExt as _};
use serde::de::DeserializeOwned;
use serde_json::Value;

pub(crate) const SNAPSHOT_GROUP: &str = "snapshot.storage.k8s.io";
/// The annotation that names the source PVC of a snapshot that the operator has imported, whose spec names none.
pub(crate) const SOURCE_CLAIM: &str = "cairn.storage/source-claim";
/// The longest name of an object, in bytes.
const NAME_BYTES_MAX: usize = 253;

/// Reads an object by a name that a tenant has written. The client puts the name into the URL unescaped, so an invalid
/// name could change the request or make it fail forever. Such a name counts as not found.
pub(crate) async fn get<K: Clone + Debug + DeserializeOwned>(api: &Api<K>, name: &str) -> kube::Result<Option<K>> {
    if is_name(name) {
        api.get_opt(name).await
    } else {
        Ok(None)
    }
}

/// Whether the text is safe as one segment of a URL's path. The name of every object that is looked up here is.
pub(crate) fn is_name(text: &str) -> bool {
    text.len() <= NAME_BYTES_MAX
        && text.starts_with(char::is_alphanumeric)
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-._:".contains(&byte))
}

/// The PersistentVolume of a PVC, if it is Cairn's and is bound to that PVC.
pub(crate) async fn volume_of(
    client: &Client,
    claim: &PersistentVolumeClaim,
) -> kube::Result<Option<PersistentVolume>> {
    let name: Option<&str> = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref());
    let volume: Option<PersistentVolume> = get(&Api::all(client.clone()), name.unwrap_or_default()).await?;
    let is_bound = |spec: &PersistentVolumeSpec| {
        spec.csi.as_ref().is_some_and(|source| source.driver == DRIVER)
            && spec.claim_ref.as_ref().is_some_and(|bound| bound.uid == claim.uid())
    };
    Ok(volume.filter(|volume| volume.spec.as_ref().is_some_and(is_bound)))
}

/// Like [`volume_of`], but takes the PVC's name and returns only the spec.
pub(crate) async fn volume_of_claim(
    client: &Client,
    namespace: &str,
    claim: &str,
) -> kube::Result<Option<PersistentVolumeSpec>> {
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), namespace);
    let Some(claim) = get(&claims, claim).await? else {
        return Ok(None);
    };
    Ok(volume_of(client, &claim).await?.and_then(|volume| volume.spec))
}

pub(crate) fn snapshot_kind(kind: &str) -> ApiResource {
    ApiResource::from_gvk(&GroupVersionKind::gvk(SNAPSHOT_GROUP, "v1", kind))
}

pub(crate) fn snapshots(client: &Client, namespace: &str) -> Api<DynamicObject> {
    Api::namespaced_with(client.clone(), namespace, &snapshot_kind("VolumeSnapshot"))
}

pub(crate) fn contents(client: &Client) -> Api<DynamicObject> {
    Api::all_with(client.clone(), &snapshot_kind("VolumeSnapshotContent"))
}

pub(crate) fn snapshot_classes(client: &Client) -> Api<DynamicObject> {
    Api::all_with(client.clone(), &snapshot_kind("VolumeSnapshotClass"))
}

/// The VolumeSnapshotContent of a VolumeSnapshot, if it is Cairn's and is bound to that VolumeSnapshot.
pub(crate) async fn content_of(client: &Client, snapshot: &DynamicObject) -> kube::Result<Option<DynamicObject>> {
    let name: Option<&str> = snapshot.data["status"]["boundVolumeSnapshotContentName"].as_str();
    let content: Option<DynamicObject> = get(&contents(client), name.unwrap_or_default()).await?;
    Ok(content.filter(|content| {
        let spec: &Value = &content.data["spec"];
        spec["driver"] == DRIVER && spec["volumeSnapshotRef"]["uid"].as_str() == snapshot.metadata.uid.as_deref()
    }))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::fakes::{self, bound_claim, bound_snapshot};

    #[tokio::test]
    async fn a_pvc_has_only_the_volume_that_refers_back_to_it() {
        let mut objects: Vec<Value> = bound_claim("shop", "data", "orders").into();
        for (name, volume) in [("stolen", "orders"), ("spaced", "a b"), ("query", "?watch=true")] {
            objects.push(fakes::claim("ci", name, volume));
        }
        let client: Client = fakes::client(objects);
        assert!(volume_of_claim(&client, "shop", "data").await.unwrap().is_some());
        for name in ["stolen", "spaced", "query", "absent", "a b", ""] {
            assert_eq!(volume_of_claim(&client, "ci", name).await.unwrap(), None, "{name}");
        }
    }

    #[tokio::test]
    async fn a_volume_snapshot_has_only_the_content_that_refers_back_to_it() {
        let [snapshot, content]: [Value; 2] = bound_snapshot("shop", "monday", "data", "orders@monday");
        let mut stolen: Value = snapshot.clone();
        stolen["metadata"] = json!({"namespace": "ci", "name": "monday", "uid": "another"});
        let client: Client = fakes::client(vec![content]);
        for (object, is_bound) in [(snapshot, true), (stolen, false)] {
            let object: DynamicObject = serde_json::from_value(object).unwrap();
            assert_eq!(content_of(&client, &object).await.unwrap().is_some(), is_bound);
        }
    }
}
