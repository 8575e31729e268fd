//! The size of an engine's block map caches: it follows the budget and the disks, and a cache that is too small is reported.

use std::fs::File;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use cairn_tests::cluster::{alone, with_fresh};
use cairn_tests::fio::{Job, Target};
use cairn_tests::metrics::Page;
use cairn_tests::{Binaries, Cluster, ClusterOptions, wait};

const TIMEOUT: Duration = Duration::from_secs(120);
const LIMIT: &str = "cairn_map_memory_limit_bytes";

/// Waits until the disks have these values, the lowest first.
fn await_metric(cluster: &Cluster, name: &str, expected: &[u32]) -> Result<()> {
    wait::until(&format!("{name} is {expected:?}"), TIMEOUT, || {
        let page: Page = cluster.engines[0].metrics()?;
        let mut found: Vec<f64> = page
            .samples
            .iter()
            .filter(|sample| sample.0 == name)
            .map(|sample| sample.2)
            .collect();
        found.sort_by(f64::total_cmp);
        ensure!(
            found == Vec::from_iter(expected.iter().copied().map(f64::from)),
            "it is {found:?}"
        );
        Ok(())
    })
}

#[test]
fn the_budget_is_divided_again_when_a_disk_is_added_or_removed() -> Result<()> {
    let options: ClusterOptions = ClusterOptions {
        engines: 1,
        disk_bytes: 384 << 20,
        // In bytes, as Kubernetes passes a request.
        variables: vec![("CAIRN_MEMORY_BUDGET".to_owned(), (2600_u64 << 20).to_string())],
        ..ClusterOptions::default()
    };
    with_fresh(&options, |cluster| {
        await_metric(cluster, LIMIT, &[1300 << 20])?;
        let path: PathBuf = cluster.dir().join("second.img");
        File::create(&path)?.set_len(256 << 20)?;
        let disk: String = format!("a:{}", path.display());
        cluster.ok(&format!("disk add {disk}"))?;
        await_metric(cluster, LIMIT, &[520 << 20, 780 << 20])?;
        cluster.engines[0].await_log("780 MiB", TIMEOUT)?;
        cluster.ok(&format!("disk remove {disk}"))?;
        await_metric(cluster, LIMIT, &[1300 << 20])
    })
}

#[test]
fn a_setting_wins_and_is_reported_once_the_data_outgrows_it() -> Result<()> {
    let mut cluster: Cluster = Cluster::prepare(&Binaries::for_tests()?, &alone())?;
    cluster.engines[0].config.map_memory = Some(256 << 10);
    cluster.found(3 << 30)?;
    await_metric(&cluster, "cairn_map_memory_shortfall_bytes", &[0])?;
    cluster.ok("volume create v --size 1320MiB --replicas 1")?;
    Job::new(Target::Nbd(cluster.engines[0].unix_uri("v")), "write", "1m", 8)
        .with("size=1320M")
        .run()?;
    await_metric(&cluster, "cairn_map_memory_shortfall_bytes", &[660 * 400 - (256 << 10)])?;
    wait::until("the status and the log report it", TIMEOUT, || {
        for text in [cluster.run(&["status"])?.stdout, cluster.engines[0].log()] {
            ensure!(text.contains("MapMemoryLow"), "{text}");
        }
        Ok(())
    })?;
    await_metric(&cluster, LIMIT, &[256 << 10])
}
