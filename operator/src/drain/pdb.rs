//! The objects that block a drain: an idle guard pod, its PodDisruptionBudget (PDB), and Node annotations that autoscalers respect.
//!
//! - The PDB uses `minAvailable`, because `maxUnavailable` needs an owner with a scale subresource.
//! - The pod tolerates no `NoSchedule` taint: Karpenter skips pods that tolerate its taint, and so ignores their PDBs. The pod is bound
//!   with `nodeName`, so it needs no scheduler.
//! - The pod has a controller as its owner. Without one, `kubectl drain` fails instead of waiting.
//! - The pod is not recreated on a node whose drain is approved, or the drain would never finish.
//! - A pod that has ended, as after a graceful node shutdown, is replaced: evictions ignore its PDB.
//! - An open PDB lets a pod go that is not ready. Otherwise Kubernetes wants an allowed disruption for it, and there is none.

use std::collections::BTreeMap;
use std::fmt::Debug;

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::api::{Api, DeleteParams, Patch, PatchParams, PostParams};
use kube::{Resource, ResourceExt};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::permits::{NodeView, Verdict};
use crate::budgets::NODE;
use crate::context::{Context, Error};
use crate::crds::StorageCluster;
use crate::hash::hash;
use crate::{cluster, owners};

/// The manager of the fields that are written here.
const MANAGER: &str = "cairn-operator-guard";
/// What the cluster autoscaler and Karpenter look for before they remove a node.
const KEPT: [&str; 2] = [
    "cluster-autoscaler.kubernetes.io/scale-down-disabled",
    "karpenter.sh/do-not-disrupt",
];
/// The longest part of a node's name in the name of its guard.
const NAME_BYTES_MAX: usize = 34;

/// Whether autoscalers are kept away from the node by us.
pub(super) fn is_kept(node: &Node) -> bool {
    let managers = node.metadata.managed_fields.iter().flatten();
    let mut managers = managers.filter_map(|entry| entry.manager.as_deref());
    managers.any(|manager| manager == MANAGER) && KEPT.iter().all(|key| node.annotations().contains_key(*key))
}

/// Brings the objects of all nodes in line with what was decided.
pub(super) async fn apply(
    context: &Context,
    nodes: &[NodeView],
    verdicts: &BTreeMap<String, Verdict>,
) -> Result<(), Error> {
    let owners = owners(context).await?;
    for node in nodes {
        let Some(verdict) = verdicts.get(&node.name) else {
            continue;
        };
        let is_guarded = *verdict != Verdict::Free;
        if is_guarded != node.is_kept {
            keep(context, &node.name, is_guarded).await?;
        }
        let is_permitted = *verdict == Verdict::Permitted;
        if is_guarded && node.has_guard_ended && !is_permitted {
            delete::<Pod>(context, &node.name).await?;
        }
        if is_guarded && (!node.has_guard || node.has_guard_ended) && !is_permitted {
            create(context, &owners, &node.name).await?;
        }
        if is_guarded && node.budget != Some(is_permitted) {
            context
                .apply::<PodDisruptionBudget>(MANAGER, &budget(context, &owners, &node.name, is_permitted))
                .await?;
        }
        if !is_guarded && (node.has_guard || node.budget.is_some()) {
            remove(context, &node.name).await?;
        }
    }
    Ok(())
}

/// A name for the guard's objects that is short enough for a label, and no other node's.
fn name(node: &str) -> String {
    let mut end = node.len().min(NAME_BYTES_MAX);
    while !node.is_char_boundary(end) {
        end -= 1;
    }
    let begin = node[..end].trim_end_matches(['.', '-']);
    if begin.len() == node.len() {
        return format!("cairn-guard-{node}");
    }
    format!("cairn-guard-{begin}-{}", hash(node))
}

/// The installation. One of them has to be called the controller: the account, which nobody deletes to pause the operator.
async fn owners(context: &Context) -> Result<Vec<OwnerReference>, Error> {
    let mut owners = owners::owners(&context.client, &context.args).await?;
    let account = owners.iter().position(|owner| owner.kind == "ServiceAccount");
    if let Some(owner) = owners.get_mut(account.unwrap_or_default()) {
        owner.controller = Some(true);
    }
    Ok(owners)
}

fn metadata(context: &Context, owners: &[OwnerReference], node: &str) -> Value {
    json!({
        "name": name(node),
        "namespace": context.args.namespace,
        "labels": labels(node),
        "annotations": {NODE: node},
        "ownerReferences": owners,
    })
}

fn labels(node: &str) -> Value {
    json!({
        "app.kubernetes.io/name": "cairn",
        "app.kubernetes.io/component": "guard",
        "cairn.storage/guard": name(node),
    })
}

fn budget(context: &Context, owners: &[OwnerReference], node: &str, is_permitted: bool) -> Value {
    let mut budget: Value = json!({"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": metadata(context, owners, node), "spec": {
        "minAvailable": if is_permitted { 0 } else { 1 },
        "selector": {"matchLabels": {"cairn.storage/guard": name(node)}},
    }});
    if is_permitted {
        budget["spec"]["unhealthyPodEvictionPolicy"] = json!("AlwaysAllow");
    }
    budget
}

fn pod(context: &Context, owners: &[OwnerReference], node: &str, pull_secrets: &[String]) -> Value {
    let pull_secrets: Vec<Value> = pull_secrets.iter().map(|name| json!({"name": name})).collect();
    let least = json!({"cpu": "1m", "memory": "16Mi"});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata(context, owners, node), "spec": {
        "nodeName": node,
        "imagePullSecrets": pull_secrets,
        "tolerations": [{"operator": "Exists", "effect": "NoExecute"}],
        "priorityClassName": "system-node-critical",
        "automountServiceAccountToken": false,
        "enableServiceLinks": false,
        "terminationGracePeriodSeconds": 5,
        "containers": [{
            "name": "guard",
            "image": context.args.image,
            "command": ["/usr/local/bin/cairn-operator", "guard"],
            "resources": {"requests": least, "limits": {"memory": "16Mi"}},
            "securityContext": {
                "allowPrivilegeEscalation": false,
                "readOnlyRootFilesystem": true,
                "runAsNonRoot": true,
                "runAsUser": 65532,
                "capabilities": {"drop": ["ALL"]},
                "seccompProfile": {"type": "RuntimeDefault"},
            },
        }],
    }})
}

async fn create(context: &Context, owners: &[OwnerReference], node: &str) -> Result<(), Error> {
    let pods: Api<Pod> = Api::namespaced(context.client.clone(), &context.args.namespace);
    let clusters: Api<StorageCluster> = Api::all(context.client.clone());
    let cluster: Option<StorageCluster> = clusters.get_opt(cluster::NAME).await?;
    let pull_secrets: Vec<String> = cluster.map(|own| own.spec.image_pull_secrets).unwrap_or_default();
    let pod: Pod = serde_json::from_value(pod(context, owners, node, &pull_secrets))?;
    match pods.create(&PostParams::default(), &pod).await {
        // Its predecessor is still on its way out.
        Err(kube::Error::Api(status)) if status.code == 409 => Ok(()),
        made => made.map(|_| ()).map_err(Into::into),
    }
}

/// Removes what holds a node back.
pub(super) async fn remove(context: &Context, node: &str) -> Result<(), Error> {
    delete::<PodDisruptionBudget>(context, node).await?;
    delete::<Pod>(context, node).await
}

/// Deletes one of the guard's objects, if it is there.
async fn delete<K>(context: &Context, node: &str) -> Result<(), Error>
where
    K: Resource<Scope = NamespaceResourceScope, DynamicType = ()> + Clone + DeserializeOwned + Debug,
{
    let objects: Api<K> = Api::namespaced(context.client.clone(), &context.args.namespace);
    match objects.delete(&name(node), &DeleteParams::default()).await {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
        deleted => deleted.map(drop).map_err(Into::into),
    }
}

/// Whether a guard will never run again.
pub(super) fn has_ended(guard: &Pod) -> bool {
    let phase: Option<&str> = guard.status.as_ref().and_then(|status| status.phase.as_deref());
    matches!(phase, Some("Succeeded" | "Failed"))
}

/// Keeps autoscalers away from a node, or no longer. What somebody else has written there stays his.
async fn keep(context: &Context, node: &str, is_kept: bool) -> Result<(), Error> {
    let annotations: BTreeMap<&str, &str> = match is_kept {
        true => KEPT.iter().map(|key| (*key, "true")).collect(),
        false => BTreeMap::new(),
    };
    let object = json!({
        "apiVersion": Node::api_version(&()),
        "kind": Node::kind(&()),
        "metadata": {"name": node, "annotations": annotations},
    });
    let nodes: Api<Node> = Api::all(context.client.clone());
    match nodes
        .patch(node, &PatchParams::apply(MANAGER), &Patch::Apply(&object))
        .await
    {
        Err(kube::Error::Api(status)) if [404, 409].contains(&status.code) => Ok(()),
        written => written.map(|_| ()).map_err(Into::into),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guards_of_long_names_are_told_apart() {
        assert_eq!(name("node1"), "cairn-guard-node1");
        let long = "ip-10-0-0-1.eu-central-1.compute.internal.example.com";
        let other = "ip-10-0-0-1.eu-central-1.compute.internal.example.org";
        assert_ne!(name(long), name(other));
        assert!(name(long).starts_with("cairn-guard-ip-10-0-0-1."));
        assert!(name(long).len() <= 63, "it is a label, too: {}", name(long));
    }
}
