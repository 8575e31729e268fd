//! The end of the faults: some nodes heal while the others are stranded, and then all heal.

use std::time::Duration;

use cairn_core::event::Command;

use super::inject::Ambushes;
use super::volume::Pace;
use super::{FOR_GOOD, ScenarioRun};
use crate::scenario::{Direction, Fate};

const RECOVERS_WITHIN: Duration = Duration::from_secs(40);

impl ScenarioRun<'_> {
    /// The nodes whose disks are not lost.
    pub(super) fn present(&self) -> Vec<usize> {
        (0..self.nodes()).filter(|node| !self.lost.contains(node)).collect()
    }

    pub(super) fn is_healed(&self, node: usize) -> bool {
        node < self.nodes() && !self.stranded.contains(&node) && !self.lost.contains(&node)
    }

    pub(super) fn healed(&self) -> Vec<usize> {
        (0..self.nodes()).filter(|node| self.is_healed(*node)).collect()
    }

    /// Nodes heal in the scenario's order, those with bad disks last, and damaged ones not at all.
    pub(super) fn heal_some(&mut self) {
        self.is_healing = true;
        self.calm_down();
        self.agenda.drop_faults();
        self.ambushes = Ambushes::default();
        let mut order: Vec<usize> = self.present();
        order.retain(|node| !self.atlas.is_damaged(*node));
        let place = |node: &usize| {
            self.scenario
                .heal_order
                .iter()
                .position(|own| own == node)
                .unwrap_or(usize::MAX)
        };
        order.sort_by_key(|node| (self.bad_disks.contains(node), place(node)));
        self.stranded = (0..self.nodes()).collect();
        for (count, node) in order.into_iter().enumerate() {
            let has_quorum = |volume: usize| self.is_quorum(&self.volumes[volume].load.spec.members);
            if self
                .scenario
                .healed_first
                .map_or_else(|| (0..self.volumes.len()).all(has_quorum), |first| count >= first)
            {
                break;
            }
            self.stranded.remove(&node);
        }
        self.note("runs in which nodes were stranded", self.stranded.clone());
        self.heal_nodes();
        self.stranded.clone().into_iter().for_each(|node| self.strand(node));
        for volume in 0..self.volumes.len() {
            if self.scenario.fate == Fate::Unchanged || self.is_quorum(&self.volumes[volume].load.spec.members) {
                self.end_users(volume);
            } else {
                self.volumes[volume].pace = Pace::Flood;
                self.close_users(volume);
            }
        }
        self.await_recovery();
    }

    fn strand(&mut self, node: usize) {
        let state = &self.cluster.nodes[node];
        let (is_paused, is_serving): (bool, bool) = (state.paused_until > self.cluster.now, state.recovered.is_some());
        let fate: Fate = self.scenario.fate;
        match fate {
            _ if is_paused => self.cluster.pause(node, FOR_GOOD),
            Fate::Unchanged => {}
            Fate::PoweredOff if self.crash(node, FOR_GOOD).is_some() => {}
            Fate::Paused if is_serving => self.cluster.pause(node, FOR_GOOD),
            Fate::Hung => {
                self.cluster.hang_disk(node, FOR_GOOD, true);
                // Only a disk that has something to do can be seen to hang.
                self.cluster.tell(node, Command::Checkpoint);
            }
            Fate::Emptied { is_silent } if is_serving && self.may_damage(node) => {
                for other in (0..self.nodes()).filter(|other| is_silent && *other != node) {
                    self.cluster.break_link(node, other);
                }
                (0..self.volumes.len())
                    .for_each(|volume| self.cluster.tell(node, Command::DropGroup(self.group_of(volume))));
                self.lost.insert(node);
            }
            Fate::Isolated(direction) => self.partition(&[node], direction, FOR_GOOD),
            Fate::PoweredOff | Fate::Paused | Fate::Emptied { .. } => {
                self.partition(&[node], Direction::Both, FOR_GOOD);
            }
        }
    }

    pub(super) fn end_users(&mut self, volume: usize) {
        let own = &mut self.volumes[volume];
        (own.pace, own.load.sweep) = (Pace::Over, 0..0);
        own.calm();
        self.close_users(volume);
        self.take_snapshot_read(volume);
        self.volumes[volume].load.tolerates_io_errors = false;
    }

    pub(super) fn heal_all(&mut self) {
        self.cluster
            .trace
            .say(self.cluster.now, format_args!("=== everything heals"));
        (0..self.volumes.len()).for_each(|volume| self.end_users(volume));
        self.stranded.clear();
        self.lost.clone().into_iter().for_each(|node| self.power_off(node));
        self.heal_nodes();
        self.await_recovery();
    }

    /// Ends the faults of the nodes that are not stranded, and of the links between them.
    pub(super) fn heal_nodes(&mut self) {
        self.healed().into_iter().for_each(|node| self.heal_node(node));
        let linked: Vec<usize> =
            Vec::from_iter((0..self.cluster.nodes.len()).filter(|node| !self.stranded.contains(node)));
        for (from, to) in linked.iter().flat_map(|from| linked.iter().map(|to| (*from, *to))) {
            self.cuts.remove(&(from, to));
            self.cluster.clog(from, to, None);
            self.cluster.unblock(from, to);
        }
    }

    fn heal_node(&mut self, node: usize) {
        self.cluster.heal_disk(node);
        let disk = &mut self.cluster.nodes[node].disk;
        (disk.read_errors_percent, disk.misreads_percent) = (0, 0);
        (disk.fail_next_write, disk.lie_next) = (false, None);
        disk.show_hidden();
        self.failing.remove(&node);
        if self.draining.remove(&node) && self.cluster.nodes[node].is_running() {
            // What hands over is about to be restarted; it never leads again before.
            let life = self.cluster.nodes[node].life;
            self.cluster.kill(node);
            self.process_ended(node, life);
        }
        if self.cluster.nodes[node].is_running() {
            self.cluster.resume(node);
        } else {
            self.start(node);
        }
    }

    /// Waits until every node that has healed serves. A place that was being written when the power failed may have to be cleared first.
    pub(super) fn await_recovery(&mut self) {
        let serve = |run: &mut Self| {
            run.healed()
                .iter()
                .all(|node| run.cluster.nodes[*node].recovered.is_some())
        };
        assert!(
            self.run_until(RECOVERS_WITHIN, serve),
            "[stuck] a node does not recover within {RECOVERS_WITHIN:?}"
        );
    }

    /// Cuts the power of these nodes, except those with a lost write that is not yet detectable, and waits for their recovery.
    pub(super) fn restart(&mut self, nodes: &[usize]) {
        for node in nodes {
            if !self.must_keep_power(*node) {
                self.power_off(*node);
            }
        }
        nodes.iter().for_each(|node| self.start(*node));
        self.await_recovery();
    }
}
