//! The figures of a run.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use cairn_support::table;
use serde_json::{Value, json};

use super::recorders::Counts;

/// What was measured and counted.
#[derive(Debug, Default)]
pub(crate) struct Report {
    /// From `helm install` until the pool of all nodes' disks was ready.
    pub(crate) install_s: f64,
    /// Each claim, until it was bound.
    pub(crate) bound_s: Vec<f64>,
    /// Each pod with a new volume, until it was ready.
    pub(crate) pods_s: Vec<f64>,
    /// A hundred claims at once, until all were bound.
    pub(crate) many_s: f64,
    /// Each time a node lost its power, until its pod had written elsewhere.
    pub(crate) failovers_s: Vec<f64>,
    /// From the deletion of a dead node until every volume had all its replicas on others.
    pub(crate) restored_s: f64,
    /// Nodes that were emptied and replaced by a new machine.
    pub(crate) nodes_replaced: usize,
    /// The longest write while nodes were drained or replaced.
    pub(crate) drain_stall_ms: u64,
    /// The longest write while all engines were replaced, that of its own node included.
    pub(crate) upgrade_stall_ms: u64,
    /// Providers' sequences for upgrading a node pool that ran to their end, with the chart's default values.
    pub(crate) pool_upgrades: usize,
    pub(crate) counts: Counts,
    /// Why the run ended early.
    pub(crate) failure: Option<String>,
}

impl Report {
    /// Whether nothing happened that may never happen.
    pub(crate) fn is_clean(&self) -> bool {
        self.counts.is_clean()
    }

    pub(crate) fn print(&self) {
        let rows = [
            ("helm install until the pool is ready", self.install_s, "60"),
            ("claim until bound, p95", percentile(&self.bound_s, 95), "2"),
            (
                "pod with a new volume until ready, p95",
                percentile(&self.pods_s, 95),
                "5",
            ),
            ("a hundred claims at once until all are bound", self.many_s, "30"),
            (
                "node's power off until its pod serves elsewhere, median",
                percentile(&self.failovers_s, 50),
                "15",
            ),
            (
                "node deleted until its replicas are rebuilt elsewhere",
                self.restored_s,
                "120",
            ),
        ];
        let mut cells: Vec<Vec<String>> = rows
            .iter()
            // What did not run has no time.
            .filter(|(_, seconds, _)| *seconds > 0.0)
            .map(|(what, seconds, goal)| vec![(*what).to_owned(), format!("{seconds:.1} s"), format!("{goal} s")])
            .collect();
        let stalls: [(String, u64); 2] = [
            (
                format!("longest write in drains, with {} nodes replaced", self.nodes_replaced),
                self.drain_stall_ms,
            ),
            (
                "longest write while engines are upgraded".to_owned(),
                self.upgrade_stall_ms,
            ),
        ];
        cells.extend(
            stalls
                .into_iter()
                .filter(|(_, ms)| *ms > 0)
                .map(|(what, ms)| vec![what, format!("{ms} ms"), "1000 ms".to_owned()]),
        );
        if self.pool_upgrades > 0 {
            let count: String = self.pool_upgrades.to_string();
            cells.push(vec!["node pools upgraded".to_owned(), count, String::new()]);
        }
        // Without recorders, zeros would claim what nothing has counted.
        if self.counts.records > 0 || !self.is_clean() {
            cells.extend(count_rows(self.counts));
        }
        if !cells.is_empty() {
            println!();
            table::print(&["Cairn on Kubernetes", "measured", "at most"], &cells);
        }
    }

    pub(crate) fn write(&self, path: &Path) -> Result<()> {
        let figures = json!({
            "passed": self.failure.is_none() && self.is_clean(),
            "failure": self.failure,
            "install_s": self.install_s,
            "bound_p95_s": percentile(&self.bound_s, 95),
            "hundred_bound_s": self.many_s,
            "pod_p95_s": percentile(&self.pods_s, 95),
            "failover_s": percentile(&self.failovers_s, 50),
            "failovers_s": self.failovers_s,
            "restored_s": self.restored_s,
            "nodes_replaced": self.nodes_replaced,
            "drain_stall_ms": self.drain_stall_ms,
            "upgrade_stall_ms": self.upgrade_stall_ms,
            "pool_upgrades": self.pool_upgrades,
            "records": self.counts.records,
            "records_lost": self.counts.records_lost,
            "io_errors": self.counts.io_errors,
        });
        write_json(path, &figures)
    }
}

/// The table's rows for the recorders' counts, which must be 0.
pub(crate) fn count_rows(counts: Counts) -> Vec<Vec<String>> {
    let lost: String = format!("records lost, of {}", counts.records);
    vec![
        zero_row(&lost, counts.records_lost),
        zero_row("errors in pods", counts.io_errors),
    ]
}

/// The table's row for a count that must be 0.
pub(crate) fn zero_row(what: &str, count: u64) -> Vec<String> {
    vec![what.to_owned(), count.to_string(), "0".to_owned()]
}

pub(crate) fn write_json(path: &Path, figures: &Value) -> Result<()> {
    let text = serde_json::to_string_pretty(figures)?;
    fs::write(path, text + "\n").with_context(|| format!("cannot write {}", path.display()))
}

/// The value that so many of a hundred do not exceed; 0 if there are none.
fn percentile(values: &[f64], percent: usize) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let place = (sorted.len() * percent).div_ceil(100).saturating_sub(1);
    sorted.get(place).copied().unwrap_or(0.0)
}

#[cfg(test)]
mod tests {
    use super::percentile;

    #[test]
    fn a_percentile_is_one_of_the_values() {
        assert!((percentile(&[3.0, 1.0, 2.0], 50) - 2.0).abs() < f64::EPSILON);
        assert!((percentile(&[3.0, 1.0, 2.0], 95) - 3.0).abs() < f64::EPSILON);
        assert!(percentile(&[], 95).abs() < f64::EPSILON);
    }
}
