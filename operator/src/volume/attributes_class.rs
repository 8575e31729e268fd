//! Notices a VolumeAttributesClass that Kubernetes has dropped from a PVC, as it does by default before 1.34.
//!
//! The API server drops the field before any admission or driver sees it. It has recorded who set the field by then, and that record stays.
//! It has no value, so a field that was set to `""`, or to `null` by a server-side apply, leaves the same record.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ManagedFieldsEntry;
use kube::{Client, ResourceExt};
use serde_json::Value;
use tokio::sync::OnceCell;

use crate::conditions::{Finding, State};

const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// The first minor version of Kubernetes that keeps `volumeAttributesClassName` by default.
const MINOR_MIN: u32 = 34;

/// Whether this field manager has set a PVC's `volumeAttributesClassName`.
pub(super) fn is_set_by(entry: &ManagedFieldsEntry) -> bool {
    let fields = entry.fields_v1.as_ref();
    fields.is_some_and(|fields| !fields.0["f:spec"]["f:volumeAttributesClassName"].is_null())
}

/// Whether the API server supports `volumeAttributesClassName`. It is asked once, so that idle volumes cause no
/// requests.
async fn is_kept(client: &Client) -> kube::Result<bool> {
    static IS_KEPT: OnceCell<bool> = OnceCell::const_new();
    let ask = || async {
        let minor: String = client.apiserver_version().await?.minor;
        let minor: Option<u32> = minor.trim_end_matches('+').parse().ok();
        Ok::<bool, kube::Error>(minor >= Some(MINOR_MIN))
    };
    IS_KEPT.get_or_try_init(ask).await.copied()
}

/// Whether the last applied manifest sets `volumeAttributesClassName` to null or an empty string.
fn is_applied_empty(claim: &PersistentVolumeClaim) -> bool {
    let applied: Option<&String> = claim.annotations().get(LAST_APPLIED);
    let applied: Value = applied
        .and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default();
    let class: Option<&Value> = applied.pointer("/spec/volumeAttributesClassName");
    class.is_some_and(|class| class.as_str().is_none_or(str::is_empty))
}

/// Whether the API server has dropped the PVC's class. If it supports the field, a server-side apply that left no value
/// must have set `null`.
fn is_dropped(claim: &PersistentVolumeClaim, is_kept: bool) -> bool {
    let is_absent: bool = claim
        .spec
        .as_ref()
        .is_some_and(|spec| spec.volume_attributes_class_name.is_none());
    let has_named_one =
        |entry: &ManagedFieldsEntry| is_set_by(entry) && !(is_kept && entry.operation.as_deref() == Some("Apply"));
    is_absent && claim.managed_fields().iter().any(has_named_one) && !is_applied_empty(claim)
}

/// Returns a finding about a dropped class, if there is one, and otherwise `taken`, the finding on the volume's spec.
pub(super) async fn or_dropped(
    client: &Client,
    taken: Finding,
    claim: Option<&PersistentVolumeClaim>,
) -> kube::Result<Finding> {
    let Some(claim) = claim.filter(|claim| taken.state == State::Good && is_dropped(claim, false)) else {
        return Ok(taken);
    };
    if !is_dropped(claim, is_kept(client).await?) {
        return Ok(taken);
    }
    let message: &str = "Kubernetes has dropped the PVC's volumeAttributesClassName, so the volume lacks that class's settings: \
        it needs Kubernetes 1.34. Until then, use a StorageClass or `cairn volume set`. If the field was empty, nothing is missing";
    Ok(Finding::bad(taken.about, "AttributesClassIgnored", message))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_class_that_was_set_and_is_absent_is_reported() {
        for (field, class, expected) in [
            ("f:volumeAttributesClassName", None, true),
            ("f:volumeAttributesClassName", Some("fast"), false),
            ("f:storageClassName", None, false),
        ] {
            let metadata = json!({"managedFields": [{"fieldsV1": {"f:spec": {field: {}}}}]});
            let claim =
                from_value(json!({"metadata": metadata, "spec": {"volumeAttributesClassName": class}})).unwrap();
            assert_eq!(is_dropped(&claim, false), expected);
        }
    }

    #[test]
    fn a_field_that_was_applied_empty_is_no_class() {
        for (operation, spec, is_kept, expected) in [
            ("Update", json!({"volumeAttributesClassName": ""}), false, false),
            ("Apply", json!({"volumeAttributesClassName": null}), false, false),
            ("Update", json!({"volumeAttributesClassName": "fast"}), true, true),
            ("Apply", json!({}), true, false),
            ("Apply", json!({}), false, true),
        ] {
            let entry = json!({"operation": operation, "fieldsV1": {"f:spec": {"f:volumeAttributesClassName": {}}}});
            let applied = json!({"spec": spec}).to_string();
            let metadata = json!({"managedFields": [entry], "annotations": {LAST_APPLIED: applied}});
            let claim = from_value(json!({"metadata": metadata, "spec": {}})).unwrap();
            assert_eq!(is_dropped(&claim, is_kept), expected, "{operation} {applied}");
        }
    }
}
