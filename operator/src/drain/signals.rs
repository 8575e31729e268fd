//! Detects that a node is leaving, and whether permanently, from cordons, taints, its `StorageNode`, and Karpenter and Cluster API objects.
//!
//! Evacuation starts at the first signal, because not every node manager waits for PDBs indefinitely. Karpenter's drift is the exception:
//! it marks all nodes of a pool at once, and if all retired, none could receive replicas. Drifted nodes therefore retire one at a time.
//!
//! Managed node pools give no signal but the cordon, and delete the node afterwards. So a cordon is for good on a node with a provider's
//! pool label, unless `replaceableNodes` says otherwise. If that is wrong, replicas move needlessly; the opposite mistake loses them.
//! An unknown provider shows only by what it does: it adds a node with disks, and keeps the old ones cordoned.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_api::control::Health;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use kube::api::{Api, DynamicObject, ListParams};
use kube::core::{ApiResource, GroupVersionKind};
use serde_json::Value;

use crate::cluster;
use crate::context::{Context, Error};
use crate::crds::{StorageCluster, StorageClusterSpec, StorageNode, StorageNodeSpec};
use crate::health::Holder;

/// The taints that autoscalers put on nodes that they are about to delete.
const LAST_TAINTS: [&str; 3] = [
    "ToBeDeletedByClusterAutoscaler",
    "karpenter.sh/disrupted",
    "karpenter.sh/disruption",
];
/// Cluster API's taint on all nodes that a rollout will replace. The cordon then shows which node is next.
const OUTDATED: &str = "node.cluster.x-k8s.io/outdated-revision";
/// The label of Karpenter's nodes.
const KARPENTER: &str = "karpenter.sh/nodepool";
/// The annotation of Cluster API's nodes.
const CLUSTER_API: &str = "cluster.x-k8s.io/machine";

/// The labels by which providers name a node's pool, the most specific first.
const POOL_LABELS: [&str; 10] = [
    KARPENTER,
    "cloud.google.com/gke-nodepool",
    "eks.amazonaws.com/nodegroup",
    "alpha.eksctl.io/nodegroup-name",
    "kubernetes.azure.com/agentpool",
    "doks.digitalocean.com/node-pool-id",
    "lke.linode.com/pool-id",
    "k8s.scaleway.com/pool-name",
    "kops.k8s.io/instancegroup",
    "worker.gardener.cloud/pool",
];

/// Each provider's default drain timeout in minutes, by its node pool label.
const DRAIN_MINUTES: [(&str, u64); 3] = [
    ("cloud.google.com/gke-nodepool", 60),
    ("eks.amazonaws.com/nodegroup", 15),
    ("kubernetes.azure.com/agentpool", 30),
];
/// The taint of a cordoned node. It records the time of the cordon.
const CORDON: &str = "node.kubernetes.io/unschedulable";
/// A node that is cordoned for longer is not just rebooting.
const REBOOT_TIME_MAX: SignedDuration = SignedDuration::from_mins(10);
/// How long before a node's cordon a provider may have created its successor.
const SURGE_TIME_MAX: SignedDuration = SignedDuration::from_hours(1);

/// The signal that shows that a node is leaving.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Cause {
    /// Only a cordon, which may be set on a whole node pool long before this node is drained.
    #[default]
    Cordon,
    /// The node's machine is being deleted, or is the next to be.
    Machine,
    /// The StorageNode's spec asks for maintenance or retirement.
    Spec,
}

/// The evidence about leaving nodes from StorageNodes, the StorageCluster, Karpenter and Cluster API.
#[derive(Default)]
pub(super) struct Signals {
    node_specs: BTreeMap<String, StorageNodeSpec>,
    pub(super) spec: StorageClusterSpec,
    /// Nodes that Karpenter deletes at a fixed time, whatever blocks their drain.
    pub(super) expiring: BTreeSet<String>,
    /// Nodes whose machine is being deleted, or is the next to be.
    ending: BTreeSet<String>,
    /// Cordoned nodes for which a replacement has been created.
    superseded: BTreeSet<String>,
    /// Nodes with a disk in a pool.
    pub(super) storing: BTreeSet<String>,
}

impl Signals {
    pub(super) async fn read(
        context: &Context,
        nodes: &BTreeMap<String, Node>,
        health: &Health,
        is_cached: bool,
    ) -> Result<Self, Error> {
        let clusters: Api<StorageCluster> = Api::all(context.client.clone());
        let cluster: Option<StorageCluster> = clusters.get_opt(cluster::NAME).await?;
        let mut machines: Vec<DynamicObject> = Vec::new();
        if nodes.values().any(|node| node.labels().contains_key(KARPENTER)) {
            machines.extend(list(context, "karpenter.sh", &["v1"], "NodeClaim").await?);
        }
        if nodes
            .values()
            .any(|node| is_cordoned(node) && node.annotations().contains_key(CLUSTER_API))
        {
            machines.extend(list(context, "cluster.x-k8s.io", &["v1beta2", "v1beta1"], "Machine").await?);
        }
        let shown: Vec<StorageNode> = context.storage_nodes(is_cached).await?;
        let stores = |node: &&StorageNode| {
            let mut disks = node.status.iter().flat_map(|status| &status.disks);
            disks.any(|disk| !disk.pool.is_empty() && !disk.removed)
        };
        let storing: BTreeSet<String> = shown.iter().filter(stores).map(ResourceExt::name_any).collect();
        let spec: StorageClusterSpec = cluster.map(|cluster| cluster.spec).unwrap_or_default();
        let candidates: Vec<&Node> = storing.iter().filter_map(|name| nodes.get(name)).collect();
        Ok(Self {
            node_specs: shown.into_iter().map(|node| (node.name_any(), node.spec)).collect(),
            superseded: superseded(&candidates, &spec, Timestamp::now()),
            storing,
            spec,
            expiring: machines.iter().filter_map(expires).collect(),
            ending: ending(&machines, nodes, health),
        })
    }

    /// Whether a node is leaving temporarily or permanently, and the signal for that. `None` if it stays.
    pub(super) fn leaves(&self, node: &Node) -> Option<(Holder, Cause)> {
        let name: String = node.name_any();
        let node_spec: StorageNodeSpec = self.node_specs.get(&name).cloned().unwrap_or_default();
        if node_spec.retire {
            return Some((Holder::Retire, Cause::Spec));
        }
        if is_deleted(node) || self.ending.contains(&name) {
            return Some((Holder::Retire, Cause::Machine));
        }
        // An explicit request for maintenance overrides a provider's pool label, unless `replaceableNodes` is set.
        let is_back_soon: bool = node_spec.maintenance && self.spec.replaceable_nodes.is_none();
        let is_replaced: bool = self.is_replaceable(node) || self.superseded.contains(&name);
        if is_cordoned(node) && (has_taint(node, OUTDATED) || (is_replaced && !is_back_soon)) {
            return Some((Holder::Retire, Cause::Cordon));
        }
        if node_spec.maintenance {
            return Some((Holder::Drain, Cause::Spec));
        }
        is_cordoned(node).then_some((Holder::Drain, Cause::Cordon))
    }

    fn is_replaceable(&self, node: &Node) -> bool {
        let has =
            |labels: &BTreeMap<String, String>| labels.iter().all(|(key, value)| node.labels().get(key) == Some(value));
        match &self.spec.replaceable_nodes {
            Some(entries) => entries.iter().any(has),
            None => pool_label(node).is_some(),
        }
    }

    /// Whether an autoscaler or a cloud provider may delete the node after a drain.
    pub(super) fn is_managed(&self, node: &Node) -> bool {
        self.is_replaceable(node) || node.annotations().contains_key(CLUSTER_API)
    }
}

/// The storage nodes that stay cordoned although a replacement has joined. Nodes that were created together do not
/// count as replacements for each other.
fn superseded(nodes: &[&Node], spec: &StorageClusterSpec, now: Timestamp) -> BTreeSet<String> {
    let has_spare: bool = usize::try_from(spec.members).is_ok_and(|members| nodes.len() > members);
    let staying = nodes.iter().filter(|node| !is_closed(node));
    let newest: Option<Timestamp> = staying.filter_map(|node| Some(node.creation_timestamp()?.0)).max();
    let Some(newest) = newest.filter(|_| has_spare && spec.replaceable_nodes.is_none()) else {
        return BTreeSet::new();
    };
    let name_if_superseded = |node: &&Node| {
        let mut taints = node.spec.as_ref()?.taints.as_ref()?.iter();
        let cordon: Timestamp = taints.find(|taint| taint.key == CORDON)?.time_added.as_ref()?.0;
        let is_younger: bool = newest.duration_since(node.creation_timestamp()?.0) > SURGE_TIME_MAX;
        let is_successor: bool = newest > cordon || (is_younger && cordon.duration_since(newest) < SURGE_TIME_MAX);
        (is_successor && now.duration_since(cordon) > REBOOT_TIME_MAX).then(|| node.name_any())
    };
    nodes.iter().filter_map(name_if_superseded).collect()
}

/// The label that names the node's pool at its provider, with its value.
pub(super) fn pool_label(node: &Node) -> Option<(&String, &String)> {
    POOL_LABELS.iter().find_map(|key| node.labels().get_key_value(*key))
}

/// How long the node's provider waits for its drain, if that is known.
pub(super) fn drain_time_max(node: &Node) -> Option<Duration> {
    let (_, minutes) = DRAIN_MINUTES.iter().find(|(key, _)| node.labels().contains_key(*key))?;
    Some(Duration::from_mins(*minutes))
}

/// Whether a taint marks a node that is to be deleted.
pub(super) fn marks_the_end(key: &str) -> bool {
    key == OUTDATED || LAST_TAINTS.contains(&key)
}

/// Whether a drain of the node may have begun.
pub(super) fn is_closed(node: &Node) -> bool {
    is_cordoned(node) || is_deleted(node)
}

fn is_deleted(node: &Node) -> bool {
    node.metadata.deletion_timestamp.is_some() || LAST_TAINTS.iter().any(|key| has_taint(node, key))
}

fn has_taint(node: &Node, key: &str) -> bool {
    let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_ref());
    taints.into_iter().flatten().any(|taint| taint.key == key)
}

/// The node of a NodeClaim that expires, and whose drain is then cut short. Without `expireAfter`, it expires after 30 days.
fn expires(claim: &DynamicObject) -> Option<String> {
    let spec: &Value = &claim.data["spec"];
    let node: &str = claim.data["status"]["nodeName"].as_str()?;
    (spec["expireAfter"] != "Never" && spec["terminationGracePeriod"].is_string()).then(|| node.to_owned())
}

fn is_cordoned(node: &Node) -> bool {
    node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true))
}

/// All objects of a third party's kind, in the first API version that is served. Empty if the kind is absent or
/// forbidden, as when it is managed from another cluster.
async fn list(context: &Context, group: &str, versions: &[&str], kind: &str) -> Result<Vec<DynamicObject>, Error> {
    for version in versions {
        let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, kind));
        let api: Api<DynamicObject> = Api::all_with(context.client.clone(), &resource);
        match api.list(&ListParams::default().match_any()).await {
            Err(kube::Error::Api(status)) if [403, 404].contains(&status.code) => {}
            listed => return Ok(listed?.items),
        }
    }
    Ok(Vec::new())
}

/// The nodes whose NodeClaim or Machine is being deleted, and the drifted one whose turn it is.
fn ending(machines: &[DynamicObject], nodes: &BTreeMap<String, Node>, health: &Health) -> BTreeSet<String> {
    let node_of = |machine: &DynamicObject| -> Option<String> {
        let status: &Value = &machine.data["status"];
        if let Some(name) = status["nodeName"].as_str() {
            return Some(name.to_owned());
        }
        // This cluster may also manage the Machines of other clusters, whose nodes may have the same names as ours.
        let node: &Node = nodes.get(status["nodeRef"]["name"].as_str()?)?;
        (node.annotations().get(CLUSTER_API) == machine.metadata.name.as_ref()).then(|| node.name_any())
    };
    let has_drifted = |machine: &&DynamicObject| {
        let mut conditions = machine.data["status"]["conditions"].as_array().into_iter().flatten();
        conditions.any(|condition| condition["type"] == "Drifted" && condition["status"] == "True")
    };
    let drifted: BTreeSet<String> = machines.iter().filter(has_drifted).filter_map(node_of).collect();
    let next = health
        .nodes
        .iter()
        .filter(|member| !member.gone && drifted.contains(&member.name) && (member.retiring || member.replicas > 0))
        .min_by_key(|member| (!member.retiring, &member.name));
    let deleted = machines
        .iter()
        .filter(|machine| machine.metadata.deletion_timestamp.is_some());
    deleted
        .filter_map(node_of)
        .chain(next.map(|member| member.name.clone()))
        .collect()
}

#[cfg(test)]
mod tests {
    use cairn_api::control::NodeHealth;
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_cordon_is_for_good_only_where_something_says_so() {
        let signals: Signals = with_setting(&json!([{"pool": "cloud"}]));
        for (pool, is_cordoned, taint, expected) in [
            ("cloud", false, "other", None),
            ("metal", true, "other", Some(Holder::Drain)),
            ("cloud", true, "other", Some(Holder::Retire)),
            ("metal", false, OUTDATED, None),
            ("metal", true, OUTDATED, Some(Holder::Retire)),
            ("metal", false, "karpenter.sh/disrupted", Some(Holder::Retire)),
        ] {
            let spec = json!({"unschedulable": is_cordoned, "taints": [{"key": taint, "effect": "NoSchedule"}]});
            let node = json!({"metadata": {"name": "a", "labels": {"pool": pool}}, "spec": spec});
            let leaves: Option<(Holder, Cause)> = signals.leaves(&from_value(node.clone()).unwrap());
            assert_eq!(leaves.map(|(holder, _)| holder), expected, "{node}");
        }
    }

    fn with_setting(replaceable: &Value) -> Signals {
        Signals {
            spec: from_value(json!({"replaceableNodes": replaceable})).unwrap(),
            ..Signals::default()
        }
    }

    #[test]
    fn a_providers_pool_is_replaceable_unless_somebody_says_otherwise() {
        let gke: &str = "cloud.google.com/gke-nodepool";
        for (setting, label, maintenance, expected) in [
            (json!(null), gke, false, Holder::Retire),
            (json!(null), "eks.amazonaws.com/nodegroup", false, Holder::Retire),
            (json!(null), "kubernetes.azure.com/agentpool", false, Holder::Retire),
            (json!(null), "pool", false, Holder::Drain),
            (json!(null), gke, true, Holder::Drain),
            (json!([]), gke, false, Holder::Drain),
            (json!([{gke: "other"}]), gke, false, Holder::Drain),
            (json!([{gke: "a"}]), gke, true, Holder::Retire),
        ] {
            let mut signals: Signals = with_setting(&setting);
            let node_spec: StorageNodeSpec = from_value(json!({"maintenance": maintenance})).unwrap();
            signals.node_specs.insert("n".to_owned(), node_spec);
            let node = json!({"metadata": {"name": "n", "labels": {label: "a"}}, "spec": {"unschedulable": true}});
            let (holder, _) = signals.leaves(&from_value(node).unwrap()).unwrap();
            assert_eq!(holder, expected, "{setting} {label} {maintenance}");
        }
    }

    #[test]
    fn only_a_claim_with_both_limits_expires_by_force() {
        for (spec, expected) in [
            (json!({"expireAfter": "720h", "terminationGracePeriod": "24h"}), true),
            (json!({"terminationGracePeriod": "24h"}), true),
            (json!({"expireAfter": "Never", "terminationGracePeriod": "24h"}), false),
            (json!({"expireAfter": "720h"}), false),
        ] {
            let claim = json!({"metadata": {}, "spec": spec, "status": {"nodeName": "a"}});
            assert_eq!(expires(&from_value(claim).unwrap()).is_some(), expected, "{spec}");
        }
    }

    #[test]
    fn drifted_nodes_retire_one_at_a_time() {
        let claims: [DynamicObject; 2] = ["a", "b"].map(|name| {
            let status = json!({"nodeName": name, "conditions": [{"type": "Drifted", "status": "True"}]});
            from_value(json!({"metadata": {}, "status": status})).unwrap()
        });
        for (retiring, expected) in [("", "a"), ("b", "b")] {
            let member = |name: &str| NodeHealth {
                name: name.to_owned(),
                replicas: 1,
                retiring: name == retiring,
                ..NodeHealth::default()
            };
            let health = Health {
                nodes: ["a", "b"].map(member).into(),
                ..Health::default()
            };
            assert!(ending(&claims, &BTreeMap::new(), &health).iter().eq([expected]));
        }
    }

    #[test]
    fn only_its_own_machine_ends_a_node() {
        let node = json!({"metadata": {"name": "a", "annotations": {CLUSTER_API: "ours"}}});
        let nodes: BTreeMap<String, Node> = [("a".to_owned(), from_value(node).unwrap())].into();
        for (name, count) in [("ours", 1), ("theirs", 0)] {
            let metadata = json!({"name": name, "deletionTimestamp": "2026-01-01T00:00:00Z"});
            let machine = json!({"metadata": metadata, "status": {"nodeRef": {"name": "a"}}});
            assert_eq!(
                ending(&[from_value(machine).unwrap()], &nodes, &Health::default()).len(),
                count
            );
        }
    }

    #[test]
    fn a_node_that_stays_cordoned_beside_a_new_one_retires() {
        let at = |minute: i64| Timestamp::from_second(minute * 60).unwrap();
        let node = |name: &str, created: i64, cordon: Option<i64>| -> Node {
            let taints = cordon.map(|minute| json!([{"key": CORDON, "effect": "NoSchedule", "timeAdded": at(minute)}]));
            let metadata = json!({"name": name, "creationTimestamp": at(created)});
            from_value(json!({"metadata": metadata, "spec": {"unschedulable": cordon.is_some(), "taints": taints}}))
                .unwrap()
        };
        for (setting, count, joined, cordon, now, expected) in [
            (json!(null), 4, 1005, 1000, 1011, Holder::Retire),
            (json!(null), 4, 990, 1000, 1011, Holder::Retire),
            (json!(null), 4, 990, 1000, 1009, Holder::Drain),
            (json!(null), 4, 900, 1000, 1011, Holder::Drain),
            (json!(null), 4, 1, 20, 1011, Holder::Drain),
            (json!(null), 3, 990, 1000, 1011, Holder::Drain),
            (json!([]), 4, 990, 1000, 1011, Holder::Drain),
        ] {
            let nodes = [
                node("a", 0, Some(cordon)),
                node("new", joined, None),
                node("b", 0, None),
                node("c", 0, None),
            ];
            let mut signals: Signals = with_setting(&setting);
            signals.superseded = superseded(&Vec::from_iter(&nodes[..count]), &signals.spec, at(now));
            assert_eq!(
                signals.leaves(&nodes[0]).unwrap().0,
                expected,
                "{count} {joined} {cordon} {now}"
            );
        }
    }
}
