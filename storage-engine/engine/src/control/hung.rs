//! Names the hung disks that a request waits for.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_api::control as api;
use cairn_api::control::DiskCondition;
use cairn_api::ids::{DiskId, NodeId};
use cairn_catalogue::{Catalogue, VolumeRecord};
use tonic::Status;

use crate::peers::observe::{self, Answer};
use crate::state::Engine;

/// The disks that their engines report as unresponsive, each with a description for an error message.
pub(super) fn among(told: &[Answer]) -> BTreeMap<DiskId, String> {
    let mut hung: BTreeMap<DiskId, String> = BTreeMap::new();
    for info in told.iter().flat_map(|(_, info)| info) {
        let sentence = |disk: &api::Disk| {
            Some((
                disk.disk_id.parse().ok()?,
                format!("disk {} of node {} is {}", disk.path, info.name, disk.state),
            ))
        };
        hung.extend(
            info.disks
                .iter()
                .filter(|disk| disk.condition() == DiskCondition::Unresponsive)
                .filter_map(sentence),
        );
    }
    hung
}

/// The volume's hung disks.
///
/// # Errors
/// `UNAVAILABLE` if it has no quorum without them.
pub(super) async fn of_volume(
    engine: &Arc<Engine>,
    catalogue: &Catalogue,
    volume: &VolumeRecord,
) -> Result<Vec<DiskId>, Status> {
    let has_replica = |node: NodeId| volume.replicas.iter().any(|replica| replica.node == node);
    let mut hung: BTreeMap<DiskId, String> = among(&observe::ask_some(engine, catalogue, has_replica).await);
    hung.retain(|disk, _| volume.replicas.iter().any(|replica| replica.disk == *disk));
    if hung.len() * 2 < volume.replicas.len() {
        return Ok(hung.into_keys().collect());
    }
    Err(Status::unavailable(format!(
        "it continues when volume '{}' can write again: {}",
        volume.name,
        Vec::from_iter(hung.into_values()).join("; ")
    )))
}
