//! Releases ownership of the fields that Cairn has written in a user's object, so that the next server-side apply meets
//! no conflict.
//!
//! A pod template's fields go to whoever applies its containers, who can then also remove them. The other fields that a manifest may
//! change are left without a manager. A PVC's immutable fields stay ours: the first apply to an object without any manager conflicts on
//! every field.

use serde_json::{Value, json};

use crate::error::Error;
use crate::objects::{MANAGER, Objects, items};

/// The fields of a workload's or PVC's spec that a manifest may change, as `managedFields` names them.
const MUTABLE: [&str; 4] = ["f:template", "f:replicas", "f:resources", "f:volumeAttributesClassName"];
/// Conflicts are retried, because Kubernetes' controllers write to an object just after it was created or scaled.
const ATTEMPTS: usize = 5;

fn merge(into: &mut Value, fields: &Value) {
    if into.is_null() {
        *into = json!({});
    }
    for (key, inner) in fields.as_object().into_iter().flatten() {
        merge(&mut into[key], inner);
    }
}

fn released(entries: &[Value]) -> Vec<Value> {
    let (own, mut others): (Vec<Value>, Vec<Value>) =
        entries.iter().cloned().partition(|entry| entry["manager"] == MANAGER);
    for mut entry in own {
        let mut spec: Value = entry["fieldsV1"]["f:spec"].take();
        let heir: Option<&mut Value> = others
            .iter_mut()
            .filter(|other| other["operation"] == "Apply")
            .filter_map(|other| other.pointer_mut("/fieldsV1/f:spec/f:template"))
            .find(|template| template["f:spec"]["f:containers"].is_object());
        if let Some(template) = heir {
            merge(template, &spec["f:template"]);
        }
        if let Some(fields) = spec.as_object_mut() {
            fields.retain(|key, _| !MUTABLE.contains(&key.as_str()));
            if !fields.is_empty() {
                entry["fieldsV1"] = json!({"f:spec": fields});
                others.push(entry);
            }
        }
    }
    others
}

pub(crate) async fn release(objects: &Objects, name: &str) -> Result<(), Error> {
    let mut result: Result<(), Error> = Ok(());
    for _ in 0..ATTEMPTS {
        let object: Value = objects.get(name).await?;
        let before: &[Value] = items(&object["metadata"]["managedFields"]);
        let after: Vec<Value> = released(before);
        if before.iter().all(|entry| after.contains(entry)) {
            return Ok(());
        }
        result = objects
            .patch(&object, json!({"metadata": {"managedFields": after}}))
            .await
            .map(drop);
        if !matches!(&result, Err(Error::Kube(kube::Error::Api(status))) if status.code == 409) {
            break;
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_template_returns_to_its_applier_and_a_pvc_keeps_a_manager() {
        let entry = |manager: &str, operation: &str, spec: Value| json!({"manager": manager, "operation": operation, "fieldsV1": {"f:spec": spec}});
        let container = |fields: Value| json!({"f:template": {"f:spec": {"f:containers": {"k:db": fields}}}});
        let before: [Value; 2] = [
            entry(MANAGER, "Update", container(json!({"f:image": {}}))),
            entry("helm", "Apply", container(json!({"f:name": {}}))),
        ];
        assert_eq!(
            released(&before),
            [entry("helm", "Apply", container(json!({"f:image": {}, "f:name": {}})))]
        );
        let claim: Value = entry(MANAGER, "Update", json!({"f:resources": {}, "f:volumeName": {}}));
        assert_eq!(
            released(&[claim]),
            [entry(MANAGER, "Update", json!({"f:volumeName": {}}))]
        );
    }
}
