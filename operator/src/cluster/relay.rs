//! The relay pod (`cairn-engine --relay`), which serves a node's volumes while its engine is upgraded.
//!
//! It only spares pods an I/O pause, so a relay that fails to start delays the upgrade for a bounded time. The next engine's upgrade waits,
//! also for a bounded time, for the previous relay to exit, because that relay may be using this engine.

use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kube::api::{Api, DeleteParams, ListParams, PostParams};
use serde_json::{Value, json};

use super::identity;
use super::observed::ObservedCluster;
use crate::context::{Context, Error};
use crate::engines::CONFIG_ANNOTATION;
use crate::hash::hash;

/// How long a relay may take to shut down.
const TIMEOUT: Duration = Duration::from_secs(30);
/// How long the upgrade waits for a relay to start. This is generous, because a node that starts it slowly also starts
/// the new engine slowly, so its pods need the relay most.
const START_TIME_MAX: Duration = Duration::from_secs(300);
/// The volumes of the engine's pod that the relay needs.
const VOLUMES: [&str; 3] = ["config", identity::VOLUME, "sockets"];

/// Deletes the relays on all nodes whose engine is ready, except on `turn`, which is being upgraded. Returns all relay
/// pods that existed.
pub(super) async fn end_others(
    context: &Context,
    seen: &ObservedCluster,
    turn: Option<&str>,
) -> Result<Vec<Pod>, Error> {
    let pods: Api<Pod> = context.namespaced();
    let relays: Vec<Pod> = pods
        .list(&ListParams::default().labels("app.kubernetes.io/name=cairn,app.kubernetes.io/component=relay"))
        .await?
        .items;
    for relay in relays
        .iter()
        .filter(|relay| relay.metadata.deletion_timestamp.is_none())
    {
        if turn != Some(node(relay)) && seen.serving().any(|engine| engine.name == node(relay)) {
            pods.delete(&relay.name_any(), &DeleteParams::default()).await?;
        }
    }
    Ok(relays)
}

/// Starts the node's relay, and returns why its engine should not stop yet. `engines` is the new DaemonSet.
pub(super) async fn obstacle(
    context: &Context,
    seen: &ObservedCluster,
    engines: &Value,
    name: &str,
) -> Result<Option<String>, Error> {
    let relays: Vec<Pod> = end_others(context, seen, Some(name)).await?;
    if !relays.iter().any(|relay| node(relay) == name) {
        let pods: Api<Pod> = context.namespaced();
        return match pods
            .create(&PostParams::default(), &serde_json::from_value(pod(engines, name))?)
            .await
        {
            Ok(_) => Ok(Some(format!("{name} starts a relay for its volumes"))),
            Err(kube::Error::Api(refusal)) => {
                tracing::warn!(
                    node = name,
                    reason = refusal.message,
                    "no relay: the node's pods wait while its engine restarts"
                );
                Ok(None)
            }
            Err(error) => Err(error.into()),
        };
    }
    Ok(relays.iter().find_map(|relay| awaited(relay, name, Timestamp::now())))
}

/// Why the upgrade of the node `turn` has to wait for this relay, if it has to.
fn awaited(relay: &Pod, turn: &str, now: Timestamp) -> Option<String> {
    let (name, ends) = (node(relay), relay.metadata.deletion_timestamp.as_ref());
    let since: Timestamp = ends.or(relay.metadata.creation_timestamp.as_ref())?.0;
    // The age is an absolute value, so that a skewed API server clock cannot block the upgrade.
    let age: Duration = now.duration_since(since).unsigned_abs();
    match relay.status.as_ref().and_then(|status| status.phase.as_deref()) {
        _ if name != turn || ends.is_some() => {
            (age <= 2 * TIMEOUT).then(|| format!("the relay of {name} is handing its volumes back"))
        }
        None | Some("Pending") => (age <= START_TIME_MAX).then(|| format!("{name} starts a relay for its volumes")),
        Some(_) => None,
    }
}

fn node(relay: &Pod) -> &str {
    relay
        .spec
        .as_ref()
        .and_then(|spec| spec.node_name.as_deref())
        .unwrap_or_default()
}

/// The relay's pod: the engine's without disks, master keys and resource requests. It uses the engine's certificate.
fn pod(engines: &Value, node: &str) -> Value {
    let template: &Value = &engines["spec"]["template"];
    let needed = |all: &Value| -> Value {
        let all = all.as_array().into_iter().flatten();
        all.filter(|volume| VOLUMES.iter().any(|name| volume["name"] == *name))
            .cloned()
            .collect()
    };
    let engine: &Value = &template["spec"]["containers"][0];
    let mut spec: Value = template["spec"].clone();
    spec["nodeName"] = json!(node);
    spec["affinity"] = Value::Null;
    spec["restartPolicy"] = json!("Never");
    spec["terminationGracePeriodSeconds"] = json!(TIMEOUT.as_secs());
    spec["volumes"] = needed(&spec["volumes"]);
    spec["initContainers"] = Value::Null;
    spec["containers"] = json!([{
        "name": "relay",
        "image": engine["image"],
        "command": engine["command"],
        "args": ["--relay"],
        "env": engine["env"],
        // SELinux lets only privileged containers use the engine's sockets.
        "securityContext": engine["securityContext"],
        "volumeMounts": needed(&engine["volumeMounts"]),
    }]);
    let mut owners: Value = engines["metadata"]["ownerReferences"].clone();
    if let Some(first) = owners.get_mut(0) {
        // `kubectl drain` refuses a node with a pod that has no controller.
        first["controller"] = json!(true);
    }
    json!({"apiVersion": "v1", "kind": "Pod", "spec": spec, "metadata": {
        "name": format!("cairn-relay-{}", hash(node)),
        "labels": crate::pods::labels_like(template, "relay"),
        "annotations": {CONFIG_ANNOTATION: template["metadata"]["annotations"][CONFIG_ANNOTATION]},
        "ownerReferences": owners,
    }})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_turn_waits_for_its_own_relay_to_start_and_for_others_to_end_but_not_for_ever() {
        let waits = |node: &str, phase: &str, age_s: i64| {
            let relay = json!({"metadata": {"creationTimestamp": Timestamp::UNIX_EPOCH}, "spec": {"nodeName": node, "containers": []}, "status": {"phase": phase}});
            awaited(
                &serde_json::from_value(relay).unwrap(),
                "a",
                Timestamp::from_second(age_s).unwrap(),
            )
            .is_some()
        };
        assert!(waits("a", "Pending", 5) && waits("a", "Pending", 200) && waits("b", "Running", 5));
        assert!(!waits("a", "Running", 5) && !waits("a", "Failed", 5));
        assert!(!waits("a", "Pending", 301) && !waits("b", "Running", 61) && !waits("a", "Pending", -3600));
    }
}
