//! Gives standby volumes their PVCs, so that a workload which is deployed before a failover does not get empty ones.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use cairn_api::control::Volume;
use cairn_api::notes::{CLAIM, CLAIM_MANIFEST, copy_name};
use cairn_backup::Cluster;
use cairn_backup::replication::Round;
use k8s_openapi::api::core::v1::{Namespace, PersistentVolume, PersistentVolumeClaim};
use kube::api::{Api, Patch, PatchParams};
use kube::{Client, ResourceExt as _};
use serde_json::{Value, json};

use crate::backups::pod::{Pod, blocking};
use crate::binding;
use crate::claims::{Claim, create, find, recreate};
use crate::engines::thousandths;
use crate::objects::text;

/// The volumes of a replication round (sync cycle) that are bound to no PVC in the namespace.
async fn unbound(pod: &Pod, bound: &[Claim], round: &Round) -> Result<BTreeMap<String, Volume>> {
    let mut volumes: BTreeMap<String, Volume> = BTreeMap::new();
    for (name, member) in &round.members {
        if CLAIM_MANIFEST.is_set(&member.shape.notes) && bound.iter().all(|claim| claim.volume != *name) {
            let (cluster, wanted): (Cluster, String) = (pod.cluster().await?, name.clone());
            volumes.insert(name.clone(), blocking(move |_| cluster.volume(&wanted)).await?);
        }
    }
    Ok(volumes)
}

/// Fails if a volume's last PVC was in an earlier namespace of the same name. The two clusters share only the name, so
/// the recorded uid is the only sign that the name has passed to another team.
fn check_owner<'a>(mut volumes: impl Iterator<Item = &'a Volume>, uid: &str) -> Result<()> {
    let is_foreign = |volume: &&Volume| {
        let note: Value = serde_json::from_str(&volume.claim_manifest).unwrap_or_default();
        note["namespaceUid"].as_str().is_some_and(|own| own != uid)
    };
    volumes.find(is_foreign).map_or(Ok(()), |volume| {
        anyhow::bail!(
            "the copy is not this namespace's, since volume {} belongs to an earlier namespace of this name: if that was the same team's, an \
             administrator can bind a new PVC to its PersistentVolume",
            volume.name
        )
    })
}

async fn uid_of(pod: &Pod, namespace: &str) -> Result<String> {
    let object: Namespace = Api::all(pod.client.clone()).get(namespace).await?;
    Ok(object.uid().unwrap_or_default())
}

/// Refuses to run or change a copy that an earlier namespace of this name has left.
pub(super) async fn check_members(pod: &Pod, namespace: &str, copy: String) -> Result<()> {
    let cluster: Cluster = pod.cluster().await?;
    let members: Vec<Volume> = blocking(move |_| {
        let mut members: Vec<Volume> = Vec::new();
        let is_member = |volume: &&Volume| copy_name(&volume.labels) == Some(&copy);
        cluster.each_volume(|volume| members.extend(Some(volume).filter(is_member).cloned()))?;
        Ok(members)
    })
    .await?;
    check_owner(members.iter(), &uid_of(pod, namespace).await?)
}

/// Updates a standby's PVC to the size of its expanded volume. The capacity is set before the request, so that no
/// resizer acts. The PersistentVolume is updated last, because its size marks the update as complete.
async fn follow_size(client: &Client, namespace: &str, claim: &Claim, note: &str, size_bytes: u64) -> Result<()> {
    let shown: &str = text(&claim.objects[1]["spec"]["capacity"]["storage"]);
    if thousandths(shown).is_none_or(|shown| shown / 1000 >= size_bytes) {
        return Ok(());
    }
    let [volume, wanted]: [Value; 2] = cairn_backup::claims::objects(
        &serde_json::from_str(note)?,
        (namespace, &claim.name),
        &claim.volume,
        size_bytes,
    );
    let (capacity, params): (Value, PatchParams) =
        (json!({"capacity": volume["spec"]["capacity"]}), PatchParams::default());
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), namespace);
    let patched: PersistentVolumeClaim = claims
        .patch_status(&claim.name, &params, &Patch::Merge(json!({"status": capacity})))
        .await?;
    let request = json!({"spec": {"resources": wanted["spec"]["resources"]}});
    match claims.patch(&claim.name, &params, &Patch::Merge(request)).await {
        // The PVC's class or a ResourceQuota forbids the larger request. The reported capacity is still correct.
        Err(kube::Error::Api(status)) if [403, 422].contains(&status.code) => {}
        requested => drop(requested?),
    }
    if let Some(bound) = binding::volume_of(client, &patched).await? {
        Api::<PersistentVolume>::all(client.clone())
            .patch(&bound.name_any(), &params, &Patch::Merge(json!({"spec": capacity})))
            .await?;
    }
    Ok(())
}

/// Creates the missing PVCs of a round's volumes. A PVC that was once bound here and then deleted is not recreated.
pub(super) async fn provide(pod: &Pod, namespace: &str, round: &Round, is_standby: bool) -> Result<()> {
    let bound: Vec<Claim> = find(&pod.client, namespace, &Default::default()).await?;
    for claim in bound.iter().filter(|_| is_standby) {
        if let Some(member) = round.members.get(&claim.volume)
            && let Some(note) = CLAIM_MANIFEST.text(&member.shape.notes)
        {
            follow_size(&pod.client, namespace, claim, note, member.id()?.size_bytes).await?;
        }
    }
    let unbound: BTreeMap<String, Volume> = unbound(pod, &bound, round).await?;
    if !unbound.is_empty() {
        check_owner(unbound.values(), &uid_of(pod, namespace).await?)?;
    }
    let mut problems: Vec<String> = Vec::new();
    for (volume, member) in &round.members {
        let Some(local) = unbound.get(volume) else { continue };
        let name: Option<&str> = CLAIM
            .text(&member.shape.notes)
            .and_then(|claim| claim.strip_prefix(namespace)?.strip_prefix('/'));
        let Some((name, note)) = name.zip(CLAIM_MANIFEST.text(&member.shape.notes)) else {
            continue;
        };
        if CLAIM.is_set(&local.labels) {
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
    use axum::Router;
    use axum::http::Uri;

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

    #[tokio::test]
    async fn a_standbys_pvc_and_persistent_volume_get_the_size_of_a_larger_round() {
        let (tell, told) = std::sync::mpsc::channel();
        let server = Router::new().fallback(async move |uri: Uri, body: String| {
            tell.send(body).unwrap();
            crate::fakes::bound_claim("shop", "data", "v")[usize::from(uri.path().ends_with("/v"))].to_string()
        });
        let client = crate::fakes::client_of(server);
        let claim = Claim {
            name: "data".to_owned(),
            objects: json!([{}, {"spec": {"capacity": {"storage": "1Mi"}}}]),
            ..Claim::default()
        };
        for (size_bytes, patches) in [(1 << 20, 0), (2 << 20, 3)] {
            follow_size(&client, "shop", &claim, "{}", size_bytes).await.unwrap();
            assert_eq!(told.try_iter().filter(|body| body.contains("2048Ki")).count(), patches);
        }
    }
}
