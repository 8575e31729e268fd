//! One round: a new cluster, its load, its faults, and the last check.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::Options;
use super::director::Director;
use super::features::Feature;
use super::figures::Figures;
use super::finale;
use super::load::Load;
use super::neighbours::Neighbours;
use super::plan::{self, Kind, Plan};
use super::stage::{Stage, Volume};
use crate::binaries::Binaries;
use crate::cluster::{Cluster, ClusterOptions};
use crate::engine::Engine;
use crate::freezer::Freezer;
use crate::net::Fabric;

/// Engines of a cluster.
pub(super) const ENGINES: usize = 3;
const VOLUMES: usize = 2;
/// Small, so that blocks are written again and again while faults are at work.
const VOLUME_BLOCKS: u64 = 1024;
/// Several times what the volumes of a round store.
const DISK_BYTES: u64 = 768 << 20;
/// Disks that are to be nearly full are small, so that filling them takes seconds.
const SMALL_DISK_BYTES: u64 = 192 << 20;
/// How often a line of progress is told.
const TELL_PERIOD: Duration = Duration::from_secs(10);
/// Stalls of at least this are told among the faults.
const STALL_TOLD: Duration = Duration::from_millis(1_500);
/// Lines of each engine's log in the report of a failure.
const LOG_LINES: usize = 40;

/// Runs the round of `seed`.
pub(super) fn run(
    binaries: &Binaries,
    fabric: &Arc<Fabric>,
    seed: u64,
    options: &Options,
    figures: &mut Figures,
    tell: &mut (impl FnMut(&str) + Send),
) -> Result<()> {
    let plan = plan::draw(seed, options.round, ENGINES, VOLUMES);
    tell(&format!("seed {seed} has the features {:?}", plan.features));
    let (mut cluster, freezer) = start(binaries, fabric, &plan)?;
    let volumes: Vec<Volume> = create_volumes(&cluster)?;
    let began: Instant = Instant::now();
    let neighbours: Neighbours = Neighbours::start(&mut cluster, &plan, seed, options.outage_max).map_err(|error| {
        cluster.keep_files();
        error.context(cluster.story())
    })?;
    let length: Duration = options.round.saturating_sub(began.elapsed()).max(options.round * 2 / 3);
    let gateways = cluster.engines.iter().map(Engine::nbd_tcp).collect();
    let stage = Arc::new(Stage::new(Arc::clone(fabric), gateways, volumes));
    neighbours.expect_faults(&stage);
    let load = Load::start(&stage, seed)?;
    let mut director = Director::new(&stage, &mut cluster, &plan, seed);
    director.freezer = freezer;
    director.figures.clone_from(figures);
    let mut told = Instant::now();
    let result = director
        .run(length, |director| {
            anyhow::ensure!(
                !load.has_failed(),
                "a client has ended: {:?}",
                director.stage.violation()
            );
            if told.elapsed() >= TELL_PERIOD {
                told = Instant::now();
                tell(&progress(seed, figures, director));
            }
            neighbours.check()
        })
        .and_then(|()| finale::finish(&mut director, load, neighbours));
    *figures = std::mem::take(&mut director.figures);
    figures.rounds += 1;
    figures.take(&stage, &director.windows);
    let story = tale(std::mem::take(&mut director.story), &stage);
    if result.is_err() {
        cluster.keep_files();
    } else if options.story {
        tell(&format!("seed {seed}:\n{story}"));
    }
    result.with_context(|| {
        format!(
            "what happened:\n{story}\nthe engines' files are in {}\n{}",
            cluster.dir().display(),
            cluster.log_tails(LOG_LINES)
        )
    })
}

/// Starts a cluster. If a disk is to hang, it is on a filesystem of its own.
fn start(binaries: &Binaries, fabric: &Arc<Fabric>, plan: &Plan) -> Result<(Cluster, Option<Freezer>)> {
    let is_small: bool = plan.features.contains(&Feature::NearlyFull);
    let disk_bytes: u64 = if is_small { SMALL_DISK_BYTES } else { DISK_BYTES };
    let options: ClusterOptions = ClusterOptions {
        engines: ENGINES,
        disk_bytes,
        fabric: Some(Arc::clone(fabric)),
        keep_leadership: (0..ENGINES).filter(|_| plan.keeps_leadership).collect(),
        is_certified: plan.is_certified,
        buffers: plan.features.contains(&Feature::SmallBuffers).then_some("16MiB"),
        ..ClusterOptions::default()
    };
    let mut cluster: Cluster = Cluster::prepare(binaries, &options)?;
    let mut freezer: Option<Freezer> = None;
    if plan.has(Kind::HangDisk) {
        let at: PathBuf = cluster.dir().join("frozen");
        freezer = Some(Freezer::mount(&at, DISK_BYTES * 5 / 4)?);
        cluster.engines[0].config.disks = vec![at.join("disk")];
    }
    cluster.found(disk_bytes)?;
    Ok((cluster, freezer))
}

fn create_volumes(cluster: &Cluster) -> Result<Vec<Volume>> {
    let mut volumes = Vec::new();
    for number in 0..VOLUMES {
        let name = format!("v{number}");
        cluster.create_volume(&name, VOLUME_BLOCKS * 4096)?;
        volumes.push(Volume::new(name, VOLUME_BLOCKS, number % ENGINES));
    }
    Ok(volumes)
}

/// What happened, with the stalls among the faults, in the order of time.
fn tale(mut lines: Vec<(Duration, String)>, stage: &Stage) -> String {
    for volume in &stage.volumes {
        for (from, to) in volume.recorder.gaps(STALL_TOLD) {
            let took = (to - from).as_secs_f64();
            lines.push((
                from,
                format!("    {}: no write acknowledged for {took:.2} s", volume.name),
            ));
        }
    }
    lines.sort_by_key(|(at, _)| *at);
    let lines: Vec<String> = lines
        .into_iter()
        .map(|(at, line)| format!("{:9.3} s  {line}", at.as_secs_f64()))
        .collect();
    lines.join("\n")
}

fn progress(seed: u64, figures: &Figures, director: &Director<'_>) -> String {
    let volumes = &director.stage.volumes;
    let acknowledged: u64 = volumes
        .iter()
        .map(|volume| volume.recorder.tally.writes.load(std::sync::atomic::Ordering::Relaxed))
        .sum();
    format!(
        "seed {seed}, {:.0} s in: {} faults, {acknowledged} writes acknowledged; before it {} rounds, {} faults, {} requests",
        director.stage.elapsed().as_secs_f64(),
        director.figures.faults() - figures.faults(),
        figures.rounds,
        figures.faults(),
        figures.requests()
    )
}
