//! Hung or permanently slow disks, and partial partitions: the volume stays available, and leadership stabilises.

use std::time::Duration;

use cairn_api::ids::{ReplicaId, Term};
use cairn_core::Core;
use cairn_core::event::{Command, CommandId, CommandReply, GroupSpec};
use cairn_sim::cluster::{Cluster, MILLISECOND, SECOND, Setup};
use cairn_sim::workload::Workload;

use crate::common::{VOLUME, with_load};

const FOREVER: u64 = 3600 * SECOND;

/// Three replicas on four nodes, and a client on this one.
struct Scene {
    cluster: Cluster,
    load: Workload,
    leader: usize,
    followers: [usize; 2],
}

impl Scene {
    fn new(seed: u64, client: usize) -> Self {
        let (mut cluster, mut load) = with_load(Setup::new(seed).with_nodes(4), 400, 3);
        load.blocks_max = 4;
        load.open(&mut cluster, client);
        load.run(&mut cluster, SECOND);
        let leader: usize = cluster.leader(VOLUME).unwrap();
        let followers: [usize; 2] = [(leader + 1) % 3, (leader + 2) % 3];
        Self {
            cluster,
            load,
            leader,
            followers,
        }
    }

    /// Runs for so long; the longest time without an acknowledged write.
    fn worst_stall(&mut self, nanos: u64) -> u64 {
        let (end, mut worst): (u64, u64) = (self.cluster.now + nanos, 0);
        while self.cluster.now < end {
            self.load.run(&mut self.cluster, 5 * MILLISECOND);
            worst = worst.max(self.cluster.now - self.load.last_acknowledged);
        }
        worst
    }

    fn term(&self) -> Term {
        let cores = self.cluster.nodes.iter().filter_map(|node| node.core.as_ref());
        cores
            .filter_map(|core| core.lease(VOLUME))
            .map(|lease| lease.term)
            .max()
            .unwrap()
    }

    /// Everything heals, and all replicas have what was acknowledged.
    fn finish(mut self) {
        self.cluster.heal();
        (0..3).for_each(|node| self.cluster.heal_disk(node));
        self.load.drain(&mut self.cluster, 40 * SECOND);
        assert!(self.load.clients.iter().all(|client| client.refused.is_none()));
        self.load.verify_all(&mut self.cluster, 0);
        self.cluster.quiesce(&self.load.spec);
    }
}

#[test]
fn a_leader_whose_disk_hangs_is_replaced_within_three_seconds() {
    for (seed, client, with_reads) in [(1, 0, false), (2, 0, true), (3, 3, false), (4, 3, true)] {
        let mut scene: Scene = Scene::new(seed, client);
        scene.cluster.hang_disk(scene.leader, FOREVER, with_reads);
        let stall: u64 = scene.worst_stall(4 * SECOND);
        assert!(stall <= 3 * SECOND, "seed {seed}: {stall} ns");
        let term: Term = scene.term();
        assert!(scene.worst_stall(12 * SECOND) <= 100 * MILLISECOND, "seed {seed}");
        assert_eq!(scene.term(), term, "seed {seed}: leadership moves again");
        scene.finish();
    }
}

#[test]
fn a_follower_whose_disk_hangs_delays_no_write_and_takes_bounded_memory() {
    let mut scene: Scene = Scene::new(5, 3);
    let (hung, term): (usize, Term) = (scene.followers[0], scene.term());
    scene.cluster.hang_disk(hung, FOREVER, true);
    assert!(scene.worst_stall(3 * SECOND) <= 100 * MILLISECOND);
    let queued = |scene: &Scene| {
        scene.cluster.nodes[hung]
            .core
            .as_ref()
            .and_then(Core::load)
            .unwrap()
            .log_bytes
    };
    let replica = scene.load.spec.members[hung].replica;
    assert_eq!(scene.cluster.status(scene.leader, VOLUME).silent, [replica]);
    assert!(scene.worst_stall(12 * SECOND) <= 100 * MILLISECOND);
    assert!(queued(&scene) <= 8 << 20 && scene.term() == term);
    scene.finish();
}

#[test]
fn no_write_waits_for_a_slow_leader_and_it_hands_over_for_good() {
    let mut scene: Scene = Scene::new(6, 0);
    (
        scene.load.mix.write,
        scene.load.mix.unaligned,
        scene.load.clients[0].depth,
    ) = (100, 0, 1);
    scene.load.drain(&mut scene.cluster, SECOND);
    scene.cluster.nodes[scene.leader].write_latency = Some((300 * MILLISECOND, 400 * MILLISECOND));
    assert!(scene.worst_stall(SECOND) <= 100 * MILLISECOND);
    assert_eq!(scene.cluster.leader(VOLUME), Some(scene.leader));
    scene.worst_stall(4 * SECOND);
    assert_ne!(scene.cluster.leader(VOLUME), Some(scene.leader));
    let term: Term = scene.term();
    assert!(scene.worst_stall(10 * SECOND) <= 100 * MILLISECOND);
    assert_eq!(
        scene.term(),
        term,
        "the client has pulled leadership back to its slow disk"
    );
    scene.finish();
}

#[test]
fn leadership_stays_and_writes_end_when_all_disks_are_slow() {
    for (seed, longest) in [(7, 90 * MILLISECOND), (8, 1500 * MILLISECOND), (9, 2800 * MILLISECOND)] {
        let mut scene: Scene = Scene::new(seed, 3);
        let term: Term = scene.term();
        (0..3).for_each(|node| scene.cluster.nodes[node].write_latency = Some((longest / 2, longest)));
        assert!(scene.worst_stall(60 * SECOND) <= 40 * SECOND, "seed {seed}");
        assert_eq!(scene.term(), term, "seed {seed}");
        scene.finish();
    }
}

#[test]
fn leadership_stays_when_all_disks_stall_at_once() {
    let mut scene: Scene = Scene::new(10, 3);
    let term: Term = scene.term();
    (0..3).for_each(|node| scene.cluster.hang_disk(node, 6 * SECOND, true));
    scene.worst_stall(12 * SECOND);
    assert_eq!(scene.term(), term);
    scene.finish();
}

#[test]
fn a_gateway_that_does_not_reach_the_leader_gets_another() {
    for (seed, out, back) in [(11, true, true), (12, true, false), (13, false, true)] {
        let mut scene: Scene = Scene::new(seed, 3);
        if out {
            scene.cluster.block(3, scene.leader);
        }
        if back {
            scene.cluster.block(scene.leader, 3);
        }
        let stall: u64 = scene.worst_stall(8 * SECOND);
        assert!(stall <= 5 * SECOND, "seed {seed}: {stall} ns");
        scene.finish();
    }
}

#[test]
fn a_leader_that_does_not_reach_a_voter_yields_to_one_that_does() {
    for (seed, is_deaf) in [(14, false), (15, true)] {
        let mut scene: Scene = Scene::new(seed, 3);
        let [lost, between] = scene.followers;
        let (from, to): (usize, usize) = if is_deaf {
            (lost, scene.leader)
        } else {
            (scene.leader, lost)
        };
        scene.cluster.block(from, to);
        assert!(scene.worst_stall(12 * SECOND) <= SECOND, "seed {seed}");
        assert_eq!(scene.cluster.leader(VOLUME), Some(between), "seed {seed}");
        assert_eq!(scene.cluster.status(between, VOLUME).silent, []);
        scene.finish();
    }
}

#[test]
fn the_only_replica_that_a_gateway_reaches_goes_on_leading_although_it_is_slow() {
    let mut scene: Scene = Scene::new(19, 3);
    let [slow, other] = scene.followers;
    scene.load.mix.write = 100;
    scene.cluster.nodes[slow].write_latency = Some((100 * MILLISECOND, 120 * MILLISECOND));
    for node in [scene.leader, other] {
        scene.cluster.block(3, node);
    }
    scene.worst_stall(20 * SECOND);
    assert!(scene.worst_stall(20 * SECOND) <= SECOND);
    assert_eq!(scene.cluster.leader(VOLUME), Some(slow));
    scene.finish();
}

#[test]
fn only_a_granted_request_keeps_leadership_from_following_the_writer() {
    for (cut_seconds, is_granted) in [(3, false), (12, true)] {
        let mut scene: Scene = Scene::new(18, 3);
        let [lost, between] = scene.followers;
        scene.cluster.block(scene.leader, lost);
        scene.worst_stall(cut_seconds * SECOND);
        assert_eq!(scene.cluster.leader(VOLUME) == Some(between), is_granted);
        scene.cluster.heal();
        for node in [between, scene.leader] {
            scene.load.drain(&mut scene.cluster, SECOND);
            scene.load.close(&mut scene.cluster, 0);
            scene.load.open(&mut scene.cluster, node);
            scene.worst_stall(5 * SECOND);
            assert_eq!(
                scene.cluster.leader(VOLUME),
                Some(if is_granted { between } else { node })
            );
        }
    }
}

#[test]
fn a_holder_that_hears_nothing_loses_the_volume() {
    for (seed, is_idle) in [(16, false), (17, true)] {
        let mut scene: Scene = Scene::new(seed, 3);
        if is_idle {
            scene.load.drain(&mut scene.cluster, SECOND);
            scene.load.clients[0].depth = 0;
        }
        (0..3).for_each(|node| scene.cluster.block(node, 3));
        scene.worst_stall(5 * SECOND);
        let before: u64 = scene.load.history.acknowledged;
        scene.load.open(&mut scene.cluster, 0);
        scene.worst_stall(7 * SECOND);
        assert!(scene.load.history.acknowledged > before, "seed {seed}");
    }
}

#[test]
fn a_holder_that_hears_everything_late_writes_or_loses_the_volume() {
    for (client, delay_ms) in (1800..3200).step_by(200).flat_map(|ms| [(0, ms), (3, ms)]) {
        let mut scene: Scene = Scene::new(20, client);
        scene.load.mix.write = 100;
        // This lengthens the timeout of requests beyond that of probes.
        (0..3).for_each(|node| scene.cluster.hang_disk(node, 3 * SECOND, true));
        scene.worst_stall(2500 * MILLISECOND);
        let delay: u64 = delay_ms * MILLISECOND;
        (0..3).for_each(|node| scene.cluster.clog(node, client, Some((delay, delay))));
        scene.worst_stall(15 * SECOND);
        let before: u64 = scene.load.history.acknowledged;
        scene.load.open(&mut scene.cluster, 1);
        scene.worst_stall(12 * SECOND);
        assert!(scene.load.history.acknowledged > before, "node {client}, {delay_ms} ms");
    }
}

#[test]
fn a_repeated_creation_or_drop_is_not_answered_before_it_is_durable() {
    let mut cluster: Cluster = Cluster::new(Setup::new(1));
    cluster.await_recovery();
    let spec: GroupSpec = cluster.spec(VOLUME, 400, 3);
    let replica: ReplicaId = spec.members[0].replica;
    for command in [Command::CreateGroup { spec, replica }, Command::DropGroup(VOLUME)] {
        cluster.hang_disk(0, 2 * SECOND, false);
        let asked: [CommandId; 2] = [0, 1].map(|_| cluster.start_command(0, command.clone()));
        cluster.run(Duration::from_secs(1));
        assert!(
            asked
                .iter()
                .all(|id| !cluster.nodes[0].command_replies.contains_key(id))
        );
        cluster.run(Duration::from_secs(2));
        for id in asked {
            assert_eq!(
                cluster.nodes[0].command_replies.remove(&id),
                Some(Ok(CommandReply::Done))
            );
        }
    }
}
