//! A follower that was offline catches up from the leader's log, also when the leader must read old entries from its disk.

use std::time::Duration;

use cairn_sim::cluster::{Cluster, SECOND, Setup};

use crate::common::{VOLUME, leader_and_follower, under_load, with_load};

fn setup(seed: u64) -> Setup {
    let mut setup = Setup::new(seed).with_disks(512);
    // Small bounds, so that a short test passes them many times.
    setup.limits.link_bytes_max = 1 << 20;
    setup.limits.headers_kept_max = 64;
    setup
}

fn run(seed: u64, away: impl Fn(&mut Cluster, usize), back: impl Fn(&mut Cluster, usize)) {
    let (mut cluster, mut load) = with_load(setup(seed), 2000, 3);
    load.mix.write = 60;
    load.open(&mut cluster, 0);
    load.run(&mut cluster, SECOND);
    let (leader, follower) = leader_and_follower(&cluster);
    away(&mut cluster, follower);
    load.run(&mut cluster, 5 * SECOND);
    let behind = cluster.status(leader, VOLUME).last.get();
    assert!(behind > 1000, "only {behind} entries to catch up with");
    back(&mut cluster, follower);
    load.run(&mut cluster, SECOND);
    load.drain(&mut cluster, 20 * SECOND);
    cluster.quiesce(&load.spec);
    // The one that caught up must be good enough to lead.
    let leader = cluster.leader(VOLUME).unwrap();
    let third = (0..3).find(|node| *node != leader && *node != follower).unwrap();
    if leader != follower {
        cluster.crash(leader);
        load.drop_crashed(&cluster);
        cluster.run(Duration::from_secs(6));
        load.ensure_client(&mut cluster, follower);
    }
    load.run(&mut cluster, 2 * SECOND);
    load.drain(&mut cluster, 20 * SECOND);
    load.verify_all(&mut cluster, 0);
    assert!(cluster.nodes[third].is_running());
}

#[test]
fn after_a_long_stop() {
    for seed in 400..402 {
        run(
            seed,
            |cluster, node| cluster.pause(node, 3600 * SECOND),
            |cluster, node| cluster.resume(node),
        );
    }
}

#[test]
fn after_a_crash() {
    for seed in 410..412 {
        run(seed, Cluster::crash, Cluster::start);
    }
}

#[test]
fn after_being_cut_off() {
    for seed in 420..421 {
        run(seed, Cluster::isolate, |cluster, _| cluster.heal());
    }
}

#[test]
fn a_leader_that_was_restarted_serves_old_entries_too() {
    // What it has in memory after recovery is other than what it had before.
    for seed in 430..432 {
        let restart_others = |cluster: &mut Cluster, node: usize| {
            for other in (0..3).filter(|other| *other != node) {
                cluster.crash(other);
                cluster.start(other);
            }
            cluster.await_recovery();
            cluster.start(node);
        };
        let (mut cluster, mut load) = under_load(setup(seed), 2000, 3, 0, SECOND);
        cluster.crash(2);
        load.run(&mut cluster, 4 * SECOND);
        restart_others(&mut cluster, 2);
        load.drop_crashed(&cluster);
        load.open(&mut cluster, 1);
        load.run(&mut cluster, 2 * SECOND);
        load.drain_and_verify(&mut cluster, 20 * SECOND);
    }
}

#[test]
fn the_queue_to_a_stopped_follower_is_bounded() {
    let (mut cluster, mut load) = with_load(setup(440), 2000, 3);
    load.mix.write = 80;
    load.open(&mut cluster, 0);
    load.run(&mut cluster, SECOND);
    let (leader, follower) = leader_and_follower(&cluster);
    cluster.pause(follower, 3600 * SECOND);
    let bound = cluster.setup.limits.link_bytes_max + (4 << 20);
    for _ in 0..50 {
        load.run(&mut cluster, SECOND / 10);
        let queued = cluster.queued_bytes(leader, follower);
        assert!(queued <= bound, "{queued} bytes queued to a stopped follower");
    }
}
