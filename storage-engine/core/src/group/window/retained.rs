//! Keeps durable payload in memory for followers that wait for a window, so that a full link costs no reads from the leader's disk.
//!
//! It is kept within a budget for the whole disk, and a follower that falls further behind is served from the log. The budget is less than
//! the buffers that only peers may use: a link must be able to deliver the acknowledgements that free it. Uncommitted writes of a local
//! gateway do not count, because the gateway keeps their payload anyway.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use cairn_api::ids::ReplicaId;
use raft::{ProgressState, RawNode, StateRole};

use crate::disk::{DiskContext, Origin};
use crate::group::GroupLog;
use crate::group::proposals::Proposals;
use crate::mutation::mutated;

/// Ranges of durable entries whose payload stays in memory for followers, each with its bytes once they are charged.
#[derive(Default)]
pub(super) struct Retained {
    ranges: VecDeque<(RangeInclusive<u64>, Option<usize>)>,
}

/// Retained payload may use the disk's receive window divided by this.
const BUDGET_PART: usize = 3;

/// Whether one of these entries is the next for some follower that is sent payload.
fn is_awaited(
    node: &RawNode<GroupLog>,
    entries: &RangeInclusive<u64>,
    first_withheld: impl Fn(ReplicaId) -> Option<u64>,
) -> bool {
    node.raft.state == StateRole::Leader
        && node.raft.prs().iter().any(|(replica, progress)| {
            entries.contains(&progress.next_idx)
                && progress.state == ProgressState::Replicate
                && *replica != node.raft.id
                && first_withheld(ReplicaId(*replica)).is_none_or(|first| first == u64::MAX)
        })
}

impl Retained {
    /// Frees the payload of entries that have become durable, unless a flow-controlled follower is about to need it.
    pub(super) fn release_or_retain(
        &mut self,
        context: &DiskContext,
        node: &mut RawNode<GroupLog>,
        entries: RangeInclusive<u64>,
        first_withheld: impl Fn(ReplicaId) -> Option<u64>,
    ) {
        if (self.ranges.is_empty() && !is_awaited(node, &entries, first_withheld))
            || mutated!(context.seeded, PayloadNotRetained)
        {
            return node.mut_store().release_payload(entries);
        }
        self.ranges.push_back((entries, None));
    }

    fn charge(&mut self, context: &mut DiskContext, log: &GroupLog, proposals: &Proposals) {
        let charged: usize = self.ranges.partition_point(|(_, bytes)| bytes.is_some());
        for (entries, charge) in self.ranges.range_mut(charged..) {
            if proposals
                .get(*entries.end())
                .is_some_and(|proposal| matches!(proposal.origin, Origin::Local(_)))
            {
                return;
            }
            let kept = entries.clone().filter_map(|index| log.get(index));
            context
                .tallies
                .retain(*charge.insert(kept.map(|entry| entry.payload.len()).sum()));
        }
    }

    /// Frees retained payload that has been sent, or that exceeds the disk's budget.
    #[inline]
    pub(super) fn release(
        &mut self,
        context: &mut DiskContext,
        node: &mut RawNode<GroupLog>,
        proposals: &Proposals,
        first_withheld: impl Fn(ReplicaId) -> Option<u64>,
    ) {
        if self.ranges.is_empty() {
            return;
        }
        self.charge(context, node.store(), proposals);
        while let Some((entries, charge)) = self.ranges.front() {
            let is_affordable: bool = charge.is_none()
                || context.tallies.retained_bytes() <= context.config.limits.receive_bytes_max / BUDGET_PART;
            if is_affordable && is_awaited(node, entries, &first_withheld) {
                return;
            }
            self.release_oldest(context, node.mut_store());
        }
    }

    /// Frees the oldest range of retained payload. Returns `false` if there was none.
    pub(super) fn release_oldest(&mut self, context: &mut DiskContext, log: &mut GroupLog) -> bool {
        let Some((entries, bytes)) = self.ranges.pop_front() else {
            return false;
        };
        context.tallies.release(bytes.unwrap_or(0));
        log.release_payload(entries);
        true
    }
}
