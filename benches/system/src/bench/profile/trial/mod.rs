//! PostgreSQL under pgbench beside a bulk copy onto ext4, through a rolling restart of all engines and a node's loss.

mod clients;
mod mounts;
#[path = "../../../../../../csi-driver/src/protocol/mod.rs"]
mod protocol;
mod steps;

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use cairn_support::apt::postgres_root;
use cairn_support::apt::{self, E2FSPROGS};
use cairn_tests::command::system;
use cairn_tests::{Binaries, Node, Tool, wait};
use tempfile::TempDir;

use super::caps::{MIB, mib};
use super::network::CLIENT;
use super::report::Row;
use super::testbed::{SETUP_LIMIT, Testbed};
use clients::{COPY_BYTES, Script, Span};
use steps::Taken;

/// As `clients.sh` calls them.
const VOLUMES: [&str; 2] = ["db", "files"];
const VOLUME_BYTES: u64 = 1024 * MIB;

/// Fetches what the trial needs besides the programs that it starts with.
pub(super) fn install(binaries: &Binaries) -> Result<()> {
    ensure!(binaries.csi.is_file(), "the trial needs {}", binaries.csi.display());
    apt::ensure(&[E2FSPROGS])?;
    postgres_root().map(drop)
}

pub(super) fn run(bed: &mut Testbed<'_>, rows: &mut Vec<Row>) -> Result<()> {
    bed.start(&VOLUMES.map(str::to_owned), VOLUME_BYTES)?;
    bed.add_spare()?;
    let mut node: Node = Node::new(
        bed.cluster.binaries(),
        bed.cluster.dir(),
        &bed.name(CLIENT),
        &bed.cluster.engines[CLIENT],
    )?;
    node.start_driver(&["--device", "fuse"])?;
    let source: PathBuf = clients::file(&node, "source");
    clients::write_source(&source)?;
    let result: Result<()> = load(bed, &node, rows).and_then(|()| check_files(&node));
    fs::remove_file(source)?;
    result.and_then(|()| check_replicas(bed))
}

fn load(bed: &mut Testbed<'_>, node: &Node, rows: &mut Vec<Row>) -> Result<()> {
    VOLUMES.iter().try_for_each(|volume| mounts::stage(node, volume))?;
    Script::start(node, "init")?.finish()?;
    bed.cap()?;
    let script: Script = Script::start(node, "load")?;
    wait::until("the clients start", SETUP_LIMIT, || {
        Ok(fs::metadata(clients::file(node, "started"))?)
    })?;
    let start: SystemTime = SystemTime::now();
    let steps: Vec<Taken> = steps::take_all(bed);
    let whole: Span = start..SystemTime::now();
    for step in &steps {
        if let Err(error) = &step.healthy_after {
            println!("{}: {error:#}", step.name);
        }
    }
    fs::write(clients::file(node, "stop"), "")?;
    script.finish()?;
    let transactions: Vec<Span> = clients::spans(&clients::file(node, "transactions"))?;
    let copies: Vec<Span> = clients::spans(&clients::file(node, "copies"))?;
    let row = |name: &str, span: &Span, healthy_after: Option<Duration>| {
        let row: Row = Row::new(name, healthy_after.is_some())
            .with("seconds", seconds(span))
            .with("tps", per_second(&transactions, span))
            .with("copy_mib_per_s", per_second(&copies, span) * mib(COPY_BYTES))
            .with("longest_copy_s", longest_s(&copies, span))
            .with("longest_stall_s", longest_s(&transactions, span));
        match healthy_after {
            Some(time) => row.with("healthy_s", time.as_secs_f64()),
            None => row,
        }
    };
    let healthy_after = |step: &Taken| step.healthy_after.as_ref().ok().copied();
    rows.extend(
        steps
            .iter()
            .map(|step| row(&step.name, &step.span, healthy_after(step))),
    );
    let slowest: Option<Duration> = steps
        .iter()
        .try_fold(Duration::ZERO, |slowest, step| Some(slowest.max(healthy_after(step)?)));
    rows.push(row("whole trial", &whole, slowest));
    Ok(())
}

/// 0 if it ends before it begins.
fn seconds(span: &Span) -> f64 {
    span.end.duration_since(span.start).unwrap_or_default().as_secs_f64()
}

fn overlap_s(one: &Span, other: &Span) -> f64 {
    seconds(&(one.start.max(other.start)..one.end.min(other.end)))
}

/// An operation counts with the share of its time that is in the window.
fn per_second(operations: &[Span], window: &Span) -> f64 {
    let count: f64 = operations
        .iter()
        .map(|span| overlap_s(span, window) / seconds(span))
        .sum();
    count / seconds(window)
}

fn longest_s(operations: &[Span], window: &Span) -> f64 {
    operations
        .iter()
        .filter(|span| overlap_s(span, window) > 0.0)
        .map(seconds)
        .fold(0.0, f64::max)
}

/// Checks the database and the copies on new devices, so that nothing comes from the page cache.
fn check_files(node: &Node) -> Result<()> {
    for volume in VOLUMES {
        mounts::unstage(node, volume)?;
        mounts::stage(node, volume)?;
    }
    Script::start(node, "check")?.finish()?;
    VOLUMES.iter().try_for_each(|volume| mounts::unstage(node, volume))
}

/// Checks that the replicas of each volume are identical, and that its filesystem is clean.
fn check_replicas(bed: &mut Testbed<'_>) -> Result<()> {
    bed.shut_down()
        .context("the clients' data is correct, but the replicas were not compared")?;
    for volume in VOLUMES {
        let dir: TempDir = tempfile::tempdir_in(bed.cluster.dir())?;
        let images: [PathBuf; 3] = bed
            .members
            .map(|node| dir.path().join(format!("{volume}.{}", bed.name(node))));
        for (node, image) in bed.members.into_iter().zip(&images) {
            bed.export(node, volume).arg(image).ok()?;
            Tool::new("cmp").args([&images[0], image]).ok().context("wrong data")?;
        }
        Tool::new(system("e2fsck")).arg("-fn").arg(&images[0]).ok()?;
    }
    Ok(())
}
