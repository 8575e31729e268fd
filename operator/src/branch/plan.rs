//! Decides which PVCs a branch creates, and from what. Only what is bound to objects of the source namespace counts.

use anyhow::Result;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::api::storage::v1::StorageClass;
use kube::api::{Api, ListParams, PostParams};
use kube::{Client, ResourceExt as _};
use serde_json::{Map, Value, json};

use super::grant::{Granted, refuse};
use super::imports::snapshot_name;
use super::stored::{self, Stored};
use crate::claims::{Claim, DRIVER, find};
use crate::crds::{BranchedVolume, VolumeBranch, VolumeBranchSpec, VolumeBranchStatus};
use crate::groups::MEMBERS_MAX;

/// Argo CD prunes whatever has an Application's name in this label, in any namespace, if it tracks by label, as before version 3.
const INSTANCE: &str = "app.kubernetes.io/instance";

/// The volumes that a branch is allowed to read. A plan is never built from a status, which a tenant may be able to
/// write.
pub(super) struct Plan(Vec<BranchedVolume>);

impl Plan {
    /// Plans all volumes that the branch's spec asks for. `cluster` is the id of this cluster.
    pub(super) async fn derive(
        client: &Client,
        branch: &VolumeBranch,
        granted: &Granted,
        cluster: &str,
    ) -> Result<Self> {
        let spec: &VolumeBranchSpec = &branch.spec;
        let mut sources: Vec<Claim> = find(client, &spec.from, &Default::default()).await?;
        sources.retain(|claim| granted.covers(&claim.name));
        for claim in &mut sources {
            claim.objects[0]["spec"]["volumeAttributesClassName"] = json!(claim.attributes_class);
        }
        let (name, stored): (&String, Option<Stored>) = match (&spec.backup, &spec.volume_snapshot) {
            (Some(name), _) => (name, stored::backup(client, cluster, &spec.from, name).await?),
            (None, Some(name)) => (name, stored::snapshot(client, &spec.from, name).await?),
            (None, None) => return cloned(branch, sources).map(Self),
        };
        let Some(stored) = stored.filter(|stored| granted.covers(&stored.claim)) else {
            return refuse(format!(
                "namespace {} has no '{name}' that is granted and ready to use",
                spec.from
            ));
        };
        Ok(Self(vec![restored(branch, stored, &sources)?]))
    }

    pub(super) fn volumes(&self) -> &[BranchedVolume] {
        &self.0
    }

    /// Writes the plan into `status`, after checking that its PVCs can be created.
    pub(super) async fn record(
        self,
        client: &Client,
        branch: &VolumeBranch,
        granted: &Granted,
        status: &mut VolumeBranchStatus,
    ) -> Result<()> {
        let spec: &VolumeBranchSpec = &branch.spec;
        if !(1..=MEMBERS_MAX).contains(&self.0.len()) {
            return refuse(format!(
                "namespace {} has {} granted PVCs with a Cairn volume: name 1 to {MEMBERS_MAX}",
                spec.from,
                self.0.len()
            ));
        }
        if spec.claims.is_none() && spec.volume_snapshot.is_none() && spec.backup.is_none() {
            let all: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), &spec.from);
            status.skipped = all
                .list(&ListParams::default())
                .await?
                .iter()
                .map(|claim| claim.name_any())
                .filter(|name| granted.covers(name) && self.0.iter().all(|volume| volume.source != *name))
                .collect();
        }
        check(client, branch, &self.0).await?;
        status.volumes = self.0;
        Ok(())
    }

    /// Narrows the plan to the volumes that an earlier pass has recorded, in their order. Fails if it lacks one of
    /// them.
    pub(super) fn confirm(mut self, recorded: &[BranchedVolume]) -> Result<Self> {
        let mut confirmed: Vec<BranchedVolume> = Vec::new();
        for volume in recorded {
            let is_same = |own: &BranchedVolume| own.claim == volume.claim && own.handle == volume.handle;
            let Some(index) = self.0.iter().position(is_same) else {
                return refuse(format!(
                    "the source of PVC {} has changed, or is not granted",
                    volume.claim
                ));
            };
            confirmed.push(self.0.swap_remove(index));
        }
        Ok(Self(confirmed))
    }
}

fn cloned(branch: &VolumeBranch, mut sources: Vec<Claim>) -> Result<Vec<BranchedVolume>> {
    let spec: &VolumeBranchSpec = &branch.spec;
    sources.retain(|claim| {
        spec.claims
            .as_ref()
            .map_or(!claim.is_temporary, |names| names.contains(&claim.name))
    });
    let is_left_out = |name: &&String| sources.iter().all(|claim| claim.name != **name);
    if let Some(name) = spec.claims.iter().flatten().find(is_left_out) {
        return refuse(format!(
            "namespace {} has no granted PVC '{name}' with a Cairn volume",
            spec.from
        ));
    }
    let clone = |claim: &Claim| {
        let handle = format!("{}@{}", claim.volume, snapshot_name(branch));
        entry(branch, &claim.name, handle, claim.objects[0].clone())
    };
    Ok(sources.iter().map(clone).collect())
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
        let dry_run = PostParams {
            dry_run: true,
            field_manager: None,
        };
        match claims.create(&dry_run, &claim).await {
            Err(kube::Error::Api(status)) if [403, 409, 422].contains(&status.code) => {
                return refuse(format!("nothing was created: {}", status.message));
            }
            tried => tried?,
        };
    }
    Ok(())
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

/// Builds the new PVC's manifest, such that Helm can adopt it and no GitOps tool mistakes it for the source PVC.
fn entry(branch: &VolumeBranch, source: &str, handle: String, mut claim: Value) -> BranchedVolume {
    let name: &str = branch.spec.claim_name.as_deref().unwrap_or(source);
    let [mut labels, mut annotations]: [Map<String, Value>; 2] =
        ["labels", "annotations"].map(|key| claim["metadata"][key].as_object().cloned().unwrap_or_default());
    for marks in [&mut labels, &mut annotations] {
        marks.retain(|key, _| !key.contains("fluxcd.io/") && !key.contains("argoproj.io/"));
    }
    labels.remove(INSTANCE);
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
