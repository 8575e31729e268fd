//! A soak test: random crashes, pauses, partitions, slow disks and detachments. `CAIRN_SOAK_SEEDS=first..end` selects other seeds.

use std::time::Duration;

use cairn_history::rng::Rng;
use cairn_sim::cluster::{Cluster, MICROSECOND, MILLISECOND, SECOND, Setup, commands};
use cairn_sim::workload::Workload;

use crate::common::with_load;

const SEEDS: std::ops::Range<u64> = 1000..1050;
/// Seeds that have found something: appends that named entries from further back than their index (raft-rs's
/// `batch_append` after a next index had gone back).
const FOUND: [u64; 4] = [1181, 1213, 1274, 1389];

fn seeds() -> Vec<u64> {
    let Ok(text) = std::env::var("CAIRN_SOAK_SEEDS") else {
        return FOUND.into_iter().chain(SEEDS).collect();
    };
    let (first, end) = text.split_once("..").expect("CAIRN_SOAK_SEEDS=first..end");
    (first.parse().unwrap()..end.parse().unwrap()).collect()
}

fn setup(seed: u64, rng: &mut Rng) -> Setup {
    let mut setup = Setup::new(seed).with_disks(512).with_drift(rng.below(20_000));
    if rng.chance(50) {
        setup.limits.link_bytes_max = 512 << 10;
    }
    if rng.chance(50) {
        setup.limits.headers_kept_max = 32;
    }
    setup.limits.move_leadership = rng.chance(70);
    if rng.chance(30) {
        setup.write_latency.1 = 8 * MILLISECOND;
    }
    if rng.chance(30) {
        setup.link_latency = (200 * MICROSECOND, 4 * MILLISECOND);
    }
    setup
}

/// One fault, or the end of some.
fn disturb(cluster: &mut Cluster, load: &mut Workload, rng: &mut Rng) {
    let node = rng.pick(3);
    let other = (node + 1 + rng.pick(2)) % 3;
    match rng.below(14) {
        0 | 1 if cluster.nodes[node].is_running() => cluster.crash(node),
        2 => (0..3).for_each(|node| cluster.crash_if_running(node)),
        3 => cluster.pause(node, rng.between(10 * MILLISECOND, 3 * SECOND)),
        4 => cluster.isolate(node),
        5 => cluster.block(node, other),
        6 => cluster.break_link(node, other),
        7 => {
            cluster.start_command(node, commands::detach(&load.spec, rng.chance(50)));
        }
        8 => cluster.nodes[node].write_latency = Some((MILLISECOND, rng.between(2, 400) * MILLISECOND)),
        9 => cluster.nodes[node].write_latency = None,
        _ => cluster.heal(),
    }
    load.drop_crashed(cluster);
    for node in 0..3 {
        if !cluster.nodes[node].is_running() && rng.chance(60) {
            cluster.start(node);
        }
    }
}

/// Clients that were refused or died come back somewhere.
fn reopen(cluster: &mut Cluster, load: &mut Workload, rng: &mut Rng) {
    while let Some(place) = load.clients.iter().position(|client| client.refused.is_some()) {
        load.close(cluster, place);
    }
    let running: Vec<usize> = (0..3).filter(|node| cluster.nodes[*node].is_running()).collect();
    while load.clients.len() < 3 && !running.is_empty() {
        load.open(cluster, running[rng.pick(running.len())]);
        let may_write = rng.chance(60);
        load.clients.last_mut().unwrap().may_write = may_write;
    }
}

fn soak(seed: u64) -> u64 {
    let mut rng = Rng::new(seed ^ 0x50AC);
    let (mut cluster, mut load) = with_load(setup(seed, &mut rng), rng.between(40, 600), 3);
    for _ in 0..rng.between(4, 10) {
        reopen(&mut cluster, &mut load, &mut rng);
        load.run(&mut cluster, rng.between(20, 900) * MILLISECOND);
        disturb(&mut cluster, &mut load, &mut rng);
    }
    // All faults end: the volume must serve again, and all replicas become equal.
    cluster.heal();
    for node in 0..3 {
        cluster.nodes[node].write_latency = None;
        cluster.start_if_down(node);
        cluster.resume(node);
    }
    cluster.await_recovery();
    cluster.run(Duration::from_secs(4));
    load.drop_crashed(&cluster);
    load.drain(&mut cluster, 40 * SECOND);
    while !load.clients.is_empty() {
        load.close(&mut cluster, 0);
    }
    cluster.run(Duration::from_secs(7));
    load.open(&mut cluster, 0);
    let acknowledged = load.history.acknowledged;
    load.run(&mut cluster, 500 * MILLISECOND);
    load.drain(&mut cluster, 20 * SECOND);
    assert!(
        load.history.acknowledged > acknowledged,
        "the healed cluster takes no writes"
    );
    load.verify_all(&mut cluster, 0);
    cluster.quiesce(&load.spec);
    load.history.acknowledged
}

#[test]
fn many_seeds() {
    let mut acknowledged = 0;
    let seeds = seeds();
    let count = seeds.len() as u64;
    for seed in seeds {
        let result = std::panic::catch_unwind(|| soak(seed));
        match result {
            Ok(writes) => acknowledged += writes,
            Err(panic) => {
                eprintln!(
                    "seed {seed} fails; replay it with CAIRN_SOAK_SEEDS={seed}..{}",
                    seed + 1
                );
                std::panic::resume_unwind(panic);
            }
        }
    }
    assert!(
        acknowledged > count * 50,
        "only {acknowledged} writes were acknowledged in {count} seeds"
    );
}
