//! Disks and data directories that stop answering without an error, while their engines run on.

use std::net::TcpListener;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use cairn_tests::freezer::Freezer;
use cairn_tests::load::{Load, Outcome};
use cairn_tests::nbd::Client;
use cairn_tests::{Binaries, Cluster, ClusterOptions, stalls, wait};
use nix::sys::signal::Signal;

use crate::scene::{self, GATEWAY, TIMEOUT, VOLUME};

const DISK_BYTES: u64 = 256 << 20;

/// What of engine a is on the filesystem that freezes.
#[derive(Clone, Copy)]
enum Frozen {
    Disk,
    DataDir,
}

fn options() -> ClusterOptions {
    ClusterOptions {
        disk_bytes: DISK_BYTES,
        lost_after_s: Some(5),
        balance_after_s: Some(0),
        ..scene::options()
    }
}

fn with_freezer(frozen: Frozen, work: impl FnOnce(&mut Cluster, &mut Freezer) -> Result<()>) -> Result<()> {
    let mut cluster: Cluster = Cluster::prepare(&Binaries::for_tests()?, &options())?;
    let at: PathBuf = cluster.dir().join("frozen");
    // Dropped first: an engine cannot end while it waits for this filesystem.
    let mut freezer: Freezer = Freezer::mount(&at, 2 * DISK_BYTES)?;
    match frozen {
        Frozen::Disk => cluster.engines[0].config.disks = vec![at.join("disk")],
        Frozen::DataDir => cluster.engines[0].config.data_dir = at.join("data"),
    }
    cluster.found(DISK_BYTES)?;
    work(&mut cluster, &mut freezer).with_context(|| cluster.story())
}

#[track_caller]
fn status_says(cluster: &Cluster, words: &[&str]) -> Result<()> {
    cluster.await_output("status", TIMEOUT, |said| words.iter().all(|word| said.contains(word)))
}

#[track_caller]
fn health_is(cluster: &Cluster, volume: &str, health: &str) -> Result<()> {
    cluster.await_volume(volume, TIMEOUT, |shown| shown["health"] == health)
}

#[test]
fn a_leader_s_disk_that_hangs_is_left_reported_and_replaced_while_its_own_client_goes_on() -> Result<()> {
    with_freezer(Frozen::Disk, |cluster, freezer| {
        cluster.create_volume(VOLUME, scene::BLOCKS * 4096)?;
        let ledger = cairn_tests::ledger::Ledger::new(1, 0, scene::BLOCKS);
        let load: Load = Load::start(&cluster.engines[0].nbd_tcp(), VOLUME, ledger, scene::plan())?;
        cluster.until_led_by(VOLUME, 0, || Ok(()))?;
        freezer.freeze()?;
        wait::until_true("another leads", TIMEOUT, || Ok(cluster.leader(VOLUME)? != 0))?;
        scene::progresses(&load)?;
        status_says(cluster, &["DiskFailed", "unresponsive", "VolumesDegraded"])?;
        // Through the engine whose member of the meta group hangs.
        stalls::ok(|| cluster.command_to(&[0], &format!("snapshot create {VOLUME} --name s")))?;
        let spare: usize = cluster.add_engine(&options())?;
        scene::healthy(cluster)?;
        ensure!(cluster.volume(VOLUME)?["replicas"].to_string().contains("\"d\""));
        scene::progresses(&load)?;
        let mut outcome: Outcome = load.stop_clean()?;
        scene::read_back(cluster, spare, &mut outcome.ledger)?;
        // The kernel keeps the process until the write ends, but the engine stops, and frees its ports.
        cluster.engines[0].signal(Signal::SIGTERM)?;
        let config = &cluster.engines[0].config;
        wait::until("a has stopped", TIMEOUT, || {
            ensure!(cluster.engines[0].log_tail(20).contains("stopped"));
            TcpListener::bind(config.at(config.control))?;
            Ok(())
        })
    })
}

#[test]
fn a_volume_whose_only_disk_hangs_is_unavailable_until_it_answers() -> Result<()> {
    with_freezer(Frozen::Disk, |cluster, freezer| {
        cluster.ok("volume create one --size 4MiB --replicas 1 --near a")?;
        let mut client: Client = Client::connect(&cluster.engines[GATEWAY].nbd_tcp(), "one")?;
        client.write(0, &[1; 4096])?;
        freezer.freeze()?;
        let writer = std::thread::spawn(move || client.write(0, &[2; 4096]));
        health_is(cluster, "one", "unavailable")?;
        // Before that the disk counts as sound, and the volume below would be made.
        cluster.await_json("disk list", TIMEOUT, |disks| disks.to_string().contains("unresponsive"))?;
        for words in [
            // A node that misses a probe is given a replica on trust, unless it is the near one.
            "volume create three --size 4MiB --near a --keep-existing",
            "snapshot create one --name s --timeout 8s --keep-existing",
        ] {
            wait::until("the disk is named", TIMEOUT, || {
                let said: String = cluster.command(words).run()?.text();
                ensure!(said.contains("of node a is unresponsive"), "{words}: {said}");
                Ok(())
            })?;
        }
        freezer.thaw()?;
        writer.join().ok().context("the writer has panicked")??;
        health_is(cluster, "one", "healthy")
    })
}

#[test]
fn a_data_directory_that_hangs_is_reported_and_stops_nothing() -> Result<()> {
    with_freezer(Frozen::DataDir, |cluster, freezer| {
        let load: Load = scene::load_through_gateway(cluster)?;
        freezer.freeze()?;
        // Each of these has engine a write there: its audit log, its catalogue, and who has opened which disk.
        for name in ["one", "two", "three", "four"] {
            stalls::ok(|| cluster.command_to(&[0], &format!("snapshot create {VOLUME} --name {name}")))?;
        }
        cluster.engines[1].kill()?;
        cluster.start_ready()?;
        scene::in_service(cluster)?;
        stalls::ok(|| cluster.command_to(&[0], "volume create w --size 4MiB"))?;
        health_is(cluster, "w", "healthy")?;
        status_says(cluster, &["CatalogueUnwritten"])?;
        scene::progresses(&load)?;
        load.stop_clean().map(drop)
    })
}
