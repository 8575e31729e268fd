//! Mutation testing of the checks: each deliberate bug in the core or the control plane must be caught within a given number of seeds.
//!
//! A surviving mutant shows a gap in the checks or in the scenarios, and is fixed there.

use std::path::Path;

use anyhow::{Context, Result};
use cairn_sim::campaign::in_parallel;
use cairn_sim::check::Violation;
use cairn_sim::mutant::Mutant;
use cairn_sim::run::{Watch, run};
use cairn_sim::scenario::Scenario;

use crate::args::Arguments;
use crate::known::{self, Known};

/// A written scenario is tried with so many sets of latencies and requests.
const VARIANTS: u64 = 20;

pub(crate) fn named(name: &str) -> Result<Mutant> {
    Mutant::all().find(|mutant| mutant.name() == name).with_context(|| {
        let names: Vec<String> = Mutant::all().map(Mutant::name).collect();
        format!("there is no seeded fault {name}; there are: {}", names.join(", "))
    })
}

/// Runs every seeded fault, or the one that was named, until it is caught; false if one survives.
pub(crate) fn hunt(arguments: &Arguments, seeds_max: u64) -> Result<bool> {
    let only: Option<Mutant> = arguments.mutant.as_deref().map(named).transpose()?;
    let mut hunts: Vec<(Mutant, Vec<Scenario>)> = Vec::new();
    for mutant in Mutant::all().filter(|mutant| only.is_none_or(|only| only == *mutant)) {
        let first: Vec<Scenario> = match known::of(&mutant.name()) {
            Some(Known::Seed(seed)) if arguments.known => vec![Scenario::draw(seed)],
            Some(Known::File(name)) => {
                let written: Scenario = crate::read(&Path::new(crate::KEPT).join(name).with_extension("json"))?;
                let variant = |seed: u64| Scenario {
                    seed,
                    ..written.clone()
                };
                (written.seed..written.seed + VARIANTS).map(variant).collect()
            }
            _ => Vec::new(),
        };
        hunts.push((mutant, first));
    }
    let (count, mut survivors): (usize, Vec<String>) = (hunts.len(), Vec::new());
    let work = |(mutant, first): (Mutant, Vec<Scenario>)| {
        let drawn = (arguments.start..arguments.start + seeds_max).map(Scenario::draw);
        let suitable =
            drawn.filter(|scenario| scenario.planner.is_some() || !matches!(mutant, Mutant::ControlPlane(_)));
        let mut scenarios = first.into_iter().chain(suitable);
        (
            mutant.name(),
            scenarios.find_map(|scenario| Some((scenario.seed, catch(&scenario, mutant)?))),
        )
    };
    in_parallel(hunts.into_iter(), arguments.jobs, work, |(name, caught), took| {
        print!("{name:<30} {:>6.1} s  ", took.as_secs_f64());
        if let Some((seed, Violation { check, message, .. })) = caught {
            println!(
                "{check:?} (seed {seed}): {:.90}",
                message.lines().next().unwrap_or_default()
            );
        } else {
            println!("SURVIVES");
            survivors.push(name);
        }
        true
    });
    println!(
        "{} of {count} seeded faults were caught within {seeds_max} seeds each",
        count - survivors.len()
    );
    if !survivors.is_empty() {
        println!("not caught: {}", survivors.join(", "));
    }
    Ok(survivors.is_empty())
}

/// How a scenario fails with a seeded fault, if it holds without it.
fn catch(scenario: &Scenario, mutant: Mutant) -> Option<Violation> {
    let violation: Violation = run(
        scenario,
        Watch {
            mutant,
            is_printing: false,
        },
    )
    .violation?;
    run(scenario, Watch::default()).violation.is_none().then_some(violation)
}
