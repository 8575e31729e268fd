//! A salvage loses blocks that a running restore, or a round of a copy, has already written.

use std::process::Child;

use anyhow::{Context, Result, ensure};
use cairn_tests::cluster::{alone, with_fresh};
use cairn_tests::command::Ran;
use cairn_tests::nbd::Client;
use cairn_tests::{Cluster, ClusterOptions, Tool, wait};
use cairn_tests::{MIB, s3};
use serde_json::Value;

use crate::gate::{add_bucket, succeeds};
use crate::sites::{Site, TIMEOUT, with_sites};
use crate::user::{add_vault, await_volume, json, noisy, read, typed};

#[test]
fn a_restore_starts_over_after_a_salvage() -> Result<()> {
    with_fresh(&ClusterOptions::default(), |cluster| {
        let data: Vec<u8> = noisy(cluster, "data", 12 * MIB)?;
        let (_server, gate) = add_bucket(cluster, "s3", "bucket")?;
        json(cluster, "create data --to s3")?;
        json(cluster, "restore s3/data new --no-wait")?;
        await_volume(cluster, "new", |volume| volume["health"] == "healthy")?;
        cluster.engines[0].kill()?;

        let restore: Tool =
            s3::as_user(cluster.cairn(), cluster.dir()).args("--timeout 10m backup restore s3/data new".split(' '));
        let is_late = |request: &str| request.contains("/packs/") && range_start(request) > Some(6 * MIB);
        let worker: Child = gate.stop_at(restore, is_late, 0)?.context("nothing was fetched")?;
        await_volume(cluster, "new", |volume| volume["allocated_bytes"].as_u64() >= Some(MIB))?;
        salvage_from_first(cluster, &["new"])?;
        gate.release(false);
        succeeds(worker)?;
        ensure!(read(cluster, "new")? == data, "the volume differs from its backup");
        Ok(())
    })
}

#[test]
fn a_round_that_a_salvage_interrupts_is_applied_again() -> Result<()> {
    with_sites(&ClusterOptions::default(), |[east, west], _| {
        east.round().and_then(|_| west.round())?;
        for name in ["data", "wal"] {
            await_volume(west.cluster, name, |volume| volume["health"] == "healthy")?;
        }
        west.cluster.engines[0].kill()?;
        let last: u64 = east.load(20)?.stop();
        east.round()?;
        // The first volume is written by then.
        let is_pack = |request: &str| request.starts_with("GET /bucket/packs/");
        let worker: Option<Child> = west.gate.stop_at(west.copy("run s3/shop --once"), is_pack, 1)?;
        salvage_from_first(west.cluster, &["data", "wal"])?;
        west.gate.release(false);
        worker.context("it has downloaded only one pack")?.wait_with_output()?;
        west.round()?;
        west.copy("promote s3/shop --force --yes").ok()?;
        ensure!(west.last()? == last, "the standby lacks a part of its round");
        Ok(())
    })
}

#[test]
fn a_primary_that_was_salvaged_while_open_is_never_taken_for_a_standby() -> Result<()> {
    with_sites(&ClusterOptions::default(), |[east, _], _| {
        east.round()?;
        for name in ["data", "wal"] {
            await_volume(east.cluster, name, |volume| volume["health"] == "healthy")?;
        }
        east.cluster.engines[0].kill()?;
        salvage_from_first(east.cluster, &["data"])?;
        let label = |cluster: &Cluster, number: usize| typed(cluster, &format!("volume set wal --label key{number}=x"));
        ensure!((0..=16).any(|number| label(east.cluster, number).is_err()));
        typed(east.cluster, "volume salvage wal --yes")?;
        east.copy("demote s3/shop --force").ok()?;
        release_keeps_its_writes(&east)
    })
}

#[test]
fn a_primary_that_was_salvaged_after_its_lease_had_expired_is_never_taken_for_a_standby() -> Result<()> {
    with_sites(&ClusterOptions::default(), |[east, _], _| {
        east.ok("set s3/shop --fence-after 30s")?;
        east.round()?;
        for name in ["data", "wal"] {
            await_volume(east.cluster, name, |volume| volume["health"] == "healthy")?;
        }
        await_fences(east.cluster)?;
        east.cluster.engines[0].kill()?;
        salvage_from_first(east.cluster, &["data", "wal"])?;
        release_keeps_its_writes(&east)
    })
}

#[test]
fn a_release_asks_before_it_takes_a_salvaged_former_primary_back() -> Result<()> {
    with_sites(&ClusterOptions::default(), |[east, west], _| {
        east.round().and_then(|_| west.round())?;
        west.copy("promote s3/shop --force --yes").ok()?;
        // It fences the volumes, and has no round to follow yet.
        east.copy("run s3/shop --once").run()?;
        await_fences(east.cluster)?;
        east.cluster.engines[0].kill()?;
        salvage_from_first(east.cluster, &["data", "wal"])?;
        let asked: Ran = east.copy("release data wal").run()?;
        asked.refused_with("Volume data goes back to the round of")?;
        await_fences(east.cluster)?;
        let released: Ran = east.copy("release data wal --yes").ok()?;
        ensure!(released.stderr.contains("data@diverged-"), "{}", released.text());
        Ok(())
    })
}

#[test]
fn a_restore_keeps_its_hold_until_its_last_replica_has_caught_up() -> Result<()> {
    with_fresh(&ClusterOptions::default(), |cluster| {
        add_vault(cluster)?;
        noisy(cluster, "data", MIB)?;
        json(cluster, "create data --to vault")?;
        json(cluster, "restore vault/data new --no-wait")?;
        await_volume(cluster, "new", |volume| volume["health"] == "healthy")?;
        cluster.engines[2].kill()?;
        json(cluster, "restore vault/data new")?;
        let holds = |cluster: &Cluster| {
            let collected: Value = json(cluster, "collect vault")?;
            Ok::<usize, anyhow::Error>(collected["holds"].as_array().context("no holds are listed")?.len())
        };
        ensure!(holds(cluster)? == 1);
        cluster.start_engines()?;
        wait::until_true("the hold is released", TIMEOUT, || Ok(holds(cluster)? == 0))
    })
}

#[test]
fn an_unfinished_restore_keeps_its_writes_and_its_hold_in_the_bin() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        add_vault(cluster)?;
        let mut data: Vec<u8> = noisy(cluster, "data", MIB)?;
        json(cluster, "create data --to vault")?;
        json(cluster, "restore vault/data new --no-wait")?;
        let mut client = Client::connect(&cluster.engines[0].nbd_unix(), "new")?;
        client.write(0, &[7; 4096])?;
        client.disconnect()?;
        data[..4096].fill(7);
        typed(cluster, "volume delete new --force")?;
        let collected: Value = json(cluster, "collect vault")?;
        ensure!(collected["holds"].as_array().map(Vec::len) == Some(1), "{collected}");
        typed(cluster, "volume undelete new")?;
        json(cluster, "restore vault/data new")?;
        ensure!(read(cluster, "new")? == data);
        Ok(())
    })
}

fn release_keeps_its_writes(primary: &Site<'_>) -> Result<()> {
    let released: Value = primary.copy("release data wal --yes").ok()?.json()?;
    ensure!(
        released["reset_to_unix_s"].is_null(),
        "it went back to a round: {released}"
    );
    Ok(())
}

fn await_fences(cluster: &Cluster) -> Result<()> {
    ["data", "wal"].into_iter().try_for_each(|name| {
        cluster.await_volume(name, TIMEOUT * 2, |volume| {
            let mut replicas = volume["replicas"].as_array().into_iter().flatten();
            volume["attached_to"].is_string() && replicas.all(|own| own["lag"] == 0)
        })
    })
}

/// The first engine, which was down, is all that is left.
fn salvage_from_first(cluster: &mut Cluster, volumes: &[&str]) -> Result<()> {
    cluster.engines[1].kill()?;
    cluster.engines[2].kill()?;
    cluster.engines[0].start()?;
    wait::until("the cluster is salvaged", TIMEOUT, || {
        typed(cluster, "cluster salvage --yes")
    })?;
    for name in volumes {
        wait::until("the volume is salvaged", TIMEOUT, || {
            typed(cluster, &format!("volume salvage {name} --yes"))
        })?;
    }
    Ok(())
}

fn range_start(request: &str) -> Option<u64> {
    request.split_once("bytes=")?.1.split_once('-')?.0.parse().ok()
}
