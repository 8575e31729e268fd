//! Notices a VolumeAttributesClass that Kubernetes has dropped from a PVC, as it does by default before 1.34.
//!
//! The API server drops the field before any admission or driver sees it. It has recorded who set the field by then, and that record stays.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ManagedFieldsEntry;
use kube::ResourceExt;

use crate::conditions::{Finding, State};

/// Whether this manager has set a PVC's class.
pub(super) fn is_set_by(entry: &ManagedFieldsEntry) -> bool {
    let fields = entry.fields_v1.as_ref();
    fields.is_some_and(|fields| !fields.0["f:spec"]["f:volumeAttributesClassName"].is_null())
}

/// What to report in place of `taken`, the finding on the volume's other settings.
pub(super) fn or_dropped(taken: Finding, claim: Option<&PersistentVolumeClaim>) -> Finding {
    let is_dropped = |claim: &PersistentVolumeClaim| {
        let is_absent: bool = claim
            .spec
            .as_ref()
            .is_some_and(|spec| spec.volume_attributes_class_name.is_none());
        is_absent && claim.managed_fields().iter().any(is_set_by)
    };
    if taken.state != State::Good || !claim.is_some_and(is_dropped) {
        return taken;
    }
    let message: &str = "Kubernetes has dropped the PVC's volumeAttributesClassName, so the volume lacks that class's settings: \
        it needs Kubernetes 1.34. Until then, use a StorageClass or `cairn volume set`";
    Finding::new(taken.about, State::Bad, "AttributesClassIgnored", message)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_class_that_was_set_and_is_absent_is_reported() {
        for (field, class, expected) in [
            ("f:volumeAttributesClassName", None, "AttributesClassIgnored"),
            ("f:volumeAttributesClassName", Some("fast"), "Taken"),
            ("f:storageClassName", None, "Taken"),
        ] {
            let metadata = json!({"managedFields": [{"fieldsV1": {"f:spec": {field: {}}}}]});
            let claim =
                from_value(json!({"metadata": metadata, "spec": {"volumeAttributesClassName": class}})).unwrap();
            let taken = Finding::new("WishesTaken", State::Good, "Taken", "");
            assert_eq!(or_dropped(taken, Some(&claim)).reason, expected);
        }
    }
}
