//! What a reconciliation has read of the cluster, for the stages that follow.

use std::collections::BTreeSet;

use cairn_api::control::{ClusterStatus, Health, NodeInfo, NodeState, NodeStatus};
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::ResourceExt;

use super::requests::Defaults;
use crate::engines::EnginePod;
use crate::failover;
use crate::health::HealthReport;

/// The name of the engines' DaemonSet.
pub(super) const ENGINE: &str = "cairn-engine";

/// What was there a moment ago.
#[cfg_attr(test, derive(Default))]
pub(super) struct ObservedCluster {
    pub(super) pods: Vec<EnginePod>,
    /// Whom the engines go with.
    pub(super) owners: Vec<OwnerReference>,
    /// Why Kubernetes makes no pod for an engine, as far as it said.
    pub(super) pods_refused: Option<String>,
    /// The engines' requests, unless the spec has them.
    pub(super) default_requests: Defaults,
    /// Where pools have, or are to have, files.
    pub(super) directories: Vec<String>,
    /// The nodes of Kubernetes.
    pub(super) nodes: Vec<Node>,
    /// What each engine that answers says, by its address.
    pub(super) answers: Vec<(String, NodeInfo)>,
    /// The cluster, if there is one and it answers.
    pub(super) cluster: Option<ClusterStatus>,
    /// Who is silent and who may be away, if the cluster says so.
    pub(super) health_report: Option<HealthReport>,
    /// The id of the cluster that was founded here, as the status remembers it.
    pub(super) known_id: Option<String>,
    /// Nodes that are shown already.
    pub(super) shown: BTreeSet<String>,
}

impl ObservedCluster {
    /// The engines that serve. Those whose pods were told to stop are not among them.
    pub(super) fn serving(&self) -> impl Iterator<Item = &NodeInfo> {
        self.answers
            .iter()
            .map(|(_, engine)| engine)
            .filter(|engine| engine.state() == NodeState::Ready)
    }

    /// Whether the cluster is known, and has no part for this pod's node. No volume can depend on its engine then.
    pub(super) fn is_outsider(&self, pod: &EnginePod) -> bool {
        let is_its = |node: &NodeStatus| {
            (node.reachable || !node.gone) && node.spec.as_ref().is_some_and(|spec| spec.name == pod.node)
        };
        self.cluster
            .as_ref()
            .is_some_and(|cluster| !cluster.nodes.iter().any(is_its))
    }

    /// Why an outsider's engine cannot be expected to start, such as on a node without a kubelet or with too old a kernel.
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

    /// What the engines have decided, unless the meta group does not answer.
    pub(super) fn health(&self) -> Option<&Health> {
        self.health_report.as_ref().map(|report| &report.health)
    }
}
