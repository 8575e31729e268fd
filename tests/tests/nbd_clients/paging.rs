//! Engines with too little memory for the map of a volume: fio finds every block as it wrote it, before and after all engines were killed.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cairn_tests::cluster::with;
use cairn_tests::fio::{Job, Target};
use cairn_tests::{Binaries, Cluster, ClusterOptions, wait};

/// Written block by block in no order it needs a map of twice the memory.
const VOLUME_MIB: u64 = 128;
const MAP_MEMORY: u64 = 256 << 10;

#[test]
fn a_map_that_does_not_fit_is_read_back() -> Result<()> {
    let options = ClusterOptions::default().with_disks(1 << 30);
    let mut cluster = Cluster::prepare(&Binaries::for_tests()?, &options)?;
    for engine in &mut cluster.engines {
        engine.config.map_memory = Some(MAP_MEMORY);
    }
    cluster.found(options.disk_bytes)?;
    with(cluster, write_and_verify)
}

fn write_and_verify(cluster: &mut Cluster) -> Result<()> {
    cluster.create_volume("large", VOLUME_MIB << 20)?;
    let job = |uri: String| {
        Job::new(Target::Nbd(uri), "randwrite", "4k", 32)
            .with(&format!("size={VOLUME_MIB}M"))
            .verified()
    };
    let written = job(cluster.engines[0].unix_uri("large")).run()?;
    ensure!(written.errors == 0 && written.bytes == VOLUME_MIB << 20, "{written:?}");
    frugal(cluster)?;
    cluster.restart_all()?;
    let read = job(cluster.engines[1].unix_uri("large")).with("verify_only=1").run()?;
    ensure!(read.errors == 0, "{read:?}");
    frugal(cluster)
}

/// Parts of the map were read back, and it takes no more than it may. What has changed may go beyond that until a checkpoint is made.
fn frugal(cluster: &Cluster) -> Result<()> {
    // Disks report these figures at intervals.
    wait::until("the metrics show paging", Duration::from_secs(60), || {
        check_metrics(cluster)
    })
}

fn check_metrics(cluster: &Cluster) -> Result<()> {
    let mut read = 0.0;
    for engine in &cluster.engines {
        let page = engine.metrics()?;
        let bytes = page.sum("cairn_map_memory_bytes").context("no metric of memory")?;
        ensure!(bytes <= 2.0 * MAP_MEMORY as f64, "the maps take {bytes} bytes");
        read += page.sum("cairn_map_pages_read_total").context("no metric of reads")?;
    }
    eprintln!("{read} parts of maps were read back");
    ensure!(read > 1000.0, "{read} parts of maps were read back");
    Ok(())
}
