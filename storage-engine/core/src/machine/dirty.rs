//! The groups that events have changed, and that the next poll must drive.

use cairn_api::ids::GroupId;

/// A set of groups to drive, which reuses its allocations.
#[derive(Default)]
pub(super) struct Dirty {
    noted: Vec<GroupId>,
    /// The groups left to drive in this round, in descending order.
    due: Vec<GroupId>,
}

impl Dirty {
    pub(super) fn insert(&mut self, group: GroupId) {
        if self.noted.last() != Some(&group) {
            self.noted.push(group);
        }
    }

    pub(super) fn extend(&mut self, groups: impl IntoIterator<Item = GroupId>) {
        self.noted.extend(groups);
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.noted.is_empty()
    }

    /// Starts a round over the groups inserted so far, each once and in ascending order.
    pub(super) fn begin_round(&mut self) {
        assert!(self.due.is_empty(), "a round is driven to its end");
        std::mem::swap(&mut self.due, &mut self.noted);
        self.due.sort_unstable_by(|one, other| other.cmp(one));
        self.due.dedup();
    }

    pub(super) fn next_due(&mut self) -> Option<GroupId> {
        self.due.pop()
    }
}
