//! Drain requests for nodes that go offline temporarily, and the zone and rack of nodes. All of it runs on the meta leader.

use std::sync::Arc;

use cairn_api::control as api;
use cairn_api::ids::NodeId;
use cairn_catalogue::planner::{Permit, admission};
use cairn_catalogue::{Domain, DrainRequest, MaintenanceCommand};
use tonic::Status;

use super::admission::{Turn, turn};
use super::encryption;
use crate::meta::group::{Meta, MetaError};
use crate::peers::{lookup, observe};
use crate::state::Engine;

/// The default validity of a drain request: long enough for a reboot with a firmware update.
const VALID_S_DEFAULT: u32 = 1800;

async fn node_id(engine: &Engine, asked: &str) -> Result<NodeId, Status> {
    let catalogue = engine.meta.barrier().await?;
    Ok(lookup::node(&catalogue, asked)?.id)
}

/// Refuses a drain that would silently cancel a retirement, since each holder has only one request for a node.
fn keep_retirement(meta: &Meta, id: NodeId, asked: &api::DrainNodeRequest) -> Result<(), Status> {
    let view = meta.view();
    let known: Option<&DrainRequest> = view
        .nodes
        .get(&id)
        .and_then(|node| node.drain.requests.get(&asked.holder));
    if !asked.retire && known.is_some_and(|known| known.retires) {
        return Err(Status::failed_precondition(format!(
            "it is retiring, and a drain would end that: add --retire, or run `cairn node return {}` first",
            asked.node
        )));
    }
    Ok(())
}

/// Records a drain request, and reports whether the node may stop now.
pub(super) async fn drain(engine: &Arc<Engine>, asked: api::DrainNodeRequest) -> Result<api::Drain, Status> {
    let id: NodeId = node_id(engine, &asked.node).await?;
    let valid_s: u32 = match asked.valid_s {
        0 => VALID_S_DEFAULT,
        seconds => seconds,
    };
    let request = Some(DrainRequest {
        retires: asked.retire,
        valid_s,
    });
    let command = MaintenanceCommand::SetDrain {
        node: id,
        holder: asked.holder.clone(),
        request,
    };
    let is_retiring: bool = engine
        .meta
        .view()
        .nodes
        .get(&id)
        .is_some_and(|node| node.drain.retires());
    keep_retirement(&engine.meta, id, &asked)?;
    if asked.retire && asked.check_room && !is_retiring {
        let turn: Turn<'_> = turn(engine).await?;
        admission::retirement(&turn.catalogue, &turn.seen, id)
            .map_err(|why| Status::failed_precondition(format!("its retirement could not end: {why}")))?;
        engine.meta.execute(&command.into()).await?;
    } else {
        engine.meta.execute(&command.into()).await?;
    }
    approve(engine, id, &asked).await
}

async fn approve(engine: &Arc<Engine>, id: NodeId, asked: &api::DrainNodeRequest) -> Result<api::Drain, Status> {
    // Keys are checked before the replicas are observed, since a key service may take seconds. A retiring node is not
    // restarted, and needs no check.
    let obstacle: Option<String> = match engine.meta.view().nodes.get(&id) {
        Some(node) if !node.drain.is_permitted && !node.drain.retires() => {
            encryption::restart_obstacle(engine, node).await
        }
        _ => None,
    };
    // An approval that is due is committed first, and the next iteration checks it like an existing one.
    loop {
        let catalogue = engine.meta.view();
        let node = lookup::node(&catalogue, &id.to_string())?;
        let seen = observe::around(engine, &catalogue, id).await;
        let permit: Permit =
            engine
                .planning
                .lock_planner()
                .await
                .permit(&catalogue, &seen, node, &asked.holder, engine.planning.now());
        let reason: String = match obstacle.clone().map_or(permit, Permit::Withheld) {
            Permit::Granted => String::new(),
            Permit::Withheld(reason) => reason,
            Permit::Due(command) => match engine.meta.execute(&command).await {
                Ok(_) => {
                    tracing::info!(node = node.name, holder = asked.holder, "a node's drain is approved");
                    continue;
                }
                Err(MetaError::Refused(refusal)) => refusal.to_string(),
                Err(error) => return Err(error.into()),
            },
        };
        let replicas: usize = catalogue.groups().filter(|group| group.is_on(id)).count();
        return Ok(api::Drain {
            granted: reason.is_empty(),
            reason,
            replicas: u32::try_from(replicas).unwrap_or(u32::MAX),
        });
    }
}

/// Ends a drain request. The node's drain approval ends with its last request.
pub(super) async fn end(engine: &Engine, asked: api::ReturnNodeRequest) -> Result<api::ReturnNodeReply, Status> {
    let node: NodeId = node_id(engine, &asked.node).await?;
    let command = MaintenanceCommand::SetDrain {
        node,
        holder: asked.holder,
        request: None,
    };
    engine.meta.execute(&command.into()).await?;
    Ok(api::ReturnNodeReply {})
}

/// Records a node's zone and rack.
pub(super) async fn locate(engine: &Engine, asked: api::LocateNodeRequest) -> Result<api::LocateNodeReply, Status> {
    let node: NodeId = node_id(engine, &asked.node).await?;
    let domain = Domain {
        zone: asked.zone,
        rack: asked.rack,
    };
    engine
        .meta
        .execute(&MaintenanceCommand::LocateNode { node, domain }.into())
        .await?;
    Ok(api::LocateNodeReply {})
}
