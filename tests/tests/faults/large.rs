//! A cluster so large that its meta leader relies on reports: idle volumes, load, failovers and a rebuild.
//!
//! If `CAIRN_PREVIOUS_BIN_DIR` names the programs of an earlier release, every third engine is of that release.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use cairn_tests::cluster::{self, ClusterOptions};
use cairn_tests::engine::Engine;
use cairn_tests::load::Load;
use cairn_tests::{Binaries, Cluster, Tool, wait};
use serde_json::Value;

use crate::scene::{self, BLOCKS, GATEWAY, TIMEOUT, VOLUME};

const IDLE_VOLUMES: usize = 12;

/// Waits until there are so many volumes: degraded if they have a replica on the dead node, and otherwise healthy.
fn await_health(cluster: &Cluster, count: usize, dead: &str) -> Result<()> {
    wait::until("each volume has the health that it should", TIMEOUT * 3, || {
        let listed: Value = cluster.typed("volume list")?;
        let volumes: &Vec<Value> = listed["volumes"].as_array().context("no volumes")?;
        ensure!(volumes.len() == count, "{listed}");
        for volume in volumes {
            let was_there: bool = volume["replicas"]
                .as_array()
                .context("no replicas")?
                .iter()
                .any(|replica| replica["node"] == dead);
            ensure!(
                volume["health"] == if was_there { "degraded" } else { "healthy" },
                "{volume}"
            );
        }
        Ok(())
    })
}

/// Waits until only the meta group and the volume under load are awake.
fn await_hibernation(cluster: &Cluster) -> Result<()> {
    wait::until("the idle volumes hibernate", TIMEOUT, || {
        let mut awake: f64 = 0.0;
        for engine in cluster.engines.iter().filter(|engine| engine.pid().is_ok()) {
            awake += engine.metric("cairn_disk_awake_replicas")?;
        }
        ensure!((3.0..=8.0).contains(&awake), "{awake} replicas are awake");
        Ok(())
    })
}

/// Established connections to the engines' data ports.
fn links(cluster: &Cluster) -> Result<usize> {
    let ports: Vec<String> = cluster
        .engines
        .iter()
        .map(|engine| format!("dst {}", engine.config.at(engine.config.data)))
        .collect();
    Ok(Tool::new("ss")
        .args(["-Htn", "state", "established", &ports.join(" or ")])
        .ok()?
        .stdout
        .lines()
        .count())
}

#[test]
fn idle_volumes_fail_over_and_are_rebuilt_in_a_large_cluster() -> Result<()> {
    let options = scene::options().with_engines(9).with_disks(256 << 20);
    let mut cluster: Cluster = Cluster::prepare(&Binaries::for_tests()?, &options)?;
    let previous: Option<Binaries> = std::env::var_os(cairn_tests::previous::DIR_VARIABLE)
        .map(|dir| Binaries::in_dir(Path::new(&dir)))
        .transpose()?;
    for (index, binaries) in (1..options.engines).step_by(3).zip(previous.iter().cycle()) {
        cluster.engines[index].install(binaries);
    }
    cluster.found(options.disk_bytes)?;
    // Only the members of the meta group have anything to say to each other so far. A full mesh has 9 * 8 links.
    let connected: usize = links(&cluster)?;
    ensure!((2..9 * 8 * 2 / 3).contains(&connected), "{connected} links");

    (0..IDLE_VOLUMES).try_for_each(|number| cluster.create_volume(&format!("idle-{number}"), 16 << 20))?;
    let load: Load = scene::load_through_gateway(&cluster)?;
    cluster.command("volume delete idle-0").ok()?;
    for victim in [0, scene::other_leader(&cluster, &load)?.max(1)] {
        let name: String = cluster.engines[victim].config.name.clone();
        await_hibernation(&cluster)?;
        cluster.engines[victim].kill()?;
        await_health(&cluster, IDLE_VOLUMES, &name)?;
        scene::progresses(&load)?;
        wait::until("it is removed", TIMEOUT, || {
            cluster.cairn().args(["cluster", "remove", &name]).ok()
        })?;
        await_health(&cluster, IDLE_VOLUMES, "")?;
        scene::settled(&cluster, &[])?;
    }
    scene::read_back(&cluster, GATEWAY, &mut load.stop_clean()?.ledger)
}

#[test]
fn the_last_report_of_a_node_does_not_undo_its_removal() -> Result<()> {
    let options = ClusterOptions::default().with_engines(8).with_disks(256 << 20);
    cluster::with_fresh(&options, |cluster| {
        (0..3).try_for_each(|number| cluster.create_volume(&format!("idle-{number}"), 16 << 20))?;
        scene::settled(cluster, &[])?;
        // It is no member of the meta group, so the leader that has its report stays.
        let victim: usize = options.engines - 1;
        let name: String = cluster.engines[victim].config.name.clone();
        // An engine reports every second.
        scene::run_for(2);
        cluster.engines[victim].kill()?;
        cluster.cairn().args(["cluster", "remove", &name]).ok()?;
        await_health(cluster, 3, "")
    })
}

#[test]
fn a_node_that_shares_no_group_dials_on_demand_and_follows_a_failover() -> Result<()> {
    let options = ClusterOptions::default().with_engines(9).with_disks(256 << 20);
    let mut cluster: Cluster = Cluster::start(&Binaries::for_tests()?, &options)?;
    cluster.create_volume(VOLUME, BLOCKS * 4096)?;
    scene::settled(&cluster, &[])?;
    let nodes: Value = cluster.typed("node list")?;
    let is_empty = |engine: &Engine| {
        nodes["nodes"]
            .as_array()
            .into_iter()
            .flatten()
            .any(|node| node["name"] == engine.config.name && node["replicas"] == 0)
    };
    let outsider: usize = cluster
        .engines
        .iter()
        .position(is_empty)
        .with_context(|| format!("no node is empty: {nodes}"))?;
    let load: Load = scene::start_load(&cluster, outsider, VOLUME)?;
    let leader: usize = cluster.leader(VOLUME)?;
    cluster.engines[leader].kill()?;
    scene::progresses(&load)?;
    scene::read_back(&cluster, outsider, &mut load.stop_clean()?.ledger)
}
