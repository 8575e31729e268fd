//! Reports the cluster's status, from the catalogue and from every engine.

use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_catalogue::{Catalogue, NodeRecord};
use cairn_client::regions;
use tonic::Status;

use crate::peers::volume_status;
use crate::peers::{convert, node, route, survey};
use crate::state::Engine;
use crate::tasks::spawn_boxed;

/// The timeout for resolving a host name.
const NAME_TIMEOUT: Duration = Duration::from_secs(1);

/// Serves `GetCluster`: the catalogue, and each engine's current report on itself.
pub(super) async fn status(engine: &Arc<Engine>, asked: api::GetClusterRequest) -> Result<api::ClusterStatus, Status> {
    route::require_cluster(engine)?;
    let own = engine.meta.view();
    // Callers ask for the nodes alone when an engine is unreachable, so the answer must not wait for that engine.
    let catalogue = match asked.nodes_only && own.cluster.is_some() {
        true => own,
        false => route::catalogue_soon(engine).await?,
    };
    let nodes = ask_everyone(engine, &catalogue).await;
    let (volumes, deleted_with_losses): (Vec<api::Volume>, Vec<String>) = if asked.nodes_only || asked.without_volumes {
        Default::default()
    } else {
        let survey = survey::survey(engine, &catalogue, None).await;
        let volumes = catalogue.visible_volumes();
        let described = volumes.map(|volume| volume_status::describe(&catalogue, volume, &survey));
        (
            described.collect(),
            super::lost_blocks::deleted_with_losses(&catalogue, &survey),
        )
    };
    let cluster = catalogue.cluster.as_ref();
    let leader = engine.meta_leader_name().or_else(|| {
        // An engine outside the meta group hears of the leader from those inside.
        let infos = nodes.iter().filter_map(|node| node.info.as_ref());
        let mut told = infos.map(|info| &info.meta_leader).filter(|name| !name.is_empty());
        told.next().cloned()
    });
    Ok(api::ClusterStatus {
        cluster_id: engine.cluster().map(|cluster| cluster.to_string()).unwrap_or_default(),
        cluster_name: cluster.map(|cluster| cluster.name.clone()).unwrap_or_default(),
        meta_leader: leader.unwrap_or_default(),
        nodes,
        volumes,
        deleted_with_losses,
        former_nodes: convert::former_nodes(&catalogue),
        leaving_disk_ids: cluster
            .iter()
            .flat_map(|cluster| &cluster.leaving_disks)
            .map(|disk| disk.whole().to_string())
            .collect(),
        replacements: regions::replacements(
            catalogue
                .replacements
                .values()
                .map(|replacement| convert::replacement(&catalogue, replacement)),
        ),
    })
}

/// Asks all engines of the catalogue for their status, concurrently.
async fn ask_everyone(engine: &Arc<Engine>, catalogue: &Catalogue) -> Vec<api::NodeStatus> {
    let asked: Vec<_> = catalogue
        .nodes
        .values()
        .map(|record| {
            let (engine, asked) = (Arc::clone(engine), record.clone());
            let answer = spawn_boxed(async move {
                let (name, address) = (&engine.config.name, &asked.control_address);
                match ask_node(&engine, &asked).await {
                    Err(_) if !is_resolved(address).await => Err(Status::unavailable(format!(
                        "{address} cannot be resolved by node {name}"
                    ))),
                    answer => answer,
                }
            });
            (record, answer)
        })
        .collect();
    let mut nodes = Vec::with_capacity(asked.len());
    for (record, answer) in asked {
        let spec = convert::node_spec(record, catalogue.is_meta_member(record.id));
        let answer = answer.await;
        let answer = answer.unwrap_or_else(|error| Err(Status::internal(error.to_string())));
        nodes.push(api::NodeStatus {
            gone: catalogue.is_gone(record),
            ..node_status(record, spec, answer)
        });
    }
    nodes
}

/// A node's report on itself. This engine answers without a call.
pub(super) async fn ask_node(engine: &Arc<Engine>, record: &NodeRecord) -> Result<api::NodeInfo, Status> {
    if record.id == engine.node() {
        return Ok(node::info(engine).await);
    }
    route::probe(Arc::clone(engine), record.control_address.clone()).await
}

/// Whether this node can resolve the address's host name.
async fn is_resolved(address: &str) -> bool {
    let found = tokio::time::timeout(NAME_TIMEOUT, cairn_tls::resolve(address)).await;
    found.is_ok_and(|found| found.is_ok_and(|all| !all.is_empty()))
}

fn node_status(record: &NodeRecord, spec: api::NodeSpec, answer: Result<api::NodeInfo, Status>) -> api::NodeStatus {
    let (problem, info) = match answer {
        Ok(info) if info.node_id == record.id.to_string() => (
            String::new(),
            Some(api::NodeInfo {
                disks: regions::disks(&info.disks),
                ..info
            }),
        ),
        Ok(info) => {
            let address = &record.control_address;
            (
                format!("{address} answers as node '{}' ({})", info.name, info.node_id),
                None,
            )
        }
        Err(status) => (status.message().to_owned(), None),
    };
    api::NodeStatus {
        spec: Some(spec),
        reachable: info.is_some(),
        problem,
        info,
        gone: false,
    }
}
