//! Asks Karpenter or the cluster autoscaler for a machine while a replica has no destination.
//!
//! Both create machines for pending pods, and know nothing of disks. The placeholder is a pod that fits only a node of the same node
//! pool that has no guard, and so no replica. It stays on the new node until that has a guard, and asks for another one only if the
//! number of replicas without a place has changed. A machine that does not help, for want of a disk or in the wrong zone, is therefore the
//! last that is created.
//!
//! Existing nodes are ruled out by anti-affinity, because Karpenter ignores pods that select by host name.

use cairn_api::control::{Health, NodeHealth};
use k8s_openapi::api::core::v1::{Node, Pod, Taint};
use kube::ResourceExt;
use serde_json::{Value, json};

use super::idle::{self, COMPONENT, GUARD, PLACEHOLDER, Phase, PodFactory};
use super::observe::ObservedNodes;
use super::signals;
use crate::context::Error;
use crate::crds::StorageClusterSpec;
use crate::pods;

const NAME: &str = "cairn-placeholder";
const ZONE: &str = "topology.kubernetes.io/zone";
const INSTANCE_TYPE: &str = "node.kubernetes.io/instance-type";

/// The last request for a new machine. It is forgotten when the number of replicas without a destination changes.
#[derive(Clone, Copy)]
pub(super) struct Request {
    unplaced: u32,
    has_machine: bool,
}

pub(super) async fn apply(
    factory: &PodFactory<'_>,
    seen: &ObservedNodes,
    asked: &mut Option<Request>,
) -> Result<(), Error> {
    let health: &Health = &seen.health_report.health;
    let unplaced: u32 = health.nodes.iter().map(|member| member.unplaced).sum();
    asked.take_if(|request| request.unplaced != unplaced);
    let needy: Option<&NodeHealth> = health.nodes.iter().find(|member| member.unplaced > 0);
    let wanted: Option<Value> = needy.and_then(|needy| {
        // The Node of a lost replica may be gone. Then any storage node serves as the model for the new one.
        let storing = health.nodes.iter().filter(|member| member.replicas > 0);
        let model: &Node = [needy]
            .into_iter()
            .chain(storing)
            .find_map(|member| seen.objects.get(&member.name))?;
        Some(constraints(model, &needy.zone, &seen.signals.spec))
    });
    if let Some(pod) = &seen.placeholder {
        let spec = pod.spec.as_ref();
        let on: Option<&String> = spec.and_then(|spec| spec.node_name.as_ref());
        let mut guarded = seen.nodes.iter().filter(|node| node.guard != Phase::Absent);
        let selector = json!(spec.and_then(|spec| spec.node_selector.as_ref()));
        let has_machine: bool = guarded.any(|node| Some(&node.name) == on);
        // If the placeholder landed on a node that existed before it, no machine was created for it.
        let is_new = |node: &Node| node.metadata.creation_timestamp >= pod.metadata.creation_timestamp;
        if let Some(request) = asked {
            request.has_machine |= has_machine && on.and_then(|name| seen.objects.get(name)).is_some_and(is_new);
        }
        let is_done: bool = wanted.is_none_or(|wanted| wanted["nodeSelector"] != selector)
            || has_machine
            || Phase::of(Some(pod)) == Phase::Ended;
        if is_done && pod.metadata.deletion_timestamp.is_none() {
            idle::delete::<Pod>(factory.context, NAME).await?;
        }
    } else if let Some(wanted) = wanted.filter(|_| asked.is_none_or(|request| !request.has_machine)) {
        let mut pod: Value = factory.pod(PLACEHOLDER, NAME);
        for (field, value) in wanted.as_object().into_iter().flatten() {
            pod["spec"][field] = value.clone();
        }
        tracing::info!("a replica has no destination: requesting a node");
        factory.create(pod).await?;
        *asked = Some(Request {
            unplaced,
            has_machine: false,
        });
    }
    Ok(())
}

/// The scheduling fields of a pod that fits only a new node like `model`.
fn constraints(model: &Node, zone: &str, spec: &StorageClusterSpec) -> Value {
    let mut selector = json!(spec.node_selector);
    selector["kubernetes.io/os"] = json!("linux");
    if let Some((key, value)) = signals::pool_label(model) {
        selector[key] = json!(value);
    }
    let lasts = |taint: &&Taint| {
        taint.effect != "PreferNoSchedule" && !signals::marks_the_end(&taint.key) && !pods::is_transient(&taint.key)
    };
    let taints = model.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    let tolerations: Vec<Value> = taints
        .filter(lasts)
        .map(|taint| json!({"key": taint.key, "operator": "Exists", "effect": taint.effect}))
        .collect();
    // Without a preferred instance type, the smallest machine would do, which may have no disk. Karpenter relaxes the
    // heaviest preference first.
    let kind: &str = model.labels().get(INSTANCE_TYPE).map_or("", String::as_str);
    let alike: Vec<Value> = [(INSTANCE_TYPE, kind), (ZONE, zone)]
        .into_iter()
        .filter(|(_, value)| !value.is_empty())
        .map(|(key, value)| json!({"key": key, "operator": "In", "values": [value]}))
        .collect();
    let preferred: Vec<Value> = (1..=alike.len())
        .map(|count| json!({"weight": count * 50, "preference": {"matchExpressions": alike[..count]}}))
        .collect();
    json!({"nodeSelector": selector, "tolerations": tolerations, "affinity": {
        "nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": preferred},
        "podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [
            {"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {COMPONENT: GUARD}}},
        ]},
    }})
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::PodSpec;
    use serde_json::from_value;

    use super::*;

    #[test]
    fn the_placeholder_fits_a_new_node_of_the_pool_and_not_one_that_leaves() {
        let taints: [Value; 3] = [
            "dedicated",
            "karpenter.sh/disrupted",
            "node.kubernetes.io/unschedulable",
        ]
        .map(|key| json!({"key": key, "effect": "NoSchedule"}));
        let labels =
            json!({"karpenter.sh/nodepool": "storage", INSTANCE_TYPE: "i4i.large", "kubernetes.io/hostname": "a"});
        let model: Node = from_value(json!({"metadata": {"labels": labels}, "spec": {"taints": taints}})).unwrap();
        let spec: StorageClusterSpec = from_value(json!({"nodeSelector": {"disks": "yes"}})).unwrap();
        let mut fields: Value = constraints(&model, "west", &spec);
        assert_eq!(
            fields["nodeSelector"],
            json!({"disks": "yes", "karpenter.sh/nodepool": "storage", "kubernetes.io/os": "linux"})
        );
        assert_eq!(
            fields["tolerations"],
            json!([{"key": "dedicated", "operator": "Exists", "effect": "NoSchedule"}])
        );
        let preferred: &Value = &fields["affinity"]["nodeAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"];
        assert_eq!(
            preferred[0]["preference"]["matchExpressions"][0]["values"][0],
            "i4i.large"
        );
        assert_eq!(preferred[1]["preference"]["matchExpressions"][1]["values"][0], "west");
        fields["containers"] = json!([]);
        from_value::<PodSpec>(fields).unwrap();
    }
}
