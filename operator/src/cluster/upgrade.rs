//! One step of a rolling upgrade: run the canary, start the relay, obtain a drain approval, delete the engine's pod, and release the
//! approval once the new engine serves.
//!
//! The canary comes first, so that a mistyped image moves no replica and blocks no drain. This module is stateless: the engines list the
//! requested approvals, so another operator replica can resume. The approval may be released before the new engine has caught up, because
//! the next approval counts only replicas that are up to date.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_api::control::{Drain, GetKeyStatusRequest, Health};
use cairn_client::{Engines, Kind};
use futures::StreamExt as _;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, DeleteParams, Preconditions};
use serde_json::Value;

use super::observed::ObservedCluster;
use super::replacement::Replacement;
use super::{canary, relay};
use crate::budgets;
use crate::context::{Context, Error};
use crate::engines::{self, EnginePod, TEMPLATE_ANNOTATION};
use crate::health::{self, HealthReport, Holder};

/// How long to wait for the cache to show a pod's deletion, just after the cache was found to be current.
const CACHE_LAG_MAX: Duration = Duration::from_secs(3);
const KEY_CHECK_TIME_MAX: Duration = Duration::from_secs(20);

/// Executes the next upgrade step if it is safe, and returns the outcome. `engines` is the new DaemonSet.
pub(super) async fn step(
    context: &Context,
    seen: &ObservedCluster,
    engines: &Value,
    next: Replacement,
) -> Result<Replacement, Error> {
    let Replacement::Replace(pod) = &next else {
        release_approvals(context, seen, None).await;
        relay::end_others(context, seen, None).await?;
        if matches!(next, Replacement::UpToDate | Replacement::Paused { .. }) {
            canary::end_all(context).await?;
        }
        return Ok(next);
    };
    let template: &Value = &engines["spec"]["template"]["metadata"]["annotations"][TEMPLATE_ANNOTATION];
    let outdated: usize = seen.pods.iter().filter(|pod| *template != pod.template).count();
    let answers = |other: &&EnginePod| other.uid != pod.uid && seen.serving().any(|engine| engine.name == other.node);
    if pod.running
        && let Some(why) = canary::obstacle(context, engines, pod, seen.pods.iter().filter(answers).collect()).await?
    {
        release_approvals(context, seen, None).await;
        relay::end_others(context, seen, None).await?;
        return Ok(Replacement::Wait { outdated, why });
    }
    release_approvals(context, seen, Some(&pod.node)).await;
    if pod.running
        && seen.cluster.is_some()
        && let Some(why) = relay::obstacle(context, seen, engines, &pod.node).await?
    {
        return Ok(Replacement::Wait { outdated, why });
    }
    let _stopping = context.stopping.lock().await;
    if pod.running
        && let Some(why) = refusal(context, seen, &pod.node).await?
    {
        return Ok(Replacement::Wait { outdated, why });
    }
    if !is_current(context, &seen.pods).await? {
        let why: String = "the engines' pods have just changed".to_owned();
        return Ok(Replacement::Wait { outdated, why });
    }
    delete(context, pod).await;
    canary::end(context, &pod.node).await?;
    Ok(next)
}

/// Whether the API server confirms the cached pods from which the next engine was chosen.
async fn is_current(context: &Context, cached: &[EnginePod]) -> Result<bool, Error> {
    let states = |pods: &[EnginePod]| -> BTreeSet<(String, bool, bool)> {
        pods.iter()
            .map(|pod| (pod.uid.clone(), pod.running, pod.leaving))
            .collect()
    };
    Ok(states(&engines::fresh_pods(context).await?) == states(cached))
}

/// Releases the upgrade's drain approvals of all ready engines, except that of the node `turn`.
async fn release_approvals(context: &Context, seen: &ObservedCluster, turn: Option<&str>) {
    let Some(health_report) = &seen.health_report else {
        return;
    };
    let nodes = health_report.health.nodes.iter();
    for node in nodes.filter(|node| Holder::Upgrade.has_asked(node)) {
        let serves: bool = seen.serving().any(|engine| engine.node_id == node.node_id);
        if serves && turn != Some(&node.name) {
            health_report.release_approval(context, node, Holder::Upgrade).await;
        }
    }
}

/// Why a node's engine may not stop now.
async fn refusal(context: &Context, seen: &ObservedCluster, name: &str) -> Result<Option<String>, Error> {
    // An engine is chosen without a cluster status only before the cluster is founded.
    if seen.cluster.is_none() {
        return Ok(None);
    }
    let Some(health_report) = &seen.health_report else {
        return Ok(Some("the cluster does not answer".to_owned()));
    };
    if let Some(why) = key_obstacle(context, seen, name).await {
        return Ok(Some(format!("{name} cannot stop now: {why}")));
    }
    // The only node can never get drain approval, and would take no new volumes while the request is pending.
    if health_report
        .health
        .nodes
        .iter()
        .all(|node| node.gone || node.name == name)
    {
        return Ok(health::node(&health_report.health, name).map(|_| {
            format!("without {name} the cluster would lose quorum: delete its engine's pod yourself when a pause of some seconds suits you")
        }));
    }
    let away: BTreeSet<String> = budgets::open_nodes(context).await?;
    Ok(ask(context, health_report, name, &away).await)
}

/// Why the engine could not get its master keys after a restart. A drain approval checks that too, but the only node
/// gets none, and another node's approval may be old.
async fn key_obstacle(context: &Context, seen: &ObservedCluster, name: &str) -> Option<String> {
    let address: String = seen
        .serving()
        .find(|engine| engine.name == name)?
        .control_address
        .clone();
    let engine: Engines = context.certificates.engines(vec![address], KEY_CHECK_TIME_MAX);
    let request = GetKeyStatusRequest {
        everywhere: false,
        before_restart: true,
    };
    match engine
        .call_once("its master keys cannot be checked", async move |client| {
            client.get_key_status(request).await
        })
        .await
    {
        Ok(reply) => Some(reply.into_inner().restart_obstacle).filter(|why| !why.is_empty()),
        Err(failure) => (failure.kind == Kind::Unavailable).then_some(failure.what),
    }
}

/// Requests drain approval for a node, and returns why it is refused. `away` has the nodes whose PDB is open.
async fn ask(context: &Context, health_report: &HealthReport, name: &str, away: &BTreeSet<String>) -> Option<String> {
    let health: &Health = &health_report.health;
    // A node that is no member has no replicas, and needs no approval.
    let node = health::node(health, name)?;
    let mut released = away.iter().filter_map(|other| health::node(health, other));
    if let Some(other) = released.find(|other| !other.permitted) {
        return Some(format!("{} was released, and the engines do not know yet", other.name));
    }
    match health_report.drain(context, node, Holder::Upgrade).await {
        Ok(Drain { granted: true, .. }) => None,
        Ok(Drain { reason, .. }) => Some(format!("{name} cannot stop now: {reason}")),
        Err(failure) => Some(failure.what),
    }
}

async fn delete(context: &Context, pod: &EnginePod) {
    let pods: Api<Pod> = context.namespaced();
    let this_one = DeleteParams::default().preconditions(Preconditions {
        uid: Some(pod.uid.clone()),
        resource_version: None,
    });
    tracing::info!(pod = pod.name, node = pod.node, "replacing an outdated engine");
    // A failure is only logged: the pod may be gone already.
    if let Err(error) = pods.delete(&pod.name, &this_one).await {
        tracing::info!(%error, pod = pod.name, "an engine's pod was not deleted");
        return;
    }
    // The next holder of the `stopping` lock must see in the cache that this engine is terminating.
    let shown = async {
        let mut changes = context.cache.pod_changes();
        while engines::pods(context)
            .iter()
            .any(|other| other.uid == pod.uid && !other.leaving)
        {
            changes.next().await;
        }
    };
    let _ = tokio::time::timeout(CACHE_LAG_MAX, shown).await;
}
