//! Idle pods: guards, drain detectors and the placeholder. They run nothing, and influence drains and autoscalers
//! merely by existing.
//!
//! They have a controller as their owner. Without one, `kubectl drain` fails instead of evicting them.

use std::fmt::Debug;

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::api::{Api, DeleteParams, ListParams, PostParams};
use kube::{Resource, ResourceExt};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::budgets::NODE;
use crate::context::{Context, Error};
use crate::error::ignoring;
use crate::hash::hash;
use crate::owners;
use crate::pods;

/// The label that tells the kinds of idle pod apart. Its values follow.
pub(super) const COMPONENT: &str = "app.kubernetes.io/component";
pub(super) const GUARD: &str = "guard";
pub(super) const DETECTOR: &str = "drain-detector";
pub(super) const PLACEHOLDER: &str = "placeholder";
/// The longest part of a node's name in the name of a pod.
const NAME_BYTES_MAX: usize = 34;

/// Builds and creates idle pods.
pub(super) struct PodFactory<'a> {
    pub(super) context: &'a Context,
    owners: Vec<OwnerReference>,
    pull_secrets: &'a [String],
}

impl<'a> PodFactory<'a> {
    pub(super) async fn new(context: &'a Context, pull_secrets: &'a [String]) -> Result<Self, Error> {
        let mut owners: Vec<OwnerReference> = owners::owners(&context.client, &context.args).await?;
        // One owner has to be the controller. The service account is best, since nobody deletes it to pause the
        // operator.
        let account: Option<usize> = owners.iter().position(|owner| owner.kind == "ServiceAccount");
        if let Some(owner) = owners.get_mut(account.unwrap_or_default()) {
            owner.controller = Some(true);
        }
        Ok(Self {
            context,
            owners,
            pull_secrets,
        })
    }

    pub(super) fn metadata(&self, component: &str, name: &str) -> Value {
        json!({
            "name": name,
            "namespace": self.context.args.namespace,
            "labels": {"app.kubernetes.io/name": "cairn", COMPONENT: component},
            "ownerReferences": self.owners,
        })
    }

    /// The manifest of an idle pod that the scheduler places.
    pub(super) fn pod(&self, component: &str, name: &str) -> Value {
        let pull_secrets: Vec<Value> = self.pull_secrets.iter().map(|name| json!({"name": name})).collect();
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": self.metadata(component, name), "spec": {
            "imagePullSecrets": pull_secrets,
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "terminationGracePeriodSeconds": 5,
            "containers": [{
                "name": component,
                "image": self.context.args.image,
                "command": ["/usr/local/bin/cairn-operator", "guard"],
                "resources": {"requests": {"cpu": "1m", "memory": "16Mi"}, "limits": {"memory": "16Mi"}},
                "securityContext": pods::restricted(),
            }],
        }})
    }

    /// A pod that stays on its node until it is evicted. It tolerates no `NoSchedule` taint: Karpenter skips pods that tolerate its taint,
    /// and so ignores their PDBs. It is bound with `nodeName`, so it needs no scheduler.
    pub(super) fn pod_on(&self, component: &str, node: &str) -> Value {
        let mut pod: Value = self.pod(component, &name(component, node));
        pod["metadata"]["annotations"] = json!({NODE: node});
        pod["spec"]["nodeName"] = json!(node);
        pod["spec"]["tolerations"] = json!([{"operator": "Exists", "effect": "NoExecute"}]);
        pod["spec"]["priorityClassName"] = json!("system-node-critical");
        pod
    }

    /// Creates a pod. A refusal must not block other nodes, so it is only logged, and the next poll tries again.
    pub(super) async fn create(&self, pod: Value) -> Result<(), Error> {
        let pods: Api<Pod> = self.context.namespaced();
        let pod: Pod = serde_json::from_value(pod)?;
        match pods.create(&PostParams::default(), &pod).await {
            Ok(_) => {}
            // The previous pod of this name is still terminating.
            Err(kube::Error::Api(status)) if status.code == 409 => {}
            Err(error) => tracing::warn!(pod = pod.name_any(), %error, "a pod was not created; trying again"),
        }
        Ok(())
    }
}

/// The name of a node's idle pod, unique among nodes. A guard's name is short enough to be a label value.
pub(super) fn name(component: &str, node: &str) -> String {
    let end: usize = node.floor_char_boundary(NAME_BYTES_MAX);
    let begin: &str = node[..end].trim_end_matches(['.', '-']);
    if begin.len() == node.len() {
        return format!("cairn-{component}-{node}");
    }
    format!("cairn-{component}-{begin}-{}", hash(node))
}

/// All guard, drain detector and placeholder pods, read from the API server.
pub(super) async fn all(context: &Context) -> Result<Vec<Pod>, Error> {
    let pods: Api<Pod> = context.namespaced();
    Ok(pods
        .list(&ListParams::default().labels(crate::cache::IDLE_LABELS))
        .await?
        .items)
}

/// Deletes an object in the operator's namespace. It is no error if it does not exist.
pub(super) async fn delete<K>(context: &Context, name: &str) -> Result<(), Error>
where
    K: Resource<Scope = NamespaceResourceScope, DynamicType = ()> + Clone + DeserializeOwned + Debug,
{
    let objects: Api<K> = context.namespaced();
    ignoring(&[404], objects.delete(name, &DeleteParams::default()).await)
}

/// The state of an idle pod.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Phase {
    /// The pod does not exist, or is being deleted.
    #[default]
    Absent,
    Pending,
    Running,
    /// The pod has succeeded or failed, and will never run again.
    Ended,
}

impl Phase {
    pub(super) fn of(pod: Option<&Pod>) -> Self {
        let Some(pod) = pod.filter(|pod| pod.metadata.deletion_timestamp.is_none()) else {
            return Self::Absent;
        };
        match pod.status.as_ref().and_then(|status| status.phase.as_deref()) {
            Some("Running") => Self::Running,
            Some("Succeeded" | "Failed") => Self::Ended,
            _ => Self::Pending,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guards_of_long_names_are_told_apart() {
        let name = |node: &str| name(GUARD, node);
        assert_eq!(name("node1"), "cairn-guard-node1");
        let long = "ip-10-0-0-1.eu-central-1.compute.internal.example.com";
        let other = "ip-10-0-0-1.eu-central-1.compute.internal.example.org";
        assert_ne!(name(long), name(other));
        assert!(name(long).starts_with("cairn-guard-ip-10-0-0-1."));
        assert!(name(long).len() <= 63, "it is a label, too: {}", name(long));
    }
}
