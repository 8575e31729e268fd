//! Merges the deltas of deleted snapshots in the background, in steps short enough not to delay client I/O.
//!
//! A step does not change the result of any read ([`crate::map`]), so it needs no log entry. Each replica merges independently, and
//! starts again after a restart. A received state is merged into its map by the same steps (`group::catch_up`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_api::ids::GroupId;

use crate::disk::DiskContext;
use crate::group::Group;
use crate::map::LEAF_SLOTS;
use crate::time::Timestamp;

/// How many slots one step merges: 16 MiB of a volume, in at most about 200 microseconds.
const STEP_SLOTS: u64 = 8 * LEAF_SLOTS;
/// The pause between two steps, which keeps merging below a fifth of the thread's time.
const PAUSE: Duration = Duration::from_millis(1);

/// The groups of a disk that have something to merge.
pub(crate) struct Merger {
    groups: BTreeSet<GroupId>,
    /// The group that took the last step. Groups are served round robin.
    last: GroupId,
    next: Timestamp,
}

impl Merger {
    pub(crate) const fn new(now: Timestamp) -> Self {
        Self {
            groups: BTreeSet::new(),
            last: GroupId(0),
            next: now,
        }
    }

    /// Schedules a group that has changed, if it has deleted snapshots to merge.
    pub(crate) fn note(&mut self, number: GroupId, group: &Group) {
        if group.is_merging() {
            self.groups.insert(number);
        }
    }

    /// When the next step is due, if there is one.
    pub(crate) fn next_deadline(&self) -> Option<Timestamp> {
        (!self.groups.is_empty()).then_some(self.next)
    }

    /// Takes the step that is due.
    pub(crate) fn step(&mut self, context: &mut DiskContext, groups: &mut BTreeMap<GroupId, Group>) {
        let now = context.now;
        if self.groups.is_empty() || now < self.next {
            return;
        }
        let behind = self.groups.range(self.last.next()..).next();
        let Some(number) = behind.or_else(|| self.groups.first()).copied() else {
            return;
        };
        let group = groups.get_mut(&number);
        let Some(has_more) = group.map_or(Some(false), |group| group.merge_step(context, STEP_SLOTS)) else {
            // The group keeps its turn until its leaves are loaded, which keeps them from being evicted.
            return;
        };
        self.last = number;
        self.next = now.after(PAUSE);
        if !has_more {
            self.groups.remove(&number);
        }
    }
}
