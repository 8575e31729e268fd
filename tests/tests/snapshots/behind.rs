//! An engine that has missed changes of the catalogue, and knows no leader yet, does not say that what was made meanwhile does not exist.

use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cairn_tests::cluster::with_fresh;
use cairn_tests::nbd::Client;
use cairn_tests::{Cluster, ClusterOptions, Engine, wait};

const BYTES: u64 = 16 << 20;
const TIMEOUT: Duration = Duration::from_secs(60);
const BLOCK: [u8; 4096] = [7; 4096];
/// The exit code for what is to be asked again.
const UNAVAILABLE: i32 = 5;

#[test]
fn only_the_leader_says_that_something_does_not_exist() -> Result<()> {
    with_fresh(&ClusterOptions::default(), come_back_alone)
}

fn come_back_alone(cluster: &mut Cluster) -> Result<()> {
    cluster.create_volume("old", BYTES)?;
    cluster.engines[0].write_once("old", 0, &BLOCK)?;
    cluster.engines[0].terminate(TIMEOUT)?;
    for line in [
        "snapshot create old --name new --keep-existing",
        "volume create new --size 16MiB --replicas 1 --keep-existing",
    ] {
        wait::until(line, TIMEOUT, || cluster.command_to(&[1, 2], line).ok())?;
    }
    cluster.engines[1..].iter().try_for_each(Engine::pause)?;
    cluster.engines[0].start()?;
    cluster.engines[0].wait_healthy(TIMEOUT)?;
    let ask = |line: &str| cluster.command_to(&[0], line);
    wait::until("it tells of what it knows", TIMEOUT, || ask("volume show old").ok())?;

    let address = cluster.engines[0].nbd_tcp();
    let reader = thread::spawn(move || Client::connect(&address, "old@new")?.read(0, 4096));
    let lines: [&str; 6] = [
        "volume show new",
        "volume attach new --client one",
        "volume detach new",
        "snapshot list new",
        "snapshot show old new",
        "snapshot diff old new",
    ];
    for asking in lines
        .map(|line| ask(line).arg("--timeout=10s"))
        .map(|tool| thread::spawn(move || tool.run()))
    {
        let ran = asking.join().ok().context("the command panicked")??;
        ran.exited_with(UNAVAILABLE, &["may have missed it"])?;
    }
    cluster.engines[1..].iter().try_for_each(Engine::resume)?;
    ensure!(reader.join().ok().context("the reader panicked")?? == BLOCK);
    wait::until("what was never made is not found", TIMEOUT, || {
        let ran = ask("volume show never").run()?;
        ensure!(ran.stderr.contains("there is no volume 'never'"), "{ran:?}");
        Ok(())
    })
}
