//! Mutation testing of the checks: each deliberate bug in the core must be caught within a given number of seeds.
//!
//! A surviving mutant shows a gap in the checks or in the scenarios, and is fixed there.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use cairn_core::mutation::Mutation;
use cairn_sim::check::{Counts, Violation};
use cairn_sim::mutant::Mutant;
use cairn_sim::run::{Watch, run};
use cairn_sim::scenario::Scenario;

use crate::args::Arguments;
use crate::known::{known_seed, written_scenarios};

/// These are hunted in the simulation of reverts.
const OF_REVERTS: [Mutation; 3] = [
    Mutation::AttachesDuringRevert,
    Mutation::PointSpendsId,
    Mutation::RevertSkipsAfterFailover,
];

/// These need idle volumes.
const OF_IDLE: [Mutation; 4] = [
    Mutation::LeaseKeptInHibernation,
    Mutation::BeatOfOtherSession,
    Mutation::HibernatingLooksLive,
    Mutation::WakesUnannounced,
];

/// These need capped hardware, or volumes with full leaves.
const OF_CAPPED: [Mutation; 6] = [
    Mutation::FullWindowDrops,
    Mutation::PayloadNotRetained,
    Mutation::GatewayIgnoresWindow,
    Mutation::WritersNeverSlowed,
    Mutation::SkipsTrimmedLeaf,
    Mutation::ScrubIgnoresClients,
];

/// These need corruption that no replica can repair, or of the disk's structures.
const OF_LOST: [Mutation; 9] = [
    Mutation::ScrubSkipsUnused,
    Mutation::LossStopsCopies,
    Mutation::LossPinsSegment,
    Mutation::LossNotStored,
    Mutation::LossNeverRetried,
    Mutation::PlaceholderNotListed,
    Mutation::PlaceholderTakenForTorn,
    Mutation::ScrubSkipsPages,
    Mutation::ScrubSkipsAnchors,
];

/// These need a witness.
const OF_WITNESS: [Mutation; 8] = [
    Mutation::WitnessNeverGetsPayload,
    Mutation::WitnessFreesAtCommit,
    Mutation::MirroredOmitsLeader,
    Mutation::MirroredOmitsNewReplica,
    Mutation::WitnessServesReads,
    Mutation::WitnessSurvivesSalvage,
    Mutation::RenewsBesideWitness,
    Mutation::WitnessForgetsTrims,
];

type Simulation = fn(u64, bool, Mutant) -> Result<Counts, Violation>;

/// The mutations that a simulation of their own catches.
const SPECIAL: [(&[Mutation], Simulation); 5] = [
    (&OF_WITNESS, cairn_sim::witness::run),
    (&OF_LOST, cairn_sim::lost::run),
    (&OF_REVERTS, cairn_sim::reverts::run),
    (&OF_IDLE, cairn_sim::idle::run),
    (&OF_CAPPED, cairn_sim::capped::run),
];

/// How a seeded fault fared.
struct Fate {
    mutation: Mutation,
    seeds: u64,
    took: Duration,
    caught: Option<(u64, Violation)>,
}

/// The seeded fault that was named.
pub(crate) fn named(arguments: &Arguments) -> Result<Mutant> {
    let Some(name) = &arguments.mutant else {
        return Ok(Mutant::default());
    };
    let mutation = Mutation::named(name).with_context(|| {
        let names: Vec<&str> = Mutation::ALL.iter().map(|mutation| mutation.name()).collect();
        format!("there is no seeded fault {name}; there are: {}", names.join(", "))
    })?;
    Ok(Mutant::of(mutation))
}

/// Runs every seeded fault, or the one that was named, until it is caught; false if one survives.
pub(crate) fn hunt(arguments: &Arguments, seeds_max: u64) -> Result<bool> {
    let wanted: Vec<Mutation> = match named(arguments)?.mutation {
        Some(mutation) => vec![mutation],
        None => Mutation::ALL.to_vec(),
    };
    let next = AtomicUsize::new(0);
    let fates = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..arguments.jobs.max(1) {
            scope.spawn(|| {
                while let Some(mutation) = wanted.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let fate = fate_of(*mutation, arguments, seeds_max);
                    tell(&fate);
                    if let Ok(mut fates) = fates.lock() {
                        fates.push(fate);
                    }
                }
            });
        }
    });
    let fates = fates.into_inner().unwrap_or_default();
    let survivors: Vec<&str> = fates
        .iter()
        .filter(|fate| fate.caught.is_none())
        .map(|fate| fate.mutation.name())
        .collect();
    println!(
        "{} of {} seeded faults were caught within {seeds_max} seeds each",
        fates.len() - survivors.len(),
        fates.len()
    );
    if !survivors.is_empty() {
        println!("not caught: {}", survivors.join(", "));
    }
    Ok(survivors.is_empty())
}

fn fate_of(mutation: Mutation, arguments: &Arguments, seeds_max: u64) -> Fate {
    let began = Instant::now();
    let watch = Watch {
        mutant: Mutant::of(mutation),
        ..Watch::default()
    };
    let mut fate = Fate {
        mutation,
        seeds: 0,
        took: Duration::ZERO,
        caught: None,
    };
    let known = arguments.known.then(|| known_seed(mutation));
    let drawn = known.into_iter().chain(arguments.start..).map(Scenario::draw);
    let mut scenarios = written_scenarios(mutation).chain(drawn);
    while fate.caught.is_none() && fate.seeds < seeds_max {
        fate.caught = if let Some((_, run)) = SPECIAL.iter().find(|(own, _)| own.contains(&mutation)) {
            let seed: u64 = known.unwrap_or(arguments.start) + fate.seeds;
            run(seed, false, watch.mutant).err().map(|violation| (seed, violation))
        } else {
            let Some(scenario) = scenarios.next() else { break };
            run(&scenario, watch)
                .violation
                .map(|violation| (scenario.seed, violation))
        };
        fate.seeds += 1;
    }
    fate.took = began.elapsed();
    fate
}

fn tell(fate: &Fate) {
    let name = fate.mutation.name();
    match &fate.caught {
        Some((seed, violation)) => {
            let words = violation.message.lines().next().unwrap_or_default();
            let words: String = words.chars().take(90).collect();
            println!(
                "{name:<28} {:>4} seeds {:>6.1} s  {:?} (seed {seed}): {words}",
                fate.seeds,
                fate.took.as_secs_f64(),
                violation.check
            );
        }
        None => println!(
            "{name:<28} {:>4} seeds {:>6.1} s  SURVIVES",
            fate.seeds,
            fate.took.as_secs_f64()
        ),
    }
}
