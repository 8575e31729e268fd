//! Limits on incoming state transfers per disk: their combined rate, and how many run at once.
//!
//! Besides the largest one, transfers are admitted only while their maps fit into the memory for maps. So after a disk is replaced, its
//! volumes regain their redundancy in turn, instead of all at the end, and small ones do not wait for a large one. A replica that is not
//! admitted is offered the state again.
//!
//! The rate is a configured maximum. A learner cannot slow the log down, so its leader's disk counts that against its own rate.
//! Below it, [`throttle`] adapts to client latency, and also covers what the disk sends.

mod background;
mod histogram;
pub(crate) mod throttle;
pub(crate) mod trims;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_api::ids::GroupId;

use crate::time::Timestamp;

/// The depth of the token bucket, as a time. The transfer's round trip is added, or that would lengthen each pause.
/// After a longer idle time the bucket starts empty.
const BURST: Duration = Duration::from_millis(50);

/// The administrator's rate limit on a disk's rebuild traffic, and the admission of its incoming state transfers.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    ready: Timestamp,
    binding_until: Timestamp,
    waiting: BTreeSet<GroupId>,
    /// Groups that have waited for the rate limit. Each may send one append, or the first would always use up the rate.
    turns: BTreeSet<GroupId>,
    /// The groups that are receiving a state transfer, each with the most memory that its block map will take.
    receiving: BTreeMap<GroupId, u64>,
}

impl Pace {
    /// Whether the rate limit allows more rebuild traffic now.
    fn is_ready(&self, now: Timestamp) -> bool {
        now >= self.ready
    }

    /// Whether the rate limit lets a group request more now. If not, [`Self::take_due`] returns the group when it may.
    pub(crate) fn admits(&mut self, group: GroupId, now: Timestamp) -> bool {
        if !self.is_ready(now) {
            self.waiting.insert(group);
        }
        self.is_ready(now)
    }

    /// Whether the rate limit lets a leader send an append to a learner now.
    pub(crate) fn admits_append(&mut self, group: GroupId, now: Timestamp) -> bool {
        self.turns.contains(&group) || self.admits(group, now)
    }

    pub(crate) fn appended(&mut self, group: GroupId, now: Timestamp, bytes: u64, rate: u64) {
        self.turns.remove(&group);
        self.came(now, bytes, rate, Duration::ZERO);
    }

    /// Whether the rate is being used up, so that it is what holds rebuilds back.
    pub(crate) fn is_binding(&self, now: Timestamp) -> bool {
        now < self.binding_until
    }

    /// Admits a state transfer whose block map takes `map_bytes`, if all but the largest fit into `bytes_max` (0: no
    /// limit). Returns whether it did.
    pub(crate) fn may_begin(&mut self, group: GroupId, map_bytes: u64, bytes_max: u64) -> bool {
        let others = self.receiving.iter().filter(|(other, _)| **other != group);
        let all = || others.clone().map(|(_, bytes)| *bytes).chain([map_bytes]);
        let beside_largest = all().sum::<u64>() - all().max().unwrap_or(0);
        let may = bytes_max == 0 || beside_largest <= bytes_max;
        if may {
            self.receiving.insert(group, map_bytes);
        }
        may
    }

    /// Forgets the groups whose state transfers have ended.
    pub(crate) fn retain(&mut self, is_receiving: impl Fn(GroupId) -> bool) {
        self.receiving.retain(|group, _| is_receiving(*group));
    }

    /// The number of incoming state transfers, but at least 1.
    pub(crate) fn receivers(&self) -> u64 {
        self.receiving.len().max(1) as u64
    }

    /// Clears the debt of earlier traffic, after the rate limit has changed.
    pub(crate) const fn forgive(&mut self, now: Timestamp) {
        self.ready = now;
    }

    /// Charges `bytes` of rebuild traffic against a limit of `rate` bytes per second; 0 is unlimited.
    pub(crate) fn came(&mut self, now: Timestamp, bytes: u64, rate: u64, round_trip: Duration) {
        if let Some(nanos) = bytes.saturating_mul(1_000_000_000).checked_div(rate) {
            let from: Timestamp = if now.since(self.ready) > BURST + round_trip {
                now
            } else {
                self.ready
            };
            self.ready = from.after(Duration::from_nanos(nanos));
            if self.ready > now.after(BURST / 5) {
                self.binding_until = self.ready.after(BURST);
            }
        }
    }

    /// Takes the groups whose wait for the rate limit is over.
    pub(crate) fn take_due(&mut self, now: Timestamp) -> BTreeSet<GroupId> {
        if self.is_ready(now) {
            self.turns.clone_from(&self.waiting);
            std::mem::take(&mut self.waiting)
        } else {
            BTreeSet::new()
        }
    }

    /// When the groups that wait for the rate limit may continue, if there are any.
    pub(crate) fn next_deadline(&self) -> Option<Timestamp> {
        (!self.waiting.is_empty()).then_some(self.ready)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Timestamp {
        Timestamp::from_nanos(millis * 1_000_000)
    }

    #[test]
    fn what_comes_is_paid_for_with_time() {
        let mut pace = Pace::default();
        pace.came(at(1000), 1 << 20, 1 << 20, Duration::ZERO);
        assert!(!pace.is_ready(at(1999)) && pace.is_ready(at(2000)));
        pace.came(at(2040), 1 << 20, 1 << 20, Duration::ZERO);
        assert!(!pace.is_ready(at(2999)) && pace.is_ready(at(3000)));
    }

    #[test]
    fn beside_the_largest_state_others_come_as_far_as_there_is_memory() {
        let mut pace = Pace::default();
        assert!(pace.may_begin(GroupId(2), 1000, 100), "one always may");
        assert!(pace.may_begin(GroupId(3), 60, 100));
        assert!(!pace.may_begin(GroupId(4), 50, 100));
        assert!(!pace.may_begin(GroupId(4), 2000, 100), "two large ones are too much");
        assert!(pace.may_begin(GroupId(4), 40, 100));
        assert!(pace.may_begin(GroupId(4), 30, 100), "again, and not beside itself");
        pace.retain(|group| group == GroupId(4));
        assert!(pace.may_begin(GroupId(3), 2000, 100));
        assert!(pace.may_begin(GroupId(5), 5000, 0), "without a limit");
    }

    #[test]
    fn each_leader_that_has_waited_sends_one_append() {
        let mut pace = Pace::default();
        pace.appended(GroupId(2), at(1000), 1 << 20, 1 << 20);
        assert!(
            [2, 3]
                .into_iter()
                .all(|group| !pace.admits_append(GroupId(group), at(1000)))
        );
        for group in pace.take_due(at(2000)) {
            assert!(pace.admits_append(group, at(2000)));
            pace.appended(group, at(2000), 1 << 20, 1 << 20);
            assert!(!pace.admits_append(group, at(2000)));
        }
        assert_eq!(pace.next_deadline(), Some(at(4000)));
    }

    #[test]
    fn without_a_rate_nobody_waits() {
        let mut pace = Pace::default();
        pace.came(at(1000), 1 << 30, 0, Duration::ZERO);
        assert!(pace.is_ready(at(1000)));
    }

    #[test]
    fn who_waits_is_named_once_when_it_is_time() {
        let mut pace = Pace::default();
        assert_eq!(pace.next_deadline(), None);
        pace.came(at(1000), 1 << 20, 1 << 20, Duration::ZERO);
        assert!(!pace.admits(GroupId(7), at(1000)));
        assert_eq!(pace.next_deadline(), Some(at(2000)));
        assert!(pace.take_due(at(1999)).is_empty());
        assert_eq!(pace.take_due(at(2000)), BTreeSet::from([GroupId(7)]));
        assert!(pace.take_due(at(2000)).is_empty());
    }
}
