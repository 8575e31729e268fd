//! Tells in advance whether a deletion could be undone.

use std::sync::Arc;

use cairn_api::control as api;
use cairn_catalogue::{Binned, Catalogue, SnapshotRecord, VolumeRecord};
use tonic::Status;

use super::bin;
use crate::peers::lookup;
use crate::state::Engine;

/// Serves `PlanDeletion` on the meta leader, because that engine's default retention applies.
pub(super) async fn plan(engine: &Arc<Engine>, request: api::PlanDeletionRequest) -> Result<api::DeletionPlan, Status> {
    let catalogue: Arc<Catalogue> = engine.meta.barrier().await?;
    let stay: Option<Binned> = if request.snapshot.is_empty() {
        bin::stay(engine, &catalogue, lookup::volume(&catalogue, &request.volume)?, false)
    } else {
        let volume: &VolumeRecord = lookup::volume_or_kept(&catalogue, &request.volume)?;
        let record: &SnapshotRecord = lookup::snapshot(&catalogue, volume, &request.snapshot)?;
        // A snapshot with two names only loses one.
        bin::stay(engine, &catalogue, volume, true).filter(|_| !record.is_kept)
    };
    Ok(api::DeletionPlan {
        bin_s: stay.map_or(0, |own| own.until_unix_s - own.deleted_unix_s),
    })
}
