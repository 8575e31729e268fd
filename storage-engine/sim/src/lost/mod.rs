//! Simulates corruption that no replica can repair, during everything that copies blocks, and corruption of the disks' own structures.
//!
//! Each round changes a volume, corrupts some of its blocks on some or all of the replicas that have them, and then has them copied: by a
//! catch-up, a move, a revert, a clone or garbage collection. All of that must end. Afterwards exactly the blocks without an intact copy
//! fail, in the volume and in its snapshots, and every replica lists exactly those, also after a restart.

mod copies;
mod model;
mod repairs;
mod structures;
mod world;

use cairn_history::rng::Rng;

use self::world::World;
use crate::check::{Counts, Violation, catching};
use crate::mutant::Mutant;

const ROUNDS: usize = 3;

type Round = (&'static str, fn(&mut World));

/// A seed begins with the round of its number, so that few seeds cover all.
const KINDS: [Round; 11] = [
    ("catch-ups", copies::catch_up),
    ("moves", copies::move_replica),
    ("reverts", copies::revert),
    ("clones", copies::flatten_clone),
    ("collections", copies::collect),
    ("the only intact copy offline", repairs::lose_while_offline),
    ("repairs from outside", repairs::supply),
    ("salvages with donors", repairs::salvage),
    ("corrupt structures", structures::corrupt_and_scrub),
    ("power cuts after a placeholder", copies::cut_power_after_placeholder),
    ("transient read errors", copies::move_despite_read_errors),
];

/// Runs one seed.
pub fn run(seed: u64, is_printing: bool, mutant: Mutant) -> Result<Counts, Violation> {
    catching(|| {
        let mut rng: Rng = Rng::new(seed);
        let mut world: World = World::new(seed, is_printing, mutant);
        for round in 0..ROUNDS {
            let first: usize = usize::try_from(seed % KINDS.len() as u64).unwrap();
            let (name, kind): Round = KINDS[if round == 0 { first } else { rng.pick(KINDS.len()) }];
            world.note(name);
            world.change();
            kind(&mut world);
            world.check();
        }
        world.counts
    })
}
