//! Makes a seed's sequence for a cluster of three, in which an engine misses changes of what names mean, returns first after a power
//! failure, and is used at once.

use anyhow::Result;
use cairn_history::rng::Rng;

use crate::model::Model;
use crate::step::Operation::{self, *};
use crate::step::{Absence, Name, Site, Step, VOLUMES};
use crate::trial::Trial;

pub(crate) const ENGINES: usize = 3;
/// Absences in one sequence.
const ROUNDS: usize = 2;
/// Steps before each, and during it.
const STEPS_BEFORE: usize = 4;
const STEPS_MISSED: usize = 5;
/// Draws for a step that changes something.
const DRAWS_MAX: usize = 20;

/// Volumes have replicas on all nodes, so that they serve without any one of them.
const BUILDING: &[Operation] = &[
    CreateReplicated,
    Write,
    Write,
    Snapshot,
    Snapshot,
    Snapshot,
    DeleteForce,
    Sleep,
];
/// A volume falls asleep only while all engines answer.
#[rustfmt::skip]
const MISSED: &[Operation] = &[
    CreateReplicated, CreateReplicated, Write, Write, Resize, Snapshot, Snapshot, DeleteSnapshot, DeleteSnapshot, UndeleteSnapshot, Revert,
    DeleteForce, DeleteNow, DeleteKeep, Undelete, UndeleteAs, Wake,
];

struct Generator {
    rng: Rng,
    /// The last number that a write has got.
    serial: u32,
}

pub(crate) fn run(trial: &mut Trial, seed: u64) -> Result<()> {
    let mut generator: Generator = Generator {
        rng: Rng::new(seed),
        serial: 0,
    };
    let nothing: Step = Step::new(Site::East, Restart, "v", 0);
    generator.take(trial, &[CreateReplicated], 1)?;
    generator.take(trial, &[Write], 1)?;
    for _ in 0..ROUNDS {
        generator.take(trial, BUILDING, STEPS_BEFORE)?;
        trial.take(nothing.with(Absence::Begins(generator.rng.pick(ENGINES))))?;
        generator.take(trial, MISSED, STEPS_MISSED)?;
        let write: Step = generator.choose(trial.model()?, &[Write]);
        let writes: bool = generator.rng.chance(40) && trial.model()?.promises(&write);
        let first_use: Step = if writes { write } else { nothing };
        trial.take(first_use.with(Absence::Ends))?;
    }
    Ok(())
}

impl Generator {
    fn take(&mut self, trial: &mut Trial, operations: &[Operation], steps: usize) -> Result<()> {
        for _ in 0..steps {
            let step: Step = self.choose(trial.model()?, operations);
            trial.take_if_it_changes(step)?;
        }
        Ok(())
    }

    fn choose(&mut self, model: &Model, operations: &[Operation]) -> Step {
        let mut step: Step = self.draw(operations);
        for _ in 0..DRAWS_MAX {
            if model.is_changed_by(&step) && model.promises(&step) {
                break;
            }
            step = self.draw(operations);
        }
        step
    }

    /// Two names of volumes and of snapshots are enough, and are reused the sooner.
    fn draw(&mut self, operations: &[Operation]) -> Step {
        let operation: Operation = operations[self.rng.pick(operations.len())];
        let [volume, other]: [Name; 2] = [(); 2].map(|()| VOLUMES[self.rng.pick(2)]);
        self.serial += u32::from(operation == Write);
        let number: u32 = match operation {
            Write => self.serial,
            _ => self.rng.chance(40).into(),
        };
        Step::new(Site::East, operation, volume, number).to(other)
    }
}
