//! The simulator's command: runs many seeds, one seed, or a scenario from a file. `cargo xtask sim` builds and runs it.
#![forbid(unsafe_code)]
#![expect(clippy::print_stdout, reason = "the output of this command is its purpose")]

mod args;
mod control_plane;
mod counted;
#[cfg(feature = "mutations")]
mod known;
#[cfg(feature = "mutations")]
mod mutants;
mod report;

use std::process::ExitCode;

use anyhow::{Context, Result};
use cairn_sim::campaign::campaign;
use cairn_sim::mutant::Mutant;
use cairn_sim::run::{Watch, run};
use cairn_sim::scenario::Scenario;
use cairn_sim::shrink::shrink;
use clap::Parser;

use args::Arguments;

/// The engine's. Unlike the system's, it keeps one seed's memory for the next.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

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
    if arguments.capped {
        return counted::seeds(arguments, "--capped", |seed, is_printing| {
            cairn_sim::capped::run(seed, is_printing, Mutant::default())
        });
    }
    if arguments.lost {
        return counted::seeds(arguments, "--lost", |seed, is_printing| {
            cairn_sim::lost::run(seed, is_printing, Mutant::default())
        });
    }
    if arguments.witness {
        return counted::seeds(arguments, "--witness", |seed, is_printing| {
            cairn_sim::witness::run(seed, is_printing, Mutant::default())
        });
    }
    if arguments.idle {
        return counted::seeds(arguments, "--idle", |seed, is_printing| {
            cairn_sim::idle::run(seed, is_printing, Mutant::default())
        });
    }
    if arguments.reverts {
        return counted::seeds(arguments, "--reverts", |seed, is_printing| {
            cairn_sim::reverts::run(seed, is_printing, Mutant::default())
        });
    }
    if arguments.aged {
        return counted::seeds(arguments, "--aged", cairn_sim::aged::run);
    }
    if arguments.control_plane {
        return control_plane::act(arguments);
    }
    #[cfg(feature = "mutations")]
    if let Some(seeds_max) = arguments.mutants {
        return mutants::hunt(arguments, seeds_max);
    }
    #[cfg(feature = "mutations")]
    if let (Some(name), None, None) = (&arguments.mutant, arguments.seed, &arguments.scenario) {
        anyhow::bail!(
            "--mutant {name} asks for --mutants, to look for a seed that catches it, or for --seed or --scenario"
        );
    }
    if let Some(path) = &arguments.scenario {
        let text = std::fs::read_to_string(path).with_context(|| format!("reading {}", path.display()))?;
        let scenario = serde_json::from_str(&text).with_context(|| format!("{} is no scenario", path.display()))?;
        return one(&scenario, arguments);
    }
    match arguments.seed {
        Some(seed) => one(&Scenario::draw(seed), arguments),
        None => many(arguments),
    }
}

fn one(scenario: &Scenario, arguments: &Arguments) -> Result<bool> {
    #[cfg(feature = "mutations")]
    let mutant = mutants::named(arguments)?;
    #[cfg(not(feature = "mutations"))]
    let mutant = Mutant::default();
    let watch = Watch {
        is_printing: arguments.trace,
        mutant,
    };
    let outcome = run(scenario, watch);
    println!("{}", serde_json::to_string_pretty(&outcome)?);
    let Some(violation) = &outcome.violation else {
        println!("seed {} holds", scenario.seed);
        return Ok(true);
    };
    report::violation(scenario.seed, violation);
    if !arguments.no_shrink && !arguments.trace {
        report::smallest(&shrink(scenario, watch, violation))?;
    }
    Ok(false)
}

fn many(arguments: &Arguments) -> Result<bool> {
    let plan = arguments.plan();
    let mut progress = report::Progress::begin(&plan);
    let summary = campaign(&plan, |summary| progress.tell(summary));
    progress.end();
    report::summary(&summary);
    arguments.write_json(&summary)?;
    if let (Some(failure), false) = (summary.failures.first(), arguments.no_shrink) {
        report::smallest(&shrink(
            &Scenario::draw(failure.seed),
            Watch::default(),
            &failure.violation,
        ))?;
    }
    Ok(summary.failures.is_empty())
}
