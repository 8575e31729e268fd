//! Reads the observed state: the engine pods, each engine's own report, and the cluster's status.

use std::sync::Arc;
use std::time::Duration;

use cairn_api::control::ClusterStatus;
use cairn_client::joining;
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{Event, LimitRange, Node};
use kube::ResourceExt;
use kube::api::{Api, ListParams};

use super::observed::{ENGINE, ObservedCluster};
use super::placement;
use super::requests::{self, Defaults};
use super::validate::validate;
use crate::context::{Context, Error};
use crate::crds::StorageCluster;
use crate::engines::{self, EnginePod};
use crate::health::{self, HealthReport};
use crate::{directories, owners};

/// The timeout for reading the cluster's status from the engines.
const CLUSTER_TIME_MAX: Duration = Duration::from_secs(5);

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
    let daemon_sets: Api<DaemonSet> = context.namespaced();
    if let Some(existing) = daemon_sets.get_opt(ENGINE).await? {
        return Ok(requests::kept_defaults(&existing.metadata));
    }
    let ranges: Api<LimitRange> = context.namespaced();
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

/// The engine pods and Nodes. They come from the cache, unless the spec has changed: a new node selector must not reach
/// the DaemonSet before every running engine's node is labelled.
async fn pods_and_nodes(context: &Context, object: &StorageCluster) -> Result<(Vec<EnginePod>, Vec<Node>), Error> {
    if object.status.as_ref().map(|status| status.observed_generation) == object.metadata.generation {
        let nodes = context.cache.nodes().into_iter().map(Arc::unwrap_or_clone);
        return Ok((engines::pods(context), nodes.collect()));
    }
    let nodes: Api<Node> = Api::all(context.client.clone());
    let pods: Vec<EnginePod> = engines::fresh_pods(context).await?;
    Ok((pods, nodes.list(&ListParams::default()).await?.items))
}

/// Why the DaemonSet controller cannot create engine pods. It reports that only in events.
async fn refusal(context: &Context) -> Result<Option<String>, Error> {
    let events: Api<Event> = context.namespaced();
    let about = format!("involvedObject.kind=DaemonSet,involvedObject.name={ENGINE},reason=FailedCreate");
    let events = events.list(&ListParams::default().fields(&about)).await?;
    let last = events
        .items
        .into_iter()
        .max_by_key(|event| event.last_timestamp.clone());
    Ok(last.and_then(|event| event.message))
}
