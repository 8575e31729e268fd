//! Ages each system with the same writes, and gives it caches in the proportion of a 4 TiB disk.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Result, bail, ensure};
use cairn_support::progress;

use super::scale::Scale;
use crate::bench::load::{Access, Load};
use crate::bench::own::{Build, Volume};
use crate::bench::peers::{Ceph, Hosts, Longhorn, OsdImage, Peer, Snapshotting};
use crate::bench::report::Age;

/// After a fill in random order. Cairn's garbage collection passes over its disk about once in that time.
const OVERWRITTEN_PERCENT: u64 = 46;
/// Cairn gets these after its restart with the small cache. They use up the pool that was refilled meanwhile.
const LAST_PERCENT: u64 = 12;
/// Deep queues age a disk sooner.
const DEPTH: u32 = 128;
/// The defaults of `map_memory` and, for an SSD, of `bluestore_cache_size`.
const MAP_MEMORY: u64 = 512 << 20;
const OSD_CACHE_BYTES: u64 = 3 << 30;
/// The least that an engine accepts.
const MAP_MEMORY_MIN: u64 = 256 << 10;
/// While Cairn is aged, its memory for maps is this part of the data, as a divisor. That holds the whole map, but not twice, so the map
/// is stored as on a large disk.
const AGEING_MEMORY_PART: u64 = 114;

/// An aged system.
pub(super) trait Aged: Snapshotting {
    /// Undoes any advantage that earlier workloads have left, such as spare free segments.
    fn use_up_slack(&self, _scale: Scale) -> Result<()> {
        Ok(())
    }
}

impl Aged for Ceph {}
impl Aged for Longhorn {}

impl Aged for Volume {
    fn use_up_slack(&self, scale: Scale) -> Result<()> {
        static SEED: AtomicU64 = AtomicU64::new(1000);
        let emptied = || self.metric("cairn_segments_emptied_total");
        let before: f64 = emptied()?;
        for _ in 0..100 {
            let load: Load = Load {
                seed: SEED.fetch_add(1, Ordering::Relaxed),
                ..Load::overwrite(scale.data_bytes(), 1, DEPTH)
            };
            run_whole(self, &load)?;
            if emptied()? > before {
                return Ok(());
            }
        }
        bail!("the disks are not aged: garbage collection is not running")
    }
}

/// The writes that age a volume.
pub(super) struct Recipe {
    scale: Scale,
    loads: Vec<Load>,
}

impl Recipe {
    pub(super) fn whole(scale: Scale) -> Self {
        let random = |percent: u64| Load::overwrite(scale.data_bytes(), percent, DEPTH);
        let fill: Load = Load {
            access: Access::Shuffled,
            ..random(100)
        };
        let loads: Vec<Load> = vec![fill, random(OVERWRITTEN_PERCENT), random(LAST_PERCENT)];
        Self { scale, loads }
    }

    /// A fill in order, and random writes of `percent`.
    pub(super) fn short(scale: Scale, percent: u64) -> Self {
        let bytes: u64 = scale.data_bytes();
        let loads: Vec<Load> = vec![Load::fill(bytes), Load::overwrite(bytes, percent, DEPTH)];
        Self { scale, loads }
    }

    fn apply(&self, peer: &dyn Peer) -> Result<()> {
        progress::during(&format!("ageing the volume of {}", peer.system().name()), |_| {
            self.loads.iter().try_for_each(|load| run_whole(peer, load))
        })
    }

    fn age(&self) -> Age {
        let random = self.loads.iter().filter(|load| load.access != Access::Sequential);
        let (random_bytes, bytes): (u64, u64) = (random.map(|load| load.bytes_max).sum(), self.scale.data_bytes());
        Age {
            volume_bytes: bytes,
            random_writes_percent: (random_bytes * 100 + bytes / 2) / bytes,
            ..Age::default()
        }
    }

    fn percent_of_device(&self, bytes: f64) -> f64 {
        100.0 * bytes / self.scale.shape(1).disk_bytes as f64
    }

    /// All but the last writes. The whole map is in memory, which is faster and shows its size.
    pub(super) fn begin_cairn(&self, build: &Build, dir: &Path, replicas: usize) -> Result<Volume> {
        let scale: Scale = self.scale;
        let mut volume: Volume = Volume::start(build, dir, scale.shape(replicas), Some(scale.segment_bytes))?;
        volume.restart_with(scale.data_bytes() / AGEING_MEMORY_PART)?;
        let first: &[Load] = &self.loads[..self.loads.len() - 1];
        first.iter().try_for_each(|load| run_whole(&volume, load))?;
        Ok(volume)
    }

    pub(super) fn end_cairn(&self, mut volume: Volume) -> Result<(Volume, Age)> {
        let cache_bytes: u64 = self.scale.cache_bytes(MAP_MEMORY).max(MAP_MEMORY_MIN) >> 10 << 10;
        let used_bytes: f64 = volume.metric("cairn_disk_used_bytes")?;
        let age: Age = Age {
            full_percent: Some(100.0 * used_bytes / volume.metric("cairn_disk_capacity_bytes")?),
            device_percent: Some(self.percent_of_device(used_bytes)),
            cache_bytes: Some(cache_bytes),
            map_over_cache: Some(volume.metric("cairn_map_memory_bytes")? / cache_bytes as f64),
            ..self.age()
        };
        progress::during("ageing on, with a small cache", |_| {
            volume.restart_with(cache_bytes)?;
            self.loads.last().map_or(Ok(()), |last| run_whole(&volume, last))?;
            volume.use_up_slack(self.scale)
        })?;
        Ok((volume, age))
    }

    /// It is aged once on each machine.
    pub(super) fn osd_image(&self) -> Result<OsdImage> {
        OsdImage::kept(&format!("{:?}", self.loads), self.scale.shape(1), |ceph| {
            self.apply(ceph)
        })
    }

    pub(super) fn ceph(&self, image: &OsdImage, dir: &Path, replicas: usize) -> Result<(Ceph, Age)> {
        let cache_bytes: u64 = self.scale.cache_bytes(OSD_CACHE_BYTES);
        let settings: String = format!("bluestore_cache_autotune = false\nbluestore_cache_size = {cache_bytes}\n");
        let ceph: Ceph = image.start(dir, replicas, &settings)?;
        let percent: Option<f64> = Some(self.percent_of_device(ceph.allocated_bytes()? as f64));
        let age: Age = Age {
            full_percent: percent,
            device_percent: percent,
            cache_bytes: Some(cache_bytes),
            ..self.age()
        };
        Ok((ceph, age))
    }

    /// Its replicas are sparse files that it overwrites in place, so it has neither a fill level nor a cache to set.
    pub(super) fn longhorn(&self, dir: &Path, replicas: usize) -> Result<(Longhorn, Age)> {
        let longhorn: Longhorn = Longhorn::start(Hosts::Loopback, dir, self.scale.shape(replicas))?;
        self.apply(&longhorn)?;
        Ok((longhorn, self.age()))
    }
}

/// Fills the caches of a system that was idle, or has just started.
pub(super) fn warm_up(peer: &dyn Peer, scale: Scale) -> Result<()> {
    let load: Load = Load {
        bytes_max: scale.segment_bytes,
        ..Load::overwrite(scale.data_bytes(), 1, DEPTH)
    };
    progress::during("warming up", |_| run_whole(peer, &load))
}

fn run_whole(peer: &dyn Peer, load: &Load) -> Result<()> {
    let written: u64 = peer.run(load)?.bytes;
    ensure!(
        written >= load.bytes_max,
        "only {written} of {} bytes were written",
        load.bytes_max
    );
    Ok(())
}
