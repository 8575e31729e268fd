//! Schedules the steps of a disk's reverts, round robin.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_api::ids::GroupId;

use crate::disk::DiskContext;
use crate::group::Group;
use crate::time::Timestamp;

/// The pause between two steps.
const PAUSE: Duration = Duration::from_millis(1);

/// The volumes whose leaders are on this disk, and that are being reverted.
#[derive(Default)]
pub(crate) struct Reverter {
    due: BTreeSet<GroupId>,
    last: GroupId,
    next: Timestamp,
}

impl Reverter {
    /// Schedules a group that has changed, if it has a revert to continue.
    pub(crate) fn note(&mut self, context: &DiskContext, number: GroupId, group: &Group) {
        if group.is_to_revert(context) {
            self.due.insert(number);
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<Timestamp> {
        (!self.due.is_empty()).then_some(self.next)
    }

    /// Takes the step that is due, and returns the group that has to be driven.
    pub(crate) fn step(&mut self, context: &mut DiskContext, groups: &mut BTreeMap<GroupId, Group>) -> Option<GroupId> {
        if self.due.is_empty() || context.now < self.next {
            return None;
        }
        let number: GroupId = *self.due.range(self.last.next()..).next().or_else(|| self.due.first())?;
        let group: Option<&mut Group> = groups.get_mut(&number).filter(|group| group.is_to_revert(context));
        if group.is_some_and(|group| !group.revert_step(context)) {
            // Leaves stay in memory only if they are asked for in every turn.

            return None;
        }
        self.due.remove(&number);
        (self.last, self.next) = (number, context.now.after(PAUSE));
        Some(number)
    }
}
