//! Finds the volume, the snapshot and the pods that a `VolumeRevert` refers to. Only what is bound to objects of its
//! own namespace counts.

use std::collections::BTreeSet;

use cairn_client::Kind;
use kube::api::DynamicObject;
use kube::{Client, ResourceExt};
use serde_json::Value;

use crate::binding;
use crate::context::Error;
use crate::crds::VolumeRevert;
use crate::objects::{self, Objects, uses};
use crate::undo::request::refusal;
use crate::undo::{reverts, writers};

pub(super) fn claims(revert: &VolumeRevert) -> BTreeSet<&str> {
    let others = revert.spec.other_claims.iter();
    others.chain([&revert.spec.claim]).map(String::as_str).collect()
}

/// The name of the PVC's volume. The status can only confirm it, because a tenant may be able to write that.
pub(super) async fn volume(client: &Client, revert: &VolumeRevert) -> Result<String, Error> {
    let recorded: &str = revert.status.as_ref().map_or("", |status| &status.volume);
    let namespace: String = revert.namespace().unwrap_or_default();
    reverts::volume_of(client, &namespace, &revert.spec.claim, recorded).await
}

/// Refuses a revert that would leave some of a workload's PVCs unreverted, unless `allowDifferentInstants` is set.
pub(super) async fn require_complete(client: &Client, revert: &VolumeRevert) -> Result<(), Error> {
    if revert.spec.allow_different_instants {
        return Ok(());
    }
    writers::require_all(client, &revert.namespace().unwrap_or_default(), &claims(revert)).await
}

/// The name of a pod that uses one of the PVCs to revert. A pending one counts only if a volume `is_attached`, as for a
/// failing init container. Otherwise it may wait for this very revert.
pub(super) async fn user(client: &Client, revert: &VolumeRevert, is_attached: bool) -> Result<Option<String>, Error> {
    let named: BTreeSet<&str> = claims(revert);
    let pods: Vec<Value> = Objects::pods(client, &revert.namespace().unwrap_or_default())
        .list()
        .await?;
    let phases: &[&str] = if is_attached {
        &["Running", "Pending"]
    } else {
        &["Running"]
    };
    let is_user = |pod: &&Value| {
        phases.contains(&objects::text(&pod["status"]["phase"])) && named.iter().any(|claim| uses(pod, claim))
    };
    Ok(pods.iter().find(is_user).map(|pod| objects::name(pod).to_owned()))
}

/// The target of the revert: a time, or the name of a snapshot in Cairn.
pub(super) async fn moment(client: &Client, revert: &VolumeRevert, volume: &str) -> Result<String, Error> {
    match (&revert.spec.volume_snapshot, &revert.spec.time) {
        (Some(name), _) => snapshot(client, &revert.namespace().unwrap_or_default(), name, volume).await,
        (None, Some(time)) => Ok(time.0.to_string()),
        (None, None) => Ok(revert.spec.snapshot.clone().unwrap_or_default()),
    }
}

/// Cairn's name of a VolumeSnapshot of this volume.
async fn snapshot(client: &Client, namespace: &str, name: &str, volume: &str) -> Result<String, Error> {
    let unknown = || {
        let what = format!("there is no VolumeSnapshot '{name}' of this PVC that is ready and is not a backup");
        refusal(Kind::NotFound, what, "")
    };
    let snapshot: DynamicObject = binding::get(&binding::snapshots(client, namespace), name)
        .await?
        .ok_or_else(unknown)?;
    let content: DynamicObject = binding::content_of(client, &snapshot).await?.ok_or_else(unknown)?;
    let handle: Option<&str> = content.data["status"]["snapshotHandle"].as_str();
    handle
        .and_then(|handle| Some(handle.strip_prefix(volume)?.strip_prefix('@')?.to_owned()))
        .ok_or_else(unknown)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::fakes::{self, bound_claim, resource};

    #[tokio::test]
    async fn a_status_cannot_name_another_volume_than_that_of_the_pvc() {
        let client: Client = fakes::client(
            [
                bound_claim("ci", "own", "builds"),
                bound_claim("shop", "data", "orders"),
            ]
            .concat(),
        );
        for (recorded, found) in [("", Some("builds")), ("builds", Some("builds")), ("orders", None)] {
            let mut revert: Value = resource("VolumeRevert", "ci", "undo", &json!({"claim": "own"}));
            revert["status"] = json!({"volume": recorded, "snapshot": "monday"});
            let revert: VolumeRevert = serde_json::from_value(revert).unwrap();
            assert_eq!(volume(&client, &revert).await.ok().as_deref(), found);
        }
    }
}
