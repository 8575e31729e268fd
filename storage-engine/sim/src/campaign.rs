//! Runs many seeds on a few threads, and sums up the injected faults, the coverage and the failures.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use serde::Serialize;

use crate::check::Violation;
use crate::cluster::SpaceCounts;
use crate::rows::RowCounts;
use crate::run::{Outcome, Watch, run};
use crate::scenario::{Kind, Scenario};

/// Which seeds, and for how long.
#[derive(Clone, Debug)]
pub struct Plan {
    /// These first.
    pub also: Vec<u64>,
    /// Then those from here on,
    pub start: u64,
    /// at most so many.
    pub seeds: u64,
    /// None is begun after so long.
    pub time: Option<Duration>,
    pub jobs: usize,
    /// Stop at so many failures.
    pub failures_max: usize,
}

impl Plan {
    /// The seed at a place of the plan; `None` behind the last.
    fn seed(&self, place: u64) -> Option<u64> {
        let also = self.also.len() as u64;
        match usize::try_from(place).ok().and_then(|place| self.also.get(place)) {
            Some(seed) => Some(*seed),
            None => (place - also < self.seeds).then(|| self.start + (place - also)),
        }
    }

    /// How many there are, as far as they are counted.
    pub const fn count(&self) -> u64 {
        self.seeds.saturating_add(self.also.len() as u64)
    }
}

/// A seed that failed.
#[derive(Clone, Debug, Serialize)]
pub struct Failure {
    pub seed: u64,
    pub violation: Violation,
}

/// What many runs came to.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Summary {
    pub start: u64,
    pub seeds: u64,
    pub failures: Vec<Failure>,
    pub simulated_hours: f64,
    pub wall_seconds: f64,
    pub faults: BTreeMap<Kind, u64>,
    /// Recoveries that met a row of the recovery table, by row.
    pub rows: RowCounts,
    /// What checkpoints and collection did.
    pub space: SpaceCounts,
    pub writes_acknowledged: u64,
    pub sectors_checked: u64,
    pub requests_refused: u64,
    /// Snapshots that were made with those of other volumes at one instant.
    pub snapshots_together: u64,
    /// Runs that ended before their final checks, because no quorum had space for a volume.
    pub excused: u64,
    /// Clones that were made.
    pub clones: u64,
    /// The seed that took longest, and its milliseconds.
    pub slowest_seed: (u64, u64),
    pub mean_seed_ms: f64,
    /// The seed whose volumes served last after a majority had healed, and its milliseconds of simulated time.
    pub slowest_healing: (u64, u64),
    simulated_ns: u64,
    run_ms: u64,
}

impl Summary {
    fn new(start: u64) -> Self {
        Self {
            start,
            faults: Kind::ALL.iter().map(|kind| (*kind, 0)).collect(),
            rows: RowCounts::zeros(),
            ..Self::default()
        }
    }

    fn add(&mut self, outcome: Outcome, took: Duration) {
        self.seeds += 1;
        self.simulated_ns += outcome.simulated_ns;
        #[allow(clippy::cast_precision_loss, reason = "a figure for people")]
        {
            self.simulated_hours = self.simulated_ns as f64 / 3.6e12;
        }
        for (kind, count) in outcome.injected {
            *self.faults.entry(kind).or_default() += count;
        }
        self.rows.add(&outcome.rows);
        self.space += outcome.space;
        self.writes_acknowledged += outcome.acknowledged;
        self.sectors_checked += outcome.checked;
        self.requests_refused += outcome.refused;
        self.snapshots_together += outcome.together;
        self.excused += u64::from(outcome.is_excused);
        self.clones += outcome.clones;
        let ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
        self.run_ms += ms;
        if ms > self.slowest_seed.1 {
            self.slowest_seed = (outcome.seed, ms);
        }
        let healing = outcome.served_after_ns / 1_000_000;
        if healing > self.slowest_healing.1 {
            self.slowest_healing = (outcome.seed, healing);
        }
        #[allow(clippy::cast_precision_loss, reason = "a figure for people")]
        {
            self.mean_seed_ms = self.run_ms as f64 / self.seeds as f64;
        }
        if let Some(violation) = outcome.violation {
            let seed = outcome.seed;
            self.failures.push(Failure { seed, violation });
        }
    }
}

/// Runs the seeds; `tell` is called after each with what there is so far.
pub fn campaign(plan: &Plan, mut tell: impl FnMut(&Summary)) -> Summary {
    let began = Instant::now();
    let mut summary = Summary::new(plan.start);
    let run_seed = |seed: u64| run(&Scenario::draw(seed), Watch::default());
    each_seed(plan, run_seed, |outcome, took| {
        summary.add(outcome, took);
        summary.wall_seconds = began.elapsed().as_secs_f64();
        tell(&summary);
        summary.failures.len()
    });
    summary.failures.sort_by_key(|failure| failure.seed);
    summary
}

/// Runs the seeds of a plan on its threads. `take` gets what each came to and how long it took, and says how many have failed so far.
pub fn each_seed<T: Send>(plan: &Plan, run_seed: impl Fn(u64) -> T + Sync, mut take: impl FnMut(T, Duration) -> usize) {
    let (began, next, is_over) = (Instant::now(), AtomicU64::new(0), AtomicBool::new(false));
    let work = |sender: mpsc::Sender<(T, Duration)>| {
        while plan.time.is_none_or(|time| began.elapsed() < time)
            && !is_over.load(Ordering::Relaxed)
            && let Some(seed) = plan.seed(next.fetch_add(1, Ordering::Relaxed))
        {
            let started = Instant::now();
            if sender.send((run_seed(seed), started.elapsed())).is_err() {
                return;
            }
        }
    };
    let (sender, receiver) = mpsc::channel();
    std::thread::scope(|scope| {
        for sender in std::iter::repeat_n(sender, plan.jobs.max(1)) {
            scope.spawn(|| work(sender));
        }
        for (outcome, took) in receiver {
            is_over.store(take(outcome, took) >= plan.failures_max, Ordering::Relaxed);
        }
    });
}
