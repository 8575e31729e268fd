//! Measures disks that are 80% full and were overwritten at random, with caches in the proportion of a 4 TiB disk.
//!
//! The systems do not take turns here. Each is measured without a pause, while the others are idle or gone. Otherwise
//! it would collect garbage during the others' rounds, which slows them down and spares its own.

use std::fs;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use cairn_support::progress;
use cairn_tests::fio::Job;

use super::load::Load;
use super::own::{Build, Volume};
use super::peers::{self, Ceph, Longhorn, Peer};
use super::report::{Age, Row};
use super::workload::{AGED, READ, Schedule, WRITE, Workload};
use super::{Options, REGION_BYTES, overlap};

/// The least that an engine accepts.
const MAP_MEMORY: (&str, u64) = ("256KiB", 256 << 10);
/// It holds the whole map, but not twice. So the map counts as large, and is stored as on a large disk.
const AGEING_MAP_MEMORY: &str = "18MiB";
/// Cairn's volume. At 16 bytes a block, its map is 32 times that memory, as 16 GiB are to 512 MiB on a 4 TiB disk.
const VOLUME_BYTES: u64 = 2 << 30;
/// The volume is 80% of this disk's capacity.
const DISK_BYTES: u64 = 3 << 30;
/// Twice what it takes until garbage collection starts.
const OVERWRITTEN_PERCENT: u64 = 50;
/// After the restart with the small cache, this uses up the segments that were freed meanwhile.
const WARM_UP_PERCENT: u64 = 8;
/// Deep queues age a disk sooner.
const AGEING_DEPTH: u32 = 128;
/// The image and RocksDB take 80% of this.
const OSD_BYTES: u64 = 1344 << 20;
/// BlueStore's default for an SSD, 3 GiB, in the proportion of that disk to one of 4 TiB.
const OSD_CACHE_BYTES: u64 = OSD_BYTES * 3 / 4096;
/// The part of the volume that is written in order for the sequential read.
const IN_ORDER_BYTES: u64 = 256 << 20;

/// A system after ageing.
type Aged = (Box<dyn Peer>, Age);

/// Ages the systems in `dir`, measures one after the other, and removes them.
pub(super) fn measure(builds: &[Build], dir: &Path, options: &Options) -> Result<Vec<Row>> {
    let others = || -> Result<Vec<Aged>> {
        if !options.peers {
            return Ok(Vec::new());
        }
        Ok(vec![
            ceph(&dir.join("ceph"), options.age_percent)?,
            longhorn(&dir.join("longhorn"), options.age_percent)?,
        ])
    };
    let (volume, others): (Volume, Vec<Aged>) =
        overlap::prepare("ageing the volume of cairn", || cairn(&builds[0], dir), others)?;
    let mut rows: Vec<Row> = workloads(with_small_cache(volume)?, options.schedule())?;
    for system in others {
        // The filesystem may still be freeing the files of the system before.
        progress::during("warming up", |_| overwrite(system.0.as_ref(), REGION_BYTES, 1))?;
        rows.extend(workloads(system, options.schedule())?);
    }
    for build in &builds[1..] {
        let volume: Volume = progress::during("ageing the volume of the other build", |_| cairn(build, dir))?;
        rows.extend(workloads(with_small_cache(volume)?, options.schedule())?);
    }
    fs::remove_dir_all(dir)?;
    Ok(rows)
}

/// The volume is aged with its whole map in memory, which is faster and shows the map's size.
fn cairn(build: &Build, dir: &Path) -> Result<Volume> {
    let mut volume: Volume = Volume::start(build, dir, DISK_BYTES, VOLUME_BYTES)?;
    volume.restart_with(AGEING_MAP_MEMORY)?;
    // With its random map, fio writes each block once.
    Job::new(volume.target(), "randwrite", "4k", AGEING_DEPTH)
        .with(&format!("size={VOLUME_BYTES}"))
        .timeout(Duration::from_secs(3600))
        .run()?;
    overwrite(&volume, VOLUME_BYTES, OVERWRITTEN_PERCENT)?;
    Ok(volume)
}

fn with_small_cache(mut volume: Volume) -> Result<Aged> {
    let map_bytes: f64 = volume.metric("cairn_map_memory_bytes")?;
    let fullness: f64 = volume.metric("cairn_disk_used_bytes")? / volume.metric("cairn_disk_capacity_bytes")?;
    progress::during("restarting the engines with a small cache", |_| {
        volume.restart_with(MAP_MEMORY.0)
    })?;
    progress::during("warming up", |_| overwrite(&volume, VOLUME_BYTES, WARM_UP_PERCENT))?;
    ensure!(
        volume.metric("cairn_segments_emptied_total")? > 0.0,
        "the disks are not aged: garbage collection is not running"
    );
    let age: Age = Age {
        volume_bytes: VOLUME_BYTES,
        random_writes_percent: 100 + OVERWRITTEN_PERCENT + WARM_UP_PERCENT,
        full_percent: Some(fullness * 100.0),
        cache_bytes: Some(MAP_MEMORY.1),
        map_over_cache: Some(map_bytes / MAP_MEMORY.1 as f64),
    };
    Ok((Box::new(volume), age))
}

fn ceph(dir: &Path, percent: u64) -> Result<Aged> {
    // RocksDB's default write-ahead logs, four of 256 MiB, would not fit beside the image.
    let settings: String = format!(
        "bluestore_cache_autotune = false\n\
         bluestore_cache_size = {OSD_CACHE_BYTES}\n\
         bluestore_rocksdb_options_annex = write_buffer_size=16777216,max_total_wal_size=67108864\n"
    );
    let ceph: Ceph = peers::filled(Ceph::start(dir, OSD_BYTES, &settings)?)?;
    let mut age: Age = age_peer(&ceph, percent)?;
    (age.full_percent, age.cache_bytes) = (Some(ceph.full_percent()?), Some(OSD_CACHE_BYTES));
    Ok((Box::new(ceph), age))
}

/// Its replicas are files that it overwrites in place, so it has neither a fill level nor a cache to set.
fn longhorn(dir: &Path, percent: u64) -> Result<Aged> {
    let longhorn: Longhorn = peers::filled(Longhorn::start(dir)?)?;
    let age: Age = age_peer(&longhorn, percent)?;
    Ok((Box::new(longhorn), age))
}

fn age_peer(peer: &dyn Peer, percent: u64) -> Result<Age> {
    progress::during(&format!("ageing the volume of {}", peer.system().name()), |_| {
        overwrite(peer, REGION_BYTES, percent)
    })?;
    Ok(Age {
        volume_bytes: REGION_BYTES,
        random_writes_percent: percent,
        ..Age::default()
    })
}

fn overwrite(peer: &dyn Peer, volume_bytes: u64, percent: u64) -> Result<()> {
    let load: Load = Load::overwrite(volume_bytes, percent, AGEING_DEPTH);
    let written: u64 = peer.run(&load)?.bytes;
    ensure!(
        written >= load.bytes_max,
        "only {written} of {} bytes were written",
        load.bytes_max
    );
    Ok(())
}

/// The median round of each workload.
fn workloads((peer, age): Aged, schedule: Schedule) -> Result<Vec<Row>> {
    let mut rows: Vec<Row> = Vec::new();
    for workload in &AGED {
        if *workload == READ {
            peer.run(&Load::fill(IN_ORDER_BYTES))?;
        }
        let rounds: Vec<Vec<Row>> = (1..=schedule.rounds)
            .map(|round| {
                let range: Range<u64> = range_of(workload, age.volume_bytes, schedule, round);
                peers::round(peer.as_ref(), workload, &range, schedule, round)
            })
            .collect::<Result<_>>()?;
        rows.extend(Row::median(rounds));
    }
    rows.iter_mut().for_each(|row| row.age = Some(age));
    Ok(rows)
}

/// Each round of sequential writes gets its own part of the volume: overwriting the round before would free whole
/// segments at no cost.
fn range_of(workload: &Workload, volume_bytes: u64, schedule: Schedule, round: u32) -> Range<u64> {
    let part_bytes: u64 = (volume_bytes / u64::from(schedule.rounds)) >> 20 << 20;
    match *workload {
        READ => 0..IN_ORDER_BYTES,
        WRITE => part_bytes * u64::from(round - 1)..part_bytes * u64::from(round),
        _ => 0..volume_bytes,
    }
}
