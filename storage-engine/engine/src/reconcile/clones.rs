//! Reports to the meta leader which local replicas of clones are flattened, that is, have dropped their base.
//!
//! Such a replica has applied the entry that copied the last of its base, and that is never undone. The report is therefore idempotent, and
//! is repeated until the catalogue reflects it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::ids::{GroupId, ReplicaId};
use cairn_catalogue::Catalogue;
use cairn_catalogue::VolumeKey;
use cairn_core::event::GroupStatus;
use tonic::Request;

use super::task::Task;
use crate::peers::{report, survey};
use crate::state::Engine;

#[derive(Default)]
pub(super) struct CloneDriver;

/// The replicas of clones that the catalogue does not list as flattened.
fn pending(view: &Catalogue) -> BTreeSet<(GroupId, ReplicaId)> {
    let volumes = view
        .volumes
        .with(VolumeKey::Dependent)
        .filter(|volume| !volume.deleting);
    let clones = volumes.filter_map(|volume| Some((volume, volume.origin.as_ref()?)));
    let replicas = clones.flat_map(|(volume, origin)| {
        let ids = volume.replicas.iter().map(|replica| replica.id);
        let silent = ids.filter(|id| !origin.whole.contains(id));
        silent.map(|id| (volume.group, id))
    });
    replicas.collect()
}

impl Task for CloneDriver {
    const BUSY_PAUSE: Duration = Duration::from_millis(500);
    const IDLE_PAUSE: Duration = Duration::from_secs(5);

    /// Reports the local replicas that are flattened. Returns whether any clone's replica is still pending.
    async fn pass(&mut self, engine: &Arc<Engine>) -> bool {
        let pending = pending(&engine.meta.view());
        if pending.is_empty() {
            return false;
        }
        let groups: BTreeSet<GroupId> = pending.iter().map(|(group, _)| *group).collect();
        for (_, status) in survey::local_groups(engine, Some(&groups)).await {
            if pending.contains(&(status.spec.group, status.replica)) && status.base.is_none() {
                report(engine, &status).await;
            }
        }
        true
    }
}

async fn report(engine: &Arc<Engine>, status: &GroupStatus) {
    let group = status.spec.group;
    let request = api::ReportWholeRequest {
        volume_id: group.get(),
        replica_id: status.replica.get(),
    };
    match report::report_whole(engine, Request::new(request)).await {
        Ok(_) => tracing::info!(
            volume = engine.meta.view().group_name(group),
            "a replica of a clone is flattened"
        ),
        Err(status) => {
            let reason = status.message();
            tracing::debug!(%group, reason, "a clone's replica is flattened, but not reported yet");
        }
    }
}
