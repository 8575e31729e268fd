//! Runs many scenarios on a few threads, and sums up the coverage and the failures.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, mpsc};
use std::time::{Duration, Instant};

use serde::Serialize;

use crate::check::Violation;
use crate::cluster::SpaceCounts;
use crate::coverage::Coverage;
use crate::rows::RowCounts;
use crate::run::Outcome;

/// What many runs came to.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Summary {
    pub runs: u64,
    /// Each with the arguments that replay it.
    pub failures: Vec<(String, Violation)>,
    pub simulated_s: u64,
    pub coverage: Coverage,
    /// Recoveries that met a row of the recovery table, by row.
    pub rows: RowCounts,
    /// What checkpoints and collection did.
    pub space: SpaceCounts,
    /// How often other things happened.
    pub counts: BTreeMap<String, u64>,
    /// The milliseconds of the run that took longest, and its arguments.
    pub slowest: (u128, String),
}

impl Summary {
    /// Adds a run, which these arguments replay.
    pub fn add(&mut self, replay: String, outcome: Outcome, took: Duration) {
        self.runs += 1;
        self.simulated_s += outcome.simulated_s;
        self.coverage.add(&outcome.features, &outcome.injected);
        self.rows.add(&outcome.rows);
        self.space += outcome.space;
        for (what, count) in outcome.counts {
            *self.counts.entry(what).or_default() += count;
        }
        if took.as_millis() > self.slowest.0 {
            self.slowest = (took.as_millis(), replay.clone());
        }
        self.failures
            .extend(outcome.violation.map(|violation| (replay, violation)));
    }
}

/// Works on the items on `jobs` threads. `take` gets each result with the time that it took, and says whether to begin more.
pub fn in_parallel<I, T: Send>(
    items: impl Iterator<Item = I> + Send,
    jobs: usize,
    work: impl Fn(I) -> T + Sync,
    mut take: impl FnMut(T, Duration) -> bool,
) {
    let (items, goes_on) = (Mutex::new(items), AtomicBool::new(true));
    let next = || items.lock().unwrap().next().filter(|_| goes_on.load(Ordering::Relaxed));
    let worker = |sender: mpsc::Sender<(T, Duration)>| {
        while let Some(item) = next() {
            let started: Instant = Instant::now();
            sender.send((work(item), started.elapsed())).unwrap();
        }
    };
    let (sender, receiver) = mpsc::channel();
    std::thread::scope(|scope| {
        for sender in std::iter::repeat_n(sender, jobs.max(1)) {
            scope.spawn(|| worker(sender));
        }
        for (result, took) in receiver {
            goes_on.store(take(result, took), Ordering::Relaxed);
        }
    });
}
