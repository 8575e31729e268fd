//! The end of a run: all work ends, and everything must match the history.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_api::ids::GroupId;
use cairn_core::Core;
use cairn_core::event::{Command, CommandReply, Member, MemberChange, Salvage, ScrubRequest, ScrubStatus};

use super::ScenarioRun;
use super::liveness::ENDS_WITHIN;
use crate::cluster::commands;

/// For what small disks may rightly hold up.
const SOON: Duration = Duration::from_secs(30);

impl ScenarioRun<'_> {
    /// Everything has healed. All work ends, if need be on larger disks, and every lost disk gets a successor where there is one.
    pub(super) fn finish_work(&mut self) {
        self.catch_up_under_load();
        let has_ended = |run: &mut Self| run.unfinished().is_none();
        if self.scenario.has_small_disks() && (self.scenario.planner.is_some() || !self.run_until(SOON, has_ended)) {
            self.enlarge_disks();
        }
        if !self.run_until(ENDS_WITHIN, has_ended)
            && let Some((volume, what)) = self.unfinished()
        {
            self.fail_liveness(volume, &format!("does not end its {what}"));
        }
        self.become_whole();
    }

    fn unfinished(&mut self) -> Option<(usize, String)> {
        (0..self.volumes.len()).find_map(|volume| {
            if let Some(node) = self.members(volume).into_iter().find(|node| self.lost.contains(node)) {
                self.replace(volume, node, node);
            }
            // What closed clients had asked for goes on in the gateways.
            let cores = self.cluster.nodes.iter().flat_map(|node| &node.core);
            let requests: usize = cores.map(|core| core.operations(self.group_of(volume))).sum();
            let (work, own) = (self.work(volume), &self.volumes[volume]);
            let is_open: bool = work.is_some() || own.replacement.is_some() || own.cloning.is_some() || requests > 0;
            is_open.then(|| {
                (
                    volume,
                    format!(
                        "{work:?}, {:?}, {:?} or {requests} requests",
                        own.replacement, own.cloning
                    ),
                )
            })
        })
    }

    /// The way out for whatever waits for space.
    fn enlarge_disks(&mut self) {
        self.note("runs in which the disks were enlarged", ());
        self.cluster.setup.disk_bytes = 1 << 30;
        for node in 0..self.cluster.nodes.len() {
            self.run_until(SOON, |run| !run.must_keep_power(node));
            if !self.must_keep_power(node) && !self.lost.contains(&node) {
                self.power_off(node);
                self.cluster.grow_disk(node, self.cluster.setup.disk_bytes);
            }
        }
        self.present().into_iter().for_each(|node| self.start(node));
        self.await_recovery();
    }

    /// On used disks, every replica that fits its disk catches up while the clients write.
    fn catch_up_under_load(&mut self) {
        let aged = (0..self.volumes.len()).filter(|volume| self.volumes[*volume].plan.ageing_writes > 0);
        for volume in Vec::from_iter(aged.filter(|_| self.scenario.planner.is_none())) {
            let (group, mut nodes): (GroupId, Vec<usize>) = (self.group_of(volume), self.members(volume));
            let applied =
                |run: &Self, node: usize| Some(run.cluster.nodes[node].core.as_ref()?.replica(group)?.applied());
            let target = nodes.iter().filter_map(|node| applied(self, *node)).max();
            self.resume_users(volume);
            let is_level = |run: &mut Self| {
                nodes = run.members(volume);
                nodes.retain(|node| applied(run, *node).is_some());
                nodes.iter().all(|node| applied(run, *node) >= target)
                    || !run.cluster.short_of_room(&nodes, group).is_empty()
            };
            if !self.run_until(ENDS_WITHIN, is_level) {
                self.fail_liveness(volume, "has a replica that does not catch up under load");
            }
            self.end_users(volume);
        }
    }

    /// Clients read the whole of a volume: of each block somebody has a good copy, wherever a disk has lost its own.
    pub(super) fn read_all(&mut self, volume: usize) {
        let present: Vec<usize> = self.present();
        let (node, load) = (present[self.rng.pick(present.len())], &mut self.volumes[volume].load);
        load.open(&mut self.cluster, node);
        load.verify_all(&mut self.cluster, 0);
        load.close_all(&mut self.cluster);
        self.read_snapshots(volume, node);
        self.handle_notices();
    }

    /// These disks are read through: whatever they have lost of a volume is back where it belongs.
    pub(super) fn scrub(&mut self, mut nodes: Vec<usize>) {
        let request = ScrubRequest::Begin {
            bytes_per_s: Some(1 << 30),
        };
        for node in &nodes {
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
        // One after the other: a disk that is done may read again when the last one is.
        let have_ended: bool = self.run_until(ENDS_WITHIN, |run| {
            nodes.retain(|node| !is_over(run, *node));
            nodes.is_empty()
        });
        assert!(have_ended, "[stuck] the scrubs of {nodes:?} do not end");
    }

    /// Everything is as the history says, on every replica, now and after a restart.
    pub(super) fn verify(&mut self) {
        (0..self.volumes.len()).for_each(|volume| self.read_all(volume));
        self.scrub(self.present());
        let before = self.compare();
        self.compare_meta();
        self.check_windows_are_free();
        (0..self.volumes.len()).for_each(|volume| self.check_at_rest(volume));
        self.restart(&self.present());
        let after = self.compare();
        self.compare_meta();
        assert_eq!(
            before, after,
            "[replay] what fresh cores made of the disks differs from what was there"
        );
        for node in self.present() {
            self.cluster.check_exports(node);
        }
    }

    /// A volume that rests hibernates, and a witness refuses to be the survivor of a salvage.
    fn check_at_rest(&mut self, volume: usize) {
        let (group, members): (GroupId, Vec<usize>) = (self.group_of(volume), self.members(volume));
        let hibernate = |run: &mut Self| {
            members
                .iter()
                .flat_map(|node| &run.cluster.nodes[*node].core)
                .all(|core| core.is_hibernating(group))
        };
        if self.volumes[volume].plan.rests && !self.scenario.has_small_disks() && !self.run_until(2 * SOON, hibernate) {
            self.fail_liveness(volume, "does not hibernate");
        }
        let spec = &self.volumes[volume].load.spec;
        let witness = spec
            .members
            .iter()
            .zip(members)
            .find(|(member, node)| member.is_witness() && !self.lost.contains(node));
        if let Some((witness, node)) = witness {
            let survivor: Member = Member::data(witness.replica, witness.node, witness.disk);
            let salvage = MemberChange::Salvage(Salvage {
                survivor,
                replica_last: spec.replica_last(),
                generation: 1,
            });
            let reply = self.cluster.command(node, commands::change_members(group, salvage));
            assert!(reply.is_err(), "[content] a witness has survived a salvage");
        }
    }

    /// Waits until the replicas of every volume are level, and compares them; gives their digests.
    fn compare(&mut self) -> BTreeMap<GroupId, u32> {
        let mut digests = BTreeMap::new();
        for volume in 0..self.volumes.len() {
            let spec = self.volumes[volume].load.spec.clone();
            let level = self.cluster.quiesce(&spec);
            self.handle_notices();
            for node in level {
                if self.lost.contains(&node) {
                    continue;
                }
                self.check_blocks(volume, node);
                self.check_snapshots(volume, node);
                let digest = self.cluster.command(node, Command::Digest(spec.group));
                if let Ok(CommandReply::Digest(digest)) = digest {
                    digests.insert(spec.group, digest);
                }
            }
        }
        digests
    }

    /// A replica has the size that was asked for last. Every block, read from the disk where the map says, holds what it may hold.
    fn check_blocks(&mut self, volume: usize, node: usize) {
        self.cluster.load_maps(node);
        let (load, group) = (&self.volumes[volume].load, self.group_of(volume));
        let map = self.cluster.nodes[node].block_map(group);
        let shape = (load.window_blocks.max(load.spec.size_blocks), None);
        assert_eq!(
            (map.size_blocks(), map.base()),
            shape,
            "[equal] the size and base of volume {volume} on node {node}"
        );
        for (sector, stamp) in (0..).zip(self.stamps_on_disk((node, group), map.now(), load.window_blocks)) {
            assert!(
                load.history.may_hold(sector, stamp),
                "[history] at rest, sector {sector} of node {node} holds {stamp}, which it cannot:\n{}",
                load.history.events_of(sector)
            );
        }
    }
}
