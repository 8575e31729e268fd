//! Changes a volume's replica count: places the new replicas, or chooses those to remove.
//!
//! The count is stored with its first step. While other replicas of the volume come or go, it is only stored, and the planner takes the steps.

use std::sync::Arc;

use cairn_api::control as api;
use cairn_api::ids::{DiskId, NodeId, ReplicaId};
use cairn_api::state::Operation;
use cairn_catalogue::limits::check_replicas;
use cairn_catalogue::observation::Observation;
use cairn_catalogue::placement::PlacementRequest;
use cairn_catalogue::planner::admission;
use cairn_catalogue::shape::{Shape, WITNESS_COUNT};
use cairn_catalogue::{Catalogue, Command, Group, PlacementCommand, VolumeRecord};
use tonic::Status;

use super::admission::{Turn, turn};
use super::{differences, exempt, overcommit, volumes};
use crate::meta::group::MetaError;
use crate::peers::route::refuse;
use crate::peers::volume_status;
use crate::peers::{lookup, pools, survey, volume_state};
use crate::state::Engine;

/// Serves `SetReplicas` on the meta leader. It only commits the plan; the engines carry that out while I/O continues.
pub(super) async fn set(engine: &Arc<Engine>, request: api::SetReplicasRequest) -> Result<api::Volume, Status> {
    let wanted = usize::try_from(request.replicas).unwrap_or(usize::MAX);
    check_replicas(wanted).map_err(refuse)?;
    let catalogue = engine.meta.barrier().await?;
    let volume: &VolumeRecord = volume_state::admit(engine, &catalogue, &request.name, Operation::Change).await?;
    let had: usize = volume.replicas_wanted();
    if had != wanted {
        differences::refuse(volume)?;
        let group: Group<'_> = lookup::group(&catalogue, &request.name)?;
        let shape: Shape = Shape::of(&group.members);
        if shape == Shape::wanted(wanted) && group.changes.moves.iter().any(|own| group.is_addition(own)) {
            cancel_additions(engine, &group, wanted).await?;
        } else if shape.involves_witness(wanted) || had == WITNESS_COUNT {
            change_with_witness(engine, &request).await?;
        } else {
            change(engine, &request.name, wanted, request.actor()).await?;
        }
        engine.signals.wake();
        tracing::info!(
            volume = volume.name,
            from = had,
            to = wanted,
            "the number of replicas changes"
        );
    }
    volumes::after_change(engine, volume.group).await
}

/// Lowers the replica count, and cancels the replicas that are being added. If those vote already, the planner removes
/// them.
pub(super) async fn cancel_additions(engine: &Engine, group: &Group<'_>, count: usize) -> Result<(), Status> {
    let to: u32 = u32::try_from(count).unwrap_or(u32::MAX);
    let lower = PlacementCommand::SetCount {
        group: group.id,
        from: None,
        to,
        coming: Vec::new(),
        going: Vec::new(),
    };
    engine.meta.execute(&lower.into()).await?;
    if let Some(own) = group.changes.moves.iter().find(|own| group.is_addition(own)) {
        let cancel = PlacementCommand::CancelMoves {
            group: group.id,
            joining: own.joining.replica,
        };
        match engine.meta.execute(&cancel.into()).await {
            Ok(_) | Err(MetaError::Refused(_)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

async fn change(engine: &Arc<Engine>, name: &str, wanted: usize, actor: api::Actor) -> Result<(), Status> {
    let turn: Turn<'_> = turn(engine).await?;
    let (catalogue, seen) = (&*turn.catalogue, &turn.seen);
    let (volume, group): (&VolumeRecord, Group<'_>) =
        (lookup::volume(catalogue, name)?, lookup::group(catalogue, name)?);
    let (members, planned): (usize, usize) = (group.members.len(), volume.replicas_planned());
    if wanted != members {
        require_quorum(seen, &group, name)?;
    }
    let (mut coming, mut going): (Vec<(NodeId, DiskId)>, Vec<ReplicaId>) = Default::default();
    let grows: bool = wanted > planned.max(members).max(volume.replicas_wanted());
    if grows {
        let disks: Vec<DiskId> = group.planned().map(|member| member.disk).collect();
        let placement = PlacementRequest {
            beside: &disks,
            is_strict: volume.policy.is_strict,
            zones: &volume.policy.terms.zones,
            ..PlacementRequest::new(wanted - planned, catalogue.pool_of(volume))
        };
        pools::check_nodes(catalogue, seen, &placement)?;
        coming = admission::more_replicas(catalogue, seen, &group, wanted - planned)
            .map_err(|why| cannot_get(name, wanted, &why))?;
    } else if wanted < planned {
        going = least_useful(engine, catalogue, volume, planned - wanted).await;
    }
    let more: u64 = volume
        .size_bytes
        .saturating_mul(if grows { wanted - planned } else { 0 } as u64);
    let _admitted = overcommit::admit(engine, |view| Some((view.pool_of(volume).to_owned(), more))).await?;
    if group.changes.is_under_way() {
        (coming, going) = Default::default();
    }
    let command: Command = PlacementCommand::SetCount {
        group: group.id,
        from: None,
        to: u32::try_from(wanted).unwrap_or(u32::MAX),
        coming,
        going,
    }
    .into();
    exempt::execute(engine, &command, actor).await?;
    Ok(())
}

fn cannot_get(name: &str, wanted: usize, why: &admission::Blocked) -> Status {
    Status::failed_precondition(format!("volume '{name}' cannot get {wanted} replicas, since {why}"))
}

fn require_quorum(seen: &Observation, group: &Group<'_>, name: &str) -> Result<(), Status> {
    if seen.has_quorum(group) {
        return Ok(());
    }
    Err(Status::failed_precondition(format!(
        "volume '{name}' has no quorum, and needs one to change its replica count: bring its nodes back. If they \
         are permanently lost, `cairn volume salvage {name}` recovers it from a remaining replica"
    )))
}

/// Changes the count to or from two replicas with a witness. That may take several steps, of which the planner takes
/// all but the first.
async fn change_with_witness(engine: &Arc<Engine>, request: &api::SetReplicasRequest) -> Result<(), Status> {
    let turn: Turn<'_> = turn(engine).await?;
    let (catalogue, seen, name, wanted) = (&*turn.catalogue, &turn.seen, &request.name, request.replicas as usize);
    let (volume, group): (&VolumeRecord, Group<'_>) =
        (lookup::volume(catalogue, name)?, lookup::group(catalogue, name)?);
    require_quorum(seen, &group, name)?;
    let more: usize = wanted.saturating_sub(volume.replicas_planned().max(volume.replicas_wanted()));
    if more > 0 {
        let placement: PlacementRequest<'_> = PlacementRequest {
            is_strict: volume.policy.is_strict,
            zones: &volume.policy.terms.zones,
            ..PlacementRequest::of_volume(wanted, catalogue.pool_of(volume))
        };
        pools::check_nodes(catalogue, seen, &placement)?;
    }
    let command: Command = admission::count_with_witness(catalogue, seen, &group, request.replicas)
        .map_err(|why| cannot_get(name, wanted, &why))?;
    let bytes: u64 = volume.size_bytes.saturating_mul(more as u64);
    let _admitted = overcommit::admit(engine, |view| Some((view.pool_of(volume).to_owned(), bytes))).await?;
    exempt::execute(engine, &command, request.actor()).await?;
    Ok(())
}

/// Chooses replicas to remove: first those that are unreachable or drained, and last the one on the node that uses the
/// volume.
async fn least_useful(
    engine: &Arc<Engine>,
    catalogue: &Catalogue,
    volume: &VolumeRecord,
    count: usize,
) -> Vec<ReplicaId> {
    let survey = survey::survey(engine, catalogue, Some(volume)).await;
    let leader = survey::leader_of(volume, &survey).map(|(member, _)| member.replica);
    let user = volume_status::describe(catalogue, volume, &survey).attached_to;
    let mut replicas: Vec<_> = volume.replicas.iter().collect();
    replicas.sort_by_key(|replica| {
        let is_near = !user.is_empty() && catalogue.node_name(replica.node) == user;
        (
            survey.is_alive(replica.id),
            !catalogue.is_permitted(replica.node),
            is_near,
            leader == Some(replica.id),
            replica.id,
        )
    });
    replicas.iter().take(count).map(|replica| replica.id).collect()
}
