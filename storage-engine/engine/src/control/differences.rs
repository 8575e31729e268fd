//! Records in the catalogue that the replicas of a volume differ, and refuses what would destroy one of its versions.

use std::sync::Arc;

use cairn_api::control as api;
use cairn_api::features::Feature;
use cairn_api::ids::{GroupId, ReplicaId};
use cairn_catalogue::{Catalogue, Command, DifferenceReport, SnapshotCommand, VolumeRecord};
use cairn_core::event::Difference;
use tonic::{Request, Response, Status};

use crate::clock::now_unix_s;
use crate::peers::{feature_gates, on_leader, purge};
use crate::state::Engine;

/// Reports to the meta leader that a volume's leader has found differing replicas. The core repeats its report until
/// the catalogue has it.
pub(crate) async fn report(engine: &Arc<Engine>, group: GroupId, by: ReplicaId, difference: &Difference) {
    let request = api::ReportDifferenceRequest {
        volume_id: group.get(),
        leader_id: by.get(),
        generation: difference.generation.into(),
        replica_ids: difference.set_aside.iter().map(|replica| replica.get()).collect(),
    };
    if let Err(status) = serve(engine, Request::new(request)).await {
        tracing::warn!(%group, problem = status.message(), "cannot record that replicas differ");
    }
}

/// Serves `ReportDifference` on any engine.
pub(super) async fn serve(
    engine: &Arc<Engine>,
    request: Request<api::ReportDifferenceRequest>,
) -> Result<Response<api::ReportDifferenceReply>, Status> {
    on_leader!(engine, request, report_difference, |engine, request| record(
        &engine, request
    ))
}

async fn record(engine: &Engine, request: api::ReportDifferenceRequest) -> Result<api::ReportDifferenceReply, Status> {
    let (group, by): (GroupId, ReplicaId) = (GroupId(request.volume_id), ReplicaId(request.leader_id));
    let difference = Difference {
        generation: u8::try_from(request.generation)
            .map_err(|_| Status::invalid_argument("generation is above 255"))?,
        set_aside: request.replica_ids.into_iter().map(ReplicaId).collect(),
    };
    let catalogue: Arc<Catalogue> = feature_gates::catalogue_with(engine, Feature::Comparison).await?;
    if let Some(volume) = catalogue.volumes.get(&group).filter(|own| own.is_news(by, &difference)) {
        // At the snapshot limit the command would succeed without the snapshot that keeps the versions, so a slot is
        // freed first.
        if catalogue.versions_snapshot(volume).is_none() {
            let trial = Command::Snapshot(SnapshotCommand::Create {
                group,
                name: format!("trial-{}", uuid::Uuid::new_v4()),
                created_unix_s: 0,
            });
            purge::free_snapshot_slots(engine, &Command::Exempt(trial.into())).await;
        }
        let report = DifferenceReport {
            group,
            by,
            difference,
            found_unix_s: now_unix_s(),
        };
        engine.meta.execute(&Command::SetAside(report)).await?;
        tracing::error!(volume = volume.name, "the replicas of a volume differ");
    }
    Ok(api::ReportDifferenceReply {})
}

/// Refuses an operation that removes replicas while they differ.
pub(super) fn refuse(volume: &VolumeRecord) -> Result<(), Status> {
    match volume.difference() {
        None => Ok(()),
        Some(_) => Err(Status::failed_precondition(format!(
            "the replicas of volume '{}' differ, and none is removed until you choose one: see `cairn runbook ReplicasDiffer`",
            volume.name
        ))),
    }
}
