//! The groups that have changed in a turn.

use cairn_api::ids::GroupId;

/// A set that keeps its memory.
#[derive(Default)]
pub(super) struct Dirty {
    noted: Vec<GroupId>,
    /// Of this round, the last one first.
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

    /// Those that were noted until now are due, each once and in order.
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
