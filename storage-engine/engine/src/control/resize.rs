//! Expands a volume.

use std::sync::Arc;

use cairn_api::control as api;
use cairn_api::ids::GroupId;
use cairn_api::state::{Operation, Role};
use cairn_catalogue::{Catalogue, Command, VolumeRecord};
use tonic::Status;

use super::{exempt, overcommit, volumes};
use crate::peers::survey::Survey;
use crate::peers::volume_state;
use crate::state::Engine;

/// On the meta leader: raises the size in the catalogue. The engine whose replica leads the volume's group does the rest.
pub(super) async fn resize(engine: &Arc<Engine>, request: api::ResizeVolumeRequest) -> Result<api::Volume, Status> {
    let catalogue = engine.meta.barrier().await?;
    let volume: &VolumeRecord = volume_state::admit(engine, &catalogue, &request.name, Operation::Change).await?;
    let (group, size_bytes): (GroupId, u64) = (volume.group, request.size_bytes);
    if size_bytes > volume.size_bytes && request.actor() != api::Actor::Cairn {
        refuse_standby(engine, &catalogue, volume).await?;
    }
    // The overcommit limit does not apply to a standby: it has to follow its primary, or a failover would stop halfway.
    let growth = |view: &Catalogue| {
        let volume: &VolumeRecord = view
            .volumes
            .get(&group)
            .filter(|_| request.actor() != api::Actor::Cairn)?;
        let bytes: u64 = size_bytes.saturating_sub(volume.size_bytes);
        Some((
            view.pool_of(volume).to_owned(),
            bytes.saturating_mul(volume.replicas_wanted() as u64),
        ))
    };
    let admitted = overcommit::admit(engine, growth).await?;
    exempt::execute(engine, &Command::ResizeVolume { group, size_bytes }, request.actor()).await?;
    drop(admitted);
    engine.signals.wake();
    volumes::after_change(engine, group).await
}

/// Volumes never shrink, so a standby that is expanded could never match its primary again.
async fn refuse_standby(engine: &Arc<Engine>, catalogue: &Catalogue, volume: &VolumeRecord) -> Result<(), Status> {
    let is_member: bool = volume_state::of(catalogue, volume, &Survey::default()).role != Role::None;
    if is_member && volume_state::current(engine, catalogue, volume).await?.role == Role::Standby {
        return Err(Status::failed_precondition(format!(
            "volume '{}' is a standby, and grows with its primary: expand that instead",
            volume.name
        )));
    }
    Ok(())
}
