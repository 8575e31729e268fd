//! Drains, retirement, moves and the balance under a checked load, by the commands that people type.

use anyhow::{Context, Result, ensure};
use cairn_tests::cluster::with_fresh;
use cairn_tests::load::{Load, Plan};
use cairn_tests::nbd::Client;
use cairn_tests::{Cluster, ClusterOptions, stalls, wait};
use serde_json::Value;

use crate::scene::{self, GATEWAY, TIMEOUT, VOLUME};

pub(crate) fn cairn(cluster: &Cluster, line: &str) -> Result<Value> {
    let command = || cluster.command_to(&[GATEWAY], line);
    stalls::ok(|| command().args(["-o", "json", "--timeout", "3m"]).timeout(4 * TIMEOUT))?.json()
}

pub(crate) fn refused(cluster: &Cluster, line: &str, words: &str) -> Result<()> {
    stalls::refused(words, || cluster.command_to(&[GATEWAY], line)).map(drop)
}

/// Waits until a command's answer is as expected.
pub(crate) fn until(cluster: &Cluster, line: &str, holds: impl Fn(&Value) -> bool) -> Result<()> {
    wait::until(line, 2 * TIMEOUT, || {
        let answer: Value = cairn(cluster, line)?;
        ensure!(holds(&answer), "{answer}");
        Ok(())
    })
}

/// The names of a volume's nodes, which are letters.
pub(crate) fn nodes(volume: &Value) -> String {
    let replicas = volume["replicas"].as_array().into_iter().flatten();
    let mut names: Vec<&str> = replicas.filter_map(|replica| replica["node"].as_str()).collect();
    names.sort_unstable();
    names.concat()
}

fn load(cluster: &Cluster, volume: &str) -> Result<Load> {
    let plan = Plan {
        depth: 2,
        ..scene::plan()
    };
    scene::run_load(cluster, GATEWAY, volume, 2048, plan)
}

fn verify(cluster: &Cluster, load: Load) -> Result<()> {
    scene::progresses(&load)?;
    scene::read_back(cluster, GATEWAY, &mut load.stop_clean()?.ledger)
}

#[test]
fn one_node_is_drained_at_a_time_and_an_only_replica_moves_away_and_back() -> Result<()> {
    with_fresh(&scene::options(), |cluster| {
        cairn(cluster, "volume create v --size 8MiB --replicas 1 --near a")?;
        cairn(cluster, "volume create three --size 8MiB --near a")?;
        let (single, triple) = (load(cluster, VOLUME)?, load(cluster, "three")?);
        until(cluster, "what-if --without a", |told| {
            told["stopped"][0]["volume"] == VOLUME
        })?;
        cairn(cluster, "node drain a")?;
        ensure!(nodes(&cluster.volume(VOLUME)?) != "a");
        until(cluster, "volume show three", |volume| {
            volume["leader"] == "b" || volume["leader"] == "c"
        })?;
        until(cluster, "node drain b --no-wait", |drain| {
            drain["granted"] == false && drain["reason"].to_string().contains("a is drained")
        })?;
        cluster.engines[0].kill()?;
        scene::progresses(&single)?;
        scene::progresses(&triple)?;
        until(cluster, "node list", |health| health["nodes"][0]["silent_ms"] != 0)?;
        cairn(cluster, "node return a")?;
        until(cluster, "node drain b --no-wait", |drain| {
            drain["reason"].to_string().contains("a does not answer")
        })?;
        cluster.engines[0].start()?;
        cairn(cluster, "node drain b")?;
        until(cluster, "volume show v", |volume| nodes(volume) == "a")?;
        refused(cluster, "node drain x", "there is no node 'x'")?;
        refused(cluster, "node drain a --for 2d", "retire a node")?;
        triple.stop_clean()?;
        verify(cluster, single)
    })
}

#[test]
fn an_outage_moves_nothing_and_five_nodes_become_three_by_a_loss_and_a_retirement() -> Result<()> {
    let options = ClusterOptions {
        engines: 5,
        lost_after_s: Some(8),
        zones: vec!["x", "y", "z", "w", "w"],
        ..scene::options()
    };
    with_fresh(&options, |cluster| {
        cairn(cluster, "volume create v --size 8MiB --near d --spread strict")?;
        cairn(cluster, "volume create other --size 8MiB --near e")?;
        let load: Load = load(cluster, VOLUME)?;
        until(cluster, "what-if --without zone=w", |told| {
            told["stopped"][0].is_null() && told["without"][1] == "e"
        })?;
        refused(cluster, "what-if --without zone=q", "there are w, x, y, z")?;
        cluster.engines[3].pause()?;
        cluster.engines[4].kill()?;
        until(cluster, "node list", |health| {
            health["nodes"][4]["silent_ms"].as_u64() > Some(16_000)
        })?;
        until(cluster, "volume explain v", |told| {
            told["plan"]
                .to_string()
                .contains("all nodes of zone 'w' are unreachable")
        })?;
        cluster.engines[3].resume()?;
        until(cluster, "node list", |health| health["nodes"][4].is_null())?;
        ensure!(cairn(cluster, "node drain d --retire")?["replicas"] == 0);
        cluster.engines[3].kill()?;
        until(cluster, "node list", |health| health["nodes"][3].is_null())?;
        for line in ["volume show v", "volume show other"] {
            until(cluster, line, |volume| {
                nodes(volume) == "abc" && volume["health"] == "healthy"
            })?;
        }
        // The meta group has shrunk with the cluster, and bears a loss again.
        cairn(cluster, "node drain a")?;
        verify(cluster, load)
    })
}

#[test]
fn a_volume_moves_between_pools_and_nodes_with_its_snapshot() -> Result<()> {
    let options = ClusterOptions {
        pools: vec!["cold"],
        ..scene::options()
    };
    with_fresh(&options, |cluster| {
        cairn(cluster, "volume create v --size 8MiB --replicas 1 --near c")?;
        let load: Load = load(cluster, VOLUME)?;
        cairn(cluster, "snapshot create v --name s")?;
        let snapshot = || {
            let copy = cluster.dir().join("snapshot.raw");
            cairn_tests::Tool::new("nbdcopy")
                .arg(cluster.engines[GATEWAY].uri("v@s"))
                .arg(&copy)
                .ok()?;
            std::fs::read(copy).context("the copy")
        };
        let before: Vec<u8> = snapshot()?;
        refused(cluster, "volume move v --pool warm", "the pools are: cold, default")?;
        refused(cluster, "volume move v --from a", "its replicas are on c")?;
        for (line, expected) in [
            ("--from c --to b", "b"),
            ("--from c --to b", "b"),
            ("--pool cold", "a"),
            ("--pool cold", "a"),
            ("--cancel", "a"),
        ] {
            let volume: Value = cairn(cluster, &format!("volume move v {line}"))?;
            ensure!(nodes(&volume) == expected, "{line}: {volume}");
        }
        ensure!(snapshot()? == before && before.iter().any(|byte| *byte != 0));
        verify(cluster, load)
    })
}

#[test]
fn a_cluster_of_one_node_grows_and_a_new_zone_gets_a_replica_of_everything() -> Result<()> {
    let options = ClusterOptions {
        engines: 1,
        balance_after_s: Some(2),
        zones: vec!["x", "x", "y", "z"],
        ..scene::options()
    };
    with_fresh(&options, |cluster| {
        cluster.add_engine(&options)?;
        cluster.add_engine(&options)?;
        refused(
            cluster,
            "volume create v --size 8MiB --spread strict",
            "needs healthy nodes in three zones",
        )?;
        cairn(cluster, "volume create v --size 8MiB")?;
        let load: Load = load(cluster, VOLUME)?;
        until(cluster, "what-if --without a", |told| told["stopped"][0].is_null())?;
        cluster.add_engine(&options)?;
        until(cluster, "node list", |health| {
            health["at_rest"] == true && health["nodes"][3]["replicas"] == 2
        })?;
        cluster.engines[0].kill()?;
        cluster.engines[1].kill()?;
        until(cluster, "volume explain v", |told| {
            told["writes"].to_string().contains("no further replica may fail")
        })?;
        verify(cluster, load)
    })
}

#[test]
fn a_paused_move_outlasts_restarts_and_ends_once_it_is_resumed() -> Result<()> {
    with_fresh(&ClusterOptions::default(), |cluster| {
        cairn(cluster, "volume create one --size 8MiB --replicas 1 --near a")?;
        let mut client: Client = Client::connect(&cluster.engines[0].nbd_unix(), "one")?;
        client.write(0, &vec![7; 6 << 20]).and_then(|()| client.disconnect())?;
        refused(cluster, "cluster rebuilds --rate 50kB/s", "at least 1 MiB")?;
        cairn(cluster, "cluster rebuilds --pause --rate 2MiB")?;
        cluster.restart_all()?;
        until(cluster, "cluster status", |status| {
            status["problems"][0]["id"] == "RebuildsPaused" && status["volumes"][0]["health"] == "healthy"
        })?;
        scene::in_step(cluster, &[0, 1, 2])?;
        cairn(cluster, "volume move one --from a --to b --no-wait")?;
        until(cluster, "cluster rebuilds", |told| told["running"][0]["node"] == "b")?;
        std::thread::sleep(std::time::Duration::from_secs(2));
        ensure!(nodes(&cluster.volume("one")?) == "a", "it has moved during the pause");
        ensure!(cairn(cluster, "cluster rebuilds --resume")?["bytes_per_s_max"] == 2 << 20);
        until(cluster, "volume show one", |volume| nodes(volume) == "b")
    })
}
