//! Gives standby volumes their PVCs, so that a workload which is deployed before a failover does not get empty ones.

use anyhow::{Result, ensure};
use cairn_api::labels::CLAIM;
use cairn_backup::Cluster;
use cairn_backup::replication::{MANIFEST_NOTE, Round};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::api::Api;
use serde_json::{Value, json};

use crate::backups::pod::{Pod, blocking};
use crate::claims::{Claim, create, find, recreate};

/// A PVC that was bound here once, and that somebody has deleted, is not created again.
pub(super) async fn provide(pod: &Pod, namespace: &str, round: &Round, is_standby: bool) -> Result<()> {
    let bound: Vec<Claim> = find(&pod.client, namespace, &Default::default()).await?;
    let mut problems: Vec<String> = Vec::new();
    for (volume, member) in round
        .members
        .iter()
        .filter(|(volume, _)| bound.iter().all(|claim| claim.volume != **volume))
    {
        let name: Option<&str> = member
            .shape
            .notes
            .get(CLAIM)
            .and_then(|claim| claim.strip_prefix(namespace)?.strip_prefix('/'));
        let Some((name, note)) = name.zip(member.shape.notes.get(MANIFEST_NOTE)) else {
            continue;
        };
        let (cluster, wanted): (Cluster, String) = (pod.cluster().await?, volume.clone());
        if blocking(move |_| cluster.volume(&wanted))
            .await?
            .labels
            .contains_key(CLAIM)
        {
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
