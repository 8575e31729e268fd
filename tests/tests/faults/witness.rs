//! Volumes with two replicas and a witness, on real engines and under a verified load.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use cairn_tests::cluster::{with, with_fresh};
use cairn_tests::command::Ran;
use cairn_tests::ledger::Ledger;
use cairn_tests::load::Load;
use cairn_tests::nbd::Client;
use cairn_tests::{Binaries, Cluster, ClusterOptions, wait};
use serde_json::Value;

use crate::scene::{self, BLOCKS, TIMEOUT, VOLUME};

/// The engine whose disk is in the witnesses' pool. The clients use it too, so that either data replica can be stopped.
const WITNESS: usize = 2;

fn options() -> ClusterOptions {
    ClusterOptions {
        disk_bytes: 1 << 30,
        pools: vec!["default", "default", "witness"],
        ..ClusterOptions::default()
    }
}

fn start_load(cluster: &Cluster) -> Result<Load> {
    cluster.ok(&format!("volume create {VOLUME} --size {} --replicas 2", BLOCKS * 4096))?;
    scene::healthy(cluster)?;
    scene::start_load(cluster, WITNESS, VOLUME)
}

fn members(volume: &Value, is_witness: bool) -> Vec<&Value> {
    let all = volume["replicas"].as_array().into_iter().flatten();
    all.filter(|own| (own["witness"] == true) == is_witness).collect()
}

fn await_witness(cluster: &Cluster, what: &str, holds: fn(u64) -> bool) -> Result<()> {
    wait::until(what, TIMEOUT, || {
        let volume: Value = cluster.volume(VOLUME)?;
        let witness: &Value = members(&volume, true).pop().context("it has no witness")?;
        ensure!(witness["allocated_bytes"].as_u64().is_some_and(holds), "{volume}");
        Ok(())
    })
}

/// Waits until the status and the metrics of the second engine agree on whether one copy is left.
fn await_one_copy(cluster: &Cluster, expected: bool) -> Result<()> {
    wait::until(&format!("OneCopy is {expected}"), TIMEOUT, || {
        let status: String = cluster.command_to(&[1], "status").run()?.text();
        let metric: Option<f64> = cluster.engines[1].metrics()?.sum("cairn_volume_one_copy");
        let told: [bool; 2] = [status.contains("critical OneCopy"), metric == Some(1.0)];
        ensure!(
            status.contains("1 volume") && told == [expected; 2],
            "{metric:?}: {status}"
        );
        Ok(())
    })
}

#[test]
fn the_witness_hands_over_the_writes_that_a_replica_missed_when_the_other_is_lost() -> Result<()> {
    with_fresh(&options(), |cluster| {
        let load: Load = start_load(cluster)?;
        let leader: usize = cluster.leader(VOLUME)?;
        let follower: usize = 1 - leader;
        cluster.engines[follower].kill()?;
        scene::progresses(&load)?;
        await_witness(cluster, "the witness stores what the replica lacks", |bytes| bytes > 0)?;
        // From here on, only the witness has the last writes.
        cluster.engines[leader].kill()?;
        cluster.engines[follower].start()?;
        scene::progresses(&load)?;
        let mut ledger: Ledger = load.stop_clean()?.ledger;
        scene::read_back(cluster, follower, &mut ledger)?;

        cluster.engines[leader].start()?;
        scene::healthy(cluster)?;
        await_witness(cluster, "the witness is empty", |bytes| bytes == 0)?;
        cluster.engines[WITNESS].kill()?;
        scene::read_back(cluster, leader, &mut ledger)
    })
}

#[test]
fn a_volume_in_use_changes_between_one_two_and_three_replicas_on_three_nodes() -> Result<()> {
    with_fresh(&scene::options(), |cluster| {
        let load: Load = start_load(cluster)?;
        for count in [3, 2, 1, 2] {
            let text: String = count.to_string();
            let volume: Value = cluster.json(&["volume", "replicas", VOLUME, "--count", &text, "--timeout", "60s"])?;
            let shape: [usize; 2] = [false, true].map(|is_witness| members(&volume, is_witness).len());
            ensure!(shape == [count, usize::from(count == 2)], "{volume}");
            scene::healthy(cluster)?;
            scene::progresses(&load)?;
        }
        let mut ledger: Ledger = load.stop_clean()?.ledger;
        let leader: usize = cluster.leader(VOLUME)?;
        cluster.engines[leader].kill()?;
        scene::read_back(cluster, (leader + 1) % 3, &mut ledger)
    })
}

#[test]
fn a_lost_data_replica_leaves_one_copy_until_it_is_rebuilt_on_a_new_node() -> Result<()> {
    with_fresh(&options(), |cluster| {
        let load: Load = start_load(cluster)?;
        cluster.engines[0].kill()?;
        scene::progresses(&load)?;
        await_one_copy(cluster, false)?;
        let remove = || cluster.command_to(&[1], "cluster remove a").ok();
        let said: String = wait::until("the node is removed", TIMEOUT, remove)?.stdout;
        let is_honest: bool = said.contains("Not rebuilt yet") && said.contains("the replica of volume 'v' on a");
        ensure!(is_honest && !said.contains("rebuilt on other nodes"), "{said}");
        await_one_copy(cluster, true)?;
        let new: usize = cluster.add_engine(&options())?;
        scene::healthy(cluster)?;
        await_one_copy(cluster, false)?;
        scene::settled(cluster, &[1, WITNESS, new])?;
        let mut ledger: Ledger = load.stop_clean()?.ledger;
        await_witness(cluster, "the witness is empty", |bytes| bytes == 0)?;
        cluster.engines[1].kill()?;
        scene::read_back(cluster, new, &mut ledger)
    })
}

#[test]
fn a_lost_replica_is_rebuilt_on_the_node_of_the_witness_which_returns_on_a_new_node() -> Result<()> {
    let options = ClusterOptions {
        pools: vec!["default"; 3],
        ..options()
    };
    with_fresh(&options, |cluster| {
        cluster.ok(&format!("volume create {VOLUME} --size {} --replicas 2", BLOCKS * 4096))?;
        scene::healthy(cluster)?;
        let volume: Value = cluster.volume(VOLUME)?;
        let engine_of = |member: &Value| {
            let mut engines = cluster.engines.iter();
            engines
                .position(|own| member["node"] == own.config.name.as_str())
                .context("no such engine")
        };
        let (lost, witness) = (
            engine_of(members(&volume, false)[0])?,
            engine_of(members(&volume, true)[0])?,
        );
        let kept: usize = 3 - lost - witness;
        let load: Load = scene::start_load(cluster, witness, VOLUME)?;
        cluster.engines[lost].kill()?;
        scene::progresses(&load)?;
        let remove: String = format!("cluster remove {}", cluster.engines[lost].config.name);
        let said: String = wait::until(&remove, TIMEOUT, || cluster.command_to(&[kept], &remove).ok())?.stdout;
        ensure!(!said.contains("the replica of volume 'v'"), "{said}");
        wait::until("both nodes have a replica", TIMEOUT, || {
            let volume: Value = cluster.volume(VOLUME)?;
            let status: String = cluster.command_to(&[kept], "status").run()?.text();
            let shape: [usize; 2] = [false, true].map(|is_witness| members(&volume, is_witness).len());
            ensure!(
                shape == [2, 0] && status.contains("has no witness"),
                "{volume} {status}"
            );
            ensure!(!status.contains("OneCopy"), "{status}");
            Ok(())
        })?;
        scene::progresses(&load)?;

        let new: usize = cluster.add_engine(&options)?;
        scene::healthy(cluster)?;
        scene::settled(cluster, &[kept, witness, new])?;
        let mut ledger: Ledger = load.stop_clean()?.ledger;
        cluster.engines[kept].kill()?;
        scene::read_back(cluster, witness, &mut ledger)
    })
}

#[test]
fn the_only_reachable_replica_moves_and_the_lost_one_is_rebuilt() -> Result<()> {
    with_fresh(&options(), |cluster| {
        let mut ledger: Ledger = start_load(cluster)?.stop_clean()?.ledger;
        let new: [usize; 2] = [cluster.add_engine(&options())?, cluster.add_engine(&options())?];
        cluster.engines[0].kill()?;
        let run = |line: &str| wait::until(line, TIMEOUT, || cluster.command_to(&[1], line).ok());
        run("volume move v --from b --to d --no-wait")?;
        run("cluster remove a")?;
        scene::settled(cluster, &[1, WITNESS, new[0], new[1]])?;
        scene::healthy(cluster)?;
        scene::read_back(cluster, new[0], &mut ledger)
    })
}

#[test]
fn a_cancelled_third_replica_leaves_two_and_their_witness() -> Result<()> {
    with_fresh(&options(), |cluster| {
        start_load(cluster)?.stop_clean()?;
        let new: usize = cluster.add_engine(&options())?;
        for line in [
            "cluster rebuilds --pause",
            "volume replicas v --count 3 --no-wait",
            "volume move v --cancel",
            "cluster rebuilds --resume",
        ] {
            cluster.ok(line)?;
        }
        scene::settled(cluster, &[0, 1, WITNESS, new])?;
        scene::healthy(cluster)?;
        let volume: Value = cluster.volume(VOLUME)?;
        let explained: String = cluster.cairn().args(["volume", "explain", VOLUME]).ok()?.stdout;
        ensure!(
            members(&volume, false).len() == 2 && !explained.contains("of 3 replicas"),
            "{volume} {explained}"
        );
        Ok(())
    })
}

#[test]
fn a_replica_without_space_for_the_writes_on_the_witness_gets_them_once_there_is() -> Result<()> {
    const MIB: u8 = 130;
    let mut cluster: Cluster = Cluster::prepare(&Binaries::for_tests()?, &options())?;
    for (index, mib) in [512, 256, 512].into_iter().enumerate() {
        cluster.format(index, mib << 20)?;
    }
    cluster.found_formatted()?;
    with(cluster, |cluster| {
        let fill = |cluster: &Cluster, name: &str| -> Result<()> {
            let mut client: Client = Client::connect(&cluster.engines[0].nbd_tcp(), name)?;
            (0..MIB).try_for_each(|mib| client.write(u64::from(mib) << 20, &vec![mib + 1; 1 << 20]))?;
            client.disconnect()
        };
        for name in ["other", VOLUME] {
            cluster.ok(&format!("volume create {name} --size {MIB}MiB --replicas 2"))?;
        }
        fill(cluster, "other")?;
        scene::healthy(cluster)?;
        cluster.engines[1].kill()?;
        fill(cluster, VOLUME)?;
        cluster.engines[0].kill()?;
        cluster.engines[1].start()?;

        wait::until("a salvage is offered, with its cost", TIMEOUT, || {
            let ran: Ran = cluster.cairn_to(&[1]).args(["volume", "salvage", VOLUME]).run()?;
            let is_warned: bool = ran.text().contains("The witness has later writes");
            ensure!(is_warned && ran.code != Some(0), "{}", ran.text());
            Ok(())
        })?;
        let delete: [&str; 6] = ["volume", "delete", "other", "--now", "--force", "--no-wait"];
        wait::until("space is freed", TIMEOUT, || cluster.cairn_to(&[1]).args(delete).ok())?;
        wait::until("every write is served", TIMEOUT, || {
            let mut client: Client = Client::connect(&cluster.engines[1].nbd_tcp(), VOLUME)?;
            for mib in 0..MIB {
                let read: Vec<u8> = client.read(u64::from(mib) << 20, 1 << 20)?;
                assert!(read == vec![mib + 1; 1 << 20], "MiB {mib} is wrong");
            }
            Ok(())
        })
    })
}

#[test]
fn a_witness_is_not_exported() -> Result<()> {
    with_fresh(&options(), |cluster| {
        start_load(cluster)?.stop_clean()?;
        cluster.engines[WITNESS].terminate(TIMEOUT)?;
        let (engine, image): (_, PathBuf) = (&cluster.engines[WITNESS], cluster.dir().join("v.img"));
        let export = cluster.command("disk export --config");
        let export = export.args([engine.config_path(), &engine.config.disks[0]]);
        let refusal: String = format!("{:#}", export.arg(VOLUME).arg(&image).ok().err().context("it was")?);
        ensure!(
            refusal.contains("has only its witness") && refusal.contains("export it from a:"),
            "{refusal}"
        );
        ensure!(!image.exists(), "an image was written");
        Ok(())
    })
}
