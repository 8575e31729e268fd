//! Clusters on capped links and disks, checked for efficiency: throughput against the cap, bytes sent and read for each byte stored,
//! a neighbour's latency, and no election or overlong queue without a fault.
//!
//! Each of the [`TRIALS`] draws its hardware and its load: 1 to 16 writers, 512 bytes to 4 MiB, queue depths
//! to 256. All times are simulated, so the machine's speed decides nothing.

mod recovery;
mod steady;
mod witness;
mod world;

use cairn_history::rng::Rng;

use crate::cluster::Setup;
use crate::mutant::Mutant;
use crate::run::Watch;
pub use world::{Hardware, KIB, MIB, Pattern, World};

/// What a trial is made from.
pub(crate) struct Draw {
    rng: Rng,
    mutant: Mutant,
}

/// A figure of a trial, and the most that it may be.
pub(crate) struct Figure {
    name: &'static str,
    value: f64,
    max: f64,
}

type Trial = fn(&mut Draw) -> (World, Vec<Figure>);

/// The first is short, and is drawn most often.
pub(crate) const TRIALS: [(&str, Trial); 15] = [
    ("a burst and a restart", recovery::burst_and_restart),
    ("writers on 1 GbE", steady::writers_on_lan),
    ("writers or readers behind a gateway", steady::behind_a_gateway),
    ("writers on slow disks", steady::writers_on_slow_disks),
    ("a scan and a scrub on hard disks", steady::scan_and_scrub),
    ("a restart", recovery::restart),
    ("a restart under load", recovery::restart_under_load),
    ("an idle rebuild", recovery::idle_rebuild),
    ("a rebuild under load", recovery::rebuild_under_load),
    ("a state transfer of few changes", recovery::few_changes),
    ("long writes beside a witness", witness::long_writes),
    ("small writes beside a witness", witness::small_writes),
    ("a data follower stops", witness::follower_stops),
    ("a data follower returns to a full link", witness::follower_returns),
    ("the leader is killed beside a witness", witness::leader_is_killed),
];

impl Draw {
    fn world(&mut self, hardware: Hardware) -> World {
        World::new(hardware, self.setup())
    }

    fn setup(&mut self) -> Setup {
        World::setup(self.rng.draw()).with_mutant(self.mutant)
    }

    fn choose<T: Copy>(&mut self, options: &[T]) -> T {
        options[self.rng.pick(options.len())]
    }

    /// Sequential writes of `bytes_min` or more, with at least `in_flight_min` in flight if a depth of 256 allows it.
    fn writes(&mut self, bytes_min: u64, in_flight_min: u64) -> Pattern {
        let bytes: u64 = 1 << self.rng.between(bytes_min.ilog2().into(), 22);
        let bytes: u64 = if bytes >= 16 * KIB && bytes > bytes_min && self.rng.chance(25) {
            bytes / 4 * 3
        } else {
            bytes
        };
        let depth: u64 = (1 << self.rng.between(0, 8)).max(in_flight_min.div_ceil(bytes));
        // A frontend takes 16 MiB from one connection.
        Pattern::writes(bytes, depth.min(256).min(16 * MIB / bytes))
    }
}

impl Figure {
    const fn ratio(name: &'static str, part: u64, whole: u64, max: f64) -> Self {
        Self {
            name,
            value: part as f64 / whole as f64,
            max,
        }
    }

    /// By how many percent `reached` falls short of `cap`.
    const fn shortfall(name: &'static str, reached: u64, cap: u64, max: f64) -> Self {
        Self::ratio(name, cap.saturating_sub(reached) * 100, cap, max)
    }
}

/// Runs the trial at a place of [`TRIALS`]. A trace has its figures.
pub(crate) fn judge(seed: u64, place: usize, Watch { is_printing, mutant }: Watch) {
    let (title, trial): (&str, Trial) = TRIALS[place];
    let (mut world, mut figures): (World, Vec<Figure>) = trial(&mut Draw {
        rng: Rng::new(seed),
        mutant,
    });
    figures.push(Figure::ratio("needless_elections", world.needless_elections(), 1, 0.0));
    let all: Vec<String> = figures
        .iter()
        .map(|figure| format!("{} {:.2}", figure.name, figure.value))
        .collect();
    let report: String = format!("{title} ({}): {}", world.describe(), all.join(", "));
    if is_printing {
        eprintln!("seed {seed}, {report}");
    }
    world.compare_replicas();
    for Figure { name, value, max } in figures {
        assert!(value <= max, "[efficiency] {name} is above {max} in {report}");
    }
}
