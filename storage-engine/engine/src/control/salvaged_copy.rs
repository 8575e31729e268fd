//! Tells a copy's workers whether a salvage may have left half a round in a volume (`docs/internals/salvage.md`).
//!
//! Only the survivor's holder shows that, and the next fence replaces it. The label is set before the survivor serves, so that no worker
//! comes in between, and is removed once the survivor has applied its log and turns out not to be held by a worker.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_api::holder::{Holder, HolderKind};
use cairn_api::ids::GroupId;
use cairn_api::notes::{COPY, COPY_LEFT, COPY_SALVAGED, UNCHECKED};
use cairn_catalogue::{Catalogue, VolumeRecord};
use cairn_core::event::Member;
use tonic::{Code, Status};

use super::update;
use crate::peers::survey::{self, Survey};
use crate::state::Engine;

fn was_copied(volume: &VolumeRecord) -> bool {
    COPY.is_set(&volume.policy.labels) || COPY_LEFT.is_set(&volume.policy.labels)
}

/// The change that removes the labels of earlier salvages.
fn clearing(volume: &VolumeRecord) -> BTreeMap<String, String> {
    COPY_SALVAGED.clear(&volume.policy.labels, |_, _| true)
}

/// Labels a volume that is in a copy, or has been, with the generation that its salvage begins.
pub(super) async fn suspect(engine: &Engine, group: GroupId) -> Result<(), Status> {
    let catalogue: Arc<Catalogue> = engine.meta.barrier().await?;
    let Some(volume) = catalogue.volumes.get(&group).filter(|own| was_copied(own)) else {
        return Ok(());
    };
    let mut labels: BTreeMap<String, String> = clearing(volume);
    let generation: u8 = volume.member_changes.generation();
    labels.extend([COPY_SALVAGED.of(generation).set(UNCHECKED)]);
    label(engine, group, labels).await
}

pub(super) async fn clear_if_whole(engine: &Arc<Engine>, group: GroupId, survivor: Member) -> Result<(), Status> {
    let catalogue: Arc<Catalogue> = engine.meta.barrier().await?;
    let labels: BTreeMap<String, String> = catalogue.volumes.get(&group).map(clearing).unwrap_or_default();
    if labels.is_empty() {
        return Ok(());
    }
    let seen: Survey = survey::survey_group(engine, &catalogue, group, &[survivor.node].into()).await;
    let silent = || Status::unavailable("the salvage is not complete, so repeat the command: the disk does not answer");
    let holder: &str = &seen.replicas.get(&survivor.replica).ok_or_else(silent)?.holder;
    if matches!(Holder::from_api(holder).kind(), HolderKind::Standby(_)) {
        return Ok(());
    }
    label(engine, group, labels).await
}

/// Sets the labels. A refusal for the volume's state is only logged: a deleted volume takes no label, but can be
/// salvaged.
async fn label(engine: &Engine, group: GroupId, labels: BTreeMap<String, String>) -> Result<(), Status> {
    match update::label(engine, group, labels).await {
        Err(status)
            if matches!(
                status.code(),
                Code::Unavailable | Code::DeadlineExceeded | Code::InvalidArgument
            ) =>
        {
            return Err(status);
        }
        Err(status) => tracing::warn!(%group, %status, "a salvage is not noted for the volume's copy"),
        Ok(()) => {}
    }
    Ok(())
}
