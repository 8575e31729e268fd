//! PostgreSQL under pgbench is reverted to a minute. pgbench's history table says when each transaction began.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use cairn_support::apt::postgres_root;
use cairn_support::{apt, progress};
use cairn_tests::{Cluster, ClusterOptions, Tool};
use serde_json::{Value, json};

use super::{Report, Stage};

const MINUTE_US: i64 = 60_000_000;
/// One transaction of each of pgbench's clients is unfinished at any instant.
const CLIENTS: usize = 4;

/// A cluster, and where PostgreSQL is.
pub(super) fn prepare(stage: &Stage, name: &str) -> Result<(Cluster, PathBuf)> {
    apt::ensure(&[apt::LIBNBD])?;
    let root: PathBuf = postgres_root()?;
    let options: ClusterOptions = ClusterOptions {
        disk_bytes: 1 << 30,
        dir: Some(stage.dir.join(name)),
        buffers: None,
        ..ClusterOptions::default()
    };
    Ok((Cluster::start(stage.binaries()?, &options)?, root))
}

/// Runs `postgres.sh` on the volume `db`.
pub(super) fn script(cluster: &Cluster, root: &Path, mode: &str) -> Result<String> {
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
        .arg(mode)
        .timeout(Duration::from_secs(900))
        .ok()?
        .stdout)
}

pub(super) fn run(stage: &Stage) -> Result<Vec<Report>> {
    let (cluster, root): (Cluster, PathBuf) = prepare(stage, "postgres")?;
    cluster.create_volume("db", 1 << 30)?;
    cluster.json(&["volume", "protect", "db", "--points", "on"])?;
    let transactions = |mode: &str| -> Result<BTreeSet<i64>> {
        let said: String = script(&cluster, &root, mode)?;
        let times: &str = said.strip_prefix("1\n").context("the balances do not add up")?;
        Ok(times.lines().map(str::parse).collect::<Result<_, _>>()?)
    };
    let all: BTreeSet<i64> = progress::during("postgres: pgbench", |_| transactions("load"))?;
    let minute: i64 = all.last().context("no transaction")? / MINUTE_US * MINUTE_US;
    let time: String = Tool::new("date")
        .args(["-u", "+%FT%H:%MZ", &format!("--date=@{}", minute / 1_000_000)])
        .ok()?
        .stdout;
    cluster.json(&["volume", "detach", "db", "--force"])?;
    let reverted: Value = cluster.json(&["volume", "revert", "db", "--to", time.trim()])?;
    let kept: BTreeSet<i64> = progress::during("postgres: recovery", |_| transactions("check"))?;
    Ok(vec![judge(&all, &kept, minute).context(reverted)?])
}

/// Transactions are known by the microsecond in which they began.
fn judge(all: &BTreeSet<i64>, kept: &BTreeSet<i64>, minute: i64) -> Result<Report> {
    let (last, before): (i64, usize) = (
        *kept.last().context("no transaction is left")?,
        all.range(..minute).count(),
    );
    let missing: usize = all
        .range(..minute.max(last))
        .filter(|begun| !kept.contains(begun))
        .count();
    ensure!(
        kept.is_subset(all) && missing <= CLIENTS && last < minute + 1_000_000,
        "{missing} are missing, the last is of {last}"
    );
    let mut report: Report = Report::new(
        "transactions after a revert to a minute",
        &[
            "in all",
            "begun before it",
            "kept",
            "unfinished then",
            "the last kept began, ms after it",
        ],
        "The balances of all four tables agree.",
    );
    let row: Vec<String> = [all.len(), before, kept.len(), missing]
        .iter()
        .map(usize::to_string)
        .chain([((last - minute) / 1000).to_string()])
        .collect();
    report.add(row, json!({"all": all.len(), "before": before, "kept": kept.len(), "unfinished": missing, "last_us": last - minute}));
    Ok(report)
}
