//! Checks that queues stay bounded: writes in flight, pending events, and bytes queued for each link.

use std::time::Duration;

use cairn_core::log::FRAMES_IN_FLIGHT_MAX;
use cairn_core::{COLLECTION_WRITES_MAX, Core, ReplicaView, WRITE_BACKS_MAX};

use crate::cluster::Cluster;

use super::ScenarioRun;

/// Writes of one disk under way: the log's window, and beside it repairs, collection, one of a checkpoint, and an anchor
/// of a checkpoint that was abandoned.
const WRITES_MAX: usize = FRAMES_IN_FLIGHT_MAX + WRITE_BACKS_MAX + COLLECTION_WRITES_MAX + 2;
/// Beyond the bound of a link: messages that are not counted against it (answers, requests) and the last that passed.
const LINK_SLACK: usize = 8 << 20;
/// Events that a node has not been handed yet, unless it is paused.
const INBOX_MAX: usize = 20_000;
/// Things that are planned in the whole cluster.
const AGENDA_MAX: usize = 100_000;

impl ScenarioRun<'_> {
    /// A fault that left a part of a window taken would slow its link for good.
    pub(super) fn check_windows_are_free(&mut self) {
        for node in self.present() {
            let taken = |run: &Self| {
                run.cluster.nodes[node]
                    .core
                    .as_ref()
                    .and_then(Core::load)
                    .unwrap_or_default()
                    .window_bytes
            };
            assert!(
                self.run_until(Duration::from_secs(10), |run| taken(run) == 0),
                "[efficiency] node {node} keeps {} bytes of its windows at rest",
                taken(self)
            );
        }
    }

    /// A replica and its witness are a second copy, which only the setting to go on alone may give away.
    pub(super) fn check_second_copies(&self) {
        let kept = self
            .volumes
            .iter()
            .filter(|own| own.plan.witness && !own.plan.goes_alone);
        for spec in kept.map(|own| &own.created).filter(|_| self.scenario.planner.is_none()) {
            let cores = self.cluster.nodes.iter().flat_map(|node| &node.core);
            let replicas: Vec<ReplicaView<'_>> = cores.filter_map(|core| core.replica(spec.group)).collect();
            assert!(
                replicas.iter().any(|own| own.membership().voters != spec.members)
                    || !replicas.iter().any(|own| own.is_emptied()),
                "[durable] a replica of group {} starts empty beside a witness",
                spec.group
            );
        }
    }

    pub(super) fn check_bounds(&self) {
        let cluster = &self.cluster;
        let planned = cluster.agenda_length();
        assert!(planned <= AGENDA_MAX, "[bounds] {planned} things are planned");
        // A gateway queues what its clients write.
        let asked: usize = self.volumes.iter().map(|own| own.load.writing_bytes_max).sum();
        for number in 0..cluster.nodes.len() {
            check_node(cluster, number, self.scenario.link_bytes_max + asked);
        }
    }
}

fn check_node(cluster: &Cluster, number: usize, link_bytes_max: usize) {
    let node = &cluster.nodes[number];
    let writes = node.disk.in_flight();
    assert!(
        writes <= WRITES_MAX,
        "[bounds] node {number} has {writes} writes under way"
    );
    let events = node.inbox.len();
    assert!(
        events <= INBOX_MAX,
        "[bounds] node {number} has {events} events waiting"
    );
    for other in (0..cluster.nodes.len()).filter(|other| *other != number) {
        let bytes = cluster.queued_bytes(number, other);
        assert!(
            bytes <= link_bytes_max + LINK_SLACK,
            "[bounds] node {number} has {bytes} bytes queued for node {other}"
        );
    }
}
