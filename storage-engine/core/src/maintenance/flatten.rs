//! Schedules the flattening of a disk's clones: round robin, under one shared limit of bytes per second.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_api::ids::GroupId;

use crate::disk::DiskContext;
use crate::disk::pager::LookupError;
use crate::group::Group;
use crate::time::Timestamp;

/// The clones whose leaders are on this disk, and that are not flattened yet.
pub(crate) struct Flattener {
    due: BTreeSet<GroupId>,
    /// The clone that took the last step.
    last: GroupId,
    next: Timestamp,
}

impl Flattener {
    pub(crate) const fn new(now: Timestamp) -> Self {
        Self {
            due: BTreeSet::new(),
            last: GroupId(0),
            next: now,
        }
    }

    /// Schedules a group that has changed, if it has blocks to copy from its base.
    pub(crate) fn note(&mut self, context: &DiskContext, number: GroupId, group: &Group) {
        if group.is_to_fill(context) {
            self.due.insert(number);
        }
    }

    /// When the next flattening step is due.
    pub(crate) fn next_deadline(&self) -> Option<Timestamp> {
        (!self.due.is_empty()).then_some(self.next)
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.due.is_empty()
    }

    /// Takes the flattening steps that are due. Returns the groups that have new work.
    pub(crate) fn step(
        &mut self,
        context: &mut DiskContext,
        groups: &mut BTreeMap<GroupId, Group>,
    ) -> BTreeSet<GroupId> {
        let mut begun = BTreeSet::new();
        // Clones that need evicted leaves are retried in the next turn.
        let mut later = BTreeSet::new();
        while context.now >= self.next {
            let behind = self.due.range(self.last.next()..).next();
            let Some(number) = behind.or_else(|| self.due.first()).copied() else {
                break;
            };
            self.due.remove(&number);
            self.last = number;
            let Some(group) = groups.get(&number).filter(|group| group.is_to_fill(context)) else {
                continue;
            };
            let plan = match group.plan_fill(groups) {
                Ok(plan) => Some(plan),
                Err(LookupError::Refused(_)) => None,
                Err(LookupError::Evicted(of, missing)) => {
                    if let Some(source) = groups.get(&of) {
                        context.load(of, source.map(), missing);
                    }
                    later.insert(number);
                    continue;
                }
            };
            let bytes = plan.as_ref().map_or(0, |plan| plan.bytes());
            if let Some(group) = groups.get_mut(&number) {
                group.begin_fill(context, plan);
                begun.insert(number);
            }
            let rate = context.config.limits.flatten_rate;
            if let Some(nanos) = bytes.saturating_mul(1_000_000_000).checked_div(rate) {
                self.next = self.next.max(context.now).after(Duration::from_nanos(nanos));
            }
        }
        self.due.extend(later);
        begun
    }
}
