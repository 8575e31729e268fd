//! Starts or cancels a disk's removal on the meta leader, and reports its progress. The planner moves the replicas.
//!
//! A former replica that may have the last copy of a block or write holds the removal up ([`donors::last_copies`]). `force` is not stored: a
//! request that has it takes the disk out once no member is left there.

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_api::control as api;
use cairn_api::ids::{DiskId, GroupId};
use cairn_api::reason::Reason;
use cairn_catalogue::observation::Observation;
use cairn_catalogue::planner::admission;
use cairn_catalogue::{Catalogue, PlacementCommand, donors};
use tonic::Status;

use super::admission::{Turn, rejected, turn};
use crate::peers::{convert, observe};
use crate::state::Engine;

pub(super) async fn remove(engine: &Arc<Engine>, request: &api::RemoveDiskRequest) -> Result<api::DiskRemoval, Status> {
    let disk: DiskId = convert::parse_id("disk_id", &request.disk_id)?;
    let catalogue: Arc<Catalogue> = engine.meta.barrier().await?;
    let regions: Vec<DiskId> = convert::regions_of(&catalogue, disk);
    if !catalogue.is_lost_or_replaced(disk) && catalogue.disk(disk).is_none_or(|known| !known.takes_replicas()) {
        return Err(Status::not_found(format!(
            "the cluster has no disk {disk}: `cairn disk list` shows those it has"
        )));
    }
    let is_done: bool = regions.iter().all(|region| catalogue.is_taken_out(*region));
    if request.cancel {
        // Regions that are already removed are skipped. If all are, the command is sent, so that its refusal explains
        // that.
        for region in regions
            .iter()
            .filter(|region| is_done || !catalogue.is_taken_out(**region))
        {
            let command = PlacementCommand::CancelEmptying(*region);
            engine.meta.execute(&command.into()).await?;
        }
    } else if !regions
        .iter()
        .all(|region| catalogue.is_leaving(*region) || catalogue.is_taken_out(*region))
    {
        let turn: Turn<'_> = turn(engine).await?;
        admission::disk_removal(&turn.catalogue, &turn.seen, &regions).map_err(rejected)?;
        if !request.force {
            refuse_last_copy(&turn.catalogue, &turn.seen, &regions)?;
        }
        for region in &regions {
            let command = PlacementCommand::EmptyDisk(*region);
            engine.meta.execute(&command.into()).await?;
        }
        tracing::info!(%disk, "a disk is to be removed");
    }
    progress(engine, &regions, request.force).await
}

/// The reasons to keep a disk, from the last copies that `find` reports in each of its regions.
pub(super) fn reasons_to_keep(
    regions: &[DiskId],
    find: impl Fn(DiskId) -> Vec<(GroupId, String)>,
) -> impl Iterator<Item = String> {
    regions.iter().copied().flat_map(find).map(|(_, why)| why)
}

fn last_copy(catalogue: &Catalogue, seen: &Observation, regions: &[DiskId]) -> Option<String> {
    reasons_to_keep(regions, |region| donors::last_copies(catalogue, seen, region)).next()
}

/// Refuses to remove a disk that may have the last copy of a block or write.
pub(super) fn refuse_last_copy(catalogue: &Catalogue, seen: &Observation, regions: &[DiskId]) -> Result<(), Status> {
    last_copy(catalogue, seen, regions).map_or(Ok(()), |why| Err(Reason::NeedsForce.refusal(why)))
}

/// Why a disk that has no replicas left is not removed yet, if the user has to act.
async fn held_up(engine: &Arc<Engine>, view: &Catalogue, regions: &[DiskId]) -> Option<String> {
    let leaving: DiskId = regions.iter().copied().find(|region| view.is_leaving(*region))?;
    let seen: Observation = observe::around(engine, view, view.node_of(leaving)?.id).await;
    last_copy(view, &seen, regions)
}

async fn progress(engine: &Arc<Engine>, regions: &[DiskId], force: bool) -> Result<api::DiskRemoval, Status> {
    let view: Arc<Catalogue> = engine.meta.view();
    let groups: BTreeSet<GroupId> = regions.iter().flat_map(|region| view.groups_on(*region)).collect();
    let mut waiting: Option<String> = if groups.is_empty() {
        held_up(engine, &view, regions).await
    } else {
        let planner = engine.planning.lock_planner().await;
        groups
            .iter()
            .find_map(|group| planner.findings().waiting.get(group))
            .cloned()
    };
    if let Some(why) = waiting.take_if(|_| force && groups.is_empty()) {
        tracing::warn!(why, "a disk's removal is forced");
        for region in regions.iter().filter(|region| view.is_leaving(**region)) {
            let command = PlacementCommand::RemoveDisk(*region);
            engine.meta.execute(&command.into()).await?;
        }
    }
    let view: Arc<Catalogue> = engine.meta.view();
    Ok(api::DiskRemoval {
        done: regions.iter().all(|region| view.is_taken_out(*region)),
        replicas: u32::try_from(groups.len()).unwrap_or(u32::MAX),
        waiting: waiting.unwrap_or_default(),
        drops_donors_of: Vec::new(),
    })
}
