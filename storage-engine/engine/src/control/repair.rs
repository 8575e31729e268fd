//! Offers data from outside the cluster, such as a backup, to the replicas of a volume that has lost blocks.
//!
//! Nothing is written through the volume's log. Each replica takes a block only if it matches the checksum that it has stored for a lost
//! one. So data of another time, or of another volume, changes nothing.

use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::state::Operation;
use cairn_api::units::BLOCK_SIZE;
use cairn_catalogue::{Catalogue, VolumeRecord};
use cairn_core::event::{CommandReply, Member, RepairStep, Supplied};
use cairn_crypto::VolumeCipher;
use cairn_format::entry::ENTRY_BLOCKS_MAX;
use tonic::Status;

use super::restore;
use crate::peers::survey::{self, Survey};
use crate::peers::{lookup, route, standing, volume_state};
use crate::reconcile::repairs;
use crate::state::Engine;

/// How long another engine may take to repair its replica.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Serves `RepairVolume` on any engine.
pub(super) async fn repair(
    engine: &Arc<Engine>,
    request: api::RepairVolumeRequest,
) -> Result<api::RepairVolumeReply, Status> {
    route::require_cluster(engine)?;
    let blocks: u64 = request.pieces.iter().map(|piece| u64::from(piece.blocks)).sum();
    if blocks > u64::from(ENTRY_BLOCKS_MAX) {
        return Err(Status::invalid_argument(format!(
            "the pieces have {blocks} blocks: send up to {ENTRY_BLOCKS_MAX} at a time"
        )));
    }
    let known: route::Known = standing::find(engine, |known| known.volume_or_kept(&request.name).is_some()).await?;
    let catalogue: Arc<Catalogue> = standing::confirm(engine, known, &request.name, &[]).await?;
    let volume: &VolumeRecord = lookup::volume_or_kept(&catalogue, &request.name)?;
    volume_state::check(engine, &catalogue, volume, Operation::Repair).await?;
    if request.replica_id != 0 {
        let mut members = volume.members_and_coming();
        let member: Member = members
            .find(|member| member.replica.get() == request.replica_id && member.node == engine.node())
            .ok_or_else(|| Status::unavailable(format!("replica {} is not on this node", request.replica_id)))?;
        return supply_here(engine, &catalogue, volume, member, request.pieces).await;
    }
    let seen: Survey = survey::survey(engine, &catalogue, Some(volume)).await;
    let (leader, _) = survey::leader_of(volume, &seen)
        .ok_or_else(|| Status::unavailable(format!("volume '{}' has no leader now", volume.name)))?;
    let reply: api::RepairVolumeReply = supply(engine, &catalogue, volume, leader, &request).await?;
    let has_lost = |member: &Member| seen.replicas.get(&member.replica).is_some_and(|own| own.lost.is_some());
    let followers: Vec<Member> = volume
        .members_and_coming()
        .filter(|member| *member != leader && has_lost(member))
        .collect();
    for member in followers {
        if let Err(status) = supply(engine, &catalogue, volume, member, &request).await {
            tracing::info!(replica = %member.replica, %status, "a follower missed a repair, and will ask its leader");
        }
    }
    Ok(reply)
}

async fn supply(
    engine: &Arc<Engine>,
    catalogue: &Catalogue,
    volume: &VolumeRecord,
    member: Member,
    request: &api::RepairVolumeRequest,
) -> Result<api::RepairVolumeReply, Status> {
    if member.node == engine.node() {
        return supply_here(engine, catalogue, volume, member, request.pieces.clone()).await;
    }
    let unreachable = || Status::unavailable(format!("node '{}' does not answer", catalogue.node_name(member.node)));
    let node = catalogue.nodes.get(&member.node).ok_or_else(unreachable)?;
    let mut client = engine.channels.client(&node.control_address)?;
    let request = api::RepairVolumeRequest {
        replica_id: member.replica.get(),
        ..request.clone()
    };
    let reply = tokio::time::timeout(TIMEOUT, client.repair_volume(route::forward(request))).await;
    Ok(reply.map_err(|_| unreachable())?.map_err(route::relayed)?.into_inner())
}

async fn supply_here(
    engine: &Arc<Engine>,
    catalogue: &Catalogue,
    volume: &VolumeRecord,
    member: Member,
    pieces: Vec<api::RestoredPiece>,
) -> Result<api::RepairVolumeReply, Status> {
    let cipher: Option<Arc<VolumeCipher>> = restore::cipher_of(&engine.keys, catalogue, volume).await?;
    let stored = |mut piece: api::RestoredPiece| {
        // A backup stores no zeros. A lost block has a checksum, though, so these zeros were really written.
        if piece.data.is_empty() {
            piece.data = vec![0; piece.blocks as usize * BLOCK_SIZE as usize];
        }
        restore::stored(cipher.as_deref(), piece)
    };
    let pieces: Vec<Supplied> = pieces.into_iter().map(stored).collect::<Result<_, _>>()?;
    match repairs::ask_core(&engine.disks, (member.disk, volume.group), RepairStep::Supply(pieces)).await? {
        CommandReply::Count(blocks) => Ok(api::RepairVolumeReply {
            repaired_blocks: blocks as u64,
        }),
        other => Err(Status::internal(format!("the core answered a repair with {other:?}"))),
    }
}
