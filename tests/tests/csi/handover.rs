//! A volume that goes from one node to another, with and without the first one's consent.

use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use cairn_tests::{MIB, Stopwatch};

use crate::pod::{Pod, start_node, with_node, write};

#[test]
fn a_node_waits_until_the_last_one_has_let_go() -> Result<()> {
    with_node(|cluster, node| {
        cluster.create_volume("moves", 64 * MIB)?;
        let mut second = start_node(cluster, "node-2", 1)?;
        let first = Pod::new(node, "moves", "ext4")?;
        let next = Pod::new(&mut second, "moves", "ext4")?;
        first.start()?;
        write(&first.path().join("record"), b"first")?;
        let start = Instant::now();
        thread::scope(|scope| {
            let waiting = scope.spawn(move || next.start().map(|()| next));
            thread::sleep(Duration::from_secs(2));
            write(&first.path().join("record"), b"first, still")?;
            first.stop()?;
            let next = waiting.join().map_err(|_| anyhow!("the second node failed"))??;
            ensure!(start.elapsed() > Duration::from_secs(2), "two nodes had the volume");
            ensure!(fs::read(next.path().join("record"))? == b"first, still");
            next.stop()
        })
    })
}

#[test]
fn a_fenced_node_fails_at_once_and_changes_nothing() -> Result<()> {
    with_node(|cluster, node| {
        let stopwatch: Stopwatch = Stopwatch::with_disk(cluster.dir())?;
        cluster.create_volume("taken", 64 * MIB)?;
        let mut second = start_node(cluster, "node-2", 1)?;
        let first = Pod::new(node, "taken", "ext4")?;
        let next = Pod::new(&mut second, "taken", "ext4")?;
        first.start()?;
        write(&first.path().join("record"), b"first")?;
        cluster.command("volume detach taken --force").ok()?;
        let start = Instant::now();
        let late = write(&first.path().join("record"), b"late")
            .err()
            .context("a fenced node writes")?;
        let took: Duration = stopwatch.since(start);
        ensure!(took < Duration::from_secs(5), "the error took {took:?}");
        println!("fenced: {late:#} after {took:?}");

        next.start()?;
        ensure!(fs::read(next.path().join("record"))? == b"first");
        write(&next.path().join("record"), b"next")?;
        ensure!(
            write(&first.path().join("again"), b"late").is_err(),
            "a fenced node writes again"
        );
        // The first node cleans up, as its kubelet does when it is back, and takes nothing from the second one.
        first.stop()?;
        write(&next.path().join("more"), b"next")?;
        next.stop()
    })
}
