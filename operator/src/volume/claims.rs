//! Orphan detection: records in a volume's labels which PVC uses it, or since when none does. The labels outlive the Kubernetes objects.
//!
//! A volume belongs to Kubernetes if the provisioner named it, or if it was ever seen bound to a PVC. Other volumes, such as those created
//! by a command and inline ephemeral volumes, are never orphans.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use cairn_api::control::{UpdateVolumeRequest, Volume, VolumeState};
use cairn_api::labels::DRIVER;
use cairn_api::notes::{CLAIM, Change, ORPHANED};
use k8s_openapi::api::core::v1::{Namespace, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;

use crate::conditions::shortened;
use crate::context::{Context, Error};
use crate::health::HealthReport;

const LABEL_BYTES_MAX: usize = 255;

/// A snapshot of Kubernetes' PersistentVolumes, PVCs and namespaces, indexed for lookups by volume.
pub(super) struct Claims {
    /// Cairn's PersistentVolumes that are not released, by their volume's name.
    volumes: BTreeMap<String, Arc<PersistentVolume>>,
    claims: BTreeMap<String, Arc<PersistentVolumeClaim>>,
    /// The names of all volumes that any PersistentVolume refers to, including retained ones.
    handles: BTreeSet<String>,
    namespaces: BTreeMap<String, Arc<Namespace>>,
}

impl Claims {
    pub(super) fn new(
        volumes: Vec<Arc<PersistentVolume>>,
        claims: Vec<Arc<PersistentVolumeClaim>>,
        namespaces: Vec<Arc<Namespace>>,
    ) -> Self {
        let handles: BTreeSet<String> = volumes
            .iter()
            .filter_map(|volume| Some(volume.spec.as_ref()?.csi.as_ref()?.volume_handle.clone()))
            .collect();
        let volumes = volumes.into_iter().filter_map(|volume| {
            let source = volume.spec.as_ref()?.csi.as_ref()?;
            let phase: Option<&str> = volume.status.as_ref().and_then(|status| status.phase.as_deref());
            let counts: bool = source.driver == DRIVER && !matches!(phase, Some("Released" | "Failed"));
            counts.then(|| (source.volume_handle.clone(), Arc::clone(&volume)))
        });
        Self {
            volumes: volumes.collect(),
            handles,
            namespaces: namespaces.into_iter().map(|own| (own.name_any(), own)).collect(),
            claims: claims
                .into_iter()
                .filter_map(|claim| Some((claim.uid()?, claim)))
                .collect(),
        }
    }

    /// The PersistentVolume and PVC of a volume, if it is bound.
    pub(super) fn bound(&self, volume: &Volume) -> Option<(&PersistentVolume, &PersistentVolumeClaim)> {
        let object: &PersistentVolume = self.volumes.get(&volume.name)?;
        let uid: &String = object.spec.as_ref()?.claim_ref.as_ref()?.uid.as_ref()?;
        Some((object, self.claims.get(uid)?))
    }

    /// A PVC's namespace. `None` until the watch has seen it.
    pub(super) fn namespace_of(&self, claim: &PersistentVolumeClaim) -> Option<&Namespace> {
        self.namespaces.get(claim.metadata.namespace.as_ref()?).map(Arc::as_ref)
    }

    /// NAMESPACE/NAME of the volume's current or last PVC.
    pub(super) fn name(&self, volume: &Volume) -> Option<String> {
        let Some((_, claim)) = self.bound(volume) else {
            return CLAIM.text(&volume.labels).map(str::to_owned);
        };
        Some(shortened(
            &format!("{}/{}", claim.namespace()?, claim.name_any()),
            LABEL_BYTES_MAX,
        ))
    }

    /// Whether a volume that is marked as an orphan still is one, and is not retained either.
    pub(super) fn is_abandoned(&self, volume: &Volume) -> bool {
        !self.handles.contains(&volume.name) && !ORPHANED.is_set(&self.changes(volume, 0))
    }

    /// The labels that have to change; an empty value removes one.
    fn changes(&self, volume: &Volume, now_s: i64) -> HashMap<String, String> {
        let is_uid = |uid: &&str| uid.split('-').map(str::len).eq([8, 4, 4, 4, 12]);
        let made_for: Option<&str> = volume.name.strip_prefix("pvc-").filter(is_uid);
        // A volume is created before its PersistentVolume, so the PVC that it was provisioned for counts too.
        let is_wanted: bool =
            self.volumes.contains_key(&volume.name) || made_for.is_some_and(|uid| self.claims.contains_key(uid));
        let is_orphan: bool = !is_wanted && (made_for.is_some() || CLAIM.is_set(&volume.labels));
        let since: Option<Change> = if is_orphan {
            (!ORPHANED.is_set(&volume.labels)).then(|| ORPHANED.set(&now_s))
        } else {
            ORPHANED.update(&volume.labels, None)
        };
        let claim: Option<Change> = CLAIM.update(&volume.labels, self.name(volume).as_deref());
        since.into_iter().chain(claim).collect()
    }

    pub(super) async fn mark(
        &self,
        context: &Context,
        health_report: &HealthReport,
        volume: &Volume,
    ) -> Result<(), Error> {
        let labels: HashMap<String, String> = self.changes(volume, Timestamp::now().as_second());
        if labels.is_empty() || volume.state() == VolumeState::Deleting {
            return Ok(());
        }
        let request = UpdateVolumeRequest::labelling(&volume.name, labels);
        let updated = health_report
            .engines(context)
            .call("its labels were not changed", async |client| {
                client.update_volume(request.clone()).await
            })
            .await;
        match updated {
            Err(failure) if failure.kind != cairn_client::Kind::NotFound => Err(failure.into()),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    const UID: &str = "0d7dd2a0-3f0e-4a3e-9a44-6d3e6d1b2c11";

    /// Looks at a volume whose PersistentVolume is in this phase, and returns since when it is an orphan.
    fn reconcile(volume: &mut Volume, phase: Option<&str>, has_claim: bool, now_s: i64) -> Option<i64> {
        let spec = json!({"csi": {"driver": DRIVER, "volumeHandle": volume.name}, "claimRef": {"uid": UID}});
        let object = phase.map(|phase| json!({"spec": spec, "status": {"phase": phase}}));
        let claim = has_claim.then(|| json!({"metadata": {"namespace": "shop", "name": "db", "uid": UID}}));
        let claims = Claims::new(
            object.into_iter().map(|it| Arc::new(from_value(it).unwrap())).collect(),
            claim.into_iter().map(|it| Arc::new(from_value(it).unwrap())).collect(),
            Vec::new(),
        );
        volume.labels.extend(claims.changes(volume, now_s));
        volume.labels.retain(|_, value| !value.is_empty());
        assert!(claims.changes(volume, now_s + 1).is_empty(), "it is written once");
        ORPHANED.text(&volume.labels).map(|since| since.parse().unwrap())
    }

    #[test]
    fn a_volume_is_an_orphan_from_its_release_until_it_is_wanted_again() {
        let mut volume = Volume {
            name: format!("pvc-{UID}"),
            ..Volume::default()
        };
        assert_eq!(reconcile(&mut volume.clone(), None, false, 1), Some(1), "never bound");
        assert_eq!(reconcile(&mut volume, None, true, 1), None, "it is being provisioned");
        assert_eq!(reconcile(&mut volume, Some("Bound"), true, 2), None);
        assert_eq!(reconcile(&mut volume, Some("Released"), false, 3), Some(3));
        assert_eq!(reconcile(&mut volume, None, false, 4), Some(3));
        assert_eq!(volume.labels[CLAIM.key()], "shop/db");
        assert_eq!(reconcile(&mut volume, Some("Available"), false, 5), None);
    }

    #[test]
    fn a_volume_made_by_a_command_is_none_until_it_has_had_a_claim() {
        let mut volume = Volume {
            name: "pvc-mine".to_owned(),
            ..Volume::default()
        };
        assert_eq!(reconcile(&mut volume, None, false, 1), None);
        assert_eq!(reconcile(&mut volume, Some("Bound"), true, 2), None);
        assert_eq!(reconcile(&mut volume, None, false, 3), Some(3));
    }
}
