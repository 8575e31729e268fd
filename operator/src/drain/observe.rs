//! Reads the Nodes from Kubernetes and the cluster's state from the engines.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cairn_api::control::{Health, NodeHealth};
use futures::future::join_all;
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::ResourceExt;
use kube::api::{Api, ListParams};

use super::idle::{self, COMPONENT, DETECTOR, GUARD, PLACEHOLDER, Phase};
use super::losses::MemberView;
use super::node::NodeView;
use super::pdb;
use super::signals::{self, Signals};
use crate::budgets;
use crate::context::{Context, Error};
use crate::engines::{self, EnginePod};
use crate::health::{self, HealthReport, Holder};

pub(super) struct ObservedNodes {
    pub(super) health_report: HealthReport,
    pub(super) pods: Vec<EnginePod>,
    pub(super) objects: BTreeMap<String, Node>,
    /// The facts about each Node that drain decisions need.
    pub(super) nodes: Vec<NodeView>,
    /// The members of the storage cluster.
    pub(super) members: Vec<MemberView>,
    /// The names of deleted Nodes whose PDB still exists.
    pub(super) left_over: Vec<String>,
    pub(super) signals: Signals,
    pub(super) placeholder: Option<Pod>,
}

/// Reads the state of all nodes. `None` while the cluster is unreachable.
///
/// The cache suffices while every node stays. Once one is leaving or missing, the state is read from the API server.
pub(super) async fn observe(context: &Context) -> Result<Option<ObservedNodes>, Error> {
    match read(context, true).await? {
        Some(seen) if !is_calm(&seen) => read(context, false).await,
        seen => Ok(seen),
    }
}

fn is_calm(seen: &ObservedNodes) -> bool {
    let has_no_request = |node: &NodeHealth| node.gone || node.holders.is_empty();
    seen.health_report.health.nodes.iter().all(has_no_request)
        && seen.left_over.is_empty()
        && seen.members.iter().all(|member| member.has_node)
        && seen
            .nodes
            .iter()
            .all(|node| node.leaves.is_none() || !node.is_served && node.budget.is_none())
}

/// The Nodes, the idle pods and the PDBs.
async fn objects(context: &Context, is_cached: bool) -> Result<(Vec<Node>, Vec<Pod>, Vec<PodDisruptionBudget>), Error> {
    fn owned<K: Clone>(objects: Vec<Arc<K>>) -> Vec<K> {
        objects.into_iter().map(Arc::unwrap_or_clone).collect()
    }
    if is_cached {
        return Ok((
            owned(context.cache.nodes()),
            owned(context.cache.idle_pods()),
            owned(context.cache.budgets()),
        ));
    }
    let nodes: Vec<Node> = Api::all(context.client.clone())
        .list(&ListParams::default().match_any())
        .await?
        .items;
    Ok((nodes, idle::all(context).await?, budgets::all(context).await?))
}

async fn read(context: &Context, is_cached: bool) -> Result<Option<ObservedNodes>, Error> {
    let pods = engines::pods(context);
    let Ok(health_report) = health::ask(context, &pods).await else {
        return Ok(None);
    };
    let (nodes, idle, budgets) = objects(context, is_cached).await?;
    let nodes: BTreeMap<String, Node> = nodes.into_iter().map(|node| (node.name_any(), node)).collect();
    let members = members(context, known(&health_report.health), &nodes, &pods).await;
    let [guards, detectors] = [GUARD, DETECTOR].map(|component| by_node(&idle, component));
    let budgets: BTreeMap<String, bool> = budgets
        .iter()
        .filter_map(|budget| Some((budgets::node_of(budget)?, budgets::is_open(budget))))
        .collect();
    let left_over = budgets
        .keys()
        .filter(|name| !nodes.contains_key(*name))
        .cloned()
        .collect();
    let running: BTreeSet<&str> = pods
        .iter()
        .filter(|pod| pod.running && !pod.leaving)
        .map(|pod| pod.node.as_str())
        .collect();
    let signals = Signals::read(context, &nodes, &health_report.health, is_cached).await?;
    let views = nodes.iter().map(|(name, node)| {
        let (leaves, cause) = signals.leaves(node).unzip();
        NodeView {
            name: name.clone(),
            leaves,
            cause: cause.unwrap_or_default(),
            is_managed: signals.is_managed(node),
            drain_time_max: signals::drain_time_max(node)
                .filter(|_| leaves == Some(Holder::Retire) && signals::is_closed(node)),
            has_disks: signals.storing.contains(name),
            is_served: running.contains(name.as_str()),
            budget: budgets.get(name).copied(),
            guard: Phase::of(guards.get(name).copied()),
            detector: Phase::of(detectors.get(name).copied()),
            is_kept: pdb::is_kept(node),
        }
    });
    Ok(Some(ObservedNodes {
        nodes: views.collect(),
        placeholder: idle.iter().find(|pod| is_of(pod, PLACEHOLDER)).cloned(),
        signals,
        objects: nodes,
        pods,
        health_report,
        members,
        left_over,
    }))
}

fn is_of(pod: &Pod, component: &str) -> bool {
    pod.labels().get(COMPONENT).is_some_and(|own| own == component)
}

fn by_node<'a>(pods: &'a [Pod], component: &str) -> BTreeMap<String, &'a Pod> {
    let pods = pods.iter().filter(|pod| is_of(pod, component));
    pods.filter_map(|pod| Some((budgets::node_of(pod)?, pod))).collect()
}

/// The cluster's members that are not declared lost, each with its name, as the engines see them.
fn known(health: &Health) -> Vec<(String, MemberView)> {
    let present = health.nodes.iter().filter(|node| !node.gone);
    let members = present.map(|node: &NodeHealth| {
        let member = MemberView {
            id: node.node_id.clone(),
            is_reachable: node.silent_ms == 0,
            is_retired: node.retiring && node.replicas == 0,
            ..MemberView::default()
        };
        (node.name.clone(), member)
    });
    members.collect()
}

/// Completes the engines' view of the members with what Kubernetes knows about them.
async fn members(
    context: &Context,
    known: Vec<(String, MemberView)>,
    nodes: &BTreeMap<String, Node>,
    pods: &[EnginePod],
) -> Vec<MemberView> {
    let members = known.into_iter().map(async |(name, mut member)| {
        member.has_node = nodes.contains_key(&name);
        let pod = pods.iter().find(|pod| pod.node == name && pod.running && !pod.leaving);
        // Only for an unreachable member does it matter whether another engine runs under its name.
        if let Some(address) = pod
            .and_then(|pod| pod.address.as_ref())
            .filter(|_| !member.is_reachable)
        {
            let answer = engines::ask(context, address).await;
            member.is_succeeded = answer.is_ok_and(|other| other.node_id != member.id);
        }
        member
    });
    join_all(members).await
}
