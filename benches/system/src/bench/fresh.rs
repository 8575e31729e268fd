//! Measures new, mostly empty disks. All systems run at once, and take turns within each round.

use std::fs;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;
use cairn_support::progress;

use super::load::Load;
use super::peers::{self, Ceph, Hosts, Longhorn, Peer, Shape};
use super::report::Row;
use super::workload::{FRESH, Schedule, Workload};
use super::{Options, REGION_BYTES, overlap, own, write_file};

/// Each engine's disk. It holds every byte of the workloads, so that no garbage is collected.
const DISK_BYTES: u64 = 7 << 30;
const OSD_BYTES: u64 = 4 << 30;
/// A pause before each measurement, in which the slowest replica of the system before finishes its writes.
const REST: Duration = Duration::from_millis(100);

/// Starts the systems in `dir`, measures them, and removes them.
pub(super) fn measure(builds: &[own::Build], dir: &Path, options: &Options) -> Result<Vec<Row>> {
    let systems: Vec<Box<dyn Peer>> = start(builds, dir, options)?;
    let mut rows: Vec<Row> = Vec::new();
    for workload in &FRESH {
        rows.extend(in_turn(&systems, workload, options.schedule())?);
    }
    if options.peers {
        rows.extend(peers::stalls(&systems)?);
    }
    drop(systems);
    fs::remove_dir_all(dir)?;
    Ok(rows)
}

fn start(builds: &[own::Build], dir: &Path, options: &Options) -> Result<Vec<Box<dyn Peer>>> {
    fs::create_dir_all(dir)?;
    let disk_bytes: Option<u64> = options.disk_mib.map(|mib| mib << 20);
    let raw: PathBuf = dir.join("raw");
    progress::during("writing the raw file", |_| write_file(&raw, REGION_BYTES))?;
    let cairn = || {
        let start = |build| own::Volume::start(build, dir, Shape::usual(disk_bytes.unwrap_or(DISK_BYTES)), None);
        builds.iter().map(start).collect()
    };
    let others = || -> Result<Vec<Box<dyn Peer>>> {
        if !options.peers {
            return Ok(Vec::new());
        }
        let shape: Shape = Shape::usual(disk_bytes.unwrap_or(OSD_BYTES));
        let longhorn: Longhorn = peers::filled(Longhorn::start(Hosts::Loopback, &dir.join("longhorn"), shape)?)?;
        let ceph: Ceph = progress::during("starting Ceph", |_| {
            Ceph::start(Hosts::Loopback, &dir.join("ceph"), shape)
        })?;
        Ok(vec![Box::new(peers::filled(ceph)?), Box::new(longhorn)])
    };
    let (volumes, mut systems): (Vec<own::Volume>, Vec<Box<dyn Peer>>) =
        overlap::prepare("starting three engines", cairn, others)?;
    for volume in volumes.into_iter().rev() {
        systems.insert(0, Box::new(peers::filled(volume)?));
    }
    systems.insert(0, Box::new(own::Raw(raw)));
    Ok(systems)
}

/// The median round of each system.
fn in_turn(systems: &[Box<dyn Peer>], workload: &Workload, schedule: Schedule) -> Result<Vec<Row>> {
    let mut rounds: Vec<Vec<Vec<Row>>> = systems.iter().map(|_| Vec::new()).collect();
    for round in 1..=schedule.rounds {
        for (system, measured) in systems.iter().zip(&mut rounds) {
            sleep(REST);
            let loads: Vec<(&'static str, Load)> = workload.loads(&(0..REGION_BYTES), schedule, round);
            measured.push(peers::round(system.as_ref(), &loads, round)?);
        }
    }
    Ok(rounds.into_iter().flat_map(Row::median).collect())
}
