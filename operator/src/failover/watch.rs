//! Tracks how long each node has been unreachable: for the engines by their vote, and for Kubernetes by its node lease.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use cairn_api::control::{Health, NodeHealth, Volume};
use cairn_api::status::Fate;
use futures::StreamExt as _;
use futures::future::try_join_all;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kube::api::{Api, ListParams};
use kube::runtime::{WatchStreamExt as _, watcher};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::decide::NodeView;
use super::leases::Leases;
use super::taint::is_fenced;
use crate::context::{Context, Error};
use crate::engines::{self, EnginePod};
use crate::health::{self, HealthReport};
use crate::leader;

const LEASES: &str = "kube-node-lease";
/// With more suspect nodes than this, one list of all leases is cheaper than reading each.
const SINGLE_READS_MAX: usize = 8;

/// For each node, whether it is unreachable, and since when it has been in that state.
#[derive(Default)]
pub(super) struct Watch {
    since: BTreeMap<String, (bool, Instant)>,
}

/// The current state of the nodes, and the engines through which decisions are executed.
pub(super) struct ObservedNodes {
    pub(super) nodes: Vec<NodeView>,
    /// All volumes, but listed only when there is a decision to execute.
    pub(super) volumes: Vec<Volume>,
    pub(super) health_report: HealthReport,
}

impl Watch {
    /// Polls the state of all nodes. `None` while the cluster is unreachable.
    pub(super) async fn poll(
        &mut self,
        context: &Context,
        leases: &Mutex<Leases>,
    ) -> Result<Option<ObservedNodes>, Error> {
        // A quiet watch does not tell whether kubelets can reach the API server. This one small read does.
        let own: Api<Lease> = Api::namespaced(context.urgent.clone(), &context.args.namespace);
        own.get_opt(leader::LEASE).await?;
        leases.lock().await.note([], Instant::now());
        let pods: Vec<EnginePod> = engines::pods(context);
        let Ok(health_report) = health::ask(context, &pods).await else {
            return Ok(None);
        };
        let voted: BTreeMap<&str, &NodeHealth> = watched(&health_report.health, &pods);
        let forgotten: BTreeSet<&str> = forgotten(&health_report.health, &pods);
        let silences: Vec<(String, bool)> = voted
            .values()
            .map(|node| (node.name.clone(), node.silent_ms > 0))
            .chain(forgotten.iter().map(|name| ((*name).to_owned(), true)))
            .collect();
        let now = Instant::now();
        let since = silences.into_iter().map(|(name, is_silent)| {
            let known = self.since.get(&name).copied().filter(|known| known.0 == is_silent);
            (name, known.unwrap_or((is_silent, now)))
        });
        self.since = since.collect();
        let in_doubt = self.since.iter().filter_map(|(name, (is_silent, _))| {
            let node: Arc<Node> = context.cache.node(name)?;
            (*is_silent || !is_ready(&node)).then_some(name.as_str())
        });
        let in_doubt: Vec<&str> = in_doubt.collect();
        read(context, leases, &in_doubt).await?;
        let leases = leases.lock().await;
        let views = self.since.iter().filter_map(|(name, (is_silent, since))| {
            let node: Arc<Node> = context.cache.node(name)?;
            let is_forgotten: bool = forgotten.contains(name.as_str());
            // The engines do not track a node that they have removed, so its kubelet's lease decides.
            let time: Duration = if is_forgotten {
                leases.age(name, now)
            } else {
                now.duration_since(*since)
            };
            let voted: Option<&NodeHealth> = voted.get(name.as_str()).copied();
            Some(NodeView {
                name: name.clone(),
                silent_for: is_silent.then(|| voted.map_or(time, |node| Duration::from_millis(node.silent_ms))),
                isolated_for: Duration::from_millis(voted.map_or(0, |node| node.isolated_ms)),
                heard_for: if *is_silent { Duration::ZERO } else { time },
                // The cache may have changed since the leases were read. A lease that was not read is no evidence of
                // failure.
                lease_age: if is_ready(&node) || in_doubt.contains(&name.as_str()) {
                    leases.age(name, now)
                } else {
                    Duration::ZERO
                },
                is_ready: is_ready(&node),
                is_fenced: is_fenced(&node),
                is_lost: is_forgotten || voted.is_some_and(|node| node.gone),
            })
        });
        Ok(Some(ObservedNodes {
            nodes: views.collect(),
            volumes: Vec::new(),
            health_report,
        }))
    }
}

/// The nodes that can fail over, by name. The delay of a failover may be longer than it takes to declare a node's disks lost, so
/// such a node counts for as long as it has an engine's pod and no successor.
fn watched<'a>(health: &'a Health, pods: &[EnginePod]) -> BTreeMap<&'a str, &'a NodeHealth> {
    let lost = health
        .nodes
        .iter()
        .filter(|node| node.gone && has_engine(pods, &node.name));
    let mut nodes: BTreeMap<&str, &NodeHealth> = BTreeMap::new();
    for node in lost.chain(health.nodes.iter().filter(|node| !node.gone)) {
        nodes.insert(&node.name, node);
    }
    nodes
}

/// The lost nodes that still have an engine pod, but whose replicas are all rebuilt, so that the cluster lists them
/// only as former members.
fn forgotten<'a>(health: &'a Health, pods: &[EnginePod]) -> BTreeSet<&'a str> {
    // Former nodes are listed newest first. They are reversed so that the newest entry for each name wins.
    let fates: BTreeMap<&str, Option<Fate>> = health
        .former_nodes
        .iter()
        .rev()
        .map(|former| (former.name.as_str(), Fate::parse(&former.fate)))
        .collect();
    fates
        .into_iter()
        .filter(|(name, fate)| {
            *fate == Some(Fate::Lost) && has_engine(pods, name) && health.nodes.iter().all(|node| node.name != *name)
        })
        .map(|(name, _)| name)
        .collect()
}

fn has_engine(pods: &[EnginePod], node: &str) -> bool {
    pods.iter().any(|pod| pod.node == node && !pod.leaving)
}

/// Watches the node leases forever, and records each renewal as it happens.
pub(super) async fn follow(context: &Context, ages: &Mutex<Leases>) {
    let leases: Api<Lease> = Api::namespaced(context.watching.clone(), LEASES);
    let mut changes = pin!(watcher(leases, watcher::Config::default()).default_backoff());
    while let Some(change) = changes.next().await {
        match change {
            Ok(watcher::Event::Apply(lease) | watcher::Event::InitApply(lease)) => {
                if let Some((name, renewed)) = renewal(&lease) {
                    ages.lock().await.note_one(name, renewed, Instant::now());
                }
            }
            Ok(watcher::Event::Delete(lease)) => ages.lock().await.forget(&lease.name_any()),
            Ok(watcher::Event::Init | watcher::Event::InitDone) => {}
            Err(error) => tracing::debug!(%error, "cannot watch leases: their renewals are seen with a delay"),
        }
    }
}

fn renewal(lease: &Lease) -> Option<(String, Timestamp)> {
    Some((lease.name_any(), lease.spec.as_ref()?.renew_time.as_ref()?.0))
}

/// Reads the leases of these nodes from the API server, and records their renewal times.
async fn read(context: &Context, ages: &Mutex<Leases>, names: &[&str]) -> Result<(), Error> {
    let api: Api<Lease> = Api::namespaced(context.urgent.clone(), LEASES);
    let leases: Vec<Lease> = if names.len() > SINGLE_READS_MAX {
        api.list(&ListParams::default()).await?.items
    } else {
        let each: Vec<Option<Lease>> = try_join_all(names.iter().map(|name| api.get_opt(name))).await?;
        each.into_iter().flatten().collect()
    };
    let renewals: BTreeMap<String, Timestamp> = leases.iter().filter_map(renewal).collect();
    let mut ages = ages.lock().await;
    for name in names.iter().filter(|name| !renewals.contains_key(**name)) {
        ages.forget(name);
    }
    ages.note(renewals, Instant::now());
    Ok(())
}

pub(crate) fn is_ready(node: &Node) -> bool {
    let conditions = node.status.as_ref().and_then(|status| status.conditions.as_ref());
    conditions.is_some_and(|conditions| {
        conditions
            .iter()
            .any(|condition| condition.type_ == "Ready" && condition.status == "True")
    })
}

#[cfg(test)]
mod tests {
    use cairn_api::control::FormerNode;

    use super::*;

    #[test]
    fn a_lost_node_is_watched_until_it_has_a_successor_or_no_engine() {
        let node = |(name, gone): (&str, bool)| NodeHealth {
            name: name.to_owned(),
            gone,
            ..NodeHealth::default()
        };
        let health = Health {
            nodes: [
                ("dead", true),
                ("reinstalled", false),
                ("reinstalled", true),
                ("retired", true),
            ]
            .map(node)
            .into(),
            ..Health::default()
        };
        let pods: [EnginePod; 2] = ["dead", "reinstalled"].map(|node| EnginePod {
            node: node.to_owned(),
            ..EnginePod::default()
        });
        let found: Vec<(&str, bool)> = watched(&health, &pods)
            .into_iter()
            .map(|(name, node)| (name, node.gone))
            .collect();
        assert_eq!(found, [("dead", true), ("reinstalled", false)]);
    }

    #[test]
    fn a_lost_node_is_still_watched_after_its_rebuild() {
        let former = |(name, fate): (&str, &str)| FormerNode {
            name: name.to_owned(),
            fate: fate.to_owned(),
            ..FormerNode::default()
        };
        let health = Health {
            nodes: vec![NodeHealth {
                name: "reinstalled".to_owned(),
                ..NodeHealth::default()
            }],
            former_nodes: [
                ("dead", "lost"),
                ("deleted", "lost"),
                ("reinstalled", "lost"),
                ("retired", "retired"),
                ("retired", "lost"),
            ]
            .map(former)
            .into(),
            ..Health::default()
        };
        let pods: [EnginePod; 3] = ["dead", "reinstalled", "retired"].map(|node| EnginePod {
            node: node.to_owned(),
            ..EnginePod::default()
        });
        assert_eq!(forgotten(&health, &pods), ["dead"].into());
    }
}
