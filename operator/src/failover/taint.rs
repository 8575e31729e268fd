//! The taint that records in Kubernetes that a node was fenced.

use k8s_openapi::api::core::v1::{Node, Taint};

/// The taint of a node whose attachments were revoked.
const TAINT: &str = "cairn.storage/fenced";
/// The operator's pods tolerate `NoSchedule`, since only they remove the taint. `PreferNoSchedule` still steers them to
/// other nodes if possible.
const EFFECTS: [&str; 2] = ["NoSchedule", "PreferNoSchedule"];

/// Whether the Node has the taint that records that its attachments were revoked.
pub(crate) fn is_fenced(node: &Node) -> bool {
    let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_ref());
    taints.is_some_and(|taints| taints.iter().any(|taint| taint.key == TAINT))
}

pub(super) fn taints(node: &Node, fenced: bool) -> Vec<Taint> {
    let mut taints: Vec<Taint> = node.spec.clone().unwrap_or_default().taints.unwrap_or_default();
    taints.retain(|taint| taint.key != TAINT);
    if fenced {
        taints.extend(EFFECTS.map(|effect| Taint {
            key: TAINT.to_owned(),
            effect: effect.to_owned(),
            ..Taint::default()
        }));
    }
    taints
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn both_effects_come_and_go_and_other_taints_stay() {
        let node = |taints| from_value::<Node>(json!({"spec": {"taints": taints}})).unwrap();
        let fenced = taints(&node(json!([{"key": "gpu", "effect": "NoExecute"}])), true);
        let effects: Vec<&str> = fenced.iter().map(|taint| taint.effect.as_str()).collect();
        assert_eq!(effects, ["NoExecute", "NoSchedule", "PreferNoSchedule"]);
        assert_eq!(taints(&node(json!(fenced)), false), fenced[..1]);
    }
}
