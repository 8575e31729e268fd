//! The objects that block a drain: an idle guard pod, its PodDisruptionBudget (PDB), and Node annotations that autoscalers respect.
//!
//! - The PDB uses `minAvailable`, because `maxUnavailable` needs an owner with a scale subresource.
//! - The pod is not recreated on a node whose drain is approved, or the drain would never finish.
//! - Evictions ignore the PDB of a pod that is pending or has ended, so the chart's admission policy `cairn-guards` refuses them. The
//!   policy knows no approvals: such a pod is deleted here once its node may go.
//! - A pod that has ended, as after a graceful node shutdown, is replaced.
//! - An open PDB lets a pod go that is not ready. Otherwise Kubernetes wants an allowed disruption for it, and there is none.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::api::{Api, Patch, PatchParams};
use kube::{Resource, ResourceExt};
use serde_json::{Value, json};

use super::idle::{self, GUARD, Phase, PodFactory};
use super::node::NodeView;
use crate::budgets::NODE;
use crate::context::{Context, Error};
use crate::drain_verdict::Verdict;
use crate::error::ignoring;

const MANAGER: &str = "cairn-operator-guard";
/// The Node annotations that keep the cluster autoscaler and Karpenter from removing a node.
const KEPT: [&str; 2] = [
    "cluster-autoscaler.kubernetes.io/scale-down-disabled",
    "karpenter.sh/do-not-disrupt",
];
/// The label by which a PDB selects its guard pod.
const SELECTED: &str = "cairn.storage/guard";

/// Whether the operator has set the annotations that keep autoscalers from removing the node.
pub(super) fn is_kept(node: &Node) -> bool {
    let managers = node.metadata.managed_fields.iter().flatten();
    let mut managers = managers.filter_map(|entry| entry.manager.as_deref());
    managers.any(|manager| manager == MANAGER) && KEPT.iter().all(|key| node.annotations().contains_key(*key))
}

pub(super) async fn apply(
    factory: &PodFactory<'_>,
    nodes: &[NodeView],
    verdicts: &BTreeMap<String, Verdict>,
) -> Result<(), Error> {
    let context: &Context = factory.context;
    for node in nodes {
        let Some(verdict) = verdicts.get(&node.name) else {
            continue;
        };
        let is_guarded = *verdict != Verdict::Free;
        if is_guarded != node.is_kept {
            keep(context, &node.name, is_guarded).await?;
        }
        let name: String = idle::name(GUARD, &node.name);
        if verdict.blocks() && node.guard == Phase::Ended {
            idle::delete::<Pod>(context, &name).await?;
        }
        if verdict.blocks() && matches!(node.guard, Phase::Absent | Phase::Ended) {
            let mut pod: Value = factory.pod_on(GUARD, &node.name);
            pod["metadata"]["labels"][SELECTED] = json!(name);
            factory.create(pod).await?;
        }
        let is_open: bool = !verdict.blocks();
        if is_guarded && node.budget != Some(is_open) {
            context
                .apply::<PodDisruptionBudget>(MANAGER, &budget(factory, &node.name, is_open))
                .await?;
        }
        if is_guarded && is_open && matches!(node.guard, Phase::Pending | Phase::Ended) {
            idle::delete::<Pod>(context, &name).await?;
        }
        if !is_guarded && (node.guard != Phase::Absent || node.budget.is_some()) {
            remove(context, &node.name).await?;
        }
    }
    Ok(())
}

fn budget(factory: &PodFactory<'_>, node: &str, is_open: bool) -> Value {
    let name: String = idle::name(GUARD, node);
    let mut metadata: Value = factory.metadata(GUARD, &name);
    metadata["labels"][SELECTED] = json!(name);
    metadata["annotations"] = json!({NODE: node});
    let mut budget = json!({"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": metadata, "spec": {
        "minAvailable": if is_open { 0 } else { 1 },
        "selector": {"matchLabels": {SELECTED: name}},
    }});
    if is_open {
        budget["spec"]["unhealthyPodEvictionPolicy"] = json!("AlwaysAllow");
    }
    budget
}

/// Deletes a node's PDB and guard pod.
pub(super) async fn remove(context: &Context, node: &str) -> Result<(), Error> {
    let name: String = idle::name(GUARD, node);
    idle::delete::<PodDisruptionBudget>(context, &name).await?;
    idle::delete::<Pod>(context, &name).await
}

/// Sets or removes the annotations that keep autoscalers from removing a node. Values that others have set stay.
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
    let patched = nodes
        .patch(node, &PatchParams::apply(MANAGER), &Patch::Apply(&object))
        .await;
    ignoring(&[404, 409], patched)
}
