//! Machines that are gone for good, under load: their replicas are rebuilt on the others automatically.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use cairn_tests::cluster::with_fresh;
use cairn_tests::{Cluster, ClusterOptions, wait};

use crate::scene::{self, GATEWAY, VOLUME};

/// Further volumes, so that there is something to spread.
const OTHERS: [&str; 5] = ["w1", "w2", "w3", "w4", "w5"];
const OTHERS_BYTES: u64 = 8 << 20;

fn options(engines: usize, lost_after_s: Option<u64>) -> ClusterOptions {
    ClusterOptions {
        engines,
        lost_after_s,
        ..scene::options()
    }
}

/// Waits until every volume is healthy, and returns how many replicas each node has.
fn whole(cluster: &Cluster) -> Result<BTreeMap<String, usize>> {
    wait::until("every volume is whole", scene::TIMEOUT, || {
        let mut count: BTreeMap<String, usize> = BTreeMap::new();
        for name in OTHERS.iter().chain([&VOLUME]) {
            let volume = cluster.volume(name)?;
            ensure!(volume["health"] == "healthy", "{name} is {}", volume["health"]);
            let replicas = volume["replicas"].as_array().context("no replicas")?;
            let nodes: BTreeSet<&str> = replicas.iter().filter_map(|replica| replica["node"].as_str()).collect();
            ensure!(nodes.len() == 3, "{name} has replicas on {nodes:?}");
            for node in nodes {
                *count.entry(node.to_owned()).or_default() += 1;
            }
        }
        Ok(count)
    })
}

/// An engine with a replica of the volume, but for the one that the client talks to.
fn holder(cluster: &Cluster) -> Result<usize> {
    let mut others = crate::lost_blocks::holders(cluster)?.into_iter();
    others
        .find(|index| *index != GATEWAY)
        .context("no other engine has a replica")
}

/// Waits until the cluster has no node of this id.
fn await_forgotten(cluster: &Cluster, id: &str) -> Result<()> {
    cluster.await_json("cluster status", scene::TIMEOUT, |status| {
        let nodes = status["nodes"].as_array();
        nodes.is_some_and(|nodes| nodes.iter().all(|node| node["node_id"] != *id))
    })
}

fn node_id(cluster: &Cluster, engine: usize) -> Result<String> {
    let status = cluster.typed("cluster status")?;
    let nodes = status["nodes"].as_array().context("no nodes")?;
    let node = nodes
        .iter()
        .find(|node| node["name"] == *cluster.engines[engine].config.name);
    let id = node.and_then(|node| node["node_id"].as_str());
    Ok(id.context("an unknown node")?.to_owned())
}

#[test]
fn what_a_dead_node_held_is_spread_over_the_others_automatically() -> Result<()> {
    with_fresh(&options(4, Some(3)), |cluster| {
        OTHERS
            .iter()
            .try_for_each(|name| cluster.create_volume(name, OTHERS_BYTES))?;
        cluster.create_volume(VOLUME, scene::BLOCKS * 4096)?;
        let load = scene::start_load(cluster, GATEWAY, VOLUME)?;
        let lost = holder(cluster)?;
        let id = node_id(cluster, lost)?;
        cluster.engines[lost].kill()?;
        scene::progresses(&load)?;
        await_forgotten(cluster, &id)?;
        let count = whole(cluster)?;
        // No single disk could have taken them all: each of the others had some of these volumes already.
        ensure!(
            count.len() == 3 && count.values().all(|replicas| *replicas == 6),
            "{count:?}"
        );
        scene::progresses(&load)?;
        let mut ledger = load.stop_clean()?.ledger;
        scene::read_back(cluster, GATEWAY, &mut ledger)?;
        // It was only switched off: it comes back, drops what is not its own any more, and is used again.
        cluster.engines[lost].start_ready(scene::TIMEOUT)?;
        wait::until("its disk is used again", scene::TIMEOUT, || {
            let disks = cluster.typed("disk list")?;
            let disks = disks["disks"].as_array().context("no disks")?;
            let name = &cluster.engines[lost].config.name;
            let own = disks
                .iter()
                .find(|disk| disk["node"] == **name)
                .context("it has none")?;
            ensure!(own["given_up"].is_null() && own["replicas"] == 0, "{own}");
            Ok(())
        })
    })
}

#[test]
fn a_new_machine_takes_the_name_and_the_replicas_of_one_that_is_gone() -> Result<()> {
    let options = options(3, None);
    with_fresh(&options, |cluster| {
        OTHERS
            .iter()
            .try_for_each(|name| cluster.create_volume(name, OTHERS_BYTES))?;
        let load = scene::load_through_gateway(cluster)?;
        let lost = 1 - scene::other_leader(cluster, &load)?;
        let (name, id) = (cluster.engines[lost].config.name.clone(), node_id(cluster, lost)?);
        let remove = || cluster.cairn().args(["cluster", "remove", &name]).run();
        let refused = remove()?;
        refused.failed_with("stop its engine first")?;
        cluster.engines[lost].kill()?;
        let removed = cluster.cairn().args(["cluster", "remove", &name]).ok()?;
        // There is no place for them yet.
        let waiting = removed.text().matches("has to move, since it is lost").count();
        ensure!(
            waiting == 7 && !removed.text().contains("are rebuilt"),
            "{}",
            removed.text()
        );
        scene::progresses(&load)?;
        ensure!(cluster.volume(VOLUME)?["health"] == "degraded", "it lacks a replica");
        cluster.add_engine_called(&options, Some(&name))?;
        let count = whole(cluster)?;
        ensure!(count.values().all(|replicas| *replicas == 6), "{count:?}");
        await_forgotten(cluster, &id)?;
        scene::read_back(cluster, GATEWAY, &mut load.stop_clean()?.ledger)
    })
}
