//! `--control-plane`: runs seeds with the real catalogue and planner, and the mutation tests of those.

use std::time::Instant;

use anyhow::Result;
#[cfg(feature = "mutations")]
use cairn_catalogue::mutation::{Mutation, SEEDED};
use cairn_sim::campaign::{Failure, Plan, each_seed};
use cairn_sim::control_plane::{Counts, run};
use serde::Serialize;

use crate::args::Arguments;

/// Each mistake, with a seed that caught it.
#[cfg(feature = "mutations")]
const MUTANTS: [(Mutation, u64); 16] = [
    (Mutation::CancelledWhileSwitching, 15),
    (Mutation::SwitchUnannounced, 2),
    (Mutation::NumberLeftUnused, 18),
    (Mutation::PermitsAddUp, 1),
    (Mutation::PermitCountsLaggards, 4),
    (Mutation::RetiredWithReplicas, 5),
    (Mutation::LostWithoutVote, 21),
    (Mutation::OutageIsLoss, 3),
    (Mutation::ReturnIgnored, 1),
    (Mutation::BalanceOvershoots, 1),
    (Mutation::DiskRemovedEarly, 4),
    (Mutation::NumbersGoOn, 2),
    (Mutation::UnknownTakenForDeleted, 2),
    (Mutation::OldCatalogueTaken, 1),
    (Mutation::OldMembersKept, 1),
    (Mutation::ReturnedUnheard, 6),
];

#[derive(Default, Serialize)]
struct Summary {
    seeds: u64,
    failures: Vec<Failure>,
    counts: Counts,
}

/// Does what was asked for; false if something was violated.
pub(crate) fn act(arguments: &Arguments) -> Result<bool> {
    #[cfg(feature = "mutations")]
    if arguments.mutants.is_some() || arguments.mutant.is_some() {
        return hunt(arguments);
    }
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
                println!("  cargo xtask sim --control-plane --seed {seed} --trace");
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

/// Looks for a seed that fails with each mistake, and holds without it.
#[cfg(feature = "mutations")]
fn hunt(arguments: &Arguments) -> Result<bool> {
    let is_wanted = |(mutation, _): &(Mutation, u64)| {
        arguments
            .mutant
            .as_ref()
            .is_none_or(|name| *name == format!("{mutation:?}"))
    };
    let wanted: Vec<(Mutation, u64)> = MUTANTS.into_iter().filter(is_wanted).collect();
    anyhow::ensure!(
        !wanted.is_empty(),
        "--mutant is none of {:?}",
        MUTANTS.map(|(mutation, _)| mutation)
    );
    let mut caught: usize = 0;
    for (mutation, known) in &wanted {
        let first = arguments.seed.or(arguments.known.then_some(*known));
        let mut seeds = first
            .into_iter()
            .chain(arguments.start..arguments.start + arguments.mutants.unwrap_or(0));
        let found = seeds.find_map(|seed| {
            SEEDED.set(Some(*mutation));
            let violation = run(seed, arguments.trace).err();
            SEEDED.set(None);
            Some((seed, violation.filter(|_| run(seed, false).is_ok())?))
        });
        caught += usize::from(found.is_some());
        match found {
            Some((seed, violation)) => println!("{mutation:?}: caught by seed {seed}: {:.140}", violation.message),
            None => println!("{mutation:?}: NOT caught"),
        }
    }
    println!(
        "{caught} of {} seeded mistakes of the control plane were caught",
        wanted.len()
    );
    Ok(caught == wanted.len())
}
