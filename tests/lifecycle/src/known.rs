//! Faults that the test finds, and that RFC 0018 is to remove. A landing checks that each is still there, so a fix deletes its entry.

use std::collections::BTreeSet;

use crate::finding::Rule;
use crate::model::State;
use crate::step::Operation::{self, *};
use crate::step::Site::{East, West};
use crate::step::{Site, Step};

pub(crate) struct Known {
    pub(crate) what: &'static str,
    rule: Rule,
    operations: &'static [Operation],
    /// It occurs only in one of these states, if there are any.
    states: &'static [State],
    /// Steps that show it, after the volume `v` was created and written in the west. A new volume is called `w`.
    example: &'static [(Site, Operation)],
}

#[rustfmt::skip]
pub(crate) const KNOWN: &[Known] = &[
    Known {
        what: "all is well although a quota is exhausted",
        rule: Rule::Diagnosis, operations: &[SetQuota], states: &[],
        example: &[(West, SetTenant), (West, SetQuota)],
    },
    Known {
        what: "a copy accepts a volume that is not fully restored",
        rule: Rule::Accepted, operations: &[CopyCreate, CopySet], states: &[State::Waking, State::Restoring],
        example: &[(West, Sleep), (West, Attach), (West, CopyCreate)],
    },
    Known {
        what: "`volume unexport` wakes a sleeping volume",
        rule: Rule::Status, operations: &[Unexport], states: &[State::Asleep],
        example: &[(West, Sleep), (West, Unexport)],
    },
    Known {
        what: "an iSCSI export outlives the fence of a former primary",
        rule: Rule::Export, operations: &[Round, Demote, Promote, ForcePromote, CopyCreate, CopySet, CopyDelete], states: &[State::Exported],
        example: &[(West, CopyCreate), (West, Round), (West, Export), (East, ForcePromote), (West, Round)],
    },
    Known {
        what: "a volume that was deleted while it was exported comes back attached",
        rule: Rule::Status, operations: &[Undelete, UndeleteAs], states: &[State::Exported],
        example: &[(West, Export), (West, DeleteForce), (West, Undelete)],
    },
    Known {
        what: "a revert that reuses the name of its undo snapshot succeeds, and reverts nothing",
        rule: Rule::Accepted, operations: &[Revert], states: &[State::Snapshots],
        example: &[(West, Snapshot), (West, Revert), (West, Write), (West, Revert)],
    },
    Known {
        what: "the dry run of a revert overlooks a fence",
        rule: Rule::DryRun, operations: &[Revert], states: &[State::Standby, State::Demoted],
        example: &[(West, Snapshot), (West, CopyCreate), (West, Round), (East, Round), (West, Demote), (West, Revert)],
    },
    Known {
        what: "`volume create` cannot be repeated once the volume has slept",
        rule: Rule::Refused, operations: &[Create, CreateReplicated, CreateEncrypted], states: &[State::Asleep, State::Waking, State::Woken],
        example: &[(West, Sleep), (West, Wake), (West, Create)],
    },
];

impl Known {
    pub(crate) fn matches(&self, (rule, operation): (Rule, Operation), states: &BTreeSet<State>) -> bool {
        let is_in_state: bool = self.states.is_empty() || self.states.iter().any(|state| states.contains(state));
        self.rule == rule && self.operations.contains(&operation) && is_in_state
    }

    pub(crate) fn steps(&self) -> Vec<Step> {
        let all = [(West, Create), (West, Write)].iter().chain(self.example);
        let step = |(index, &(site, operation)): (u32, &(Site, Operation))| match operation {
            Write => Step::new(site, operation, "v", 7 * index),
            Clone | CloneSnapshot | Restore | RestoreNoWait | UndeleteAs => Step::new(site, operation, "v", 0).to("w"),
            // Without a lease, which a forced promotion would wait for.
            CopyCreate if self.example.contains(&(East, ForcePromote)) => Step::new(site, operation, "v", 1),
            _ => Step::new(site, operation, "v", 0),
        };
        (0..).zip(all).map(step).collect()
    }
}

pub(crate) fn find(kind: (Rule, Operation), states: &BTreeSet<State>) -> Option<&'static Known> {
    KNOWN.iter().find(|known| known.matches(kind, states))
}
