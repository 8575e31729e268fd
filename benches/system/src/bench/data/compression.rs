//! PostgreSQL under pgbench on ext4 and on compressed btrfs, in turn.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};
use cairn_support::{apt, progress};
use cairn_tests::{Cluster, ClusterOptions, Tool};
use serde_json::json;

use super::{Report, Stage};

pub(super) fn run(stage: &Stage) -> Result<Vec<Report>> {
    apt::ensure(&[apt::BTRFS_PROGS])?;
    let mut report: Report = Report::new(
        "pgbench at scale 10, with 4 clients for 20 s",
        &["filesystem", "transactions a second", "used, MiB"],
        "pgbench pads its rows with spaces, which compress better than real data.",
    );
    for (round, filesystem) in ["ext4", "btrfs"].repeat(2).into_iter().enumerate() {
        let (cluster, root): (Cluster, PathBuf) = prepare(stage, &format!("compression-{round}"))?;
        cluster.create_volume("db", 768 << 20)?;
        let said: String = progress::during(&format!("pgbench on {filesystem}"), |_| {
            script(&cluster, &root, filesystem)
        })?;
        let (rate, used): (&str, &str) = said.split_once('\n').context("no result")?;
        let (rate, used): (f64, u64) = (rate.parse()?, used.trim().parse()?);
        report.add(
            vec![filesystem.to_owned(), format!("{rate:.0}"), (used >> 20).to_string()],
            json!({"filesystem": filesystem, "tps": rate, "used_bytes": used}),
        );
    }
    Ok(vec![report])
}

/// A cluster, and where PostgreSQL is.
fn prepare(stage: &Stage, name: &str) -> Result<(Cluster, PathBuf)> {
    apt::ensure(&[apt::LIBNBD])?;
    let root: PathBuf = apt::postgres_root()?;
    let options: ClusterOptions = ClusterOptions {
        disk_bytes: 1 << 30,
        dir: Some(stage.dir.join(name)),
        buffers: None,
        ..ClusterOptions::default()
    };
    Ok((Cluster::start(stage.binaries()?, &options)?, root))
}

/// Runs `postgres.sh` on the volume `db`.
fn script(cluster: &Cluster, root: &Path, filesystem: &str) -> Result<String> {
    let script: Tool = Tool::new("unshare").args([
        "--mount-proc",
        "--pid",
        "--fork",
        "bash",
        "-ec",
        include_str!("postgres.sh"),
        "postgres",
    ]);
    Ok(script
        .arg(cluster.engines[0].uri("db"))
        .arg(root)
        .arg(filesystem)
        .timeout(Duration::from_secs(900))
        .ok()?
        .stdout)
}
