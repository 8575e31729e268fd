//! Runs the seeds of a simulation whose result is a count of what happened.

use std::time::Instant;

use anyhow::Result;
use cairn_sim::campaign::{Failure, Plan, each_seed};
use cairn_sim::check::{Counts, Violation};
use serde::Serialize;

use crate::args::Arguments;

#[derive(Default, Serialize)]
struct Summary {
    seeds: u64,
    failures: Vec<Failure>,
    counts: Counts,
}

/// Returns whether all seeds held. `flag` chooses the simulation `run` on the command line.
pub(crate) fn seeds(
    arguments: &Arguments,
    flag: &str,
    run: fn(u64, bool) -> Result<Counts, Violation>,
) -> Result<bool> {
    let plan: Plan = arguments.seed.map_or_else(
        || arguments.plan(),
        |start| Plan {
            start,
            seeds: 1,
            ..arguments.plan()
        },
    );
    let (began, mut summary) = (Instant::now(), Summary::default());
    let run_seed = |seed: u64| (seed, run(seed, arguments.trace));
    each_seed(&plan, run_seed, |(seed, outcome), _| {
        summary.seeds += 1;
        match outcome {
            Ok(counts) => counts
                .into_iter()
                .for_each(|(what, count)| *summary.counts.entry(what).or_default() += count),
            Err(violation) => {
                println!("seed {seed} fails at {}: {}", violation.place, violation.message);
                println!("  cargo xtask sim {flag} --seed {seed} --trace");
                summary.failures.push(Failure { seed, violation });
            }
        }
        if summary.seeds.is_multiple_of(100) {
            println!("{} seeds so far", summary.seeds);
        }
        summary.failures.len()
    });
    for (what, count) in &summary.counts {
        println!("{count:>9}  {what}");
    }
    println!(
        "{} seeds, {} s: {} failed",
        summary.seeds,
        began.elapsed().as_secs(),
        summary.failures.len()
    );
    arguments.write_json(&summary)?;
    Ok(summary.failures.is_empty())
}
