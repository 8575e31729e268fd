//! A disk that still serves shows that it will not for long. It is reported and evacuated.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Output};

use anyhow::{Context, Result, ensure};
use cairn_tests::cluster::with_fresh;
use cairn_tests::nbd::Client;
use cairn_tests::{Cluster, ClusterOptions, rot, wait};
use serde_json::{Value, json};

use crate::scene::{self, TIMEOUT, VOLUME};

const BLOCK: usize = 4096;
const BLOCKS: usize = 128;

fn options() -> ClusterOptions {
    scene::options().with_disks(128 << 20)
}

fn block() -> Vec<u8> {
    b"on a failing disk".iter().copied().cycle().take(BLOCK).collect()
}

/// Creates and fills the volume, with a replica on the first engine, and returns that engine's disk.
fn fill(cluster: &Cluster, replicas: &str) -> Result<PathBuf> {
    let flags: [&str; 6] = ["--size", "1MiB", "--replicas", replicas, "--near", "a"];
    cluster.json(&[&["volume", "create", VOLUME][..], &flags].concat())?;
    cluster.engines[0].write_once(VOLUME, 0, &block().repeat(BLOCKS))?;
    Ok(cluster.engines[0].config.disks[0].clone())
}

/// Waits until the first engine's disk is listed with this symptom and so many replicas.
pub(crate) fn await_listed(cluster: &Cluster, symptom: &str, replicas: Option<u32>) -> Result<Value> {
    wait::until("the disk is listed as failing", TIMEOUT, || {
        let list: Value = cluster.typed("disk list")?;
        let mut disks = list["disks"].as_array().into_iter().flatten();
        let disk: &Value = disks.find(|disk| disk["node"] == "a").context("it is not listed")?;
        ensure!(
            disk["health"]["symptoms"] == json!([symptom]) && replicas.is_none_or(|count| disk["replicas"] == count),
            "{disk}"
        );
        Ok(disk["health"].clone())
    })
}

fn check_without_first_engine(cluster: &mut Cluster) -> Result<()> {
    cluster.engines[0].kill()?;
    let read: Vec<u8> = wait::until("the volume serves", TIMEOUT, || {
        Client::connect(&cluster.engines[1].nbd_tcp(), VOLUME)?.read(0, u32::try_from(BLOCKS * BLOCK)?)
    })?;
    ensure!(read == block().repeat(BLOCKS), "the volume has changed");
    Ok(())
}

#[test]
fn the_only_replica_leaves_a_disk_whose_file_was_replaced() -> Result<()> {
    with_fresh(&options(), |cluster| {
        let disk: PathBuf = fill(cluster, "1")?;
        fs::remove_file(&disk)?;
        File::create(&disk)?.set_len(options().disk_bytes)?;
        cluster.add_engine(&options())?;
        await_listed(cluster, "unlinked", Some(0))?;
        let status: String = cluster.run(&["status"])?.stdout;
        ensure!(status.contains("its file was deleted or replaced"), "{status}");
        check_without_first_engine(cluster)
    })
}

#[test]
fn a_disk_with_many_bad_blocks_is_evacuated_also_after_a_restart() -> Result<()> {
    with_fresh(&options(), |cluster| {
        let disk: PathBuf = fill(cluster, "3")?;
        wait::until("the disk has all blocks", TIMEOUT, || {
            let count: usize = rot::places(&disk, &block())?.len();
            ensure!(count >= BLOCKS, "it has {count}");
            Ok(())
        })?;
        rot::corrupt(&disk, &block())?;
        cluster.json(&["disk", "scrub", &cluster.disk_id(0)?, "--rate", "1GiB", "--wait"])?;
        await_listed(cluster, "bad-blocks", Some(2))?;
        let refused: String = cluster.run(&["volume", "create", "more", "--size", "1MiB"])?.stderr;
        ensure!(refused.contains("its disk is failing"), "{refused}");
        let refused: String = cluster.run(&["volume", "clone", VOLUME, "twin"])?.stderr;
        ensure!(refused.contains("which is failing"), "{refused}");

        cluster.engines[0].kill()?;
        cluster.engines[0].start()?;
        cluster.wait_ready()?;
        cluster.add_engine(&options())?;
        let health: Value = await_listed(cluster, "bad-blocks", Some(0))?;
        ensure!(health["bad_blocks"].as_u64() >= Some(100), "{health}");
        check_without_first_engine(cluster)
    })
}

#[test]
fn the_removal_of_an_evacuated_disk_that_may_have_lost_blocks_needs_its_flag() -> Result<()> {
    with_fresh(&options(), |cluster| {
        rot::corrupt(&fill(cluster, "1")?, &block())?;
        let disk: String = cluster.disk_id(0)?;
        cluster.run(&["disk", "scrub", &disk, "--rate", "1GiB", "--wait"])?;
        cluster.add_engine(&options())?;
        wait::until("only a former replica is left on the disk", TIMEOUT, || {
            let volume: Value = cluster.volume(VOLUME)?;
            let is_moved: bool = volume["replicas"][0]["node"] != "a" && volume["replicas"][1].is_null();
            ensure!(is_moved && !volume["lost"].is_null(), "{volume}");
            ensure!(cluster.engines[0].log().contains("a former replica is kept"));
            Ok(())
        })?;
        let refused = cluster.run(&["disk", "remove", &disk, "--no-wait"])?;
        let is_named: bool = refused.stderr.contains(&format!("volume '{VOLUME}' has lost blocks"));
        ensure!(refused.code == Some(6) && is_named, "{}", refused.text());
        let removed: Value = cluster.json(&["disk", "remove", &disk, "--force", "--timeout", "120s"])?;
        ensure!(removed["done"] == true, "{removed}");
        Ok(())
    })
}

#[test]
fn the_only_replica_leaves_a_disk_that_was_truncated() -> Result<()> {
    with_fresh(&options(), |cluster| {
        let disk: File = File::options().write(true).open(fill(cluster, "1")?)?;
        disk.set_len(options().disk_bytes - 4096)?;
        let scrub = cluster.run(&["disk", "scrub", &cluster.disk_id(0)?, "--rate", "1GiB", "--wait"])?;
        ensure!(scrub.code == Some(1), "{}", scrub.text());
        cluster.add_engine(&options())?;
        await_listed(cluster, "unstartable", Some(0))?;
        check_without_first_engine(cluster)
    })
}

#[test]
fn a_scrub_that_is_stopped_is_no_clean_one() -> Result<()> {
    with_fresh(&options(), |cluster| {
        let disk: String = fill(cluster, "1").and_then(|_| cluster.disk_id(0))?;
        let words: [&str; 6] = ["disk", "scrub", &disk, "--rate", "4KiB", "--wait"];
        let mut waiter: Child = cluster.cairn().args(words).start()?;
        wait::until("the waiting command ends", TIMEOUT, || {
            cluster.json(&["disk", "scrub", &disk, "--stop"])?;
            waiter.try_wait()?.context("it still waits")
        })?;
        let Output { status, stderr, .. } = waiter.wait_with_output()?;
        let told = String::from_utf8_lossy(&stderr);
        ensure!(status.code() == Some(1) && told.contains("did not finish"), "{told}");
        Ok(())
    })
}
