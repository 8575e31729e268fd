//! Blocks that are corrupt on the last replica: users see them until they are gone, and former replicas that return supply them.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use cairn_tests::cluster::with_fresh;
use cairn_tests::command::Ran;
use cairn_tests::nbd::Client;
use cairn_tests::{Cluster, ClusterOptions, rot, wait};
use serde_json::{Value, json};

use crate::scene::{self, TIMEOUT, VOLUME};

/// Where the block that rots is in its volume.
pub(crate) const OFFSET: u64 = 1 << 20;

pub(crate) fn options() -> ClusterOptions {
    ClusterOptions::default().with_disks(128 << 20)
}

fn disk(cluster: &Cluster, engine: usize) -> PathBuf {
    cluster.engines[engine].config.disks[0].clone()
}

pub(crate) fn client(cluster: &Cluster, engine: usize) -> Result<Client> {
    Client::connect(&cluster.engines[engine].nbd_tcp(), VOLUME)
}

/// The engines with a replica of the volume.
pub(crate) fn holders(cluster: &Cluster) -> Result<Vec<usize>> {
    let volume: Value = cluster.volume(VOLUME)?;
    let has_replica = |engine: &usize| {
        let mut replicas = volume["replicas"].as_array().into_iter().flatten();
        replicas.any(|replica| replica["node"] == cluster.engines[*engine].config.name)
    };
    Ok((0..cluster.engines.len()).filter(has_replica).collect())
}

/// Writes the block, and waits until these engines have it.
fn write_block(cluster: &Cluster, engines: &[usize]) -> Result<()> {
    let mut writer: Client = client(cluster, engines[0])?;
    writer.write(OFFSET, &rot::marked(1))?;
    writer.disconnect()?;
    for engine in engines {
        rot::places(&disk(cluster, *engine), &rot::marked(1))?;
    }
    cluster.await_volume(VOLUME, TIMEOUT, scene::has_no_lag)
}

/// Waits until the volume lists these ranges, and the status agrees.
pub(crate) fn lists(cluster: &Cluster, ranges: &Value) -> Result<()> {
    wait::until(&format!("the lost ranges are {ranges}"), TIMEOUT, || {
        let volume: Value = cluster.volume(VOLUME)?;
        ensure!(
            volume["leader"].is_string() && volume["lost"]["ranges"] == *ranges,
            "{volume}"
        );
        let status: String = cluster.run(&["status"])?.text();
        let names = status.lines().filter_map(|line| line.split_once(" lost blocks: "));
        let is_told: bool = names
            .flat_map(|(_, names)| names.split(", "))
            .any(|name| name == VOLUME);
        ensure!(
            is_told != ranges.is_null() && is_told == status.contains("BlocksLost"),
            "{status}"
        );
        Ok(())
    })
}

pub(crate) fn range(in_volume: bool, snapshots: &[&str]) -> Value {
    json!([{"offset_bytes": OFFSET, "length_bytes": 4096, "in_volume": in_volume, "snapshots": snapshots}])
}

pub(crate) fn is_intact(cluster: &Cluster, engine: usize) -> Result<()> {
    wait::until_true("the block can be read", TIMEOUT, || {
        Ok(client(cluster, engine)?.read(OFFSET, 4096)? == rot::marked(1))
    })
}

#[test]
fn a_loss_is_shown_across_scrubs_and_restarts_until_nothing_has_the_block() -> Result<()> {
    with_fresh(&options(), |cluster| {
        cluster.ok("volume create v --size 4MiB --replicas 1 --near a")?;
        write_block(cluster, &[0])?;
        let disk: PathBuf = disk(cluster, 0);
        shows_loss_until_it_is_gone(cluster, || rot::corrupt(&disk, &rot::marked(1)))
    })
}

/// The volume's only replica is on the first engine, where `lose` takes the block at [`OFFSET`].
pub(crate) fn shows_loss_until_it_is_gone(cluster: &mut Cluster, lose: impl FnOnce() -> Result<()>) -> Result<()> {
    cluster.ok("snapshot create v --name s")?;
    lose()?;
    let id: String = cluster.disk_id(0)?;
    let scrub: [&str; 6] = ["disk", "scrub", &id, "--rate", "1GiB", "--wait"];
    for line in [&scrub[..], &scrub, &scrub[..2]] {
        let ran: Ran = cluster.run(line)?;
        let is_named: bool = ran.stderr.contains("has lost 4 KiB, of volume 'v'");
        ensure!(ran.code == Some(1) && is_named, "{}", ran.text());
    }
    cluster.engines[0].terminate(TIMEOUT)?;
    cluster.start_ready()?;
    lists(cluster, &range(true, &["s"]))?;
    scene::healthy(cluster)?;
    ensure!(cluster.volume(VOLUME)?["health"] == "corrupt");
    let without_pass: Ran = cluster.run(&scrub[..2])?;
    ensure!(without_pass.code == Some(1), "{}", without_pass.text());
    let shown: String = cluster.ok("volume show v")?.stdout;
    ensure!(shown.contains("1048576   4 KiB  the volume, @s"), "{shown}");
    ensure!(cluster.engines[0].metric("cairn_volume_lost_bytes")? == 4096.0);
    client(cluster, 0)?.write(OFFSET, &[1; 4096])?;
    lists(cluster, &range(false, &["s"]))?;
    cluster.ok("snapshot delete v s --now")?;
    lists(cluster, &Value::Null)?;
    cluster.ok("disk scrub").map(drop)
}

#[test]
fn fenced_replicas_stay_until_they_have_supplied_what_nobody_knew_to_be_corrupt() -> Result<()> {
    with_fresh(&options(), |cluster| {
        cluster.create_volume(VOLUME, 4 << 20)?;
        write_block(cluster, &[2, 0, 1])?;
        scene::in_step(cluster, &[0, 1, 2])?;
        (0..2).try_for_each(|engine| cluster.engines[engine].kill())?;
        // The first node to return has no intact copy either.
        for engine in [0, 2] {
            rot::corrupt(&disk(cluster, engine), &rot::marked(1))?;
        }
        cluster.ok("cluster salvage --yes")?;
        cluster.ok("volume salvage v --yes")?;
        cluster.engines[0].start()?;
        cluster.engines[0].await_log("a former replica is kept", TIMEOUT)?;
        cluster.start_engines()?;
        scene::healthy(cluster)?;
        is_intact(cluster, 2)?;
        lists(cluster, &Value::Null)?;
        cluster.engines[2].kill()?;
        is_intact(cluster, 0)
    })
}

#[test]
fn a_replica_that_was_replaced_while_it_was_away_supplies_a_lost_block() -> Result<()> {
    with_fresh(&options().with_engines(4), |cluster| {
        cluster.create_volume(VOLUME, 4 << 20)?;
        let holders: Vec<usize> = holders(cluster)?;
        write_block(cluster, &holders)?;
        let away: usize = holders[2];
        cluster.engines[away].kill()?;
        for engine in &holders[..2] {
            rot::corrupt(&disk(cluster, *engine), &rot::marked(1))?;
        }
        cluster.ok(&format!("cluster remove {}", cluster.engines[away].config.name))?;
        scene::healthy(cluster)?;
        ensure!(client(cluster, holders[0])?.read(OFFSET, 4096).is_err());
        lists(cluster, &range(true, &[]))?;
        cluster.start_engines()?;
        // Before anybody reads it again.
        lists(cluster, &Value::Null)?;
        is_intact(cluster, holders[0])
    })
}
