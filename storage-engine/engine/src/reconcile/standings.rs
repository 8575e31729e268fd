//! Records deletions in the logs of the volumes that have a replica here, where the command could not: because the volume had no quorum,
//! or the meta leader failed after its commit ([`crate::peers::standing`]).
//!
//! Whatever changes the catalogue is seen here, so no command can forget it. After a start, the deletions that the catalogue still shows
//! are checked once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_api::ids::{GroupId, LogIndex};
use cairn_catalogue::{Catalogue, SnapshotKey, VolumeKey, VolumeRecord, withdrawal};
use cairn_core::event::Standing;
use tonic::Status;

use super::task::Task;
use crate::peers::{standing, survey};
use crate::state::Engine;

/// Deletions that a volume's log may not have recorded yet.
#[derive(Clone, Copy)]
struct Due {
    bounds: Standing,
    /// The last revision that was seen without the change. A recorded bound above it is another engine's record of the same change.
    after: LogIndex,
}

#[derive(Default)]
pub(super) struct StandingDriver {
    seen: Option<Arc<Catalogue>>,
    due: BTreeMap<GroupId, Due>,
}

impl Task for StandingDriver {
    const BUSY_PAUSE: Duration = Duration::from_millis(500);
    const IDLE_PAUSE: Duration = Duration::from_secs(5);

    async fn pass(&mut self, engine: &Arc<Engine>) -> bool {
        let view: Arc<Catalogue> = engine.meta.view();
        self.note(&view);
        let is_here =
            |volume: &VolumeRecord| !volume.deleting && volume.replicas.iter().any(|own| own.node == engine.node());
        self.due.retain(|group, _| view.volumes.get(group).is_some_and(is_here));
        if self.due.is_empty() || !standing::is_kept(engine, &view) {
            return false;
        }
        let groups: BTreeSet<GroupId> = self.due.keys().copied().collect();
        for (_, status) in survey::local_groups(engine, Some(&groups)).await {
            let group: GroupId = status.spec.group;
            // A group without a leader is skipped, since its timeout would delay the others.
            if let (Some(_), Some(volume), Some(&due)) = (status.leader, view.volumes.get(&group), self.due.get(&group))
                && settle(engine, volume, due).await.is_ok()
            {
                self.due.remove(&group);
            }
        }
        !self.due.is_empty()
    }
}

impl StandingDriver {
    /// Adds the deletions between the last seen catalogue and `view`.
    fn note(&mut self, view: &Arc<Catalogue>) {
        let Some(before) = self.seen.replace(Arc::clone(view)) else {
            let volumes = view.volumes.with(VolumeKey::Hidden).map(|own| own.group);
            let snapshots = view.snapshots.with(SnapshotKey::Binned).map(|own| own.group);
            for group in BTreeSet::from_iter(volumes.chain(snapshots)) {
                self.add(group, withdrawal::shown_by(view, group), LogIndex(0));
            }
            return;
        };
        for group in view.volumes_changed(&before) {
            self.add(group, withdrawal::between(&before, view, group), before.applied);
        }
    }

    fn add(&mut self, group: GroupId, bounds: Option<Standing>, after: LogIndex) {
        if let Some(bounds) = bounds {
            let earlier: Standing = self.due.get(&group).map(|due| due.bounds).unwrap_or_default();
            let bounds: Standing = earlier.raised_to(bounds);
            self.due.insert(group, Due { bounds, after });
        }
    }
}

async fn settle(engine: &Engine, volume: &VolumeRecord, Due { bounds, after }: Due) -> Result<(), Status> {
    let own: Standing = standing::account(engine, volume, None)
        .await?
        .standing
        .unwrap_or_default();
    let lacks = |recorded: LogIndex, due: LogIndex| recorded < due && recorded <= after;
    if lacks(own.deleted_at, bounds.deleted_at) || lacks(own.snapshot_unnamed_at, bounds.snapshot_unnamed_at) {
        standing::record(engine, volume, bounds).await?;
        tracing::info!(volume = volume.name, group = %volume.group, "recorded a deletion in the volume's log");
    }
    Ok(())
}
