//! SIGTERM: an orderly end hands leadership over first, and a rolling restart goes unnoticed.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cairn_tests::cluster::with_fresh;
use cairn_tests::nbd::Client;
use cairn_tests::{ClusterOptions, Stopwatch};
use nix::sys::signal::Signal;

use crate::scene::{self, GATEWAY, VOLUME};

/// The time in which another engine may write after one has ended. An engine that has crashed keeps its volumes for 5 s.
const FREE_WITHIN: Duration = Duration::from_secs(3);

#[test]
fn engines_restart_in_turn_and_the_client_sees_no_error() -> Result<()> {
    with_fresh(&scene::options(), |cluster| {
        let stopwatch: Stopwatch = Stopwatch::with_disk(cluster.dir())?;
        let load = scene::load_through_gateway(cluster)?;
        let first = scene::other_leader(cluster, &load)?;
        for index in [first, 1 - first] {
            let at = Instant::now();
            let (status, took) = scene::terminate(&mut cluster.engines[index], &stopwatch)?;
            ensure!(status.success(), "SIGTERM ended the engine with {status}");
            eprintln!("engine {}: ended in {took:?}", cluster.engines[index].config.name);
            scene::progresses(&load)?;
            cluster.engines[index].start_ready(scene::TIMEOUT)?;
            scene::healthy(cluster)?;
            eprintln!("and was back and caught up after {:?}", at.elapsed());
        }
        let outcome = load.stop_clean()?;
        let mut ledger = outcome.ledger;
        (0..3).try_for_each(|engine| scene::read_back(cluster, engine, &mut ledger))
    })
}

#[test]
fn the_clients_own_engine_ends_in_order() -> Result<()> {
    with_fresh(&scene::options(), |cluster| {
        let stopwatch: Stopwatch = Stopwatch::with_disk(cluster.dir())?;
        let load = scene::load_through_gateway(cluster)?;
        let (status, took) = scene::terminate(&mut cluster.engines[GATEWAY], &stopwatch)?;
        ensure!(status.success(), "SIGTERM ended the engine with {status}");
        eprintln!("with a client at work: ended in {took:?}");
        // The connection ends with the engine; what was acknowledged is there, through any other.
        let outcome = load.join()?;
        ensure!(
            outcome.failure.is_some(),
            "the engine ended and the client did not notice"
        );
        cairn_tests::verify::expect_clean(&outcome.mismatches)?;
        let mut ledger = outcome.ledger;
        scene::read_back(cluster, 0, &mut ledger)?;
        cluster.start_ready()?;
        scene::healthy(cluster)?;
        scene::read_back(cluster, GATEWAY, &mut ledger)
    })
}

/// A client that stays connected holds the volume; with the kernel's, every moment of waiting for it is a pause of all that a node has mounted.
#[test]
fn what_an_engine_held_is_free_when_it_has_ended_in_order() -> Result<()> {
    with_fresh(&ClusterOptions::default(), |cluster| {
        let stopwatch: Stopwatch = Stopwatch::with_disk(cluster.dir())?;
        cluster.create_volume(VOLUME, 16 << 20)?;
        for byte in 1..4 {
            let mut first = Client::connect(&cluster.engines[0].nbd_tcp(), VOLUME)?;
            first.write(0, &[byte; 4096])?;
            let (status, _) = scene::terminate(&mut cluster.engines[0], &stopwatch)?;
            ensure!(status.success(), "SIGTERM ended the engine with {status}");
            let at = Instant::now();
            let mut second = Client::connect(&cluster.engines[1].nbd_tcp(), VOLUME)?;
            second.write(4096, &[byte; 4096])?;
            let took: Duration = stopwatch.since(at);
            ensure!(
                took < FREE_WITHIN,
                "the next holder waited {took:?}, as if the engine had crashed"
            );
            ensure!(second.read(0, 4096)? == [byte; 4096], "what was acknowledged is gone");
            second.disconnect()?;
            cluster.start_ready()?;
        }
        Ok(())
    })
}

/// To be refused is final for most clients, so they wait for an engine that listens and still reads its disks.
#[test]
fn clients_wait_while_an_engine_starts() -> Result<()> {
    with_fresh(&ClusterOptions::default(), |cluster| {
        cluster.create_volume(VOLUME, 64 << 20)?;
        let address = cluster.engines[0].nbd_tcp();
        let mut client = Client::connect(&address, VOLUME)?;
        for mib in 0..64_u64 {
            client.write(mib << 20, &vec![1; 1 << 20])?;
        }
        for _ in 0..5 {
            cluster.engines[0].kill()?;
            cluster.engines[0].start()?;
            let begun = Instant::now();
            loop {
                match Client::connect(&address, VOLUME) {
                    Ok(mut client) => {
                        ensure!(client.read(63 << 20, 4096)? == [1; 4096], "another content");
                        break;
                    }
                    // It does not listen yet.
                    Err(error) if error.root_cause().is::<std::io::Error>() && begun.elapsed() < scene::TIMEOUT => {}
                    Err(error) => return Err(error).context("the engine refused a client instead of letting it wait"),
                }
            }
        }
        Ok(())
    })
}

/// A terminal that is closed, and whoever rotates logs, send SIGHUP.
#[test]
fn engines_outlive_sighup() -> Result<()> {
    with_fresh(&scene::options(), |cluster| {
        let load = scene::load_through_gateway(cluster)?;
        for engine in &cluster.engines {
            engine.signal(Signal::SIGHUP)?;
        }
        for engine in &cluster.engines {
            engine.await_log("SIGHUP: the engine keeps running", scene::TIMEOUT)?;
        }
        scene::progresses(&load)?;
        load.stop_clean()?;
        for engine in &mut cluster.engines {
            ensure!(engine.is_running()?, "engine {} has ended", engine.config.name);
        }
        Ok(())
    })
}
