//! Tells a copy's workers whether a salvage may have left half a round in a volume (RFC 0007).
//!
//! Only the survivor's holder shows that, and the next fence replaces it. The label is set before the survivor serves, so that no worker
//! comes in between, and is removed once the survivor has applied its log and turns out not to be held by a worker.

use std::sync::Arc;

use cairn_api::client::{ClientId, is_standby};
use cairn_api::ids::{GroupId, NodeId};
use cairn_api::labels::{COPY, COPY_LEFT, COPY_SALVAGED};
use cairn_catalogue::{Catalogue, MaintenanceCommand, PolicyChange, VolumeRecord};
use cairn_core::event::Member;
use tonic::{Code, Status};

use crate::peers::survey::{self, Survey};
use crate::state::Engine;

/// Whether a holder may be writing a round.
pub(super) fn is_worker(holder: NodeId) -> bool {
    is_standby(holder) && holder != ClientId::EXPIRED_LEASE.to_holder()
}

/// Labels a volume that is in a copy, or has been, with the generation that its salvage begins.
pub(super) async fn suspect(engine: &Engine, group: GroupId) -> Result<(), Status> {
    let catalogue: Arc<Catalogue> = engine.meta.barrier().await?;
    let was_copied = |own: &&VolumeRecord| [COPY, COPY_LEFT].iter().any(|key| own.policy.labels.contains_key(*key));
    match catalogue.volumes.get(&group).filter(was_copied) {
        Some(volume) => label(engine, group, volume.member_changes.generation().to_string()).await,
        None => Ok(()),
    }
}

pub(super) async fn clear_if_whole(engine: &Arc<Engine>, group: GroupId, survivor: Member) -> Result<(), Status> {
    let catalogue: Arc<Catalogue> = engine.meta.barrier().await?;
    let volume: Option<&VolumeRecord> = catalogue.volumes.get(&group);
    if volume.is_none_or(|own| !own.policy.labels.contains_key(COPY_SALVAGED)) {
        return Ok(());
    }
    let seen: Survey = survey::survey_group(engine, &catalogue, group, &[survivor.node].into()).await;
    let silent = || Status::unavailable("the salvage is not complete, so repeat the command: the disk does not answer");
    let holder: &str = &seen.replicas.get(&survivor.replica).ok_or_else(silent)?.holder;
    if holder.parse().is_ok_and(is_worker) {
        return Ok(());
    }
    label(engine, group, String::new()).await
}

/// A volume that takes no label is salvaged all the same.
async fn label(engine: &Engine, group: GroupId, value: String) -> Result<(), Status> {
    let change: PolicyChange = PolicyChange {
        labels: [(COPY_SALVAGED.to_owned(), value)].into(),
        ..PolicyChange::default()
    };
    let command: MaintenanceCommand = MaintenanceCommand::SetPolicy { group, change };
    match engine.meta.execute(&command.into()).await.map_err(Status::from) {
        Err(status) if matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded) => return Err(status),
        Err(status) => tracing::warn!(%group, %status, "a salvage is not noted for the volume's copy"),
        Ok(_) => {}
    }
    Ok(())
}
