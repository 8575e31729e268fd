//! Lists the lost blocks of volumes, and marks blocks as lost when the backup that a volume is written from lacks them.

use std::sync::Arc;

use cairn_api::client::{ClientId, STANDBY};
use cairn_api::control as api;
use cairn_api::holder::Holder;
use cairn_api::ids::GroupId;
use cairn_catalogue::{Catalogue, VolumeRecord};
use cairn_core::event::RestoreStep;
use cairn_format::entry::{ENTRY_BLOCKS_MAX, LBA_END_MAX};
use tonic::{Request, Response, Status};

use super::restore;
use super::volume_leader::{self, Found};
use crate::peers::survey::{self, Survey};
use crate::peers::volume_status;
use crate::peers::{lookup, route};
use crate::state::Engine;

/// Serves `GetLostBlocks` on any engine.
pub(super) async fn get(
    engine: &Arc<Engine>,
    request: &api::GetLostBlocksRequest,
) -> Result<api::GetLostBlocksReply, Status> {
    route::require_cluster(engine)?;
    let catalogue: Arc<Catalogue> =
        route::catalogue_with(engine, |known| known.volume_or_kept(&request.name).is_some()).await?;
    let mut volume: &VolumeRecord = lookup::volume_or_kept(&catalogue, &request.name)?;
    let mut lost: Option<api::LostBlocks> = listed(engine, &catalogue, volume).await?;
    while let Some(source) = source_of(&catalogue, volume).filter(|_| request.with_sources) {
        if let Some(mut more) = listed(engine, &catalogue, source).await? {
            let all: &mut api::LostBlocks = lost.get_or_insert_default();
            all.ranges.append(&mut more.ranges);
            all.truncated |= more.truncated;
        }
        volume = source;
    }
    Ok(api::GetLostBlocksReply { lost })
}

/// The volume that a clone still reads from.
fn source_of<'a>(catalogue: &'a Catalogue, clone: &VolumeRecord) -> Option<&'a VolumeRecord> {
    let origin = clone.origin.as_ref().filter(|origin| !origin.is_whole())?;
    catalogue.volumes.get(&origin.group)
}

/// The lost blocks that the volume's leader lists. Fails without a leader, since an empty answer would then be
/// misleading.
async fn listed(
    engine: &Arc<Engine>,
    catalogue: &Catalogue,
    volume: &VolumeRecord,
) -> Result<Option<api::LostBlocks>, Status> {
    let seen: Survey = survey::survey(engine, catalogue, Some(volume)).await;
    let described: api::Volume = volume_status::describe(catalogue, volume, &seen);
    if described.leader.is_empty() {
        return Err(Status::unavailable(format!(
            "volume '{}' has no leader now",
            volume.name
        )));
    }
    Ok(described.lost)
}

fn has_losses(volume: &VolumeRecord, seen: &Survey) -> bool {
    survey::leader_of(volume, seen).is_some_and(|(_, own)| own.lost.is_some())
}

/// The names of the deleted volumes whose data is still kept, and has lost blocks.
pub(super) fn deleted_with_losses(catalogue: &Catalogue, seen: &Survey) -> Vec<String> {
    let kept = catalogue
        .volumes
        .values()
        .filter(|volume| volume.hidden && !volume.deleting && has_losses(volume, seen));
    kept.map(|volume| volume.name.clone()).collect()
}

/// Serves `MarkLost` on any engine.
pub(super) async fn mark(
    engine: &Arc<Engine>,
    request: Request<api::MarkLostRequest>,
) -> Result<Response<api::MarkLostReply>, Status> {
    let asked: &api::MarkLostRequest = request.get_ref();
    if asked.block > LBA_END_MAX || !(1..=ENTRY_BLOCKS_MAX.into()).contains(&asked.blocks) {
        return Err(Status::invalid_argument(format!(
            "{} blocks from block {} on cannot be marked: name 1 to {ENTRY_BLOCKS_MAX} blocks of the volume",
            asked.blocks, asked.block
        )));
    }
    let client = asked.standby_token.map(|token| ClientId::new(STANDBY, token));
    let standby: Option<Holder> = client
        .transpose()
        .map_err(|error| Status::invalid_argument(error.to_string()))?
        .map(Holder::from);
    let leader = match volume_leader::find(engine, &request, &asked.name).await? {
        Found::Elsewhere(mut client) => {
            return client
                .mark_lost(route::forward(request.into_inner()))
                .await
                .map_err(route::relayed);
        }
        Found::Here(leader) => leader,
    };
    if leader.volume.group != GroupId(asked.volume_id) {
        return Err(Status::not_found(format!("volume '{}' was deleted", asked.name)));
    }
    let blocks = asked.block..asked.block + asked.blocks;
    let step = RestoreStep::MarkLost { blocks, standby };
    restore::ask_leader(&leader.thread, leader.volume.group, step).await?;
    Ok(Response::new(api::MarkLostReply {}))
}
