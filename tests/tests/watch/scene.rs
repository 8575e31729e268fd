//! What the tests have in common.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use cairn_tests::Cluster;
use cairn_tests::ledger::Ledger;
use cairn_tests::load::{Load, Plan};
use serde_json::Value;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);

/// The file that a variable of the environment names.
pub(crate) fn named_file(variable: &str) -> Result<PathBuf> {
    let path = std::env::var_os(variable)
        .with_context(|| format!("{variable} is not set: run `cargo xtask test --only watch`"))?;
    Ok(path.into())
}

/// Creates a volume, and labels it as the operator does.
pub(crate) fn create_claimed(cluster: &Cluster, name: &str, claim: &str, bytes: u64) -> Result<()> {
    cluster.create_volume(name, bytes)?;
    crate::label::set(cluster, name, "cairn.storage/claim", claim)
}

/// Reads and writes through one engine, with a pause behind each request.
pub(crate) fn load(cluster: &Cluster, engine: usize, volume: &str, pause_ms: u64) -> Result<Load> {
    let plan = Plan {
        depth: 2,
        blocks_max: 4,
        read_percent: 60,
        pause: Duration::from_millis(pause_ms),
    };
    Load::start(
        &cluster.engines[engine].nbd_unix(),
        volume,
        Ledger::new(1, 0, 2048),
        plan,
    )
}

/// The ids of what `cairn status` finds.
pub(crate) fn problems(cluster: &Cluster) -> Result<BTreeSet<String>> {
    let status: Value = cluster.run(&["status", "-o", "json"])?.json()?;
    let all = status["problems"].as_array().context("no problems")?.iter();
    Ok(all
        .filter_map(|problem| problem["id"].as_str().map(str::to_owned))
        .collect())
}
