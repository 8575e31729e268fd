//! A read-only API server in memory, and objects to fill it with.

use axum::Router;
use axum::http::{StatusCode, Uri};
use cairn_api::labels::DRIVER;
use kube::Client;
use serde_json::{Value, json};

/// A client that finds these objects by name, and lists them without regard to selectors.
pub(crate) fn client(objects: Vec<Value>) -> Client {
    let server: Router = Router::new().fallback(move |uri: Uri| std::future::ready(answer(&objects, uri.path())));
    client_of(server)
}

/// A client of any other server.
pub(crate) fn client_of(server: Router) -> Client {
    Client::new(server, "default")
}

fn answer(objects: &[Value], path: &str) -> (StatusCode, String) {
    let mut parts: Vec<&str> = path
        .split('/')
        .skip_while(|part| !part.starts_with("v1"))
        .skip(1)
        .collect();
    let namespace: Option<&str> = (parts[0] == "namespaces" && parts.len() > 2).then(|| parts[1]);
    parts.drain(..namespace.map_or(0, |_| 2));
    let mut found = objects.iter().filter(|object| {
        let kind: String = object["kind"].as_str().unwrap().to_lowercase();
        parts[0]
            .strip_prefix(&kind)
            .is_some_and(|end| ["s", "es"].contains(&end))
            && namespace.is_none_or(|namespace| object["metadata"]["namespace"] == namespace)
    });
    let body: Option<Value> = match parts.get(1) {
        None | Some(&"") => Some(json!({"metadata": {}, "items": Vec::from_iter(found)})),
        Some(name) => found.find(|object| object["metadata"]["name"] == *name).cloned(),
    };
    let missing = json!({"status": "Failure", "reason": "NotFound", "code": 404});
    body.map_or_else(
        || (StatusCode::NOT_FOUND, missing.to_string()),
        |body| (StatusCode::OK, body.to_string()),
    )
}

fn metadata(namespace: &str, name: &str) -> Value {
    json!({"namespace": namespace, "name": name, "uid": format!("{namespace}.{name}")})
}

/// A namespace that was created at this time.
pub(crate) fn namespace(name: &str, created: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "uid": name, "creationTimestamp": created}})
}

/// One of Cairn's namespaced resources.
pub(crate) fn resource(kind: &str, namespace: &str, name: &str, spec: &Value) -> Value {
    json!({"apiVersion": "cairn.storage/v1alpha1", "kind": kind, "metadata": metadata(namespace, name), "spec": spec})
}

/// A PVC that names a PersistentVolume.
pub(crate) fn claim(namespace: &str, name: &str, volume: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata(namespace, name), "spec": {"volumeName": volume}})
}

/// A PVC and its PersistentVolume, which has the name of its volume.
pub(crate) fn bound_claim(namespace: &str, name: &str, volume: &str) -> [Value; 2] {
    let object = json!({
        "apiVersion": "v1", "kind": "PersistentVolume",
        "metadata": {"name": volume, "creationTimestamp": "2026-01-01T00:00:00Z"},
        "spec": {
            "claimRef": metadata(namespace, name), "csi": {"driver": DRIVER, "volumeHandle": volume},
            "accessModes": ["ReadWriteOnce"], "volumeMode": "Block", "storageClassName": "cairn",
        },
    });
    [claim(namespace, name, volume), object]
}

/// A VolumeSnapshot of a PVC, and its VolumeSnapshotContent.
pub(crate) fn bound_snapshot(namespace: &str, name: &str, claim: &str, handle: &str) -> [Value; 2] {
    let content = format!("content-{name}");
    [
        json!({
            "apiVersion": "snapshot.storage.k8s.io/v1", "kind": "VolumeSnapshot", "metadata": metadata(namespace, name),
            "spec": {"source": {"persistentVolumeClaimName": claim}},
            "status": {"readyToUse": true, "boundVolumeSnapshotContentName": content},
        }),
        json!({
            "apiVersion": "snapshot.storage.k8s.io/v1", "kind": "VolumeSnapshotContent", "metadata": {"name": content},
            "spec": {"driver": DRIVER, "volumeSnapshotRef": metadata(namespace, name)},
            "status": {"snapshotHandle": handle, "restoreSize": 4096},
        }),
    ]
}
