//! Finds the stalled volumes that have failed over to another node. An engine that is cut off from the replication network is not told
//! of that, and its requests wait until the network is back. They must not count as an outage of the volume.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_api::holder::Holder;
use cairn_api::ids::GroupId;
use cairn_catalogue::{Catalogue, VolumeRecord};

use crate::peers::survey::{self, Survey};
use crate::state::Engine;

const PAUSE: Duration = Duration::from_secs(5);

/// Runs until the engine drains.
pub(super) async fn run(engine: &Arc<Engine>) {
    while !engine.signals.is_draining() {
        tokio::time::sleep(PAUSE).await;
        let (view, stalled): (Arc<Catalogue>, BTreeMap<GroupId, Duration>) =
            (engine.meta.view(), engine.metrics.stalled());
        let volumes: Vec<&VolumeRecord> = stalled.keys().filter_map(|group| view.volumes.get(group)).collect();
        let mut taken_over: BTreeSet<GroupId> = BTreeSet::new();
        if !volumes.is_empty() {
            let seen: Survey = survey::survey_volumes(engine, &view, &volumes, |_, has_any| has_any).await;
            let is_taken_over = |volume: &&VolumeRecord| match survey::leader_of(volume, &seen) {
                // Nobody has the volume now, so it keeps its last verdict: another node may have used and detached it.
                Some((_, leader)) if Holder::from_api(&leader.holder).is_nobody() => {
                    engine.metrics.taken_over().contains(&volume.group)
                }
                Some((_, leader)) => survey::is_used_elsewhere(&view, volume, &leader.holder, engine.node()),
                None => false,
            };
            taken_over.extend(volumes.into_iter().filter(is_taken_over).map(|volume| volume.group));
        }
        *engine.metrics.taken_over() = taken_over;
    }
}
