//! Manifests that several scenarios apply.

use serde_json::{Value, json};

/// A PVC and a pod that mounts it. `source` is a further line of the PVC's spec, or empty.
pub(crate) fn claim(name: &str, source: &str) -> String {
    only_claim(name, source) + "---\n" + &pod(name)
}

/// An empty PVC and a pod for each name.
pub(super) fn claims(names: [&str; 2]) -> String {
    names.map(|name| claim(name, "")).join("---\n")
}

/// A PVC that is restored from a VolumeSnapshot, and a pod that mounts it.
pub(crate) fn restored(name: &str, snapshot: &str) -> String {
    let source: String =
        format!("  dataSource: {{apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: {snapshot}}}");
    claim(name, &source)
}

/// A pod that mounts the PVC of the same name.
pub(super) fn pod(name: &str) -> String {
    format!(
        "apiVersion: v1
kind: Pod
metadata: {{name: {name}}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
    - name: writer
      image: busybox:stable
      command: [sh, -c, 'date > /data/now && sync && sleep 1000000']
      volumeMounts: [{{name: data, mountPath: /data}}]
  volumes:
    - {{name: data, persistentVolumeClaim: {{claimName: {name}}}}}
"
    )
}

pub(super) fn only_claim(name: &str, source: &str) -> String {
    format!(
        "apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: {name}}}
spec:
  storageClassName: cairn
  accessModes: [ReadWriteOnce]
  resources: {{requests: {{storage: 64Mi}}}}
{source}
"
    )
}

pub(super) fn snapshot(name: &str, claim: &str) -> String {
    format!(
        "apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshot
metadata: {{name: {name}}}
spec: {{volumeSnapshotClassName: cairn, source: {{persistentVolumeClaimName: {claim}}}}}
"
    )
}

/// A StorageClass of Cairn's driver.
pub(super) fn class(name: &str, parameters: &Value) -> Value {
    json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": name},
        "provisioner": "csi.cairn.storage", "parameters": parameters})
}
