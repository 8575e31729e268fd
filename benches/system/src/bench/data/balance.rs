//! Rebalancing after a node was added.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cairn_support::progress;
use cairn_tests::{Cluster, ClusterOptions};
use serde_json::{Value, json};

use super::{Report, Stage};

const TIMEOUT: Duration = Duration::from_secs(1800);
const BALANCED_VOLUMES: usize = 500;

/// Polls the list of nodes until `holds` accepts it. Polls are rare, since each is a process beside the engines.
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

pub(super) fn run(stage: &Stage) -> Result<Vec<Report>> {
    let options = ClusterOptions {
        balance_after_s: Some(5),
        engines: 5,
        ..stage.options("cluster", 1 << 30)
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
