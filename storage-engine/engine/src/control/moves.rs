//! Moves a volume to another pool, or one of its replicas to another node. All of it runs on the meta leader.

use std::sync::Arc;

use cairn_api::control as api;
use cairn_api::ids::NodeId;
use cairn_api::state::Operation;
use cairn_catalogue::placement::PlacementRequest;
use cairn_catalogue::planner::{self, admission};
use cairn_catalogue::shape::{Shape, WITNESS_COUNT};
use cairn_catalogue::{Catalogue, Command, Group, MaintenanceCommand, PlacementCommand, PolicyChange, VolumeRecord};
use tokio::sync::MutexGuard;
use tonic::Status;

use super::admission::{Turn, rejected, turn};
use super::{differences, exempt, replicas, volumes};
use crate::meta::group::MetaError;
use crate::peers::{lookup, pools, volume_state};
use crate::state::Engine;

/// Serves `MoveVolume`, which starts or cancels a move.
pub(super) async fn request(engine: &Arc<Engine>, asked: api::MoveVolumeRequest) -> Result<api::Volume, Status> {
    let catalogue = engine.meta.barrier().await?;
    differences::refuse(volume_state::admit(engine, &catalogue, &asked.name, Operation::Change).await?)?;
    let group = lookup::group(&catalogue, &asked.name)?;
    match (
        asked.pool.as_str(),
        asked.from_node.as_str(),
        asked.to_node.as_str(),
        asked.cancel,
    ) {
        ("", "", "", true) => cancel(engine, &group).await?,
        (pool, "", "", false) if !pool.is_empty() => to_pool(engine, &catalogue, &group, pool, asked.actor()).await?,
        ("", from, to, false) if !from.is_empty() => to_node(engine, &catalogue, &group, from, to).await?,
        _ => {
            return Err(Status::invalid_argument(
                "ask for one of pool, from_node (with or without to_node) and cancel",
            ));
        }
    }
    volumes::after_change(engine, group.id).await
}

async fn to_pool(
    engine: &Arc<Engine>,
    catalogue: &Catalogue,
    group: &Group<'_>,
    pool: &str,
    actor: api::Actor,
) -> Result<(), Status> {
    let policy = group.volume.map(|volume| volume.policy.clone()).unwrap_or_default();
    let is_there = group
        .all()
        .all(|member| catalogue.disk(member.disk).is_some_and(|disk| disk.pool == pool));
    let is_settled: bool = policy.settled_pool.as_ref().is_none_or(|settled| settled == pool);
    if policy.tier.warm_pool.is_none() && policy.pool.map_or(is_there && is_settled, |sent| sent == pool) {
        return Ok(());
    }
    let turn: Turn<'_> = turn(engine).await?;
    let mut _admitted: Option<MutexGuard<'_, ()>> = None;
    // A move back to the pool that the volume came from needs no admission.
    if !is_there && policy.settled_pool.as_deref() != Some(pool) {
        let placement = PlacementRequest {
            is_strict: policy.is_strict,
            zones: &policy.terms.zones,
            ..PlacementRequest::of_volume(group.planned().filter(|member| !member.is_witness()).count(), pool)
        };
        pools::check_nodes(&turn.catalogue, &turn.seen, &placement)?;
        admission::pool_move(&turn.catalogue, &turn.seen, group.id, pool).map_err(rejected)?;
        let bytes = |volume: &VolumeRecord| volume.size_bytes.saturating_mul(volume.replicas_wanted() as u64);
        _admitted = super::overcommit::admit(engine, |_| Some((pool.to_owned(), bytes(group.volume?)))).await?;
    }
    if let Some(volume) = group.volume.filter(|_| policy.settled_pool.is_none()) {
        engine.meta.execute(&planner::record_of(catalogue, volume)).await?;
    }
    // Otherwise its idle time would send it back to the cold pool at once.
    if !["", pool].contains(&policy.terms.cold_pool.as_str()) {
        engine.metrics.count_move(group.id);
    }
    let change = PolicyChange {
        pool: Some(pool.to_owned()),
        ..PolicyChange::default()
    };
    let command: Command = MaintenanceCommand::SetPolicy {
        group: group.id,
        change,
    }
    .into();
    Ok(exempt::execute(engine, &command, actor).await.map(drop)?)
}

async fn to_node(
    engine: &Arc<Engine>,
    catalogue: &Catalogue,
    group: &Group<'_>,
    from: &str,
    to: &str,
) -> Result<(), Status> {
    let old: NodeId = lookup::node(catalogue, from)?.id;
    let new: Option<NodeId> = if to.is_empty() {
        None
    } else {
        Some(lookup::node(catalogue, to)?.id)
    };
    let is_planned = |node: NodeId| group.planned().any(|member| member.node == node);
    // The move is under way or complete, but its leader may have died before the second command.
    let is_retry: bool = !is_planned(old) && new.map_or(group.is_on(old), is_planned);
    let turn: Turn<'_> = turn(engine).await?;
    if !is_retry {
        let command: Command =
            admission::requested_move(&turn.catalogue, &turn.seen, group.id, old, new).map_err(rejected)?;
        engine.meta.execute(&command).await?;
    }
    let change = PolicyChange {
        home: Some(NodeId::NIL),
        ..PolicyChange::default()
    };
    let command = MaintenanceCommand::SetPolicy {
        group: group.id,
        change,
    };
    engine.meta.execute(&command.into()).await?;
    Ok(())
}

/// Cancels the volume's moves and added replicas. No engine is asked, so it works while some are down.
async fn cancel(engine: &Engine, group: &Group<'_>) -> Result<(), Status> {
    let Some(volume) = group.volume else { return Ok(()) };
    let is_pool_move: bool = volume.policy.pool.is_some();
    if is_pool_move {
        engine
            .meta
            .execute(&PlacementCommand::CancelPoolMove(group.id).into())
            .await?;
    }
    // The largest count that the present members fulfil.
    let shape: Shape = Shape::of(&group.members);
    let reached: usize = match shape.witnesses {
        0 if shape.data != WITNESS_COUNT || volume.replicas_wanted() != WITNESS_COUNT => {
            shape.data.saturating_sub(1) | 1
        }
        _ => WITNESS_COUNT,
    };
    let is_raised: bool = group.changes.moves.is_empty() && volume.replicas_wanted() > shape.data;
    if is_raised || group.changes.moves.iter().any(|own| group.is_addition(own)) {
        return if is_pool_move {
            Ok(())
        } else {
            replicas::cancel_additions(engine, group, reached).await
        };
    }
    for own in &group.changes.moves {
        let (id, joining) = (group.id, own.joining.replica);
        let command: Command = PlacementCommand::CancelMoves { group: id, joining }.into();
        match engine.meta.execute(&command).await {
            // It is too late to cancel this replica's move. It completes, and the planner moves the replica back.
            Err(MetaError::Refused(_)) if is_pool_move => {}
            Err(error) => return Err(error.into()),
            Ok(_) => {}
        }
    }
    Ok(())
}
