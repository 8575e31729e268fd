//! The soak test's report: three counts that must be 0.

use std::path::Path;

use anyhow::Result;
use cairn_support::table;
use serde_json::json;

use crate::scenarios::recorders::Counts;
use crate::scenarios::report::{count_rows, write_json, zero_row};

#[derive(Debug, Default)]
pub(super) struct Report {
    pub(super) seed: u64,
    pub(super) months: u64,
    /// Events that were planned, and those that ended well.
    pub(super) planned: usize,
    pub(super) events: usize,
    /// Of those, providers' sequences and graceful shutdowns.
    pub(super) pool_upgrades: usize,
    pub(super) shutdowns: usize,
    /// From `helm install` until all recorders wrote, and how often Cairn's containers were restarted meanwhile.
    pub(super) start_s: f64,
    pub(super) start_restarts: u64,
    /// Why the run failed.
    pub(super) failure: Option<String>,
    pub(super) minutes: f64,
    pub(super) counts: Counts,
    /// Volumes that lacked a replica at the end.
    pub(super) degraded: usize,
}

impl Report {
    pub(super) fn new(seed: u64, months: u64) -> Self {
        Self {
            seed,
            months,
            ..Self::default()
        }
    }

    fn has_passed(&self) -> bool {
        self.failure.is_none() && self.is_clean()
    }

    pub(super) fn is_clean(&self) -> bool {
        self.counts.is_clean() && self.degraded == 0
    }

    pub(super) fn print(&self) {
        let verdict: &str = if self.has_passed() { "passed" } else { "FAILED" };
        let title: String = format!(
            "{verdict}: {} of {} events in {:.0} minutes",
            self.events, self.planned, self.minutes
        );
        let mut cells: Vec<Vec<String>> = count_rows(self.counts);
        cells.push(zero_row("volumes that lack a replica at the end", self.degraded as u64));
        println!();
        table::print(&[&title, "counted", "at most"], &cells);
        println!(
            "among the events: {} node pools upgraded, {} graceful shutdowns",
            self.pool_upgrades, self.shutdowns
        );
    }

    pub(super) fn write(&self, path: &Path) -> Result<()> {
        let figures = json!({
            "seed": self.seed,
            "months": self.months,
            "passed": self.has_passed(),
            "failure": self.failure,
            "events_planned": self.planned,
            "events": self.events,
            "pool_upgrades": self.pool_upgrades,
            "graceful_shutdowns": self.shutdowns,
            "start_s": self.start_s,
            "start_restarts": self.start_restarts,
            "minutes": self.minutes,
            "records": self.counts.records,
            "records_lost": self.counts.records_lost,
            "io_errors": self.counts.io_errors,
            "degraded_at_end": self.degraded,
        });
        write_json(path, &figures)
    }
}
