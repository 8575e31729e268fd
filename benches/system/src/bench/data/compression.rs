//! PostgreSQL under pgbench on ext4 and on compressed btrfs, in turn.

use std::path::PathBuf;

use anyhow::{Context as _, Result};
use cairn_support::{apt, progress};
use cairn_tests::Cluster;
use serde_json::json;

use super::{Report, Stage, postgres};

pub(super) fn run(stage: &Stage) -> Result<Vec<Report>> {
    apt::ensure(&[apt::BTRFS_PROGS])?;
    let mut report: Report = Report::new(
        "pgbench at scale 10, with 4 clients for 20 s",
        &["filesystem", "transactions a second", "used, MiB"],
        "pgbench pads its rows with spaces, which compress better than real data.",
    );
    for (round, filesystem) in ["ext4", "btrfs"].repeat(2).into_iter().enumerate() {
        let (cluster, root): (Cluster, PathBuf) = postgres::prepare(stage, &format!("compression-{round}"))?;
        cluster.create_volume("db", 768 << 20)?;
        let said: String = progress::during(&format!("pgbench on {filesystem}"), |_| {
            postgres::script(&cluster, &root, filesystem)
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
