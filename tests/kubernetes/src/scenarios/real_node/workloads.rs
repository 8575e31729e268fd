//! The recorders of the real node.

use anyhow::Result;
use serde_json::{Value, json};

use super::NODE;
use crate::cluster::Cluster;
use crate::scenarios::manifests::class;
use crate::scenarios::recorders::Recorders;

/// It has ext4 and three replicas, and leaves the node when that is down.
pub(super) const MOBILE: &str = "recorder-0";
/// The second has a `ReadWriteMany` filesystem.
pub(super) const PODS: [&str; 2] = [MOBILE, "shared-0"];

pub(super) fn start(cluster: &Cluster) -> Result<Recorders> {
    let objects: [Value; 2] = [
        set("recorder", &claim("cairn", "ReadWriteOnce", "Filesystem", "320Mi")),
        set("shared", &claim("cairn", "ReadWriteMany", "Filesystem", "320Mi")),
    ];
    Recorders::start_with(cluster, &manifest(&objects), &PODS)
}

/// Two with raw block devices, whose only replica is on the node.
pub(super) fn start_local(cluster: &Cluster) -> Result<Recorders> {
    let mut objects: Vec<Value> = Vec::new();
    for pool in ["md", "lvm"] {
        objects.push(class(pool, &json!({"pool": pool, "replicas": "1"})));
        // Larger than any of the disks below it.
        objects.push(set(pool, &claim(pool, "ReadWriteOnce", "Block", "1100Mi")));
    }
    Recorders::start_with(cluster, &manifest(&objects), &["md-0", "lvm-0"])
}

fn claim(class: &str, access: &str, mode: &str, size: &str) -> Value {
    json!({"storageClassName": class, "accessModes": [access], "volumeMode": mode, "resources": {"requests": {"storage": size}}})
}

fn manifest(objects: &[Value]) -> String {
    Vec::from_iter(objects.iter().map(Value::to_string)).join("\n---\n")
}

/// A StatefulSet of one pod. It pauses between records, because starting a process costs an emulated CPU much.
fn set(name: &str, claim: &Value) -> Value {
    let scripts: Value = json!({"name": "script", "mountPath": "/script"});
    let mut container: Value = match claim["volumeMode"] == "Block" {
        true => {
            json!({"command": ["sh", "/script/blocks"], "volumeMounts": [scripts], "volumeDevices": [{"name": "data", "devicePath": "/dev/disk"}]})
        }
        false => {
            json!({"command": ["sh", "/script/files"], "volumeMounts": [scripts, {"name": "data", "mountPath": "/data"}]})
        }
    };
    container["name"] = json!("recorder");
    container["image"] = json!("busybox:stable");
    container["env"] = json!([{"name": "PAUSE_US", "value": "5000000"}]);
    let term: Value =
        json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [NODE]}]});
    let affinity: Value = match MOBILE.starts_with(name) {
        true => json!({"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "preference": term}]}),
        false => json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}),
    };
    json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": name}, "spec": {
        "serviceName": name,
        "selector": {"matchLabels": {"app": name}},
        "template": {"metadata": {"labels": {"app": name, "test": "records"}}, "spec": {
            "terminationGracePeriodSeconds": 1,
            "tolerations": [{"key": super::TAINT, "operator": "Exists"}],
            "affinity": {"nodeAffinity": affinity},
            "containers": [container],
            "volumes": [{"name": "script", "configMap": {"name": "recorder"}}],
        }},
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
    }})
}
