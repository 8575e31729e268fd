//! The containers and volumes by which an engine's pod gets its certificate ([`crate::pki::pods`]).

use k8s_openapi::api::core::v1::ResourceRequirements;
use serde_json::{Value, json};

use crate::pki::host::{GRANTED_DIR, INSTALLED_DIR, PENDING_DIR};
use crate::pki::pods::{self, CERTIFICATE, KEEP, REQUEST, WAIT};
use crate::pki::rotation::BUNDLE;

/// The volume from which the engine reads its certificate.
pub(super) const VOLUME: &str = "certificates";
/// The host directory for certificates. It is not `tls`, where an engine looks for a self-managed certificate.
const HOST_DIR: &str = "/var/lib/cairn/certificates";
/// The sidecar's requests and limits. Each is set only if the engine's container sets it.
const SIDECAR_RESOURCES: [(&str, &str); 2] = [("cpu", "20m"), ("memory", "48Mi")];

pub(super) fn volumes() -> Vec<Value> {
    let item = |file: &str| json!({"path": file, "fieldRef": {"fieldPath": format!("metadata.annotations['{}']", pods::annotation(file))}});
    vec![
        json!({"name": VOLUME, "hostPath": {"path": HOST_DIR, "type": "DirectoryOrCreate"}}),
        json!({"name": "granted", "downwardAPI": {"items": [item(CERTIFICATE), item(BUNDLE)]}}),
        json!({"name": "pending-key", "emptyDir": {"medium": "Memory", "sizeLimit": "1Mi"}}),
    ]
}

/// The init containers that obtain the certificate. They have the engine's resources, which costs nothing and keeps the
/// pod's QoS class.
pub(super) fn init_containers(image: &str, engine: &ResourceRequirements) -> [Value; 2] {
    [(REQUEST, "request"), (WAIT, "wait")].map(|(name, task)| container(name, task, image, &json!(engine)))
}

/// The sidecar that renews the certificate. Its name sorts after the engine's, because the operator reads the first
/// container's status.
pub(super) fn sidecar(image: &str, engine: &ResourceRequirements) -> Value {
    let mut resources = json!({});
    for (kind, set) in [("requests", &engine.requests), ("limits", &engine.limits)] {
        for (resource, quantity) in SIDECAR_RESOURCES {
            if set.as_ref().is_some_and(|set| set.contains_key(resource)) {
                resources[kind][resource] = json!(quantity);
            }
        }
    }
    container(KEEP, "keep", image, &resources)
}

fn container(name: &str, task: &str, image: &str, resources: &Value) -> Value {
    json!({
        "name": name,
        "image": image,
        "command": ["/usr/local/bin/cairn-operator", "certificate", task],
        "env": [{"name": "CAIRN_NODE_NAME", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}],
        "resources": resources,
        // SELinux lets only privileged containers write to the host.
        "securityContext": {"privileged": true, "readOnlyRootFilesystem": true},
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "volumeMounts": [
            {"name": VOLUME, "mountPath": INSTALLED_DIR},
            {"name": "granted", "mountPath": GRANTED_DIR, "readOnly": true},
            {"name": "pending-key", "mountPath": PENDING_DIR},
        ],
    })
}
