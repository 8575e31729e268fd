//! Rules shared by the pods that the operator creates: their security context, and which taints decide their placement.

use serde_json::{Value, json};

/// The labels of a pod template, for another component. An admission policy may require those that the user has added.
pub(crate) fn labels_like(template: &Value, component: &str) -> Value {
    let mut labels: Value = template["metadata"]["labels"].clone();
    labels["app.kubernetes.io/component"] = json!(component);
    labels
}

/// The security context of a container that needs no privileges. Pod Security's level `restricted` admits it.
pub(crate) fn restricted() -> Value {
    json!({
        "allowPrivilegeEscalation": false,
        "readOnlyRootFilesystem": true,
        "runAsNonRoot": true,
        "runAsUser": 65532,
        "capabilities": {"drop": ["ALL"]},
        "seccompProfile": {"type": "RuntimeDefault"},
    })
}

/// Whether a taint with this key comes and goes with a node's health, instead of reserving the node for a workload.
pub(crate) fn is_transient(key: &str) -> bool {
    const PREFIXES: [&str; 3] = [
        "node.kubernetes.io/",
        "node.cloudprovider.kubernetes.io/",
        "cairn.storage/",
    ];
    PREFIXES.iter().any(|prefix| key.starts_with(prefix))
}
