//! Keeps durable payload in memory for followers that wait for a window, so that a full link costs no reads from the leader's disk.
//!
//! It is kept within a budget for the whole disk, and a follower that falls further behind is served from the log. The budget is less than
//! the buffers that only peers may use: a link must be able to deliver the acknowledgements that free it. Uncommitted writes of a local
//! gateway do not count, because the gateway keeps their payload anyway.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use cairn_api::ids::ReplicaId;
use raft::ProgressState;

use crate::disk::{DiskContext, Origin};
use crate::group::Group;
use crate::mutation::mutated;

/// Consecutive ranges of entries, with the bytes of the first ones, which count against the budget.
pub(super) type Retained = VecDeque<(RangeInclusive<u64>, Option<usize>)>;

/// The budget is this part of what the disk grants to its peers, as a divisor.
const BUDGET_PART: usize = 3;

impl Group {
    /// Whether one of these entries is the next for some follower.
    fn is_awaited(&self, entries: &RangeInclusive<u64>) -> bool {
        self.is_leader()
            && self.node.raft.prs().iter().any(|(replica, progress)| {
                entries.contains(&progress.next_idx)
                    && progress.state == ProgressState::Replicate
                    && *replica != self.replica.get()
                    && self
                        .first_withheld(ReplicaId(*replica))
                        .is_none_or(|first| first == u64::MAX)
            })
    }

    /// These entries have become durable.
    pub(in crate::group) fn release_or_retain(&mut self, context: &mut DiskContext, entries: RangeInclusive<u64>) {
        if (self.followers.retained.is_empty() && !self.is_awaited(&entries))
            || mutated!(context.seeded, PayloadNotRetained)
        {
            return self.node.mut_store().release_payload(entries);
        }
        self.followers.retained.push_back((entries, None));
    }

    fn charge_retained(&mut self, context: &mut DiskContext) {
        let charged: usize = self.followers.retained.partition_point(|(_, bytes)| bytes.is_some());
        for (entries, charge) in self.followers.retained.range_mut(charged..) {
            if self
                .proposals
                .get(*entries.end())
                .is_some_and(|proposal| matches!(proposal.origin, Origin::Local(_)))
            {
                return;
            }
            let kept = entries.clone().filter_map(|index| self.node.store().get(index));
            context
                .tallies
                .retain(*charge.insert(kept.map(|entry| entry.payload.len()).sum()));
        }
    }

    /// Releases what was sent, or exceeds the budget.
    #[inline]
    pub(in crate::group) fn release_retained(&mut self, context: &mut DiskContext) {
        if self.followers.retained.is_empty() {
            return;
        }
        self.charge_retained(context);
        while let Some((entries, charge)) = self.followers.retained.front() {
            let is_affordable: bool = charge.is_none()
                || context.tallies.retained_bytes() <= context.config.limits.receive_bytes_max / BUDGET_PART;
            if is_affordable && self.is_awaited(entries) {
                return;
            }
            self.release_oldest_retained(context);
        }
    }

    /// Returns whether there was any.
    pub(in crate::group) fn release_oldest_retained(&mut self, context: &mut DiskContext) -> bool {
        let Some((entries, bytes)) = self.followers.retained.pop_front() else {
            return false;
        };
        context.tallies.release(bytes.unwrap_or(0));
        self.node.mut_store().release_payload(entries);
        true
    }
}
