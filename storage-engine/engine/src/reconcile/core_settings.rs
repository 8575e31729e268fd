//! Sends cluster-wide settings to this engine's cores: the limit on rebuilds, the nodes in their zone, the iSCSI
//! exports, the rules for volumes with a witness, the replicas that differ, and the engines that lack a feature.
//!
//! A core keeps these in memory only, so a disk's new thread is told again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_api::features::Feature;
use cairn_api::ids::{DiskId, LogIndex, NodeId};
use cairn_catalogue::{Catalogue, NodeRecord, RebuildSettings, VolumeKey, VolumeRecord};
use cairn_core::config::ComparisonMode;
use cairn_core::event::{Command, RebuildLimit};

use super::task::Task;
use crate::disks::{DiskThread, ask};
use crate::peers::feature_gates;
use crate::state::Engine;

/// How long a core may take for a command.
const TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct CoreSettings {
    commands: Vec<Command>,
    /// The threads that have confirmed all of `commands`.
    told: BTreeMap<DiskId, Weak<dyn DiskThread>>,
    /// The commands about volumes with a witness, and the catalogue's index at which they were made.
    of_witnesses: (LogIndex, Vec<Command>),
}

/// What the cores of a node have to know about their volumes with a witness.
fn of_witnesses(view: &Catalogue, node: NodeId) -> Vec<Command> {
    let disks = view.nodes.get(&node).into_iter().flat_map(|node| &node.disks);
    let volumes = disks.flat_map(|disk| view.volumes.with(VolumeKey::OnDisk(disk.id)));
    let volumes = volumes.filter(|volume: &&VolumeRecord| volume.shape().witnesses > 0);
    let joined = volumes.flat_map(|volume| &volume.replicas);
    vec![
        Command::SetAloneVolumes(view.going_alone(node)),
        Command::SetJoinedReplicas(joined.map(|replica| replica.id).collect()),
        Command::SetRemovedDisks(view.confirmed_losses()),
    ]
}

impl Task for CoreSettings {
    const BUSY_PAUSE: Duration = Self::IDLE_PAUSE;
    const IDLE_PAUSE: Duration = Duration::from_secs(1);

    async fn pass(&mut self, engine: &Arc<Engine>) -> bool {
        let view: Arc<Catalogue> = engine.meta.view();
        let exported = view.volumes.with(VolumeKey::Exported);
        if self.of_witnesses.0 != view.applied {
            self.of_witnesses = (view.applied, of_witnesses(&view, engine.node()));
        }
        let without_standings = feature_gates::older_than(engine, &view, Feature::Standing);
        let mut commands: Vec<Command> = vec![
            comparison(engine, &view),
            Command::SetNodesWithoutStandings(without_standings.map(|node| node.id).collect()),
            Command::LimitRebuilds(limit(view.rebuilds())),
            Command::SetZone(zone_of(&view, engine.node())),
            Command::SetIscsiVolumes(exported.map(|volume| volume.group).collect()),
        ];
        commands.extend_from_slice(&self.of_witnesses.1);
        if commands != self.commands {
            (self.commands, self.told) = (commands, BTreeMap::new());
        }
        for (disk, thread) in engine.disks.serving() {
            let own: Weak<dyn DiskThread> = Arc::downgrade(&thread);
            // A blocked thread is skipped, or commands would pile up in its queue.
            if self.told.get(&disk).is_some_and(|told| told.ptr_eq(&own)) || thread.is_unresponsive() {
                continue;
            }
            let mut is_told = true;
            for command in &self.commands {
                is_told &= ask(&thread, command.clone(), TIMEOUT).await.is_ok();
            }
            self.told.extend(is_told.then_some((disk, own)));
        }
        false
    }
}

/// The command that enables the comparison of replicas once all engines support it. Without a catalogue, that is
/// unknown.
fn comparison(engine: &Engine, view: &Catalogue) -> Command {
    let mode: ComparisonMode = match feature_gates::are_known(engine, view, Feature::Comparison) {
        _ if view.cluster.is_none() => ComparisonMode::Unknown,
        true => ComparisonMode::On,
        false => ComparisonMode::Off,
    };
    let differing = view.volumes.with(VolumeKey::Differing);
    let differences = differing.filter_map(|volume| Some((volume.group, volume.difference()?)));
    Command::SetComparison(mode, differences.collect())
}

const fn limit(settings: RebuildSettings) -> RebuildLimit {
    match settings.bytes_per_s {
        _ if settings.is_paused => RebuildLimit::Paused,
        Some(rate) => RebuildLimit::BytesPerSecond(rate),
        None => RebuildLimit::Unlimited,
    }
}

/// The nodes in a node's zone; none if it has no zone.
fn zone_of(catalogue: &Catalogue, node: NodeId) -> BTreeSet<NodeId> {
    let zone: &str = catalogue.nodes.get(&node).map_or("", NodeRecord::zone);
    catalogue
        .nodes
        .values()
        .filter(|other| !zone.is_empty() && other.zone() == zone)
        .map(|other| other.id)
        .collect()
}

#[cfg(test)]
mod tests {
    use cairn_catalogue::samples::{node, sample};

    use super::*;

    #[test]
    fn nodes_without_a_zone_share_none() {
        let mut catalogue: Catalogue = sample(5);
        for (number, zone) in [(1, "x"), (2, "y"), (3, "x")] {
            catalogue
                .nodes
                .update(node(number), |own| zone.clone_into(&mut own.located.zone))
                .unwrap();
        }
        assert_eq!(zone_of(&catalogue, node(1)), [1, 3].map(node).into());
        assert!(zone_of(&catalogue, node(4)).is_empty());
    }
}
