//! The simulator's command: runs many seeds, one seed, or a scenario from a file. `cargo xtask sim` builds and runs it.
#![forbid(unsafe_code)]
#![expect(clippy::print_stdout, reason = "the output of this command is its purpose")]

mod args;
#[cfg(feature = "mutations")]
mod known;
#[cfg(feature = "mutations")]
mod mutants;
mod report;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Context, Result};
use cairn_sim::campaign::{Summary, in_parallel};
use cairn_sim::check::Violation;
use cairn_sim::mutant::Mutant;
use cairn_sim::run::{Outcome, Watch, run};
use cairn_sim::scenario::Scenario;
use clap::Parser;

use args::Arguments;

/// The engine's. Unlike the system's, it keeps one seed's memory for the next.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The scenarios that once failed, and those that were written to catch a seeded fault.
const KEPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/scenarios");

fn main() -> ExitCode {
    match act(&Arguments::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Does what was asked for; false if something was violated.
fn act(arguments: &Arguments) -> Result<bool> {
    #[cfg(feature = "mutations")]
    if let Some(seeds_max) = arguments.mutants {
        return mutants::hunt(arguments, seeds_max);
    }
    #[cfg(feature = "mutations")]
    let mutant: Mutant = arguments
        .mutant
        .as_deref()
        .map(mutants::named)
        .transpose()?
        .unwrap_or_default();
    #[cfg(not(feature = "mutations"))]
    let mutant: Mutant = Mutant::default();
    let watch = Watch {
        is_printing: arguments.trace,
        mutant,
    };
    match (&arguments.scenario, arguments.seed) {
        (Some(path), _) => one(&read(path)?, arguments, watch),
        (None, Some(seed)) => one(&Scenario::draw(seed), arguments, watch),
        (None, None) => many(arguments, watch),
    }
}

fn read(path: &Path) -> Result<Scenario> {
    let text: String = std::fs::read_to_string(path).with_context(|| format!("reading {}", path.display()))?;
    serde_json::from_str(&text).with_context(|| format!("{} is no scenario", path.display()))
}

fn one(scenario: &Scenario, arguments: &Arguments, watch: Watch) -> Result<bool> {
    let outcome: Outcome = run(scenario, watch);
    println!(
        "{}\n{}",
        cairn_sim::shrink::to_json(scenario),
        serde_json::to_string(&outcome)?
    );
    let Some(violation) = &outcome.violation else {
        println!("it holds");
        return Ok(true);
    };
    report::violation("it", violation);
    if !arguments.no_shrink && !arguments.trace {
        report::smallest(scenario, watch, violation);
    }
    Ok(false)
}

fn many(arguments: &Arguments, watch: Watch) -> Result<bool> {
    let mut kept: Vec<(String, Scenario)> = Vec::new();
    if arguments.kept {
        for entry in std::fs::read_dir(KEPT).with_context(|| format!("reading {KEPT}"))? {
            let path: PathBuf = entry?.path();
            kept.push((format!("--scenario {}", path.display()), read(&path)?));
        }
    }
    let count: u64 = arguments
        .seeds
        .unwrap_or(if arguments.minutes.is_some() { u64::MAX } else { 100 });
    let seeds = arguments.start..arguments.start.saturating_add(count);
    let drawn = seeds.map(|seed| (format!("--seed {seed}"), Scenario::draw(seed)));
    let (began, mut told): (Instant, Instant) = (Instant::now(), Instant::now());
    let (mut summary, mut first): (Summary, Option<(Scenario, Violation)>) = Default::default();
    let work = |(replay, scenario): (String, Scenario)| (replay, run(&scenario, watch), scenario);
    in_parallel(
        kept.into_iter().chain(drawn),
        arguments.jobs,
        work,
        |(replay, outcome, scenario), took| {
            if let Some(violation) = &outcome.violation {
                report::violation(&format!("`cargo xtask sim {replay} --trace`"), violation);
                first.get_or_insert((scenario, violation.clone()));
            }
            summary.add(replay, outcome, took);
            if told.elapsed().as_secs() >= 10 {
                told = Instant::now();
                report::progress(&summary, began.elapsed());
            }
            let has_time: bool = arguments
                .minutes
                .is_none_or(|minutes| began.elapsed().as_secs_f64() < minutes * 60.0);
            has_time && summary.failures.len() < arguments.failures
        },
    );
    report::summary(&summary, began.elapsed());
    if let Some(path) = &arguments.json {
        let text: String = serde_json::to_string_pretty(&summary)? + "\n";
        std::fs::write(path, text).with_context(|| format!("writing {}", path.display()))?;
    }
    if let Some((scenario, violation)) = first.filter(|_| !arguments.no_shrink) {
        report::smallest(&scenario, watch, &violation);
    }
    Ok(summary.failures.is_empty())
}
