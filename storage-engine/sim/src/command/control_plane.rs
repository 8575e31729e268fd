//! `--control-plane`: runs seeds with the real catalogue and planner, and the mutation tests of those.

use anyhow::Result;
#[cfg(feature = "mutations")]
use cairn_catalogue::mutation::{Mutation, SEEDED};
use cairn_sim::control_plane::run;

use crate::args::Arguments;

/// Each mistake, with a seed that caught it.
#[cfg(feature = "mutations")]
const MUTANTS: [(Mutation, u64); 17] = [
    (Mutation::CancelledWhileSwitching, 4),
    (Mutation::SwitchUnannounced, 4),
    (Mutation::NumberLeftUnused, 21),
    (Mutation::PermitsAddUp, 1),
    (Mutation::PermitCountsLaggards, 4),
    (Mutation::RetiredWithReplicas, 5),
    (Mutation::LostWithoutVote, 5),
    (Mutation::OutageIsLoss, 4),
    (Mutation::ReturnIgnored, 1),
    (Mutation::BalanceOvershoots, 1),
    (Mutation::DiskRemovedEarly, 11),
    (Mutation::NumbersGoOn, 2),
    (Mutation::UnknownTakenForDeleted, 2),
    (Mutation::OldCatalogueTaken, 1),
    (Mutation::OldMembersKept, 1),
    (Mutation::ReturnedUnheard, 6),
    (Mutation::LatePurgeHits, 19),
];

/// Does what was asked for; false if something was violated.
pub(crate) fn act(arguments: &Arguments) -> Result<bool> {
    #[cfg(feature = "mutations")]
    if arguments.mutants.is_some() || arguments.mutant.is_some() {
        return hunt(arguments);
    }
    crate::counted::seeds(arguments, "--control-plane", run)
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
