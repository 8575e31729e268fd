//! Gives standby volumes their PVCs, so that a workload which is deployed before a failover does not get empty ones.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use cairn_api::control::Volume;
use cairn_api::labels::CLAIM;
use cairn_backup::Cluster;
use cairn_backup::replication::{MANIFEST_NOTE, Round};
use k8s_openapi::api::core::v1::{Namespace, PersistentVolume, PersistentVolumeClaim};
use kube::ResourceExt as _;
use kube::api::Api;
use serde_json::{Value, json};

use crate::backups::pod::{Pod, blocking};
use crate::claims::{Claim, create, find, recreate};

/// The volumes of a round that no PVC of the namespace has.
async fn unbound(pod: &Pod, namespace: &str, round: &Round) -> Result<BTreeMap<String, Volume>> {
    let bound: Vec<Claim> = find(&pod.client, namespace, &Default::default()).await?;
    let mut volumes: BTreeMap<String, Volume> = BTreeMap::new();
    for (name, member) in &round.members {
        if member.shape.notes.contains_key(MANIFEST_NOTE) && bound.iter().all(|claim| claim.volume != *name) {
            let (cluster, wanted): (Cluster, String) = (pod.cluster().await?, name.clone());
            volumes.insert(name.clone(), blocking(move |_| cluster.volume(&wanted)).await?);
        }
    }
    Ok(volumes)
}

/// Two clusters share only a namespace's name. But a volume that had a PVC here shows whether the name has changed hands since.
fn check_owner<'a>(mut volumes: impl Iterator<Item = &'a Volume>, uid: &str) -> Result<()> {
    let is_foreign = |volume: &&Volume| {
        let note: Value = serde_json::from_str(&volume.claim_manifest).unwrap_or_default();
        note["namespaceUid"].as_str().is_some_and(|own| own != uid)
    };
    volumes.find(is_foreign).map_or(Ok(()), |volume| {
        anyhow::bail!(
            "no PVC is created, since volume {} belongs to an earlier namespace of this name: if that was the same team's, an \
             administrator can bind a new PVC to its PersistentVolume",
            volume.name
        )
    })
}

/// A PVC that was bound here once, and that somebody has deleted, is not created again.
pub(super) async fn provide(pod: &Pod, namespace: &str, round: &Round, is_standby: bool) -> Result<()> {
    let unbound: BTreeMap<String, Volume> = unbound(pod, namespace, round).await?;
    if !unbound.is_empty() {
        let object: Namespace = Api::all(pod.client.clone()).get(namespace).await?;
        check_owner(unbound.values(), &object.uid().unwrap_or_default())?;
    }
    let mut problems: Vec<String> = Vec::new();
    for (volume, member) in &round.members {
        let Some(local) = unbound.get(volume) else { continue };
        let name: Option<&str> = member
            .shape
            .notes
            .get(CLAIM)
            .and_then(|claim| claim.strip_prefix(namespace)?.strip_prefix('/'));
        let Some((name, note)) = name.zip(member.shape.notes.get(MANIFEST_NOTE)) else {
            continue;
        };
        if local.labels.contains_key(CLAIM) {
            problems.extend(is_standby.then(|| format!("PVC {name} was deleted here: bind a new one to PersistentVolume {volume}, and make sure that its reclaim policy is Retain")));
            continue;
        }
        let [mut object, claim]: [Value; 2] = cairn_backup::claims::objects(
            &serde_json::from_str(note)?,
            (namespace, name),
            volume,
            member.id()?.size_bytes,
        );
        object["spec"]["nodeAffinity"] = Value::Null;
        // Otherwise a PVC that is deleted on the standby would delete the volume at its promotion.
        object["spec"]["persistentVolumeReclaimPolicy"] = json!("Retain");
        let claims: Api<PersistentVolumeClaim> = Api::namespaced(pod.client.clone(), namespace);
        create(&Api::<PersistentVolume>::all(pod.client.clone()), object).await?;
        recreate(&pod.client, namespace, claim).await?;
        if claims
            .get(name)
            .await?
            .spec
            .and_then(|spec| spec.volume_name)
            .is_some_and(|own| own != *volume)
        {
            problems.push(format!(
                "PVC {name} has another volume than the copy's: delete that PVC"
            ));
        }
    }
    ensure!(problems.is_empty(), problems.join("; "));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_namespace_gets_no_pvc_of_a_copy_that_its_predecessor_had() {
        let volumes: [Volume; 3] = ["", "{}", r#"{"namespaceUid": "old"}"#].map(|note| Volume {
            claim_manifest: note.to_owned(),
            ..Volume::default()
        });
        assert!(check_owner(volumes.iter(), "old").is_ok());
        assert!(check_owner(volumes[..2].iter(), "new").is_ok());
        assert!(check_owner(volumes.iter(), "new").is_err());
    }
}
