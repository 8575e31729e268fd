//! Keeps durable payload in memory for followers that wait for a window, so that a full link costs no reads from the leader's disk.
//!
//! What is not committed is bounded by the gateways' windows. What is committed is kept only within a budget for the whole disk: a
//! follower that falls further behind is served from the log.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use raft::ProgressState;

use super::Group;
use crate::disk::Shared;
use crate::mutation::mutated;

/// Consecutive ranges of entries, with the bytes of each.
pub(super) type Retained = VecDeque<(RangeInclusive<u64>, usize)>;

impl Group {
    /// Whether one of these entries is the next for some follower.
    fn is_awaited(&self, entries: &RangeInclusive<u64>) -> bool {
        self.is_leader()
            && self.node.raft.prs().iter().any(|(replica, progress)| {
                entries.contains(&progress.next_idx)
                    && progress.state == ProgressState::Replicate
                    && *replica != self.replica.get()
            })
    }

    /// These entries have become durable.
    pub(super) fn release_or_retain(&mut self, shared: &mut Shared, entries: RangeInclusive<u64>) {
        if (self.retained.is_empty() && !self.is_awaited(&entries)) || mutated!(shared.seeded, PayloadNotRetained) {
            return self.node.mut_store().release_payload(entries);
        }
        let kept = entries.clone().filter_map(|index| self.node.store().get(index));
        let bytes: usize = kept.map(|entry| entry.payload.len()).sum();
        shared.retained_bytes += bytes;
        self.retained.push_back((entries, bytes));
    }

    /// Releases what was sent, or exceeds the budget.
    #[inline]
    pub(super) fn release_retained(&mut self, shared: &mut Shared) {
        while let Some((entries, _)) = self.retained.front() {
            let is_affordable: bool = shared.retained_bytes <= shared.config.limits.receive_bytes_max
                || *entries.end() > self.node.raft.raft_log.committed;
            if is_affordable && self.is_awaited(entries) {
                return;
            }
            self.release_oldest_retained(shared);
        }
    }

    /// Returns whether there was any.
    pub(super) fn release_oldest_retained(&mut self, shared: &mut Shared) -> bool {
        let Some((entries, bytes)) = self.retained.pop_front() else {
            return false;
        };
        shared.retained_bytes -= bytes;
        self.node.mut_store().release_payload(entries);
        true
    }
}
