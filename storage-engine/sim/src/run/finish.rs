//! The end of a run: a quorum heals and must serve (liveness), then everything heals and must match the history (safety).

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_api::block::BlockError;
use cairn_api::ids::GroupId;
use cairn_core::Core;
use cairn_core::event::{Command, CommandReply, GroupSpec, ScrubRequest, ScrubStatus};

use crate::cluster::SECOND;
use crate::node::Node;

use super::inject::Ambushes;
use super::{ScenarioRun, group_of};

/// How long after a majority has healed every volume must have served a write and a read.
///
/// The parts of it, each at its worst: a restarted replica grants no vote for an election time-out (1 s); an election may
/// fail by a split vote a few times (1.5 s each); a holder that is gone is waited for (5 s) and its successor may be
/// refused once (1 s); requests to a member that is gone time out after 2 s; a write to a full disk waits 3 s for its
/// refusal.
pub(super) const SERVES_WITHIN: Duration = Duration::from_secs(20);
/// How long after everything has healed whatever was asked for must have ended.
const ENDS_WITHIN: Duration = Duration::from_secs(40);

impl ScenarioRun<'_> {
    /// The nodes that heal: in the scenario's order and bad disks last, until every volume has a majority among them.
    fn majority(&self) -> Vec<usize> {
        let mut chosen = Vec::new();
        let mut order: Vec<usize> = self.scenario.heal_order.clone();
        order.sort_by_key(|node| self.bad_disks.contains(node));
        for node in order.iter().filter(|node| !self.atlas.is_damaged(**node)) {
            let is_enough = (0..self.users.len()).all(|volume| {
                let (of, needed) = self.needed(volume);
                of.iter().filter(|node| chosen.contains(*node)).count() >= needed
            });
            if is_enough {
                break;
            }
            chosen.push(*node);
        }
        chosen
    }

    pub(super) fn heal_majority(&mut self) {
        let healed = self.majority();
        self.cluster.trace.say(
            self.cluster.now,
            format_args!("=== {healed:?} heal, everything else stays as it is"),
        );
        self.is_healing = true;
        self.agenda.drop_faults();
        self.ambushes = Ambushes::default();
        for volume in 0..self.users.len() {
            self.end_users(volume);
        }
        self.end_snapshot_reads();
        self.end_clone_users();
        for node in 0..self.scenario.nodes {
            if healed.contains(&node) {
                self.heal_node(node);
            } else if self.cluster.nodes[node].paused_until > self.cluster.now {
                self.cluster.pause(node, 3600 * SECOND);
            }
        }
        for from in &healed {
            for to in healed.iter().filter(|to| *to != from) {
                self.heal_link(*from, *to);
            }
        }
        let began = self.cluster.now;
        self.serve(&healed);
        self.served_after_ns = self.cluster.now - began;
    }

    fn end_users(&mut self, volume: usize) {
        let users = &mut self.users[volume];
        users.is_over = true;
        users.load.tolerates_io_errors = false;
        users.calm();
        for client in (0..users.load.clients.len()).rev() {
            users.load.close(&mut self.cluster, client);
        }
        users.slots.iter_mut().for_each(|slot| slot.device = None);
    }

    fn heal_node(&mut self, node: usize) {
        self.cluster.heal_disk(node);
        let state = &mut self.cluster.nodes[node];
        state.disk.read_errors_percent = 0;
        state.disk.misreads_percent = 0;
        state.disk.show_hidden();
        state.disk.fail_next_write = false;
        state.disk.lie_next = None;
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

    fn heal_link(&mut self, from: usize, to: usize) {
        self.cuts.remove(&(from, to));
        self.cluster.clog(from, to, None);
        self.cluster.unblock(from, to);
    }

    /// Every volume must serve a write and a read through a node that has healed. All are asked at once: in turn, the waits of one
    /// would be taken from the time of the next.
    fn serve(&mut self, healed: &[usize]) {
        // A holder that has not healed rightly keeps its volume while it completes its last requests. The time counts from the last one.
        let mut began: Vec<u64> = vec![self.cluster.now; self.users.len()];
        let mut draining: Vec<usize> = (0..self.users.len())
            .map(|volume| self.operations_beyond(volume, healed))
            .collect();
        let received: Vec<u64> = self.cluster.nodes.iter().map(|node| node.caught_up_bytes).collect();
        let end = |run: &Self, began: u64| {
            let paced = healed.iter().map(|node| run.paced_ns(*node, received[*node]));
            began + u64::try_from(SERVES_WITHIN.as_nanos()).unwrap() + paced.max().unwrap_or(0)
        };
        let mut waiting: BTreeMap<usize, usize> = (0..self.users.len())
            .map(|volume| (volume, healed[self.rng.pick(healed.len())]))
            .collect();
        let ready: bool = self.run_until(SERVES_WITHIN, |run| {
            waiting
                .values()
                .all(|node| run.cluster.nodes[*node].recovered.is_some())
        });
        assert!(
            ready,
            "[liveness] one of {healed:?} does not recover within {SERVES_WITHIN:?}"
        );
        waiting.iter().for_each(|(volume, node)| self.probe(*volume, *node));
        let is_answered = |run: &Self, volume: usize| {
            run.users[volume]
                .load
                .clients
                .iter()
                .all(|client| client.under_way() == 0)
        };
        let mut late: Vec<(usize, usize)> = Vec::new();
        while let Some((deadline, first)) = waiting.keys().map(|volume| (end(self, began[*volume]), *volume)).min() {
            if self.cluster.now >= deadline {
                late.extend(waiting.remove_entry(&first));
                continue;
            }
            self.run_until(Duration::from_nanos(deadline - self.cluster.now), |run| {
                for &volume in waiting.keys() {
                    let operations: usize = run.operations_beyond(volume, healed);
                    if operations < draining[volume] {
                        (began[volume], draining[volume]) = (run.cluster.now, operations);
                    }
                }
                waiting.keys().any(|volume| is_answered(run, *volume))
            });
            waiting.retain(|volume, node| !is_answered(self, *volume) || self.probe_again(*volume, *node));
        }
        for (volume, node) in late {
            let stuck: Vec<String> = self.users[volume]
                .load
                .clients
                .iter()
                .flat_map(|client| client.describe())
                .collect();
            if self.is_led_through_witness(volume, healed) {
                continue;
            }
            // Who is needed for a majority has fallen behind, and its disk cannot hold the leader's state beside its own.
            assert!(
                self.lacks_room_for_quorum(volume, healed),
                "[liveness] volume {volume} does not serve through node {node} within {SERVES_WITHIN:?} of the healing of {healed:?}: \
                 {stuck:?}; {}",
                self.cluster.describe_space()
            );
            self.is_short_of_room = true;
        }
    }

    /// Whether a node that has not healed still leads with the witness. The healed data replica cannot reach it, and cannot replace it.
    fn is_led_through_witness(&self, volume: usize, healed: &[usize]) -> bool {
        let members = self.users[volume].load.spec.members.iter();
        let mut witnesses = members.filter(|member| member.is_witness());
        witnesses.any(|witness| healed.contains(&self.cluster.number_of(witness.disk)))
            && (self.cluster.leader(group_of(volume))).is_some_and(|leader| !healed.contains(&leader))
    }

    /// A volume's client requests under way in the gateways of the other nodes.
    fn operations_beyond(&self, volume: usize, healed: &[usize]) -> usize {
        let others = self
            .cluster
            .nodes
            .iter()
            .enumerate()
            .filter(|(number, _)| !healed.contains(number));
        others
            .filter_map(|(_, node)| node.core.as_ref())
            .map(|core| core.operations(self.users[volume].load.spec.group))
            .sum()
    }

    /// The time that the scenario's rate limit imposes on the states which a node has received beyond `before` bytes. A full disk may
    /// need a second attempt, without its own state. More than the disk's size does not count.
    fn paced_ns(&self, node: usize, before: u64) -> u64 {
        let node: &Node = &self.cluster.nodes[node];
        let bytes: u64 = node
            .caught_up_bytes
            .saturating_sub(before)
            .min(self.cluster.setup.disk_bytes);
        (bytes * SECOND)
            .checked_div(node.config.limits.catch_up_rate)
            .unwrap_or(0)
    }

    /// Opens the volume, and writes and reads a little.
    fn probe(&mut self, volume: usize, node: usize) {
        let load = &mut self.users[volume].load;
        load.open(&mut self.cluster, node);
        self.devices
            .extend(load.clients.last().map(|client| (client.device, volume)));
        load.submit_probe(&mut self.cluster);
    }

    /// Closes a probe that is answered. If the volume was in use elsewhere, starts another and returns `true`.
    fn probe_again(&mut self, volume: usize, node: usize) -> bool {
        let load = &mut self.users[volume].load;
        let is_refused: bool = load.clients.last().is_none_or(|client| {
            matches!(
                client.refused,
                Some(BlockError::Busy { .. } | BlockError::Fenced { .. })
            )
        });
        if let Some(last) = load.clients.len().checked_sub(1) {
            load.close(&mut self.cluster, last);
        }
        if is_refused {
            self.probe(volume, node);
        }
        is_refused
    }

    /// Whether the ledgers show that every quorum of healed members has one without room for the volume's state.
    fn lacks_room_for_quorum(&mut self, volume: usize, healed: &[usize]) -> bool {
        let members: Vec<usize> = self.members(volume);
        let serves = |node: &usize| healed.contains(node) && self.cluster.nodes[*node].recovered.is_some();
        let running: Vec<usize> = members.iter().copied().filter(serves).collect();
        let short: usize = self.cluster.short_of_room(&running, group_of(volume)).len();
        short > 0 && running.len() - short <= members.len() / 2
    }

    pub(super) fn heal_all(&mut self) {
        self.cluster
            .trace
            .say(self.cluster.now, format_args!("=== everything heals"));
        self.cuts.clear();
        for from in 0..self.scenario.nodes {
            self.heal_node(from);
            for to in (0..self.scenario.nodes).filter(|to| *to != from) {
                self.heal_link(from, to);
            }
        }
        self.await_all();
        self.finish_clones();
        self.finish_replacements();
        self.finish_growth();
        self.finish_snapshots();
        // What closed clients had asked for goes on in the gateways, and comes to an end.
        let operations = |run: &Self| -> Vec<usize> {
            let load = |node: &Node| node.core.as_ref().and_then(Core::load).unwrap_or_default();
            run.cluster.nodes.iter().map(|node| load(node).operations).collect()
        };
        let ended = self.run_until(ENDS_WITHIN, |run| operations(run).iter().all(|count| *count == 0));
        if !ended {
            let space = self.cluster.describe_space();
            panic!(
                "[stuck] gateways have operations under way {ENDS_WITHIN:?} after everything has healed: {:?}; {space}",
                operations(self)
            );
        }
    }

    /// Waits until every node whose disk is not lost serves.
    fn await_all(&mut self) {
        let recovered = self.run_until(ENDS_WITHIN, |run| {
            run.present()
                .iter()
                .all(|node| run.cluster.nodes[*node].recovered.is_some())
        });
        assert!(recovered, "[stuck] a node does not recover within {ENDS_WITHIN:?}");
    }

    /// The nodes whose disks are not lost.
    pub(super) fn present(&self) -> Vec<usize> {
        (0..self.scenario.nodes)
            .filter(|node| !self.lost.contains(node))
            .collect()
    }

    /// Clients read the whole of every volume: of each block somebody has a good copy, wherever a disk has lost its own.
    fn read_all(&mut self) {
        for volume in 0..self.users.len() {
            let present = self.present();
            let node = present[self.rng.pick(present.len())];
            let users = &mut self.users[volume];
            users.load.open(&mut self.cluster, node);
            let last = users.load.clients.len() - 1;
            users.load.verify_all(&mut self.cluster, last);
            users.load.close(&mut self.cluster, last);
            self.read_snapshots(volume, node);
            self.check_clones(volume);
        }
        self.handle_notices();
    }

    /// Every disk is read through: whatever it has lost of a volume is back where it belongs.
    fn scrub_all(&mut self) {
        let request = ScrubRequest::Begin {
            bytes_per_s: Some(1 << 30),
        };
        let present = self.present();
        for node in &present {
            // A pass that is under way would only be sped up, and may have passed a block before that was damaged.
            let begun = self
                .cluster
                .command(*node, Command::Scrub(ScrubRequest::Stop))
                .and_then(|_| self.cluster.command(*node, Command::Scrub(request)));
            assert_eq!(
                begun,
                Ok(CommandReply::Done),
                "[stuck] node {node} does not scrub its disk"
            );
        }
        let asked = self.cluster.now;
        let is_over = |run: &mut Self, node: usize| {
            let status = run.cluster.command(node, Command::ScrubStatus);
            let load = run.cluster.nodes[node]
                .core
                .as_ref()
                .and_then(Core::load)
                .unwrap_or_default();
            let Ok(CommandReply::Scrub(ScrubStatus { running, last, .. })) = status else {
                return false;
            };
            // Some disks begin their next pass at once, and would never be seen at rest.
            let since = Duration::from_nanos(run.cluster.now - asked);
            let has_ended = last.is_some_and(|(_, ago)| ago < since);
            (running.is_none() || has_ended) && load.write_backs == 0
        };
        let end = self.cluster.now + u64::try_from(ENDS_WITHIN.as_nanos()).unwrap();
        // One after the other: a disk that is done may read again when the last one is.
        let mut left = present;
        while !left.is_empty() {
            left.retain(|node| !is_over(self, *node));
            assert!(
                self.cluster.now < end,
                "[stuck] the scrubbing of a disk has not ended {ENDS_WITHIN:?} after it was asked for"
            );
            self.run_until(Duration::from_millis(100), |_| false);
        }
    }

    /// Everything is as the history says, on every replica, now and after a restart.
    pub(super) fn verify(&mut self) {
        self.read_all();
        self.scrub_all();
        let before = self.compare();
        self.compare_meta();
        self.check_windows_are_free();
        let restarted: Vec<usize> = self
            .present()
            .into_iter()
            .filter(|node| !self.must_keep_power(*node))
            .collect();
        for node in &restarted {
            let life = self.cluster.nodes[*node].life;
            self.cluster.crash(*node);
            self.process_ended(*node, life);
        }
        for node in restarted {
            self.start(node);
        }
        // A place that was being written when the power failed may have to be cleared first.
        self.await_all();
        let after = self.compare();
        self.compare_meta();
        for volume in 0..self.users.len() {
            self.check_clones(volume);
        }
        assert_eq!(
            before, after,
            "[replay] what fresh cores made of the disks differs from what was there"
        );
        for node in self.present() {
            self.cluster.check_exports(node);
        }
    }

    /// Waits until the replicas of every volume are level, and compares them; gives their digests.
    fn compare(&mut self) -> BTreeMap<GroupId, u32> {
        let mut digests = BTreeMap::new();
        for volume in 0..self.users.len() {
            let spec = self.users[volume].load.spec.clone();
            let level = self.cluster.quiesce(&spec);
            self.handle_notices();
            for node in level {
                if self.lost.contains(&node) {
                    continue;
                }
                self.check_size(volume, node);
                self.check_blocks(volume, node, &spec);
                self.check_snapshots(volume, node);
                let digest = self.cluster.command(node, Command::Digest(spec.group));
                if let Ok(CommandReply::Digest(digest)) = digest {
                    digests.insert(spec.group, digest);
                }
            }
        }
        digests
    }

    /// A replica has the size that was asked for last.
    fn check_size(&mut self, volume: usize, node: usize) {
        let wanted = self.users[volume].load.window_blocks;
        let found = self.cluster.status(node, group_of(volume)).size_blocks;
        assert!(
            found == wanted,
            "[equal] node {node}'s replica of volume {volume} has {found} blocks, not {wanted}"
        );
    }

    /// Every block of a replica, read from the disk where the map says, has its checksum and holds what it may hold.
    fn check_blocks(&mut self, volume: usize, node: usize, spec: &GroupSpec) {
        self.cluster.load_maps(node);
        let history = &self.users[volume].load.history;
        let Some(map) = self.cluster.nodes[node]
            .core
            .as_ref()
            .and_then(|core| core.map(spec.group))
        else {
            panic!("[equal] node {node} has no map of group {}", spec.group);
        };
        self.stamps_on_disk((node, spec.group), map.now(), |sector, stamp| {
            check_sector(history, node, sector, stamp);
        });
    }
}

fn check_sector(history: &cairn_history::register::History, node: usize, sector: u64, stamp: u64) {
    assert!(
        history.may_hold(sector, stamp),
        "[history] at rest, sector {sector} of node {node} holds {stamp}, which it cannot:\n{}",
        history.events_of(sector)
    );
}
