//! Recreates a volume's PVC and PersistentVolume from the description that the operator has recorded.

use cairn_api::claims::OMITTED;
use cairn_api::labels::DRIVER;
use cairn_api::notes::OBJECTS;
use cairn_backup_core::format::Manifest;
use serde_json::{Map, Value, json};

/// A suffix of a backup's handle: the CSI driver then restores the backup only with its original volume mode.
/// Kubernetes checks the mode against a VolumeSnapshotContent, but whoever writes one for a tenant may not be able to
/// read the backup.
pub const SAME_VOLUME_MODE: &str = "?same-volume-mode";

/// Follows [`SAME_VOLUME_MODE`] in a handle, before a namespace: the driver then restores the backup only if its PVC
/// was in that namespace.
pub const OF_NAMESPACE: &str = "&namespace=";

/// The PVC and the PersistentVolume that were stored with a backup.
pub fn stored(manifest: &Manifest) -> Option<[Value; 2]> {
    Some(parse(manifest)?.map(portable))
}

/// Describes what [`stored`] omits from the original PersistentVolume, such as "its strict locality".
pub fn left_out(manifest: &Manifest) -> Option<String> {
    unportable(&parse(manifest)?[1])
}

fn parse(manifest: &Manifest) -> Option<[Value; 2]> {
    serde_json::from_str(OBJECTS.text(&manifest.subject.labels)?).ok()
}

/// Describes the fields that [`portable`] drops from a PersistentVolume.
fn unportable(volume: &Value) -> Option<String> {
    let spec: &Value = &volume["spec"];
    let mut parts: Vec<String> = Vec::new();
    if !spec["nodeAffinity"].is_null() {
        parts.push("its strict locality".to_owned());
    }
    if let Some(class) = spec["volumeAttributesClassName"]
        .as_str()
        .filter(|class| !class.is_empty())
    {
        parts.push(format!("its volumeAttributesClassName '{class}'"));
    }
    (!parts.is_empty()).then(|| parts.join(" and "))
}

/// Drops the names of nodes and of an attributes class, which another cluster may not have.
fn portable(mut object: Value) -> Value {
    if let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) {
        spec.retain(|field, _| field != "nodeAffinity" && field != "volumeAttributesClassName");
    }
    object
}

/// The annotation that says what a recreated PVC lacks of the original.
const LACKS: &str = "cairn.storage/recreated-without";
/// The parts of a volume's recorded description that belong to the PVC, each with its name in messages.
pub const CLAIM_PARTS: [(&str, &str); 3] = [
    ("labels", "labels"),
    ("annotations", "annotations"),
    ("immutable", "fields dataSource, dataSourceRef and selector"),
];

/// Describes what was too large to record in these parts, such as "2 of its labels and 1 of its annotations".
pub fn omissions(note: &Value, parts: &[(&str, &str)]) -> Option<String> {
    let counts: Vec<String> = parts
        .iter()
        .filter_map(|(part, title)| Some(format!("{} of its {title}", note[OMITTED][*part].as_u64()?)))
        .collect();
    (!counts.is_empty()).then(|| counts.join(" and "))
}

/// Builds a volume's PersistentVolume and PVC from its recorded description, pre-bound to each other.
pub fn objects(note: &Value, (namespace, name): (&str, &str), volume: &str, size_bytes: u64) -> [Value; 2] {
    let size: Value = json!({"storage": format!("{}Ki", size_bytes / 1024)});
    let mut spec: Value = Value::Object(note["spec"].as_object().cloned().unwrap_or_default());
    let mut claim: Value = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {"name": name, "labels": note["labels"], "annotations": note["annotations"]},
        "spec": {
            "storageClassName": spec["storageClassName"].as_str().unwrap_or_default(),
            "accessModes": spec["accessModes"], "volumeMode": spec["volumeMode"],
            "volumeAttributesClassName": spec["volumeAttributesClassName"], "volumeName": volume,
            "resources": {"requests": {"storage": note.get("request").unwrap_or(&size["storage"])}},
        },
    });
    if let Some(lacking) = omissions(note, &CLAIM_PARTS) {
        let mut annotations: Map<String, Value> = note["annotations"].as_object().cloned().unwrap_or_default();
        annotations.insert(LACKS.to_owned(), json!(lacking));
        claim["metadata"]["annotations"] = Value::Object(annotations);
    }
    for (field, value) in note["immutable"].as_object().into_iter().flatten() {
        claim["spec"][field] = value.clone();
    }
    spec["capacity"] = size;
    spec["claimRef"] = json!({"name": name, "namespace": namespace});
    spec["csi"] = json!({"driver": DRIVER, "volumeHandle": volume, "fsType": note["fsType"], "volumeAttributes": note["attributes"]});
    if note["readOnly"] == true {
        spec["csi"]["readOnly"] = json!(true);
    }
    let metadata: Value = json!({"name": volume, "annotations": {"pv.kubernetes.io/provisioned-by": DRIVER}});
    [
        json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata, "spec": spec}),
        claim,
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recreated_pvc_says_what_it_lacks() {
        let note: Value = json!({"annotations": {"kept": "1"}, OMITTED: {"annotations": 2, "namespaceLabels": 1}});
        let [_, claim]: [Value; 2] = objects(&note, ("shop", "data"), "v", 4096);
        assert_eq!(
            claim["metadata"]["annotations"],
            json!({"kept": "1", LACKS: "2 of its annotations"})
        );
    }

    #[test]
    fn restored_objects_name_no_node_and_no_attributes_class() {
        let note: Value = json!({"spec": {
            "storageClassName": "local", "volumeAttributesClassName": "gold", "nodeAffinity": {"required": "node1"},
        }});
        let originals: [Value; 2] = objects(&note, ("shop", "data"), "v", 4096);
        assert_eq!(
            unportable(&originals[0]).as_deref(),
            Some("its strict locality and its volumeAttributesClassName 'gold'")
        );
        for object in originals.map(portable) {
            assert_eq!(unportable(&object), None);
            let text: String = object.to_string();
            assert!(
                text.contains("local") && !text.contains("gold") && !text.contains("node1"),
                "{text}"
            );
        }
    }
}
