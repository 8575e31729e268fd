//! Starts or cancels a disk's removal on the meta leader, and reports its progress. The planner moves the replicas.

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_api::control as api;
use cairn_api::features::Feature;
use cairn_api::ids::{DiskId, GroupId};
use cairn_catalogue::planner::admission;
use cairn_catalogue::{Catalogue, PlacementCommand};
use tonic::Status;

use super::admission::{Turn, turn};
use super::lost;
use crate::peers::{convert, feature_gates};
use crate::state::Engine;

pub(super) async fn remove(engine: &Arc<Engine>, request: &api::RemoveDiskRequest) -> Result<api::DiskRemoval, Status> {
    let disk: DiskId = convert::parse_id("disk_id", &request.disk_id)?;
    let catalogue: Arc<Catalogue> = feature_gates::catalogue_with(engine, Feature::Placement).await?;
    let regions: Vec<DiskId> = convert::regions_of(&catalogue, disk);
    if !catalogue.is_given_up(disk) && catalogue.disk(disk).is_none_or(|known| !known.takes_replicas()) {
        return Err(Status::not_found(format!(
            "the cluster has no disk {disk}: `cairn disk list` shows those it has"
        )));
    }
    let is_done: bool = regions.iter().all(|region| catalogue.is_taken_out(*region));
    let mut drops_donors_of: Vec<String> = Vec::new();
    if request.cancel {
        // A region that is out already stays out, unless all are: then the refusal says so.
        for region in regions
            .iter()
            .filter(|region| is_done || !catalogue.is_taken_out(**region))
        {
            engine
                .meta
                .execute(&PlacementCommand::CancelEmptying(*region).into())
                .await?;
        }
    } else if !regions
        .iter()
        .all(|region| catalogue.is_leaving(*region) || catalogue.is_taken_out(*region))
    {
        drops_donors_of = lost::with_donors_on(engine, &catalogue, &regions).await;
        let turn: Turn<'_> = turn(engine).await?;
        admission::disk_removal(&turn.catalogue, &turn.seen, &regions).map_err(Status::failed_precondition)?;
        for region in &regions {
            engine
                .meta
                .execute(&PlacementCommand::EmptyDisk(*region).into())
                .await?;
        }
        tracing::info!(%disk, "a disk is to be removed");
    }
    let view: Arc<Catalogue> = engine.meta.view();
    let groups: BTreeSet<GroupId> = regions.iter().flat_map(|region| view.groups_on(*region)).collect();
    let planner = engine.planning.lock_planner().await;
    let waiting: Option<&String> = groups.iter().find_map(|group| planner.findings().waiting.get(group));
    Ok(api::DiskRemoval {
        done: regions.iter().all(|region| view.is_taken_out(*region)),
        replicas: u32::try_from(groups.len()).unwrap_or(u32::MAX),
        waiting: waiting.cloned().unwrap_or_default(),
        drops_donors_of,
    })
}
