//! SIGSTOP: a process that keeps its sockets open and does nothing, which is worse than one that is dead.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cairn_tests::cluster::{Cluster, with_fresh};
use cairn_tests::load::Plan;
use cairn_tests::{Stopwatch, wait};

use crate::scene::{self, GATEWAY, VOLUME};

/// The longest that a request may wait here when a follower stops. The demo measures it on a quiet machine, where 200 ms is
/// the limit; here it only must not be the follower that is waited for.
const FOLLOWER_STOP_MAX: Duration = Duration::from_secs(2);

/// What the leader's engine tells whoever watches it.
fn replicas_away(cluster: &Cluster, leader: usize) -> Result<f64> {
    let away = cluster.engines[leader]
        .metrics()?
        .sum_with("cairn_volume_replicas_away", VOLUME);
    away.context("the leader's engine tells of no replicas")
}

/// Waits until the leader among these engines says that so many replicas are away.
fn until_away(cluster: &Cluster, engines: &[usize], count: f64) -> Result<()> {
    wait::until(&format!("{count} replicas are said to be away"), scene::TIMEOUT, || {
        let told: Vec<f64> = engines
            .iter()
            .filter_map(|engine| replicas_away(cluster, *engine).ok())
            .collect();
        ensure!(told == [count], "the engines say {told:?}");
        Ok(())
    })
}

#[test]
fn a_stopped_follower_holds_nobody_up_and_catches_up() -> Result<()> {
    with_fresh(&scene::options(), |cluster| {
        let stopwatch: Stopwatch = Stopwatch::with_disk(cluster.dir())?;
        let load = scene::load_through_gateway(cluster)?;
        let leader = scene::other_leader(cluster, &load)?;
        let follower = (0..3)
            .find(|index| *index != leader && *index != GATEWAY)
            .context("no follower")?;
        let at = Instant::now();
        cluster.engines[follower].pause()?;
        scene::run_for(5);
        // A leader whose disk stalls hands over.
        until_away(cluster, &[leader, GATEWAY], 1.0)?;
        let until = Instant::now();
        cluster.engines[follower].resume()?;
        scene::healthy(cluster)?;
        until_away(cluster, &[0, 1, 2], 0.0)?;
        let outcome = load.stop_clean()?;
        let stall = outcome.samples.longest_wait_by(&stopwatch, at, until);
        eprintln!(
            "follower stopped: the longest request waited {stall:?} of {} requests",
            outcome.samples.len()
        );
        // What it missed must be there too: it now makes the majority with the gateway.
        scene::healthy(cluster)?;
        let leader = cluster.leader(VOLUME)?;
        let victim = if leader == follower { GATEWAY } else { leader };
        cluster.engines[victim].kill()?;
        let mut ledger = outcome.ledger;
        scene::read_back(cluster, follower, &mut ledger)?;
        ensure!(
            stall <= FOLLOWER_STOP_MAX,
            "a request waited {stall:?}, at most {FOLLOWER_STOP_MAX:?} are allowed"
        );
        Ok(())
    })
}

/// The leader stops long enough to be deposed, and comes back believing that it leads: what it had in flight must not undo
/// what its successor acknowledged.
#[test]
fn a_stopped_leader_comes_back_and_undoes_nothing() -> Result<()> {
    with_fresh(&scene::options(), |cluster| {
        let load = scene::load_through_gateway(cluster)?;
        for _ in 0..2 {
            let leader = cluster.leader(VOLUME)?;
            if leader == GATEWAY {
                break;
            }
            cluster.engines[leader].pause()?;
            scene::progresses(&load)?;
            scene::run_for(1);
            cluster.engines[leader].resume()?;
            scene::progresses(&load)?;
            scene::healthy(cluster)?;
        }
        let mut ledger = load.stop_clean()?.ledger;
        scene::healthy(cluster)?;
        (0..3).try_for_each(|engine| scene::read_back(cluster, engine, &mut ledger))
    })
}

/// At full speed a follower that was stopped for seconds is far behind when it comes back. Bringing it up to date must not
/// slow down the others, nor take long.
#[test]
fn catching_up_holds_nobody_up_either() -> Result<()> {
    with_fresh(&scene::options().with_disks(2 << 30), |cluster| {
        let stopwatch: Stopwatch = Stopwatch::cpu_only();
        let plan = Plan {
            depth: 16,
            blocks_max: 2,
            read_percent: 10,
            pause: Duration::from_micros(200),
        };
        let load = scene::load_with(cluster, plan)?;
        let leader = cluster.leader(VOLUME)?;
        let follower = (0..3)
            .find(|index| *index != leader && *index != GATEWAY)
            .context("no follower")?;
        cluster.engines[follower].pause()?;
        scene::run_for(6);
        let at = Instant::now();
        let before = load.answered();
        cluster.engines[follower].resume()?;
        scene::run_for(3);
        let during = load.answered() - before;
        scene::healthy(cluster)?;
        let caught_up = at.elapsed();
        scene::run_for(1);
        let outcome = load.stop_clean()?;
        let stall = outcome.samples.longest_wait_by(&stopwatch, at, Instant::now());
        eprintln!("caught up after {caught_up:?}; {during} requests in the first 3 s; the longest waited {stall:?}");
        ensure!(
            stall <= FOLLOWER_STOP_MAX,
            "a request waited {stall:?}, at most {FOLLOWER_STOP_MAX:?} are allowed"
        );
        Ok(())
    })
}
