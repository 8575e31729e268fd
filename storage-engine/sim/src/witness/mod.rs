//! Volumes with two replicas and a witness (`docs/internals/witness.md`).
//!
//! A seed chooses one of these in turn:
//!
//! | simulation | what it checks |
//! |---|---|
//! | [`destroy`] | Any one node is destroyed at any step, and the others serve every acknowledged write. |
//! | a [scenario](crate::scenario) with witnesses | All of the simulator's checks, with snapshots, clones, damage and replacements. |
//! | [`space`] | A full witness makes writes wait or go on alone, and a full data replica discards its state and catches up. |
//! | the [control plane](crate::control_plane) | Volumes change between all counts while nodes fail, drain and are lost. |
//! | trials on [capped](crate::capped) hardware | What a witness is sent and writes, and the stalls of a fault. |

mod destroy;
mod space;
mod world;

pub use self::space::leave_room;
use crate::check::{Counts, Violation, catching};
use crate::mutant::Mutant;
use crate::run::{Outcome, ROOMY_DISK_MIB, Watch};
use crate::scenario::Scenario;

/// The scenario of a seed, in which each volume has two replicas and a witness.
pub fn scenario(seed: u64) -> Scenario {
    let mut scenario: Scenario = Scenario::draw(seed);
    for volume in scenario.volumes.iter_mut().filter(|volume| volume.members.len() == 3) {
        volume.witness = true;
    }
    // A demotion for lack of space leaves one copy, which no damage may hit.
    if scenario.disk_mib < ROOMY_DISK_MIB {
        scenario.faults.retain(|planned| !planned.fault.kind().is_damage());
    }
    scenario
}

/// Runs one seed.
pub fn run(seed: u64, is_printing: bool, mutant: Mutant) -> Result<Counts, Violation> {
    let once = |title: &str| Counts::from([(title.to_owned(), 1)]);
    match seed % 32 {
        0 => catching(|| once(crate::capped::check_witness(seed, seed / 32, is_printing, mutant))),
        8 | 16 => catching(|| space::full_witness(seed, is_printing, mutant)),
        4 | 20 => crate::control_plane::run_with_witnesses(seed, is_printing),
        24 => catching(|| space::full_replica(seed, is_printing, mutant)),
        rest if rest % 4 == 1 => {
            let outcome: Outcome = crate::run::run(&scenario(seed), Watch { is_printing, mutant });
            outcome
                .violation
                .map_or_else(|| Ok(once("scenarios with all faults")), Err)
        }
        _ => catching(|| destroy::run(seed, is_printing, mutant)),
    }
}
