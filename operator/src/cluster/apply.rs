//! Applies the built objects, and executes the step that was decided.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_client::{Failure, bootstrap, joining};
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{Node, Service};
use kube::api::{Api, Patch, PatchParams};
use kube::{Resource, ResourceExt};
use serde_json::{Value, json};

use super::build::Built;
use super::formation::{self, Formation};
use super::observed::{ENGINE, ObservedCluster};
use super::replacement::Replacement;
use super::{MANAGER, NAME, upgrade};
use crate::conditions::Finding;
use crate::context::{Context, Error};
use crate::crds::StorageNode;

/// The timeout for founding or joining a cluster. An election takes about a second; a slower attempt is retried.
const FOUNDING_TIME_MAX: Duration = Duration::from_secs(20);
/// The timeout for a node to rejoin. It exceeds the five seconds that an engine waits for a hung device.
const REJOINING_TIME_MAX: Duration = Duration::from_secs(8);

pub(super) struct Applied {
    /// How many nodes should have an engine.
    pub(super) nodes_wanted: i32,
    /// The condition `Placed`: whether engines run on the selected nodes.
    pub(super) placed: Finding,
    pub(super) formation: Formation,
    /// Why founding the cluster, or adding a node to it, has failed.
    pub(super) refusal: Option<Failure>,
    pub(super) replacement: Replacement,
}

pub(super) async fn apply(context: &Context, seen: &ObservedCluster, built: Built) -> Result<Applied, Error> {
    context.apply::<Service>(MANAGER, &built.service).await?;
    built.placement.keep(context).await?;
    let (engines, invalid): (Option<DaemonSet>, Option<String>) = apply_engines(context, &built.engines).await?;
    if invalid.is_none() {
        built.placement.release(context).await?;
    }
    show_nodes(context, seen).await?;
    rejoin(context, seen).await;
    let refusal = form(context, seen, &built.formation).await.err();
    let next: Replacement = invalid.map_or(built.replacement, Replacement::Refused);
    let replacement = upgrade::step(context, seen, &built.engines, next).await?;
    Ok(Applied {
        placed: built.placed,
        nodes_wanted: engines
            .and_then(|own| own.status)
            .map_or(0, |status| status.desired_number_scheduled),
        formation: built.formation,
        refusal,
        replacement,
    })
}

/// Applies the engines' DaemonSet and returns it. If Kubernetes or an admission policy refuses the change, returns the
/// old DaemonSet and the reason.
async fn apply_engines(context: &Context, wanted: &Value) -> Result<(Option<DaemonSet>, Option<String>), Error> {
    match context.apply(MANAGER, wanted).await {
        Ok(engines) => Ok((Some(engines), None)),
        Err(Error::Kube(kube::Error::Api(status))) if matches!(status.code, 400 | 403 | 422) => {
            let all: Api<DaemonSet> = context.namespaced();
            Ok((all.get_opt(ENGINE).await?, Some(status.message)))
        }
        Err(error) => Err(error),
    }
}

/// Asks engines outside the cluster to recover their node identity from their disks, as after a reinstallation. Most
/// such engines are simply new, and refuse.
async fn rejoin(context: &Context, seen: &ObservedCluster) {
    let Some(id) = &seen.known_id else { return };
    for address in formation::rejoining(&seen.answers, seen.cluster.as_ref()) {
        let engines = context
            .certificates
            .engines(vec![address.to_owned()], REJOINING_TIME_MAX);
        match joining::rejoin(&engines, id, address, &seen.directories).await {
            Ok(()) => tracing::info!(address, "a reinstalled node has taken its identity from its disks"),
            Err(refusal) => tracing::debug!(address, ?refusal, "an engine does not rejoin"),
        }
    }
}

/// Founds the cluster or adds nodes to it, as `formation` says.
async fn form(context: &Context, seen: &ObservedCluster, formation: &Formation) -> Result<(), Failure> {
    match formation {
        Formation::Whole | Formation::Wait { .. } => Ok(()),
        Formation::Found(addresses) => {
            let engines = context.certificates.engines(addresses.clone(), FOUNDING_TIME_MAX);
            bootstrap::found(&engines, Some(NAME)).await.map(|_| ())
        }
        Formation::Join(addresses) => {
            let Some(cluster) = &seen.cluster else { return Ok(()) };
            let engines = context.certificates.engines(addresses.clone(), FOUNDING_TIME_MAX);
            // A node that is refused must not block the nodes after it.
            let mut refusal = Ok(());
            for address in addresses {
                let told = joining::tell(&engines, cluster, address, &seen.directories, joining::Retry::Never).await;
                refusal = refusal.and(told.map(|_| ()));
            }
            refusal
        }
    }
}

/// Creates a `StorageNode` for each node that has an engine and lacks one. It is garbage-collected with its Node.
async fn show_nodes(context: &Context, seen: &ObservedCluster) -> Result<(), Error> {
    let nodes = seen.pods.iter().map(|pod| pod.node.as_str());
    let missing: BTreeSet<&str> = nodes.filter(|node| !seen.shown.contains(*node)).collect();
    let nodes: Api<Node> = Api::all(context.client.clone());
    let shown: Api<StorageNode> = Api::all(context.client.clone());
    for name in missing {
        let Some(node) = nodes.get_opt(name).await? else {
            continue;
        };
        let object = json!({
            "apiVersion": StorageNode::api_version(&()),
            "kind": StorageNode::kind(&()),
            "metadata": {"name": node.name_any(), "ownerReferences": [node.owner_ref(&())]},
            "spec": {},
        });
        shown
            .patch(name, &PatchParams::apply(MANAGER).force(), &Patch::Apply(&object))
            .await?;
    }
    Ok(())
}
