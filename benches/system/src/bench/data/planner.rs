//! Planner benchmarks: rebuilding a lost node's replicas under load, and rebalancing after a node was added.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cairn_support::progress;
use cairn_tests::fio::{Job, Target};
use cairn_tests::ledger::Ledger;
use cairn_tests::load::{Load, Plan};
use cairn_tests::{Cluster, ClusterOptions, verify};
use serde_json::{Value, json};

use super::{Report, Stage, round};

const TIMEOUT: Duration = Duration::from_secs(1800);
const REPAIRED_VOLUMES: usize = 10;
const REPAIRED_BYTES: u64 = 256 << 20;
const BALANCED_VOLUMES: usize = 500;

fn options(stage: &Stage, disk_bytes: u64) -> ClusterOptions {
    ClusterOptions {
        engines: 5,
        disk_bytes: stage.disk_bytes.unwrap_or(disk_bytes),
        dir: Some(stage.dir.join("cluster")),
        ..ClusterOptions::for_measuring()
    }
}

fn fill(cluster: &Cluster, volume: &str, bytes: u64) -> Result<()> {
    let job = Job::new(Target::Nbd(cluster.engines[0].unix_uri(volume)), "write", "1M", 4);
    job.with(&format!("size={bytes}")).run().map(drop)
}

/// Looks at the nodes until something holds; seldom, since each look is a process beside the load.
fn until(cluster: &Cluster, holds: impl Fn(&Value) -> bool) -> Result<Value> {
    let began = Instant::now();
    loop {
        let health: Value = cluster.json(&["node", "list"])?;
        if holds(&health) {
            return Ok(health);
        }
        ensure!(began.elapsed() < TIMEOUT, "it does not end: {health}");
        sleep(Duration::from_secs(1));
    }
}

fn check_whole(cluster: &Cluster) -> Result<()> {
    cairn_tests::wait::until("every volume is whole", Duration::from_secs(60), || {
        for volume in cluster.json(&["volume", "list"])?["volumes"]
            .as_array()
            .context("no volumes")?
        {
            ensure!(
                volume["health"] == "healthy" && volume["replicas"][2].is_object(),
                "{volume}"
            );
        }
        Ok(())
    })
}

/// Runs a checked load until something holds; gives seconds, requests a second, and p50 and p99 in microseconds.
fn measure(cluster: &Cluster, ledger: Ledger, holds: impl Fn(&Value, Duration) -> bool) -> Result<(Ledger, [f64; 4])> {
    let plan = Plan {
        depth: 8,
        blocks_max: 1,
        read_percent: 30,
        pause: Duration::ZERO,
    };
    let (began, load) = (
        Instant::now(),
        Load::start(&cluster.engines[0].nbd_unix(), "used", ledger, plan)?,
    );
    until(cluster, |health| holds(health, began.elapsed()))?;
    let (seconds, outcome) = (began.elapsed().as_secs_f64(), load.stop()?);
    ensure!(outcome.failure.is_none(), "the client saw {:?}", outcome.failure);
    verify::expect_clean(&outcome.mismatches)?;
    let [p50, p99] = [50, 99].map(|percent| outcome.samples.percentile(percent).as_secs_f64() * 1e6);
    Ok((
        outcome.ledger,
        [seconds, outcome.samples.len() as f64 / seconds, p50, p99],
    ))
}

pub(super) fn repair(stage: &Stage) -> Result<Vec<Report>> {
    let options = ClusterOptions {
        lost_after_s: Some(10),
        ..options(stage, 5 << 30)
    };
    let mut cluster = Cluster::start(stage.binaries()?, &options)?;
    progress::during("repair: filling the volumes", |_| {
        (0..REPAIRED_VOLUMES)
            .map(|number| format!("v{number}"))
            .try_for_each(|name| {
                cluster.create_volume(&name, REPAIRED_BYTES)?;
                fill(&cluster, &name, REPAIRED_BYTES)
            })
    })?;
    let victim: String = cluster.engines[4].config.name.clone();
    cluster.json(&["volume", "create", "used", "--size", "64MiB", "--near", &victim])?;
    let is_long_enough = |_: &Value, passed: Duration| passed >= Duration::from_secs(15);
    let (ledger, before) = measure(&cluster, Ledger::new(1, 0, 16 << 10), is_long_enough)?;
    let lost: Value = cluster.json(&["node", "list"])?["nodes"][4]["replicas"].clone();
    cluster.engines[4].kill()?;
    let (ledger, silent) = measure(&cluster, ledger, |health, _| {
        health["nodes"][4]["state"] == "lost" || health["nodes"][4].is_null()
    })?;
    let (ledger, during) = measure(&cluster, ledger, |health, _| health["nodes"][4].is_null())?;
    let (mut ledger, after) = measure(&cluster, ledger, is_long_enough)?;
    check_whole(&cluster)?;
    verify::expect_clean(&verify::region(&cluster.engines[0].nbd_unix(), "used", &mut ledger)?.mismatches)?;
    let mut report = Report::new(
        "a checked load while one of five engines is lost",
        &["phase", "seconds", "IOPS", "p50 us", "p99 us", "p99 / before"],
        "4 KiB, 70 % writes, 8 at a time, on a volume that loses a replica, beside ten full ones of 256 MiB. All are whole in the end.",
    );
    for (phase, figures) in [
        ("before", before),
        ("silent", silent),
        (&format!("repair of {lost} replicas"), during),
        ("after", after),
    ] {
        let [seconds, iops, p50_us, p99_us] = figures.map(round);
        let ratio: f64 = p99_us / before[3];
        let cells = [phase.to_owned()]
            .into_iter()
            .chain(figures.map(|figure| format!("{figure:.0}")));
        let json = json!({"phase": phase, "seconds": seconds, "iops": iops, "p50_us": p50_us, "p99_us": p99_us, "ratio_p99": ratio});
        report.add(cells.chain([format!("{ratio:.2}")]).collect(), json);
    }
    Ok(vec![report])
}

pub(super) fn balance(stage: &Stage) -> Result<Vec<Report>> {
    let options = ClusterOptions {
        balance_after_s: Some(5),
        ..options(stage, 1 << 30)
    };
    let mut cluster = Cluster::start(stage.binaries()?, &options)?;
    progress::during("balance: making the volumes", |_| {
        (0..BALANCED_VOLUMES).try_for_each(|number| cluster.create_volume(&format!("v{number}"), 16 << 20))
    })?;
    let mut report = Report::new(
        "500 volumes on five nodes, and a sixth node",
        &["when", "seconds", "moves", "replicas on each node"],
        "The volumes are empty, of 16 MiB, so that each weighs a tenth of that. Disks within 5 % of each other are even.",
    );
    let mut add = |when: &str, passed: Duration, health: &Value| {
        let replicas: Value = health["nodes"]
            .as_array()
            .into_iter()
            .flatten()
            .map(|node| node["replicas"].clone())
            .collect();
        let (seconds, moves) = (passed.as_secs(), &health["balance_moves"]);
        let json = json!({"when": when, "seconds": seconds, "moves": moves, "replicas": replicas});
        report.add(
            vec![
                when.to_owned(),
                seconds.to_string(),
                moves.to_string(),
                replicas.to_string(),
            ],
            json,
        );
    };
    add(
        "before",
        Duration::ZERO,
        &until(&cluster, |health| health["at_rest"] == true)?,
    );
    cluster.add_engine(&options)?;
    let began = Instant::now();
    let rests = |health: &Value| health["at_rest"] == true && health["nodes"][5]["replicas"].as_u64() > Some(0);
    let health: Value = progress::during("balance: until it rests", |_| until(&cluster, rests))?;
    add("at rest", began.elapsed(), &health);
    sleep(Duration::from_secs(20));
    add("later", began.elapsed(), &until(&cluster, rests)?);
    check_whole(&cluster)?;
    Ok(vec![report])
}
