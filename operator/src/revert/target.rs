//! Finds the volume and the snapshot that a `VolumeRevert` means. Only what is bound to objects of its own namespace counts.

use cairn_api::labels::DRIVER;
use cairn_client::{Failure, Kind};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::api::{Api, ApiResource, DynamicObject, GroupVersionKind};
use kube::{Client, ResourceExt};

use crate::context::Error;
use crate::crds::VolumeRevert;

fn missing(what: String) -> Error {
    Failure::new(Kind::NotFound, what, "").into()
}

pub(super) async fn volume(client: &Client, revert: &VolumeRevert) -> Result<String, Error> {
    let unbound = || {
        missing(format!(
            "there is no PVC '{}' that is bound to a Cairn volume",
            revert.spec.claim
        ))
    };
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), &revert.namespace().unwrap_or_default());
    let claim: PersistentVolumeClaim = claims.get_opt(&revert.spec.claim).await?.ok_or_else(unbound)?;
    let name: &str = claim
        .spec
        .as_ref()
        .and_then(|spec| spec.volume_name.as_deref())
        .ok_or_else(unbound)?;
    let volume: Option<PersistentVolume> = Api::all(client.clone()).get_opt(name).await?;
    let spec = volume
        .and_then(|volume| volume.spec)
        .filter(|spec| spec.claim_ref.as_ref().is_some_and(|bound| bound.uid == claim.uid()))
        .ok_or_else(unbound)?;
    let source = spec.csi.filter(|source| source.driver == DRIVER).ok_or_else(unbound)?;
    if source.read_only == Some(true) || spec.access_modes.iter().flatten().all(|mode| mode == "ReadOnlyMany") {
        return Err(missing(format!("PVC '{}' is read-only", revert.spec.claim)));
    }
    Ok(source.volume_handle)
}

/// Cairn's name of a VolumeSnapshot of this volume.
pub(super) async fn snapshot(client: &Client, namespace: &str, name: &str, volume: &str) -> Result<String, Error> {
    let unknown = || {
        missing(format!(
            "there is no VolumeSnapshot '{name}' of this PVC that is ready and is not a backup"
        ))
    };
    let [snapshots, contents]: [ApiResource; 2] = ["VolumeSnapshot", "VolumeSnapshotContent"]
        .map(|kind| ApiResource::from_gvk(&GroupVersionKind::gvk("snapshot.storage.k8s.io", "v1", kind)));
    let snapshot: DynamicObject = Api::namespaced_with(client.clone(), namespace, &snapshots)
        .get_opt(name)
        .await?
        .ok_or_else(unknown)?;
    let content: &str = snapshot.data["status"]["boundVolumeSnapshotContentName"]
        .as_str()
        .ok_or_else(unknown)?;
    let content: DynamicObject = Api::all_with(client.clone(), &contents)
        .get_opt(content)
        .await?
        .ok_or_else(unknown)?;
    let handle: Option<&str> = content.data["status"]["snapshotHandle"].as_str();
    handle
        .and_then(|handle| Some(handle.strip_prefix(volume)?.strip_prefix('@')?.to_owned()))
        .ok_or_else(unknown)
}
