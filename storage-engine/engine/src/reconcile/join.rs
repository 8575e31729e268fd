//! Joins this engine to a running cluster. Like bootstrap ([`super::init`]), it happens only on request.
//!
//! The request gives the cluster's id and the addresses of some members. The engine fetches the catalogue and stores it *before* it claims
//! its disks. From then on it can find the cluster after any restart, and register its addresses and disks ([`super::sync`]). It starts
//! without replicas, and gets them later, for example when volumes are created or disks are replaced.
//!
//! # Reinstalled nodes
//! An engine that has lost its data directory may still have the disks of the node that it was ([`former_node`]). It takes that node's
//! identity if the catalogue has it under the engine's name. After all nodes were reinstalled, nobody has a catalogue until a quorum of
//! the meta group's disks is open again. So a request without addresses lets the disks alone decide, until a catalogue is there to
//! [`confirm`] it. Either way, the disks are then added like any others, which checks them against copies and rollbacks ([`super::openings`]).

use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::directory::disk_in;
use cairn_api::ids::{ClusterId, NodeId};
use cairn_catalogue::{Catalogue, Command, DiskRecord, NodeRecord, decide};
use tonic::{Request, Status};

use super::init;
use crate::devices::{Device, Own};
use crate::disks::{DiskState, DiskView};
use crate::identity::Identity;
use crate::peers::{convert, oldest_release, report, route};
use crate::state::Engine;

/// How long one engine of the cluster may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// The hop count that lets the contacted engine forward the request to the leader, but no further.
const HOPS: u32 = 1;

/// Makes this engine a member of the cluster that the request names.
pub async fn join(engine: &Arc<Engine>, request: &api::JoinClusterRequest) -> Result<(), Status> {
    let id: ClusterId = convert::parse_id("cluster_id", &request.cluster_id)?;
    let _one_at_a_time = engine.locks.initialising().await;
    match engine.cluster() {
        Some(cluster) if cluster != id => {
            return Err(Status::already_exists(format!(
                "engine '{}' belongs to cluster {cluster} already, not {id}",
                engine.config.name
            )));
        }
        Some(_) if request.addresses.is_empty() => {}
        Some(_) => readmit(engine, request, id).await?,
        None if request.addresses.is_empty() => {
            let node: NodeId = former_node(engine, id, &request.directories).await.ok_or_else(|| {
                Status::failed_precondition(format!(
                    "engine '{}' was given no address of cluster {id}, and its devices are not the disks of one node of that cluster",
                    engine.config.name
                ))
            })?;
            tokio::task::block_in_place(|| engine.probation.begin())
                .map_err(|error| Status::internal(format!("the data directory cannot be written: {error}")))?;
            take_identity(engine, node)?;
            tokio::task::block_in_place(|| init::claim(engine, id))?;
        }
        None => {
            let catalogue = first_answer(engine, request, id).await?;
            oldest_release::check(engine, &catalogue).await?;
            restore_identity(engine, &catalogue, id, &request.directories).await?;
            check_newcomer(engine, &catalogue)?;
            engine.meta.keep_copy(catalogue);
            engine.meta.fence().await;
            // Claiming and starting write to disks and wait for threads: other requests go on meanwhile.
            tokio::task::block_in_place(|| init::claim(engine, id))?;
            tracing::info!(cluster = %id, "joined the cluster");
        }
    }
    init::wait_for_disks(engine).await?;
    engine.signals.wake();
    Ok(())
}

/// Ends this node's retirement, if it was retired. Only the cluster knows that: the node may have been down since before.
async fn readmit(engine: &Arc<Engine>, request: &api::JoinClusterRequest, id: ClusterId) -> Result<(), Status> {
    let catalogue: Catalogue = first_answer(engine, request, id).await?;
    let is_retired: bool = catalogue.is_retired(engine.node());
    // The members in the local copy may all be gone, or be from before a salvage, so the fetched catalogue replaces it.
    let view: Arc<Catalogue> = engine.meta.view();
    if catalogue.supersedes(&view) && (is_retired || catalogue.fences(view.generation())) {
        engine.meta.keep_copy(catalogue);
        engine.meta.fence().await;
    }
    if !is_retired {
        return Ok(());
    }
    let message = api::RegisterNodeRequest {
        spec: Some(convert::node_spec(&engine.own_record(), false)),
        readmit: true,
    };
    report::register_node(engine, Request::new(message)).await?;
    tracing::info!(cluster = %id, "this node was retired, and is a member again");
    Ok(())
}

/// The catalogue, from whichever of the cluster's engines has it.
async fn first_answer(
    engine: &Arc<Engine>,
    request: &api::JoinClusterRequest,
    id: ClusterId,
) -> Result<Catalogue, Status> {
    let mut problems = Vec::new();
    for address in &request.addresses {
        let answer = tokio::time::timeout(ANSWER_TIMEOUT, route::fetch(engine, address, HOPS)).await;
        match answer {
            Ok(Ok(catalogue)) if catalogue.cluster.as_ref().is_some_and(|cluster| cluster.id == id) => {
                return Ok((*catalogue).clone());
            }
            Ok(Ok(_)) => problems.push(format!("{address} belongs to another cluster")),
            Ok(Err(status)) => problems.push(format!("{address}: {}", status.message())),
            Err(_) => problems.push(format!("{address}: no answer within {} s", ANSWER_TIMEOUT.as_secs())),
        }
    }
    Err(Status::unavailable(format!(
        "engine '{}' gets no catalogue from cluster {id}: {}",
        engine.config.name,
        problems.join("; ")
    )))
}

/// Restores the identity of an engine that has lost its data directory, if it has the address or the disks of the node
/// with its name. Otherwise its former self would block that name.
async fn restore_identity(
    engine: &Engine,
    catalogue: &Catalogue,
    cluster: ClusterId,
    directories: &[String],
) -> Result<(), Status> {
    let known = catalogue.node_by_name(&engine.config.name);
    let Some(node) = known.filter(|node| node.id != engine.node()) else {
        return Ok(());
    };
    if node.control_address == engine.addresses.control
        || former_node(engine, cluster, directories).await == Some(node.id)
    {
        take_identity(engine, node.id)?;
    }
    Ok(())
}

fn take_identity(engine: &Engine, node: NodeId) -> Result<(), Status> {
    tracing::info!(%node, "this engine has lost its data directory, and is a node of the cluster");
    let identity = Identity {
        node,
        // The node may have had a replica of the meta group, so it must never create an empty one.
        meta_made: true,
        ..engine.identity.get()
    };
    engine
        .identity
        .set(identity)
        .map_err(|error| Status::internal(error.to_string()))
}

/// Whether the engine may act as its node. An identity taken from the disks alone is first checked against the
/// catalogue.
pub(super) async fn confirm(engine: &Arc<Engine>) -> bool {
    if !engine.probation.is_on() {
        return true;
    }
    let view: Arc<Catalogue> = engine.meta.view();
    let name: Option<String> = match view.nodes.get(&engine.node()) {
        Some(node) => Some(node.name.clone()),
        // Only a current catalogue shows that the node was forgotten.
        None if engine.meta.has_leader() => match route::current_catalogue(engine).await {
            Ok(current) => current.nodes.get(&engine.node()).map(|node| node.name.clone()),
            Err(_) => return false,
        },
        None => return false,
    };
    let is_own: bool = name.is_none_or(|name| name == engine.config.name);
    let noted: std::io::Result<()> = tokio::task::block_in_place(|| match is_own {
        true => engine.probation.confirm(),
        false => engine.probation.disown(),
    });
    if let Err(error) = &noted {
        tracing::warn!(%error, "the verdict on this engine's identity cannot be stored yet");
    }
    is_own && noted.is_ok()
}

/// The node of the cluster whose disks are among this machine's devices and in these directories, if there is exactly one.
async fn former_node(engine: &Engine, cluster: ClusterId, directories: &[String]) -> Option<NodeId> {
    let own = Own {
        identity: engine.identity.get(),
        disks: Vec::new(),
    };
    let mut devices: Vec<Device> = engine.prober.look(engine.disks.backend(), &own).await.ok()?;
    let in_directory = |directory: &String| Device {
        label: engine.disks.backend().peek(&disk_in(directory.as_ref())).ok().flatten(),
        ..Device::default()
    };
    tokio::task::block_in_place(|| devices.extend(directories.iter().map(in_directory)));
    only_owner(&devices, cluster)
}

fn only_owner(devices: &[Device], cluster: ClusterId) -> Option<NodeId> {
    let labels = devices.iter().filter_map(|device| device.label.as_ref());
    let mut owners = labels.filter(|label| label.cluster == cluster).map(|label| label.node);
    let first: NodeId = owners.next()?;
    owners.all(|other| other == first).then_some(first)
}

/// Checks that the cluster would register this node, before any disk is claimed.
fn check_newcomer(engine: &Engine, catalogue: &Catalogue) -> Result<(), Status> {
    let views = engine.disks.views();
    let free = views.iter().filter(|view| view.state == DiskState::Unclaimed);
    let disks: Vec<DiskRecord> = free.filter_map(DiskView::record).collect();
    if disks.is_empty() {
        return Err(Status::failed_precondition(format!(
            "engine '{}' has no disk that it could bring along: `cairn disk format PATH`, name it in the configuration \
             and restart the engine",
            engine.config.name
        )));
    }
    let record = NodeRecord {
        disks,
        ..engine.own_record()
    };
    decide(catalogue, &Command::RegisterNode(record)).map_err(route::refuse)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fakes::disk_label;

    #[test]
    fn only_disks_of_one_node_of_the_cluster_give_an_identity() {
        let owner = |disks: &[(u8, u8)]| {
            let device = |(cluster, node): &(u8, u8)| Device {
                label: Some(disk_label(*cluster, *node)),
                ..Device::default()
            };
            let devices: Vec<Device> = disks.iter().map(device).chain([Device::default()]).collect();
            only_owner(&devices, ClusterId::from_bytes([1; 16]))
        };
        assert_eq!(
            owner(&[(7, 9), (1, 2), (0, 0), (1, 2)]),
            Some(NodeId::from_bytes([2; 16]))
        );
        assert_eq!(owner(&[(1, 2), (1, 3)]), None);
        assert_eq!(owner(&[(7, 2)]), None);
    }
}
