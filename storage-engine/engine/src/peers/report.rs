//! An engine's reports to the meta leader: its registration, the progress of its replicas, moves and snapshots, and the
//! nodes that it cannot reach.

use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::ids::NodeId;
use cairn_api::ids::{GroupId, LogIndex, ReplicaId, SnapshotId};
use cairn_catalogue::vote::Silences;
use cairn_catalogue::{
    Catalogue, Command, Fate, MoveStep, NodeRecord, PlacementCommand, Remains, SalvageCommand, SnapshotCommand,
    VolumeRecord, codec,
};
use tonic::{Request, Response, Status};

use super::convert;
use crate::state::Engine;

type Reply<T> = Result<Response<T>, Status>;

/// Tells the meta leader that a replica is made, or dropped.
pub(crate) async fn replica(
    engine: &Arc<Engine>,
    group: GroupId,
    replica: ReplicaId,
    dropped: bool,
) -> Result<(), Status> {
    let request = api::ReportReplicaRequest {
        volume_id: group.get(),
        replica_id: replica.get(),
        dropped,
        witness: Vec::new(),
    };
    report_replica(engine, Request::new(request)).await.map(drop)
}

/// Tells the meta leader what a replica knows and the salvaged catalogue lacks.
pub(crate) async fn correction(engine: &Arc<Engine>, remains: &Remains) -> Result<(), Status> {
    let request = api::ReportReplicaRequest {
        witness: codec::encode_remains(remains),
        ..Default::default()
    };
    report_replica(engine, Request::new(request)).await.map(drop)
}

/// Reports a step of a replica's move to the meta leader: the progress of the new replica, or the end of the old one.
pub(crate) async fn step(
    engine: &Arc<Engine>,
    group: GroupId,
    replica: ReplicaId,
    step: MoveStep,
    revision: LogIndex,
) -> Result<(), Status> {
    let request = api::AdvanceSwapRequest {
        volume_id: group.get(),
        replica_id: replica.get(),
        step: step.name().to_owned(),
        revision: revision.get(),
    };
    advance_swap(engine, Request::new(request)).await.map(drop)
}

/// Serves `ReportReplica` on the meta leader.
pub(crate) async fn report_replica(
    engine: &Arc<Engine>,
    request: Request<api::ReportReplicaRequest>,
) -> Reply<api::ReportReplicaReply> {
    on_leader!(
        engine,
        request,
        report_replica,
        |engine, request: api::ReportReplicaRequest| async move {
            let command: Command = if request.witness.is_empty() {
                Command::ReportReplica {
                    group: GroupId(request.volume_id),
                    replica: ReplicaId(request.replica_id),
                    dropped: request.dropped,
                }
            } else {
                let remains: Remains = codec::decode_remains(&request.witness)
                    .map_err(|error| Status::invalid_argument(error.to_string()))?;
                Command::Salvage(SalvageCommand::Correct(Box::new(remains)))
            };
            engine.meta.execute(&command).await?;
            Ok(api::ReportReplicaReply {})
        }
    )
}

/// Serves `AdvanceSwap` on the meta leader, which records a step of a replica's move.
pub(crate) async fn advance_swap(
    engine: &Arc<Engine>,
    request: Request<api::AdvanceSwapRequest>,
) -> Reply<api::AdvanceSwapReply> {
    on_leader!(
        engine,
        request,
        advance_swap,
        |engine, request: api::AdvanceSwapRequest| async move {
            let step: MoveStep = MoveStep::from_name(&request.step)
                .ok_or_else(|| Status::invalid_argument(format!("unknown step '{}'", request.step)))?;
            let (group, joining): (GroupId, ReplicaId) = (GroupId(request.volume_id), ReplicaId(request.replica_id));
            let command = Command::AdvanceMove {
                group,
                joining,
                step,
                revision: LogIndex(request.revision),
            };
            engine.meta.execute(&command).await?;
            Ok(api::AdvanceSwapReply {})
        }
    )
}

/// Serves `RegisterNode` on the meta leader.
pub(crate) async fn register_node(
    engine: &Arc<Engine>,
    request: Request<api::RegisterNodeRequest>,
) -> Reply<api::RegisterNodeReply> {
    on_leader!(
        engine,
        request,
        register_node,
        |engine, request: api::RegisterNodeRequest| async move {
            let spec = request
                .spec
                .ok_or_else(|| Status::invalid_argument("spec is missing"))?;
            let record: NodeRecord = convert::node_record(&spec)?;
            if request.readmit && engine.meta.barrier().await?.is_retired(record.id) {
                let command = PlacementCommand::SetFate {
                    node: record.id,
                    fate: Fate::Removed,
                };
                engine.meta.execute(&command.into()).await?;
            }
            engine.meta.execute(&Command::RegisterNode(record)).await?;
            Ok(api::RegisterNodeReply {})
        }
    )
}

/// Tells the meta leader that a snapshot was made or deleted, wherever the leader is.
pub(crate) async fn report_snapshot(
    engine: &Arc<Engine>,
    request: Request<api::ReportSnapshotRequest>,
) -> Result<Response<api::ReportSnapshotReply>, Status> {
    on_leader!(
        engine,
        request,
        report_snapshot,
        |engine, request: api::ReportSnapshotRequest| async move {
            refuse_earlier_generation(&engine.meta.view(), &request)?;
            let command = SnapshotCommand::Report {
                group: GroupId(request.volume_id),
                snapshot: SnapshotId(request.snapshot_id),
                made: (!request.deleted).then_some((LogIndex(request.index), request.size_bytes)),
            };
            engine.meta.execute(&Command::Snapshot(command)).await?;
            Ok(api::ReportSnapshotReply {})
        }
    )
}

/// A replica that a salvage has fenced may still lead its old quorum, and take or delete snapshots that the survivor does not.
fn refuse_earlier_generation(catalogue: &Catalogue, report: &api::ReportSnapshotRequest) -> Result<(), Status> {
    let volume: Option<&VolumeRecord> = catalogue.volumes.get(&GroupId(report.volume_id));
    match report.generation.zip(volume) {
        Some((own, volume)) if own < volume.member_changes.generation().into() => {
            Err(Status::aborted(format!("volume '{}' was salvaged since", volume.name)))
        }
        _ => Ok(()),
    }
}

/// Tells the meta leader that a clone's replica is flattened.
pub(crate) async fn report_whole(
    engine: &Arc<Engine>,
    request: Request<api::ReportWholeRequest>,
) -> Result<Response<api::ReportWholeReply>, Status> {
    on_leader!(
        engine,
        request,
        report_whole,
        |engine, request: api::ReportWholeRequest| async move {
            let (group, replica) = (GroupId(request.volume_id), ReplicaId(request.replica_id));
            engine.meta.execute(&Command::ReportWhole { group, replica }).await?;
            Ok(api::ReportWholeReply {})
        }
    )
}

/// Serves `ReportSilence` on the meta leader, with which an engine reports the nodes that it cannot reach.
pub(crate) async fn report_silence(
    engine: &Arc<Engine>,
    request: Request<api::ReportSilenceRequest>,
) -> Reply<api::ReportSilenceReply> {
    on_leader!(engine, request, report_silence, |engine, request| async move {
        take_silences(&engine, request)
    })
}

fn take_silences(engine: &Engine, request: api::ReportSilenceRequest) -> Result<api::ReportSilenceReply, Status> {
    let [silent, isolated]: [Result<Silences, Status>; 2] = [&request.silent_ms, &request.isolated_ms].map(|all| {
        all.iter()
            .map(|(node, ms)| {
                Ok((
                    convert::parse_id("a key of silent_ms", node)?,
                    Duration::from_millis(*ms),
                ))
            })
            .collect()
    });
    let node: NodeId = convert::parse_id("node_id", &request.node_id)?;
    engine.planning.take_report(node, silent?, isolated?);
    if let Some(info) = &request.info {
        engine.rules.note(info, &engine.meta.view());
    }
    engine
        .planning
        .reports()
        .take(node, request, &engine.meta.view(), engine.planning.now());
    Ok(api::ReportSilenceReply {})
}

#[cfg(test)]
mod tests {
    use cairn_catalogue::samples::{add_volume, sample};
    use cairn_core::membership::first_revision;

    use super::*;

    #[test]
    fn a_snapshot_report_from_before_a_salvage_is_refused() {
        let mut catalogue: Catalogue = sample(3);
        let group: GroupId = add_volume(&mut catalogue, "v", 8192, &[1, 2, 3]);
        let salvage = |volume: &mut VolumeRecord| volume.member_changes.revision = first_revision(1);
        catalogue.volumes.update(group, salvage).unwrap();
        let is_taken = |generation: Option<u32>| {
            let report = api::ReportSnapshotRequest {
                volume_id: group.get(),
                generation,
                ..Default::default()
            };
            refuse_earlier_generation(&catalogue, &report).is_ok()
        };
        assert_eq!([Some(0), Some(1), None].map(is_taken), [false, true, true]);
    }
}
