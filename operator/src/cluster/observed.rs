//! The observed state of the cluster, which the later stages of a reconciliation work from.

use std::collections::BTreeSet;

use cairn_api::control::{ClusterStatus, Health, NodeInfo, NodeState, NodeStatus};
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::ResourceExt;

use super::requests::Defaults;
use crate::engines::EnginePod;
use crate::failover;
use crate::health::HealthReport;

pub(super) const ENGINE: &str = "cairn-engine";

#[cfg_attr(test, derive(Default))]
pub(super) struct ObservedCluster {
    pub(super) pods: Vec<EnginePod>,
    /// The owner references for the engines' objects, which are garbage-collected with them.
    pub(super) owners: Vec<OwnerReference>,
    /// The DaemonSet controller's last reason for failing to create an engine pod.
    pub(super) pods_refused: Option<String>,
    /// The engines' resource requests where the spec sets none.
    pub(super) default_requests: Defaults,
    /// The host directories that contain, or will contain, pools' disk files.
    pub(super) directories: Vec<String>,
    pub(super) nodes: Vec<Node>,
    /// Each reachable engine's report about itself, with its address.
    pub(super) answers: Vec<(String, NodeInfo)>,
    /// The cluster's status, if a cluster exists and responds.
    pub(super) cluster: Option<ClusterStatus>,
    /// Which nodes are unreachable and which have drain approval, if the meta group responds.
    pub(super) health_report: Option<HealthReport>,
    /// The id of the cluster that was founded here, as the status remembers it.
    pub(super) known_id: Option<String>,
    /// The nodes that already have a `StorageNode`.
    pub(super) shown: BTreeSet<String>,
}

impl ObservedCluster {
    /// The engines that are ready. An engine that is shutting down is not.
    pub(super) fn serving(&self) -> impl Iterator<Item = &NodeInfo> {
        self.answers
            .iter()
            .map(|(_, engine)| engine)
            .filter(|engine| engine.state() == NodeState::Ready)
    }

    /// Whether the cluster's status is known and this pod's node is no member. No volume can depend on its engine then.
    pub(super) fn is_outsider(&self, pod: &EnginePod) -> bool {
        let is_its = |node: &NodeStatus| {
            (node.reachable || !node.gone) && node.spec.as_ref().is_some_and(|spec| spec.name == pod.node)
        };
        self.cluster
            .as_ref()
            .is_some_and(|cluster| !cluster.nodes.iter().any(is_its))
    }

    /// Why the engine of a non-member cannot be expected to start, as on a node without a kubelet or with too old a
    /// kernel.
    pub(super) fn why_stranded(&self, pod: &EnginePod) -> Option<String> {
        if pod.running || !self.is_outsider(pod) {
            return None;
        }
        let is_down = |node: &Node| node.name_any() == pod.node && !failover::is_ready(node);
        let down = || {
            self.nodes
                .iter()
                .any(is_down)
                .then(|| "the node is not ready".to_owned())
        };
        pod.problem.clone().or_else(down)
    }

    /// The engines' view of the nodes, or `None` if the meta group is unreachable.
    pub(super) fn health(&self) -> Option<&Health> {
        self.health_report.as_ref().map(|report| &report.health)
    }
}
