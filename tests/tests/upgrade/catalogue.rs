//! Decides which engine's copy of the catalogue answers, and which release writes its snapshot.

use anyhow::{Context, Result, bail};
use cairn_tests::metrics::Page;
use cairn_tests::{Cluster, Engine};

use crate::fleet::{self, TIMEOUT};

/// The wanted engine wins about every second election.
const ELECTIONS_MAX: u32 = 40;
/// Far more commands than the log of a small catalogue may have.
const COMMANDS_MAX: u32 = 2000;

/// Kills the meta leader, which answers every command, until it is one of these engines.
pub(crate) fn lead_at(cluster: &mut Cluster, engines: &[usize]) -> Result<()> {
    for _ in 0..ELECTIONS_MAX {
        let leader: usize = cluster.meta_leader()?;
        if engines.contains(&leader) {
            return Ok(());
        }
        cluster.engines[leader].kill()?;
        cluster.meta_leader()?;
        cluster.engines[leader].start_ready(TIMEOUT)?;
        fleet::await_healthy(cluster)?;
    }
    bail!("none of the engines {engines:?} is ever elected")
}

/// Sends commands until all that the catalogue has now is in a snapshot, and in no engine's log.
pub(crate) fn compact(cluster: &Cluster) -> Result<()> {
    let log = |engine: &Engine| -> Result<[f64; 2]> {
        let page: Page = engine.metrics()?;
        let applied: f64 = page.sum("cairn_meta_applied_index").context("no revision")?;
        Ok([
            applied - page.sum("cairn_meta_log_entries").context("no entries")?,
            applied,
        ])
    };
    let logs = || {
        cluster
            .engines
            .iter()
            .filter(|engine| engine.pid().is_ok())
            .map(log)
            .collect::<Result<Vec<[f64; 2]>>>()
    };
    let revision: f64 = logs()?.iter().map(|[_, last]| *last).fold(0.0, f64::max);
    for quota in 1..=COMMANDS_MAX {
        fleet::cairn(cluster, &format!("tenant set filler --volumes {quota}"))?;
        if quota.is_multiple_of(20) && logs()?.iter().all(|[first, _]| *first >= revision) {
            return Ok(());
        }
    }
    bail!("the logs are not compacted past {revision}: {:?}", logs()?)
}

/// Waits until an engine has loaded a snapshot.
pub(crate) fn await_restored(engine: &Engine) -> Result<()> {
    engine.await_log("the catalogue is restored from the state", TIMEOUT)
}
