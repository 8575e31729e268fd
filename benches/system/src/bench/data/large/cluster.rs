//! Three real engines, of which the first has an aged disk in a sparse file.
//!
//! The volume that fills it has one replica, because each further one would take as much real space again. A group of
//! one holds no elections. So the same disk thread also leads a small volume with three replicas, the *canary*, whose
//! followers campaign if that thread stalls.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cairn_support::progress;
use cairn_tests::fio::{Figures, Target};
use cairn_tests::{Cluster, ClusterOptions, Engine, wait};
use serde_json::Value;

use crate::bench::data::Stage;
use crate::bench::data::core::measure;
use crate::bench::load::Load;
use crate::bench::metrics::metric;

pub(super) const DISK_BYTES: u64 = 1 << 40;
/// As 512 MiB for 4 TiB, and about as 4 GiB for 30 TB.
pub(super) const MAP_MEMORY: u64 = 128 << 20;
pub(super) const AGED: &str = "aged";
pub(super) const CANARY: &str = "canary";
pub(super) const CANARY_BYTES: u64 = 16 << 20;
/// Far beyond any goal, so that a miss is measured.
pub(super) const TIMEOUT: Duration = Duration::from_secs(300);
/// What one leaf of a block map covers. The aged volume has whole leaves.
const LEAF_BYTES: u64 = 2 << 20;

pub(super) struct AgedCluster {
    pub(super) cluster: Cluster,
    pub(super) volume_bytes: u64,
}

impl AgedCluster {
    /// The disk is prepared for garbage collection to empty `victims` segments.
    pub(super) fn start(stage: &Stage, victims: u64) -> Result<Self> {
        let options: ClusterOptions = ClusterOptions {
            dir: Some(stage.dir.join("large")),
            ..ClusterOptions::for_measuring()
        };
        let mut cluster: Cluster = Cluster::prepare(stage.binaries()?, &options)?;
        cluster.engines[0].config.map_memory = Some(MAP_MEMORY);
        let path: PathBuf = cluster.engines[0].config.disks[0].clone();
        let file: &str = path.to_str().context("the path is not UTF-8")?;
        measure(stage, &["format", file, &DISK_BYTES.to_string()])?;
        let volume_bytes: u64 =
            progress::during("large: starting three engines", |_| bootstrap(&mut cluster, &options))?;
        progress::during("large: ageing the sparse file", |_| {
            for engine in &mut cluster.engines {
                engine.terminate(TIMEOUT)?;
            }
            let [blocks, map_bytes, victims]: [String; 3] =
                [volume_bytes / 4096, MAP_MEMORY, victims].map(|number| number.to_string());
            measure(stage, &["age", file, &blocks, &map_bytes, &victims])
        })?;
        progress::during("large: starting on the aged disk", |_| {
            cluster.start_engines()?;
            cluster.wait_ready()?;
            cluster.lead_at(CANARY, 0)
        })?;
        Ok(Self { cluster, volume_bytes })
    }

    /// The engine with the aged disk.
    pub(super) fn engine(&self) -> &Engine {
        &self.cluster.engines[0]
    }

    pub(super) fn metric(&self, name: &str) -> Result<f64> {
        metric(self.engine(), name)
    }

    pub(super) fn run(&self, volume: &str, load: &Load) -> Result<Figures> {
        load.fio(Target::Nbd(self.engine().unix_uri(volume))).run()
    }

    /// The canary's Raft term, which each election raises. The other engines are asked, so the first may be suspended.
    pub(super) fn term(&self) -> Result<u64> {
        let volume: Value = self
            .cluster
            .cairn_to(&[1, 2])
            .args(["volume", "show", CANARY, "-o", "json"])
            .ok()?
            .json()?;
        let replicas: &Vec<Value> = volume["replicas"].as_array().context("the canary has no replicas")?;
        replicas
            .iter()
            .filter_map(|replica| replica["term"].as_u64())
            .max()
            .context("no replica reports its term")
    }

    /// Fails unless a stall of the first engine shows in the term.
    pub(super) fn provoke_election(&self) -> Result<()> {
        self.cluster.lead_at(CANARY, 0)?;
        let before: u64 = self.term()?;
        self.engine().pause()?;
        wait::until("a suspended leader causes an election", TIMEOUT, || {
            ensure!(self.term()? > before, "the term is still {before}");
            Ok(())
        })?;
        self.engine().resume()
    }
}

/// Forms the cluster and creates both volumes. Returns the size of the aged one: 80% of its disk's capacity.
fn bootstrap(cluster: &mut Cluster, options: &ClusterOptions) -> Result<u64> {
    (1..options.engines).try_for_each(|engine| cluster.format(engine, options.disk_bytes))?;
    cluster.found_formatted()?;
    let capacity: f64 = wait::until("the disk reports its capacity", TIMEOUT, || {
        Some(metric(&cluster.engines[0], "cairn_disk_capacity_bytes")?)
            .filter(|bytes| *bytes > 0.0)
            .context("it is 0")
    })?;
    #[expect(clippy::cast_possible_truncation, reason = "a whole number of bytes below 2^53")]
    let volume_bytes: u64 = (capacity as u64 * 4 / 5).next_multiple_of(LEAF_BYTES);
    cluster
        .cairn()
        .args(["volume", "create", AGED, "--replicas", "1"])
        .args([
            "--size",
            &volume_bytes.to_string(),
            "--near",
            &cluster.engines[0].config.name,
        ])
        .ok()?;
    cluster.create_volume(CANARY, CANARY_BYTES)?;
    Ok(volume_bytes)
}
