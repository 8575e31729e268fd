//! Visits cells of state and operation in turn, since chance would leave the rare ones out.
//!
//! A seed has one state, and a few operations that it tries in it. 180 consecutive seeds go through all pairs, unless a finding
//! ends one early.

use anyhow::Result;

use crate::model::State;
use crate::step::Operation::{self, *};
use crate::step::{Name, Site, Step};
use crate::trial::Trial;

const PER_SEED: usize = 7;
/// The volume that is brought into the state, and the name for what is made from it.
const SUBJECT: Name = "u";
const SPARE: Name = "w";
/// The number of the backup and the first write. It names the snapshot `s0`, and the first value of each setting.
const NUMBER: u32 = 0;

/// Steps in the cluster under test (`true`) or the other one, from a volume that was just written.
const fn recipe(state: State) -> &'static [(bool, Operation)] {
    match state {
        State::Absent => &[(true, DeleteNow)],
        State::Binned => &[(true, DeleteForce)],
        State::Kept => &[(true, Snapshot), (true, DeleteKeep)],
        State::Whole | State::Encrypted | State::Replicated | State::Cloned => &[],
        State::Asleep => &[(true, Sleep)],
        State::Waking => &[(true, Sleep), (true, Attach), (true, Detach)],
        State::Woken => &[(true, Sleep), (true, Wake)],
        State::Restoring => &[
            (true, DeleteBackup),
            (true, BackUp),
            (true, DeleteNow),
            (true, RestoreNoWait),
        ],
        State::Snapshots => &[(true, Snapshot)],
        State::Attached => &[(true, Attach)],
        State::Exported => &[(true, Export)],
        State::Primary => &[(true, CopyCreate), (true, Round), (false, Round)],
        State::Demoted => &[(true, CopyCreate), (true, Round), (false, Round), (true, Demote)],
        State::Standby => &[(false, CopyCreate), (false, Round), (true, Round)],
        State::MidRound => &[
            (false, CopyCreate),
            (false, Round),
            (true, Round),
            (false, Write),
            (false, Round),
            (true, StalledRound),
        ],
        State::AtQuota => &[(true, SetTenant), (true, SetQuota)],
        State::FullLabels => &[(true, FillLabels)],
    }
}

pub(crate) fn run(trial: &mut Trial, seed: u64) -> Result<()> {
    let (turn, state): (usize, State) = {
        let seed: usize = seed.try_into()?;
        (seed / State::ALL.len(), State::ALL[seed % State::ALL.len()])
    };
    let turns: usize = Operation::ALL.len().div_ceil(PER_SEED);
    let operations = Operation::ALL.iter().copied().skip(turn % turns).step_by(turns);
    for operation in operations {
        let needs_east: bool =
            state == State::Replicated || matches!(operation, Replicas | Move | CreateReplicated | Drain);
        let site: Site = if needs_east { Site::East } else { Site::West };
        let makes_volume: bool = matches!(operation, Clone | CloneSnapshot | Preview | UndeleteAs);
        let step: Step = Step::new(site, operation, SUBJECT, NUMBER).to(if makes_volume { SPARE } else { SUBJECT });
        let is_in_state = |trial: &Trial| -> Result<bool> {
            let read: Step = Step::new(site, Write, SUBJECT, NUMBER);
            Ok(trial.model()?.states(&read).contains(&state))
        };
        if !is_in_state(trial)? {
            clear(trial)?;
            reach(trial, state, site, turn)?;
        }
        // Without something to name, these would be refused whatever the state.
        let preparation: &[Operation] = match operation {
            CloneSnapshot | Preview | Revert | DeleteSnapshot | DeleteKeep => &[Snapshot],
            UndeleteSnapshot => &[Snapshot, DeleteSnapshot],
            Verify | Repair | DeleteBackup => &[BackUp],
            _ => &[],
        };
        for before in preparation
            .iter()
            .filter(|_| !matches!(state, State::Snapshots | State::Kept))
        {
            trial.take_if_it_changes(Step::new(site, *before, SUBJECT, NUMBER))?;
        }
        trial.take(step)?;
    }
    clear(trial)
}

fn reach(trial: &mut Trial, state: State, site: Site, turn: usize) -> Result<()> {
    let source: Site = if matches!(state, State::Standby | State::MidRound) {
        site.other()
    } else {
        site
    };
    let (create, first): (Operation, Name) = match state {
        State::Encrypted => (CreateEncrypted, SUBJECT),
        State::Replicated => (CreateReplicated, SUBJECT),
        State::Cloned => (Create, SPARE),
        _ => (Create, SUBJECT),
    };
    // Every other round through the operations, a replicated volume has a witness.
    let has_witness: bool = create == CreateReplicated && turn / Operation::ALL.len().div_ceil(PER_SEED) % 2 == 1;
    trial.take(Step::new(source, create, first, has_witness.into()))?;
    trial.take(Step::new(source, Write, first, 1))?;
    if first == SPARE {
        trial.take(Step::new(site, Clone, SPARE, NUMBER).to(SUBJECT))?;
    }
    recipe(state).iter().try_for_each(|&(is_here, operation)| {
        // This copy has no lease.
        let number: u32 = if operation == CopyCreate { 1 } else { NUMBER };
        trial.take_if_it_changes(Step::new(
            if is_here { site } else { site.other() },
            operation,
            SUBJECT,
            number,
        ))
    })
}

/// Removes the copy, the quotas and the volumes.
fn clear(trial: &mut Trial) -> Result<()> {
    for (operation, volume) in [
        // Only a primary can delete its copy.
        (Promote, SUBJECT),
        (CopyDelete, SUBJECT),
        (DeleteQuota, SUBJECT),
        (DeleteNow, SUBJECT),
        (DeleteNow, SPARE),
        (DeleteSnapshot, SUBJECT),
        (EmptyBin, SUBJECT),
    ] {
        for site in Site::ALL {
            trial.take_if_it_changes(Step::new(site, operation, volume, NUMBER))?;
        }
    }
    Ok(())
}
