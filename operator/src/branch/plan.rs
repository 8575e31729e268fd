//! Decides which PVCs a branch creates, and from what. Only what is bound to objects of the source namespace counts.

use anyhow::Result;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::api::storage::v1::StorageClass;
use kube::api::{Api, ListParams, PostParams};
use kube::{Client, ResourceExt as _};
use serde_json::{Map, Value, json};

use super::grant::{Granted, refuse};
use super::imports::{Imports, snapshot_name};
use crate::claims::{Claim, DRIVER, find};
use crate::crds::{Backup, BranchedVolume, VolumeBranch, VolumeBranchSpec, VolumeBranchStatus};

/// A VolumeSnapshot or a Backup.
struct Stored {
    claim: String,
    handle: String,
    size_bytes: i64,
    volume_mode: Option<String>,
}

pub(super) async fn make(
    client: &Client,
    branch: &VolumeBranch,
    granted: &Granted,
    status: &mut VolumeBranchStatus,
) -> Result<()> {
    let spec: &VolumeBranchSpec = &branch.spec;
    let mut sources: Vec<Claim> = find(client, &spec.from, &Default::default()).await?;
    sources.retain(|claim| granted.covers(&claim.name));
    for claim in &mut sources {
        claim.objects[0]["spec"]["volumeAttributesClassName"] = json!(claim.attributes_class);
    }
    let volumes: Vec<BranchedVolume> = if let Some(name) = spec.volume_snapshot.as_ref().or(spec.backup.as_ref()) {
        let Some(stored) = stored(client, spec, name)
            .await?
            .filter(|stored| granted.covers(&stored.claim))
        else {
            return refuse(format!(
                "namespace {} has no '{name}' that is granted and ready to use",
                spec.from
            ));
        };
        vec![restored(branch, stored, &sources)?]
    } else {
        sources.retain(|claim| {
            spec.claims
                .as_ref()
                .map_or(!claim.is_temporary, |names| names.contains(&claim.name))
        });
        let is_left_out = |name: &String| sources.iter().all(|claim| claim.name != *name);
        if let Some(name) = spec.claims.iter().flatten().find(|name| is_left_out(name)) {
            return refuse(format!(
                "namespace {} has no granted PVC '{name}' with a Cairn volume",
                spec.from
            ));
        }
        if !(1..=64).contains(&sources.len()) {
            return refuse(format!(
                "namespace {} has {} granted PVCs with a Cairn volume: name 1 to 64",
                spec.from,
                sources.len()
            ));
        }
        if spec.claims.is_none() {
            let all = Api::<PersistentVolumeClaim>::namespaced(client.clone(), &spec.from)
                .list(&ListParams::default())
                .await?;
            status.skipped = all
                .iter()
                .map(|claim| claim.name_any())
                .filter(|name| granted.covers(name) && is_left_out(name))
                .collect();
        }
        sources
            .iter()
            .map(|claim| {
                entry(
                    branch,
                    &claim.name,
                    format!("{}@{}", claim.volume, snapshot_name(branch)),
                    claim.objects[0].clone(),
                )
            })
            .collect()
    };
    check(client, branch, &volumes).await?;
    status.volumes = volumes;
    Ok(())
}

async fn check(client: &Client, branch: &VolumeBranch, volumes: &[BranchedVolume]) -> Result<()> {
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), &branch.namespace().unwrap_or_default());
    for volume in volumes {
        let claim: PersistentVolumeClaim = serde_json::from_str(&volume.manifest)?;
        let class: &str = claim
            .spec
            .as_ref()
            .and_then(|spec| spec.storage_class_name.as_deref())
            .unwrap_or_default();
        if class.is_empty()
            || Api::<StorageClass>::all(client.clone())
                .get_opt(class)
                .await?
                .is_none_or(|class| class.provisioner != DRIVER)
        {
            return refuse(format!(
                "'{class}' is no StorageClass of Cairn: set storageClassName (--class) for PVC {}",
                volume.claim
            ));
        }
        match claims
            .create(
                &PostParams {
                    dry_run: true,
                    field_manager: None,
                },
                &claim,
            )
            .await
        {
            Err(kube::Error::Api(status)) if [403, 409, 422].contains(&status.code) => {
                return refuse(format!("nothing was created: {}", status.message));
            }
            tried => tried?,
        };
    }
    Ok(())
}

async fn stored(client: &Client, spec: &VolumeBranchSpec, name: &str) -> Result<Option<Stored>> {
    if spec.backup.is_some() {
        let backup: Option<Backup> = Api::namespaced(client.clone(), &spec.from).get_opt(name).await?;
        return Ok(backup.map(|own| own.spec).filter(|own| !own.damaged).map(|own| Stored {
            claim: own.claim.unwrap_or_default(),
            handle: own.handle,
            size_bytes: own.size_bytes,
            volume_mode: None,
        }));
    }
    let Imports { snapshots, contents } = Imports::new(client, &spec.from);
    let text = |value: &Value| value.as_str().map(str::to_owned);
    let Some(snapshot) = snapshots
        .get_opt(name)
        .await?
        .filter(|own| own.data["status"]["readyToUse"] == true)
    else {
        return Ok(None);
    };
    let content: Value = contents
        .get(&text(&snapshot.data["status"]["boundVolumeSnapshotContentName"]).unwrap_or_default())
        .await?
        .data;
    let is_bound: bool =
        content["spec"]["driver"] == DRIVER && text(&content["spec"]["volumeSnapshotRef"]["uid"]) == snapshot.uid();
    Ok(text(&content["status"]["snapshotHandle"])
        .zip(content["status"]["restoreSize"].as_i64())
        .filter(|_| is_bound)
        .map(|(handle, size_bytes)| Stored {
            claim: text(&snapshot.data["spec"]["source"]["persistentVolumeClaimName"]).unwrap_or_default(),
            handle,
            size_bytes,
            volume_mode: text(&content["spec"]["sourceVolumeMode"]),
        }))
}

fn restored(branch: &VolumeBranch, stored: Stored, sources: &[Claim]) -> Result<BranchedVolume> {
    let spec: &VolumeBranchSpec = &branch.spec;
    let volume: Option<&str> = stored.handle.split('@').next().and_then(|path| path.rsplit('/').next());
    let mut claim: Value = match sources.iter().find(|claim| Some(claim.volume.as_str()) == volume) {
        Some(source) => source.objects[0].clone(),
        None if spec.storage_class_name.is_none() => {
            return refuse("the source PVC is gone: set storageClassName (--class)");
        }
        None => json!({"spec": {
            "accessModes": [spec.access_mode.as_deref().unwrap_or("ReadWriteOnce")],
            "volumeMode": stored.volume_mode.as_ref().or(spec.volume_mode.as_ref()),
        }}),
    };
    if stored.claim.is_empty() && spec.claim_name.is_none() {
        return refuse("the source PVC is unknown: set claimName (--as)");
    }
    claim["spec"]["resources"] = json!({"requests": {"storage": stored.size_bytes.to_string()}});
    Ok(entry(branch, &stored.claim, stored.handle, claim))
}

/// Helm may adopt the new PVC, and no tool that manages the source may take it for its own.
fn entry(branch: &VolumeBranch, source: &str, handle: String, mut claim: Value) -> BranchedVolume {
    let name: &str = branch.spec.claim_name.as_deref().unwrap_or(source);
    let [mut labels, mut annotations]: [Map<String, Value>; 2] =
        ["labels", "annotations"].map(|key| claim["metadata"][key].as_object().cloned().unwrap_or_default());
    labels.retain(|key, _| !key.contains("fluxcd.io/") && !key.contains("argoproj.io/"));
    annotations.retain(|key, _| key.starts_with("cairn.storage/") || key.contains("helm.sh/"));
    annotations
        .entry("meta.helm.sh/release-namespace")
        .and_modify(|own| *own = json!(branch.namespace()));
    claim["metadata"] = json!({"name": name, "labels": labels, "annotations": annotations});
    if let Some(class) = &branch.spec.storage_class_name {
        claim["spec"]["storageClassName"] = json!(class);
    }
    BranchedVolume {
        claim: name.to_owned(),
        source: source.to_owned(),
        handle,
        manifest: claim.to_string(),
    }
}
