//! Mutation testing of the checks: each deliberate bug in the core or the control plane must be caught within a given number of seeds.
//!
//! A surviving mutant shows a gap in the checks or in the scenarios, and is fixed there. Most seeds catch few of the rare faults, so
//! a seed is run with all the survivors at once, and with halves of them only if that fails. Each is caught alone in the end.

use std::cell::LazyCell;
use std::path::Path;
use std::sync::Mutex;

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

type Named = (String, Mutant);

pub(crate) fn named(name: &str) -> Result<Mutant> {
    let found: Option<Named> = Mutant::all().find(|(other, _)| other == name);
    found.map(|(_, mutant)| mutant).with_context(|| {
        let names: Vec<String> = Mutant::all().map(|(name, _)| name).collect();
        format!("there is no seeded fault {name}; there are: {}", names.join(", "))
    })
}

/// Runs every seeded fault, or those that were named, until it is caught; false if one survives.
pub(crate) fn hunt(arguments: &Arguments, seeds_max: u64) -> Result<bool> {
    let wanted: Vec<Named> = match &arguments.mutant {
        Some(names) => (names.split(',').map(|name| Ok((name.to_owned(), named(name)?)))).collect::<Result<_>>()?,
        None => Mutant::all().collect(),
    };
    let mut tries: Vec<(Scenario, Option<&str>)> = Vec::new();
    for (name, _) in &wanted {
        match known::of(name) {
            Some(Known::Seed(seed)) if arguments.known => tries.push((Scenario::draw(seed), Some(name))),
            Some(Known::File(file)) => {
                let mut written: Scenario = crate::read(&Path::new(crate::KEPT).join(file).with_extension("json"))?;
                for _ in 0..VARIANTS {
                    tries.push((written.clone(), Some(name)));
                    written.seed += 1;
                }
            }
            _ => {}
        }
    }
    let survivors: Mutex<Vec<Named>> = Mutex::new(wanted.clone());
    let work = |(scenario, only): (Scenario, Option<&str>)| {
        let mut suspects: Vec<Named> = survivors.lock().unwrap().clone();
        suspects.retain(|(name, _)| only.is_none_or(|only| only == name));
        suspects.retain(|(_, mutant)| scenario.planner.is_some() || !mutant.needs_planner());
        convict(
            &scenario,
            &suspects,
            &survivors,
            &LazyCell::new(|| violation(&scenario, &[]).is_none()),
        );
    };
    let goes_on = |(), _| !survivors.lock().unwrap().is_empty();
    in_parallel(tries.into_iter(), arguments.jobs, work, goes_on);
    let drawn = (arguments.start..arguments.start + seeds_max).map(|seed| (Scenario::draw(seed), None));
    in_parallel(drawn, arguments.jobs, work, goes_on);

    let names: Vec<String> = survivors.into_inner()?.into_iter().map(|(name, _)| name).collect();
    let (count, caught): (usize, usize) = (wanted.len(), wanted.len() - names.len());
    println!("{caught} of {count} seeded faults were caught within {seeds_max} seeds");
    if !names.is_empty() {
        println!("not caught: {}", names.join(","));
    }
    Ok(names.is_empty())
}

fn violation(scenario: &Scenario, faults: &[Named]) -> Option<Violation> {
    let watch = Watch {
        mutant: faults.iter().fold(Mutant::default(), |all, (_, one)| all.and(*one)),
        is_printing: false,
    };
    run(scenario, watch).violation
}

/// Takes those of the suspects that fail the scenario alone out of the survivors, provided that it `holds` without a fault.
fn convict(
    scenario: &Scenario,
    suspects: &[Named],
    survivors: &Mutex<Vec<Named>>,
    holds: &LazyCell<bool, impl FnOnce() -> bool>,
) {
    let is_open: bool = survivors.lock().unwrap().iter().any(|one| suspects.contains(one));
    let found: Option<Violation> = is_open.then(|| violation(scenario, suspects)).flatten();
    let Some(Violation { check, message, .. }) = found.filter(|_| **holds) else {
        return;
    };
    if let [(name, _)] = suspects {
        let line: &str = message.lines().next().unwrap_or_default();
        for _ in survivors.lock().unwrap().extract_if(.., |(other, _)| other == name) {
            println!("{name:<30} {check:?} (seed {}): {line:.90}", scenario.seed);
        }
        return;
    }
    for half in suspects.chunks(suspects.len().div_ceil(2)) {
        convict(scenario, half, survivors, holds);
    }
}
