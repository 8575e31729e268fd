//! Checks whether a PVC can be migrated, and builds the temporary PVC and the final one.

use cairn_api::claims::{self, MIGRATION_PREFIX};
use serde_json::{Map, Value, json};

use crate::args::MigrateArgs;
use crate::error::{CliError, Kind};
use crate::kubernetes::kubectl::{DRIVER, items, name, text};

/// An annotation on the migrated PVC, which names its former PersistentVolume.
pub(super) const ORIGIN: &str = "cairn.storage/migrated-from";

/// The name of the temporary PVC and of the copy pod. It contains the PVC's UID, so it collides with no user's object.
pub(super) fn temporary_name(claim: &Value) -> String {
    format!("{MIGRATION_PREFIX}{}", text(&claim["metadata"]["uid"]))
}

pub(super) fn has_mode(claim: &Value, mode: &str) -> bool {
    items(&claim["spec"]["accessModes"]).iter().any(|one| one == mode)
}

pub(super) fn can_be_shared(claim: &Value) -> bool {
    !has_mode(claim, "ReadWriteOncePod")
}

pub(super) fn is_block(claim: &Value) -> bool {
    claim["spec"]["volumeMode"] == "Block"
}

/// The controller that would recreate `pod`, in kubectl's KIND.GROUP/NAME form. Fails if there is none.
pub(super) fn owner(pod: &Value) -> Result<String, CliError> {
    let found: Option<&Value> = items(&pod["metadata"]["ownerReferences"])
        .iter()
        .find(|owner| owner["controller"] == true);
    let owner: &Value = found.ok_or_else(|| {
        CliError::new(
            Kind::Refused,
            format!(
                "pod '{}' uses the PVC, and no controller would create it again",
                name(pod)
            ),
            "delete the pod, migrate, and create it again",
        )
    })?;
    let group: &str = text(&owner["apiVersion"])
        .split_once('/')
        .map_or("", |(group, _)| group);
    Ok(format!("{}.{group}/{}", text(&owner["kind"]), text(&owner["name"])))
}

pub(super) fn check(claim: &Value, class: &Value, users: &[Value]) -> Result<(), CliError> {
    let refuse = |why: &str, remedy: &str| {
        Err(CliError::new(
            Kind::Refused,
            format!("PVC '{}' {why}", name(claim)),
            remedy,
        ))
    };
    if class["provisioner"] != DRIVER {
        return refuse(
            &format!("cannot get class '{}', which is not Cairn's", name(class)),
            "name another one with --class",
        );
    }
    if claim["status"]["phase"] != "Bound" || !claim["metadata"]["deletionTimestamp"].is_null() {
        return refuse(
            "has no volume, or is being deleted",
            "recreate it with a Cairn StorageClass",
        );
    }
    if can_be_shared(claim) && !has_mode(claim, "ReadWriteOnce") && !has_mode(claim, "ReadWriteMany") {
        return refuse("is read-only", "only PVCs with a ReadWrite access mode can be migrated");
    }
    if is_block(claim) && has_mode(claim, "ReadWriteMany") {
        return refuse(
            "is a raw device that several nodes may write at once",
            "copy it to a new PVC, if one writer at a time will do",
        );
    }
    if items(&claim["metadata"]["ownerReferences"])
        .iter()
        .any(|owner| owner["kind"] == "Pod")
    {
        return refuse("ends with its pod", "change the class in the pod's template instead");
    }
    if let Some(finalizer) = items(&claim["metadata"]["finalizers"])
        .iter()
        .find(|one| *one != "kubernetes.io/pvc-protection")
    {
        return refuse(
            &format!("could not be replaced, having the finalizer {finalizer}"),
            "wait until its owner has removed it",
        );
    }
    users.iter().try_for_each(|pod| owner(pod).map(drop))
}

/// A warning to update the manifest, if a GitOps or deployment tool manages the PVC.
pub(super) fn manifest_warning(claim: &Value) -> Option<String> {
    let metadata: &Value = &claim["metadata"];
    claims::manifest_warning("storageClassName", |key| {
        !metadata["labels"][key].is_null() || !metadata["annotations"][key].is_null()
    })
}

pub(super) fn temporary(claim: &Value, class: &str, args: &MigrateArgs) -> Value {
    let size: Value = args.size.map_or_else(
        || claim["status"]["capacity"]["storage"].clone(),
        |size| size.0.to_string().into(),
    );
    json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": temporary_name(claim)},
        "spec": {
            "storageClassName": class, "resources": {"requests": {"storage": size}},
            "accessModes": claim["spec"]["accessModes"], "volumeMode": claim["spec"]["volumeMode"],
        },
    })
}

/// The manifest of the final PVC: the old one's metadata without Kubernetes' own annotations, and the temporary one's
/// spec.
pub(super) fn successor(claim: &Value, temporary: &Value) -> Value {
    let old: &Value = &claim["metadata"];
    let mut annotations: Map<String, Value> = old["annotations"].as_object().cloned().unwrap_or_default();
    annotations.retain(|key, _| claims::is_carried_over(key));
    annotations.insert(ORIGIN.to_owned(), claim["spec"]["volumeName"].clone());
    json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "spec": temporary["spec"],
        "metadata": {
            "name": old["name"], "labels": old["labels"], "ownerReferences": old["ownerReferences"],
            "annotations": annotations,
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_would_be_lost_or_stuck_is_refused() {
        let good: Value = json!({"spec": {"accessModes": ["ReadWriteMany"]}, "status": {"phase": "Bound"}});
        let class: Value = json!({"provisioner": DRIVER});
        assert!(check(&good, &class, &[]).is_ok());
        assert!(
            check(&good, &json!({"provisioner": "other"}), &[]).is_err() && check(&good, &class, &[json!({})]).is_err()
        );
        for (part, field, value) in [
            ("status", "phase", json!("Pending")),
            ("spec", "volumeMode", json!("Block")),
            ("spec", "accessModes", json!(["ReadOnlyMany"])),
            ("metadata", "ownerReferences", json!([{"kind": "Pod"}])),
            ("metadata", "finalizers", json!(["example.org/mine"])),
        ] {
            let mut claim: Value = good.clone();
            claim[part][field] = value;
            assert!(check(&claim, &class, &[]).is_err(), "{claim}");
        }
    }
}
