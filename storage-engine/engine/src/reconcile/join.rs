//! Joins this engine to a running cluster. Like bootstrap ([`super::init`]), it happens only on request.
//!
//! The request gives the cluster's id and the addresses of some members. The engine fetches the catalogue and stores it *before* it claims
//! its disks. From then on it can find the cluster after any restart, and register its addresses and disks ([`super::sync`]). It starts
//! without replicas, and gets them later, for example when volumes are created or disks are replaced.

use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::ids::ClusterId;
use cairn_catalogue::names::pool_or_default;
use cairn_catalogue::{Catalogue, Command, DiskRecord, NodeRecord, decide};
use tonic::{Request, Status};

use super::init;
use crate::disks::{DiskState, DiskView};
use crate::identity::Identity;
use crate::meta::group::MetaError;
use crate::peers::{convert, report, route};
use crate::state::Engine;

/// How long one engine of the cluster may take to answer.
const ANSWER_PATIENCE: Duration = Duration::from_secs(3);
/// The engine that is asked may ask the leader, and nobody else may.
const HOPS: u32 = 1;

/// Makes this engine a member of the cluster that the request names.
pub async fn join(engine: &Arc<Engine>, request: &api::JoinClusterRequest) -> Result<(), Status> {
    let id: ClusterId = convert::parse_id("cluster_id", &request.cluster_id)?;
    let _one_at_a_time = engine.initialising.lock().await;
    match engine.cluster() {
        Some(cluster) if cluster != id => {
            return Err(Status::already_exists(format!(
                "engine '{}' belongs to cluster {cluster} already, not {id}",
                engine.config.name
            )));
        }
        Some(_) => readmit(engine, request, id).await?,
        None => {
            let catalogue = first_answer(engine, request, id).await?;
            come_back(engine, &catalogue)?;
            check_newcomer(engine, &catalogue)?;
            engine.meta.keep_copy(catalogue);
            engine.meta.fence().await;
            // Claiming and starting write to disks and wait for threads: other requests go on meanwhile.
            tokio::task::block_in_place(|| init::claim(engine, id))?;
            tracing::info!(cluster = %id, "joined the cluster");
        }
    }
    init::wait_for_disks(engine).await?;
    engine.wake.notify_one();
    Ok(())
}

/// Ends this node's retirement, if it was retired. A member that cannot ask the cluster now stays what it is.
async fn readmit(engine: &Arc<Engine>, request: &api::JoinClusterRequest, id: ClusterId) -> Result<(), Status> {
    let Ok(catalogue) = first_answer(engine, request, id).await else {
        return Ok(());
    };
    let is_retired: bool = catalogue.is_retired(engine.node());
    // The members that it knew may all be gone, or be from before a salvage.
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
        let answer = tokio::time::timeout(ANSWER_PATIENCE, route::fetch(engine, address, HOPS)).await;
        match answer {
            Ok(Ok(catalogue)) if catalogue.cluster.as_ref().is_some_and(|cluster| cluster.id == id) => {
                return Ok((*catalogue).clone());
            }
            Ok(Ok(_)) => problems.push(format!("{address} belongs to another cluster")),
            Ok(Err(status)) => problems.push(format!("{address}: {}", status.message())),
            Err(_) => problems.push(format!("{address}: no answer within {} s", ANSWER_PATIENCE.as_secs())),
        }
    }
    if problems.is_empty() {
        problems.push("no address was given".to_owned());
    }
    Err(Status::unavailable(format!(
        "engine '{}' gets no catalogue from cluster {id}: {}",
        engine.config.name,
        problems.join("; ")
    )))
}

/// An engine that has lost its data directory and its disks is still the node it was, if it has that node's name and
/// listens where that node did: nobody else can. Without this its name would be taken, by itself.
fn come_back(engine: &Engine, catalogue: &Catalogue) -> Result<(), Status> {
    let identity = engine.identity();
    let known = catalogue.node_by_name(&engine.config.name);
    let is_own = |node: &&NodeRecord| node.control_address == engine.addresses.control && node.id != identity.node;
    let Some(node) = known.filter(is_own) else {
        return Ok(());
    };
    tracing::info!(node = %node.id, name = node.name, "this engine is a node that the cluster knows, and lost all it had");
    let identity = Identity {
        node: node.id,
        ..identity
    };
    engine
        .set_identity(identity)
        .map_err(|error| Status::internal(error.to_string()))
}

/// What the cluster would refuse later is refused before anything is claimed.
fn check_newcomer(engine: &Engine, catalogue: &Catalogue) -> Result<(), Status> {
    let views = engine.disks.views();
    let free = views.iter().filter(|view| view.state == DiskState::Unclaimed);
    let disks: Vec<DiskRecord> = free.filter_map(disk_record).collect();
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
    decide(catalogue, &Command::RegisterNode(record)).map_err(|refusal| Status::from(MetaError::from(refusal)))?;
    Ok(())
}

fn disk_record(view: &DiskView) -> Option<DiskRecord> {
    let label = view.label.as_ref()?;
    Some(DiskRecord {
        id: label.disk,
        path: view.config.path.display().to_string(),
        size_bytes: if view.is_gateway() { 0 } else { label.size_bytes },
        pool: pool_or_default(view.config.pool.clone()),
    })
}
