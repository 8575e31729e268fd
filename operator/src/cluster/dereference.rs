//! Reads the observed state: the engine pods, each engine's own report, and the cluster's status.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cairn_api::control::{ClusterStatus, Health, NodeInfo, NodeState, NodeStatus};
use cairn_client::joining;
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{Event, LimitRange, Node};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::ResourceExt;
use kube::api::{Api, ListParams};

use super::build::ENGINE;
use super::placement;
use super::requests::{self, Defaults};
use super::validate::validate;
use crate::context::{Context, Error};
use crate::crds::StorageCluster;
use crate::engines::{self, EnginePod};
use crate::health::{self, HealthReport};
use crate::{directories, failover, owners};

/// The time that engines have to say what cluster they are.
const CLUSTER_TIME_MAX: Duration = Duration::from_secs(5);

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

    /// What the engines have decided, unless they are silent or of an earlier release.
    pub(super) fn health(&self) -> Option<&Health> {
        self.health_report.as_ref()?.health.as_ref()
    }
}

pub(super) async fn dereference(context: &Context, object: &StorageCluster) -> Result<ObservedCluster, Error> {
    let (pods, nodes): (Vec<EnginePod>, Vec<Node>) = pods_and_nodes(context, object).await?;
    let addresses: Vec<String> = pods
        .iter()
        .filter(|pod| pod.running && !pod.leaving)
        .filter_map(|pod| pod.address.clone())
        .collect();
    let answers = engines::ask_all(context, &addresses).await;
    let members: Vec<String> = answers
        .iter()
        .filter(|(_, node)| !node.cluster_id.is_empty())
        .map(|(address, _)| address.clone())
        .collect();
    let (cluster, health_report): (Option<ClusterStatus>, Option<HealthReport>) = status(context, &pods, members)
        .await
        .map_or((None, None), |(cluster, health_report)| (Some(cluster), health_report));
    let pods_refused = if pods.len() < nodes.len() {
        refusal(context).await?
    } else {
        None
    };
    Ok(ObservedCluster {
        default_requests: default_requests(context, object, &nodes).await?,
        directories: directories::in_use(&context.cache.pools(), &context.cache.storage_nodes()),
        pods,
        pods_refused,
        nodes,
        owners: owners::owners(&context.client, &context.args).await?,
        answers,
        cluster,
        health_report,
        known_id: object.status.as_ref().and_then(|status| status.cluster_id.clone()),
        shown: context
            .cache
            .storage_nodes()
            .iter()
            .map(|node| node.name_any())
            .collect(),
    })
}

/// The cluster's status, with its volumes from the watch if there is a meta leader.
async fn status(
    context: &Context,
    pods: &[EnginePod],
    members: Vec<String>,
) -> Option<(ClusterStatus, Option<HealthReport>)> {
    if members.is_empty() {
        return None;
    }
    let health_report: Option<HealthReport> = health::ask(context, pods).await.ok();
    let engines: cairn_client::Engines = context.certificates.engines(members, CLUSTER_TIME_MAX);
    let cluster: ClusterStatus = match &health_report {
        Some(health_report) => health_report.cluster(context, &engines).await.ok()?,
        None => joining::cluster(&engines).await.ok()?,
    };
    Some((cluster, health_report))
}

async fn default_requests(context: &Context, object: &StorageCluster, nodes: &[Node]) -> Result<Defaults, Error> {
    let daemon_sets: Api<DaemonSet> = Api::namespaced(context.client.clone(), &context.args.namespace);
    if let Some(existing) = daemon_sets.get_opt(ENGINE).await? {
        return Ok(requests::kept_defaults(&existing.metadata));
    }
    let ranges: Api<LimitRange> = Api::namespaced(context.client.clone(), &context.args.namespace);
    let ranges: Option<Vec<LimitRange>> = match ranges.list(&ListParams::default()).await {
        Ok(list) => Some(list.items),
        Err(error) => {
            tracing::warn!(%error, "cannot list LimitRanges: engines get no default requests");
            None
        }
    };
    let is_founded: bool = object.status.as_ref().is_some_and(|status| status.cluster_id.is_some());
    let selected: Vec<Node> = placement::selected(&validate(object, &context.args, &Defaults::new()), nodes);
    Ok(requests::new_defaults(is_founded, ranges.as_deref(), &selected))
}

/// From the cache, unless the spec has changed: a new selector must not reach the DaemonSet before every engine is pinned.
async fn pods_and_nodes(context: &Context, object: &StorageCluster) -> Result<(Vec<EnginePod>, Vec<Node>), Error> {
    if object.status.as_ref().map(|status| status.observed_generation) == object.metadata.generation {
        let nodes = context.cache.nodes().into_iter().map(Arc::unwrap_or_clone);
        return Ok((engines::pods(context), nodes.collect()));
    }
    let nodes: Api<Node> = Api::all(context.client.clone());
    let pods: Vec<EnginePod> = engines::fresh_pods(context).await?;
    Ok((pods, nodes.list(&ListParams::default()).await?.items))
}

/// What the controller of DaemonSets says of pods that it may not make. It says so in events alone.
async fn refusal(context: &Context) -> Result<Option<String>, Error> {
    let events: Api<Event> = Api::namespaced(context.client.clone(), &context.args.namespace);
    let about = format!("involvedObject.kind=DaemonSet,involvedObject.name={ENGINE},reason=FailedCreate");
    let events = events.list(&ListParams::default().fields(&about)).await?;
    let last = events
        .items
        .into_iter()
        .max_by_key(|event| event.last_timestamp.clone());
    Ok(last.and_then(|event| event.message))
}
