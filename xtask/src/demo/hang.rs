//! A disk that hangs under verified writes: first the leader's, then a follower's.
//!
//! The disk is a file on a filesystem that is frozen. That is slower than the demo's other disks, so this has a small cluster of its own.

use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::Instant;

use anyhow::{Result, ensure};
use cairn_support::progress;
use cairn_tests::freezer::Freezer;
use cairn_tests::ledger::{BLOCK_BYTES_U64, Ledger};
use cairn_tests::load::{Load, Outcome};
use cairn_tests::{Binaries, Cluster, ClusterOptions};

use super::GATEWAY;
use super::faults::{PLAN, VOLUME, WARM_UP, WATCH, healthy, read_back, stall};
use super::report::Report;

const DISK_BYTES: u64 = 512 << 20;
const VOLUME_BYTES: u64 = 64 << 20;

pub(super) fn run(binaries: &Binaries, dir: &Path, report: &mut Report) -> Result<()> {
    let options = ClusterOptions {
        dir: Some(dir.join("hang")),
        keep_leadership: vec![GATEWAY],
        ..ClusterOptions::for_measuring()
    };
    let mut cluster: Cluster = Cluster::prepare(binaries, &options)?;
    let at: PathBuf = cluster.dir().join("frozen");
    let mut freezer: Freezer = match Freezer::mount(&at, DISK_BYTES + (128 << 20)) {
        Ok(freezer) => freezer,
        Err(error) => {
            println!("note: the steps with a disk that hangs are skipped: {error:#}");
            return Ok(());
        }
    };
    cluster.engines[0].config.disks = vec![at.join("a.disk")];
    let load: Load = progress::during("three more engines, one with a disk that can be frozen", |_| {
        start(&mut cluster)
    })?;
    let mut freeze = |title: &str| {
        progress::during(title, |_| {
            let at: Instant = Instant::now();
            freezer.freeze()?;
            sleep(WATCH);
            let until: Instant = Instant::now();
            freezer.thaw()?;
            healthy(&cluster)?;
            Ok((at, until))
        })
    };
    let as_leader: (Instant, Instant) = freeze("the leader's disk hangs")?;
    ensure!(cluster.leader(VOLUME)? != 0, "the disk that hung still leads");
    let as_follower: (Instant, Instant) = freeze("a follower's disk hangs")?;
    let mut outcome: Outcome = load.stop()?;
    ensure!(
        outcome.failure.is_none(),
        "the client saw an error: {:?}",
        outcome.failure
    );
    report.stalls.extend([
        stall("leader_disk_hang", "leader's disk hangs", &outcome, as_leader),
        stall("follower_disk_hang", "follower's disk hangs", &outcome, as_follower),
    ]);
    report.blocks_verified += outcome.compared;
    report.mismatches += outcome.mismatches.len() as u64;
    read_back(&cluster, 0, &mut outcome.ledger, report, "every block read back")
}

/// Engine a leads, and the gateway's client writes.
fn start(cluster: &mut Cluster) -> Result<Load> {
    cluster.found(DISK_BYTES)?;
    let size: String = VOLUME_BYTES.to_string();
    cluster
        .cairn()
        .args(["volume", "create", VOLUME, "--size", &size, "--near", "a"])
        .ok()?;
    healthy(cluster)?;
    cluster.lead_at(VOLUME, 0)?;
    let ledger: Ledger = Ledger::new(0xd15c, 0, VOLUME_BYTES / BLOCK_BYTES_U64);
    let load: Load = Load::start(&cluster.engines[GATEWAY].nbd_unix(), VOLUME, ledger, PLAN)?;
    sleep(WARM_UP);
    ensure!(
        cluster.leader(VOLUME)? == 0,
        "engine a has handed over before its disk hung"
    );
    Ok(load)
}
