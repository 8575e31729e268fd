//! The operator's part of the bin: it records a note on each volume with what is needed to recreate its PVC, and
//! optionally moves old orphans to the bin.

use std::collections::BTreeMap;

use cairn_api::claims::{MIGRATION_PREFIX, OMITTED, is_carried_over};
use cairn_api::control::{DeleteVolumeRequest, ProtectVolumeRequest, Volume};
use cairn_api::holder::AttachedTo;
use cairn_api::limits::CLAIM_BYTES_MAX;
use cairn_api::notes::ORPHANED;
use cairn_client::Failure;
use k8s_openapi::api::core::v1::{Namespace, PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use serde_json::{Map, Value, json};

use super::claims::Claims;
use crate::claims::is_ephemeral_of;
use crate::context::Context;
use crate::health::HealthReport;
use crate::pool::bytes;

/// The most bytes that the count of one part's omitted entries adds to a PVC's note.
const COUNT_BYTES_MAX: usize = 48;

fn is_temporary(claim: &PersistentVolumeClaim) -> bool {
    let (name, mut owners) = (claim.name_any(), claim.owner_references().iter());
    name.starts_with(MIGRATION_PREFIX) || owners.any(|owner| owner.kind == "Pod" && is_ephemeral_of(&name, &owner.name))
}

/// Serializes a PVC's note within the size limit. Entries that do not fit are dropped, the longest of each part first,
/// and counted under [`OMITTED`]. The PVC's labels go last, because backup schedules select by them.
pub(crate) fn fitted(mut note: Map<String, Value>) -> Option<String> {
    for part in [
        "annotations",
        "namespaceLabels",
        "namespaceAnnotations",
        "immutable",
        "labels",
    ] {
        let note_bytes: usize = json!(note).to_string().len();
        if note_bytes <= CLAIM_BYTES_MAX {
            break;
        }
        let mut excess: usize = note_bytes + COUNT_BYTES_MAX - CLAIM_BYTES_MAX;
        let Some(Value::Object(entries)) = note.get_mut(part) else {
            continue;
        };
        let mut lengths: Vec<(usize, String)> = entries
            .iter()
            .map(|(key, value)| (key.len() + value.to_string().len(), key.clone()))
            .collect();
        lengths.sort_unstable();
        let mut count: u64 = 0;
        while let Some((length, key)) = lengths.pop().filter(|_| excess > 0) {
            entries.remove(&key);
            excess = excess.saturating_sub(length);
            count += 1;
        }
        if count > 0
            && let Value::Object(counts) = note.entry(OMITTED).or_insert_with(|| json!({}))
        {
            // A note that is amended may lack entries already.
            let earlier: u64 = counts.get(part).and_then(Value::as_u64).unwrap_or(0);
            counts.insert(part.to_owned(), json!(earlier.saturating_add(count)));
        }
    }
    Some(json!(note).to_string()).filter(|text| text.len() <= CLAIM_BYTES_MAX)
}

/// The note from which an undeletion or a standby cluster recreates a PVC and its PersistentVolume.
fn manifest(volume: &PersistentVolume, claim: &PersistentVolumeClaim, namespace: &Namespace) -> Option<String> {
    let mut spec = PersistentVolumeSpec {
        capacity: None,
        claim_ref: None,
        ..volume.spec.clone()?
    };
    let source = spec.csi.take()?;
    let own = |all: &BTreeMap<String, String>| -> Value {
        all.clone()
            .into_iter()
            .filter(|(key, _)| !key.contains("kubernetes.io/"))
            .collect()
    };
    let mut annotations: BTreeMap<String, String> = claim.annotations().clone();
    annotations.retain(|key, _| is_carried_over(key));
    let requests = claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref()?;
    let requested: Option<&Quantity> = requests.get("storage");
    // During an expansion the PVC requests more than the volume has. Recreated with that request, it could not be
    // bound.
    let bytes_of = |size: &Quantity| bytes(&size.0);
    let capacities = volume.spec.as_ref()?.capacity.as_ref()?;
    let capacity: Option<i64> = capacities.get("storage").and_then(bytes_of);
    // These fields are immutable, so a manifest that has one cannot be applied to a PVC without it.
    let mut immutable: Map<String, Value> = serde_json::from_value(json!(claim.spec)).ok()?;
    immutable.retain(|key, _| ["dataSource", "dataSourceRef", "selector"].contains(&key.as_str()));
    // On OpenShift, these annotations have the user ids and the SELinux level of the volume's files.
    let mut identity: BTreeMap<String, String> = namespace.annotations().clone();
    identity.retain(|key, _| key.starts_with("openshift.io/sa.scc."));
    let mut note: Map<String, Value> = serde_json::from_value(json!({
        "spec": spec, "fsType": source.fs_type, "attributes": source.volume_attributes.as_ref().map(own),
        "request": requested.filter(|size| bytes_of(size) <= capacity), "temporary": is_temporary(claim).then_some(true),
        "labels": claim.labels(), "annotations": annotations, "created": claim.creation_timestamp(),
        "namespaceUid": namespace.uid(), "namespaceLabels": namespace.labels(), "namespaceAnnotations": identity,
        "readOnly": source.read_only.filter(|is_so| *is_so), "immutable": immutable,
    }))
    .ok()?;
    note.retain(|_, value| !value.is_null() && *value != json!({}));
    fitted(note)
}

/// Updates the note about a volume's PVC, or moves an old orphan to the bin. Failures are retried in the next pass.
pub(super) async fn reconcile(context: &Context, health_report: &HealthReport, claims: &Claims, volume: &Volume) {
    let wanted: Option<String> = claims
        .bound(volume)
        .and_then(|(object, claim)| manifest(object, claim, claims.namespace_of(claim)?));
    let since: Option<i64> = ORPHANED.read(&volume.labels);
    let is_due: bool = since
        .zip(context.args.orphans_to_bin_after)
        .is_some_and(|(since, wait)| {
            Timestamp::now().as_second().saturating_sub(since) >= wait.as_secs().cast_signed()
        });
    let name: String = volume.name.clone();
    let temporary: Option<bool> = claims.bound(volume).map(|(_, claim)| is_temporary(claim));
    let is_outdated: bool = wanted.as_ref().is_some_and(|wanted| *wanted != volume.claim_manifest)
        || temporary.is_some_and(|own| own != volume.temporary);
    let result: Result<(), Failure> = if is_outdated {
        let request = ProtectVolumeRequest {
            name,
            claim_manifest: wanted,
            temporary,
            ..ProtectVolumeRequest::default()
        };
        health_report
            .engines(context)
            .call_once("its PVC was not noted", async |client| {
                client.protect_volume(request.clone()).await
            })
            .await
            .map(drop)
    } else if is_due && claims.is_abandoned(volume) && volume.attachment() == AttachedTo::Nobody {
        let request = DeleteVolumeRequest {
            name,
            keep_snapshots: true,
            skip_loss_check: true,
            ..DeleteVolumeRequest::default()
        };
        let binned = health_report
            .engines(context)
            .call_once("it stays an orphan", async |client| {
                client.bin_volume(request.clone()).await
            })
            .await;
        binned.map(|_| tracing::info!(volume = volume.name, "moved an orphan to the bin"))
    } else {
        Ok(())
    };
    if let Err(failure) = result {
        tracing::debug!(volume = volume.name, %failure, "retrying");
    }
}

#[cfg(test)]
mod tests {
    use serde_json::from_value;

    use super::*;
    use crate::fakes;

    #[test]
    fn one_long_annotation_does_not_displace_the_others() {
        let note = json!({"annotations": {"cnpg.io/nodeSerial": "1", "dump": "x".repeat(CLAIM_BYTES_MAX)}});
        assert_eq!(
            fitted(from_value(note).unwrap()).unwrap(),
            r#"{"annotations":{"cnpg.io/nodeSerial":"1"},"omitted":{"annotations":1}}"#
        );
    }

    #[test]
    fn labels_go_last_and_every_omission_is_counted() {
        let half = json!({"key": "x".repeat(CLAIM_BYTES_MAX / 2)});
        let note = json!({"labels": half, "annotations": half, "namespaceLabels": half, OMITTED: {"annotations": 2}});
        let note: Value = serde_json::from_str(&fitted(from_value(note).unwrap()).unwrap()).unwrap();
        assert_eq!(note["labels"], half);
        assert_eq!(note[OMITTED], json!({"annotations": 3, "namespaceLabels": 1}));
    }

    #[test]
    fn a_note_has_the_namespaces_uid_even_if_its_labels_do_not_fit() {
        let [mut claim, volume]: [Value; 2] = fakes::bound_claim("shop", "data", "orders");
        claim["spec"]["resources"] = json!({"requests": {"storage": "1Gi"}});
        let (claim, mut volume): (PersistentVolumeClaim, PersistentVolume) =
            (from_value(claim).unwrap(), from_value(volume).unwrap());
        volume.spec.as_mut().unwrap().capacity = Some([("storage".to_owned(), Quantity("1Gi".to_owned()))].into());
        for (bytes, is_kept) in [(10, true), (CLAIM_BYTES_MAX, false)] {
            let mut namespace: Namespace = from_value(fakes::namespace("shop", "2026-01-01T00:00:00Z")).unwrap();
            namespace.labels_mut().insert("team".to_owned(), "x".repeat(bytes));
            let note: Value = serde_json::from_str(&manifest(&volume, &claim, &namespace).unwrap()).unwrap();
            assert_eq!(note["namespaceUid"], "shop");
            assert_eq!(note["namespaceLabels"]["team"].is_string(), is_kept);
        }
    }

    #[test]
    fn a_pvc_comes_back_with_its_source_and_stays_read_only() {
        let [mut claim, mut volume]: [Value; 2] = fakes::bound_claim("shop", "data", "orders");
        let source = json!({"kind": "PersistentVolumeClaim", "name": "template"});
        claim["spec"] = json!({"dataSource": source, "resources": {"requests": {"storage": "1Gi"}}});
        (volume["spec"]["capacity"], volume["spec"]["csi"]["readOnly"]) = (json!({"storage": "1Gi"}), json!(true));
        let namespace: Namespace = from_value(fakes::namespace("shop", "2026-01-01T00:00:00Z")).unwrap();
        let note: String = manifest(&from_value(volume).unwrap(), &from_value(claim).unwrap(), &namespace).unwrap();
        let [volume, claim]: [Value; 2] = cairn_backup::claims::objects(
            &serde_json::from_str(&note).unwrap(),
            ("shop", "data"),
            "orders",
            1 << 30,
        );
        assert_eq!(
            (&claim["spec"]["dataSource"], &volume["spec"]["csi"]["readOnly"]),
            (&source, &json!(true))
        );
    }

    #[test]
    fn a_statefulsets_pvc_is_not_temporary_when_its_pod_owns_it() {
        let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "db-0", "uid": ""});
        let claim = |name: &str| from_value(json!({"metadata": {"name": name, "ownerReferences": [owner]}})).unwrap();
        assert_eq!(
            ["db-0-scratch", "data-db-0"].map(|name| is_temporary(&claim(name))),
            [true, false]
        );
    }
}
