//! Engines and drivers end, and come back, under a volume in use.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use cairn_tests::command::full_socket;
use cairn_tests::{MIB, wait};

use crate::pod::{DRIVER, Pod, with_node, write};

/// What a writer has seen.
struct Written {
    records: u32,
    longest: Duration,
}

/// Writes records, each durable before the next one, until it is told to stop.
fn keep_writing(dir: &Path, stop: &AtomicBool, progress: &AtomicU32) -> Result<Written> {
    let mut written = Written {
        records: 0,
        longest: Duration::ZERO,
    };
    while !stop.load(Ordering::Relaxed) {
        let start = Instant::now();
        let number = written.records;
        write(
            &dir.join(format!("{}", number % 100)),
            &number.to_le_bytes().repeat(2000),
        )?;
        written.longest = written.longest.max(start.elapsed());
        written.records += 1;
        progress.store(written.records, Ordering::Relaxed);
    }
    Ok(written)
}

fn check(dir: &Path, records: u32) -> Result<()> {
    for number in records.saturating_sub(100)..records {
        let read = fs::read(dir.join(format!("{}", number % 100)))?;
        ensure!(
            read == number.to_le_bytes().repeat(2000),
            "record {number} is not what was written"
        );
    }
    Ok(())
}

#[test]
fn neither_the_end_of_the_engine_nor_of_the_driver_is_an_error() -> Result<()> {
    with_node(|cluster, node| {
        cluster.create_volume("busy", 64 * MIB)?;
        let pod = Pod::new(node, "busy", "ext4")?;
        pod.start()?;
        let (path, stop) = (pod.path(), AtomicBool::new(false));
        let progress: AtomicU32 = AtomicU32::new(0);
        let written = thread::scope(|scope| {
            let writer = scope.spawn(|| keep_writing(&path, &stop, &progress));
            let mut disturb = || -> Result<()> {
                thread::sleep(Duration::from_secs(1));
                pod.node.kill_driver()?;
                for _ in 0..2 {
                    cluster.engines[0].kill()?;
                    thread::sleep(Duration::from_secs(1));
                    cluster.engines[0].start_ready(Duration::from_secs(30))?;
                    thread::sleep(Duration::from_secs(2));
                }
                pod.node.start_driver(&["--device", "fuse"])?;
                let before: u32 = progress.load(Ordering::Relaxed);
                wait::until_true("the writer goes on", Duration::from_secs(60), || {
                    Ok(progress.load(Ordering::Relaxed) > before + 10 || writer.is_finished())
                })
            };
            let disturbed = disturb();
            stop.store(true, Ordering::Relaxed);
            let written = writer.join().map_err(|_| anyhow!("the writer failed"))??;
            disturbed.map(|()| written)
        })?;
        println!("{} records, the longest took {:?}", written.records, written.longest);
        check(&path, written.records)?;
        pod.stop()?;
        pod.start()?;
        check(&pod.path(), written.records)?;
        pod.stop()
    })
}

#[test]
fn a_driver_whose_log_is_not_read_mounts_and_unmounts() -> Result<()> {
    with_node(|cluster, node| {
        cluster.create_volume("unread", 64 * MIB)?;
        let (_reader, log) = full_socket()?;
        node.kill_driver()?;
        node.start_driver_logging_to(log, &DRIVER, &[])?;
        let pod = Pod::new(node, "unread", "ext4")?;
        pod.start()?;
        write(&pod.path().join("file"), b"written")?;
        pod.stop()
    })
}
