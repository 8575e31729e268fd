//! The leader lease (Ongaro's thesis, section 6.4.1): lets a leader serve reads without contacting a quorum, timed by its monotonic
//! clock.
//!
//! A leader timestamps its messages. A follower that handles an append or a heartbeat resets its election timer. For the next
//! `election_ticks` of its own ticks it neither campaigns nor grants a vote (raft-rs's `check_quorum` and `pre_vote`). It responds with
//! the highest timestamp that it has handled in that term. Suppose that a quorum, including the leader, has echoed timestamps of at
//! least `s`. Every other quorum intersects it, so no other leader can be elected before `s` plus the election timeout, as measured by
//! the followers' clocks. The lease is shorter than that by two ticks and a tenth (`Timing::lease`).
//!
//! Four things could break this argument, and each is prevented:
//! - A follower that restarts forgets that it has heard from a leader. So it neither votes nor campaigns for a full election timeout
//!   after it starts (`Group::may_vote`).
//! - raft-rs withholds votes only while it remembers a leader, and any message with a higher term makes it forget, such as the late
//!   rejection of a pre-vote. So a follower also refuses requests for votes by the time at which it last heard a leader
//!   (`Timing::promise`). It does not campaign either, because raft-rs restarts its election timer when it forgets.
//! - A leadership transfer makes its target campaign at once, and the others vote for it. So starting a transfer revokes the lease for
//!   the rest of the term, even if the transfer is abandoned: the message that starts the campaign may still be in flight.
//! - A request that arrives after the clock was read could be checked against a lease that has since expired. So the driver reads the
//!   clock after it has collected its events (`core::time`).

use std::collections::BTreeMap;

use cairn_api::ids::ReplicaId;
use smallvec::SmallVec;

use crate::mutation::{Seeded, mutated};
use crate::time::Timestamp;

#[derive(Debug, Default)]
pub(crate) struct Lease {
    term: u64,
    revoked: bool,
    /// The highest timestamp that each follower has echoed in this term.
    answered: BTreeMap<ReplicaId, Timestamp>,
    /// A voter whose removal waits for fresh answers of the others, and since when.
    probe: Option<(ReplicaId, Timestamp)>,
}

impl Lease {
    /// Resets the lease for a new term that this replica leads.
    pub(crate) fn begin(&mut self, term: u64) {
        *self = Self {
            term,
            ..Self::default()
        };
    }

    /// Records that a follower has answered the message that was sent at `stamp`.
    pub(crate) fn answered(&mut self, term: u64, from: ReplicaId, stamp: Timestamp) {
        if term == self.term {
            let latest = self.answered.entry(from).or_default();
            *latest = (*latest).max(stamp);
        }
    }

    /// Revokes the lease for the rest of the term, because a leadership transfer has started.
    pub(crate) fn revoke(&mut self, seeded: Seeded) {
        self.revoked = !mutated!(seeded, LeaseKeptOnTransfer);
    }

    /// When the removal of a voter was first asked for in this term.
    pub(crate) fn probe_for(&mut self, leaving: ReplicaId, now: Timestamp) -> Timestamp {
        self.probe.take_if(|(other, _)| *other != leaving);
        self.probe.get_or_insert((leaving, now)).1
    }

    /// The highest timestamp that a member has echoed in this term.
    pub(crate) fn last_answer(&self, term: u64, from: ReplicaId) -> Option<Timestamp> {
        self.answered.get(&from).copied().filter(|_| term == self.term)
    }

    /// The latest timestamp that a quorum has echoed, from which the lease runs; `None` if there is none. `others` are
    /// all voters but the leader. A learner does not count: it is in no quorum that could elect another leader.
    pub(crate) fn held_since(
        &self,
        term: u64,
        others: impl Iterator<Item = ReplicaId>,
        now: Timestamp,
    ) -> Option<Timestamp> {
        if self.revoked || term != self.term {
            return None;
        }
        let mut answers = others.map(|other| self.answered.get(&other).copied());
        let Some(first) = answers.next() else { return Some(now) };
        let second: Option<Timestamp> = answers.next().flatten();
        // With at most two other voters, one answer makes a quorum with the leader.
        let Some(third) = answers.next() else {
            return first.max(second);
        };
        let mut stamps: SmallVec<Option<Timestamp>, 4> = [first, second, third].into_iter().chain(answers).collect();
        stamps.sort_unstable_by(|a, b| b.cmp(a));
        stamps[stamps.len().div_ceil(2) - 1]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(nanos: u64) -> Timestamp {
        Timestamp::from_nanos(nanos)
    }

    fn begun(term: u64) -> Lease {
        let mut lease = Lease::default();
        lease.begin(term);
        lease
    }

    /// Replica 1 leads `voters` of them.
    fn held(lease: &Lease, term: u64, voters: u64, now: u64) -> Option<Timestamp> {
        lease.held_since(term, (2..=voters).map(ReplicaId), at(now))
    }

    #[test]
    fn a_lease_needs_a_majority_of_answers() {
        let mut lease = begun(7);
        assert_eq!(held(&lease, 7, 3, 9), None);
        lease.answered(7, ReplicaId(2), at(5));
        assert_eq!(held(&lease, 7, 3, 9), Some(at(5)));
        assert_eq!(held(&lease, 7, 5, 9), None);
        lease.answered(7, ReplicaId(3), at(3));
        assert_eq!(held(&lease, 7, 5, 9), Some(at(3)));
        assert_eq!(held(&lease, 7, 3, 9), Some(at(5)));
    }

    #[test]
    fn any_number_of_voters_needs_its_quorum_in_any_order() {
        for voters in 2..=6_u64 {
            for draw in 0..3_u64.pow(5) {
                let stamps: Vec<u64> = (0..5).map(|other| draw / 3_u64.pow(other) % 3).collect();
                let answers = || (2..=voters).zip(stamps.iter().copied()).filter(|answer| answer.1 > 0);
                let mut lease = begun(7);
                answers().for_each(|(replica, stamp)| lease.answered(7, ReplicaId(replica), at(stamp)));
                let has_quorum =
                    |since: &u64| 1 + answers().filter(|answer| answer.1 >= *since).count() as u64 > voters / 2;
                assert_eq!(held(&lease, 7, voters, 9), [2, 1].into_iter().find(has_quorum).map(at));
            }
        }
    }

    #[test]
    fn answers_of_another_term_and_older_stamps_do_not_count() {
        let mut lease = begun(7);
        lease.answered(6, ReplicaId(2), at(5));
        assert_eq!(held(&lease, 7, 3, 9), None);
        lease.answered(7, ReplicaId(2), at(5));
        lease.answered(7, ReplicaId(2), at(4));
        assert_eq!(held(&lease, 7, 3, 9), Some(at(5)));
        assert_eq!(held(&lease, 8, 3, 9), None);
    }

    #[test]
    fn a_transfer_voids_the_lease_for_the_rest_of_the_term() {
        let mut lease = begun(7);
        lease.answered(7, ReplicaId(2), at(5));
        lease.revoke(Seeded::default());
        lease.answered(7, ReplicaId(2), at(8));
        assert_eq!(held(&lease, 7, 3, 9), None);
        lease.begin(8);
        lease.answered(8, ReplicaId(2), at(10));
        assert_eq!(held(&lease, 8, 3, 11), Some(at(10)));
    }

    #[test]
    fn a_single_replica_needs_nobody() {
        assert_eq!(held(&begun(6), 6, 1, 4), Some(at(4)));
    }

    #[test]
    fn an_even_number_of_voters_needs_more_than_half() {
        let mut lease = begun(6);
        lease.answered(6, ReplicaId(2), at(5));
        assert_eq!(held(&lease, 6, 4, 9), None);
        lease.answered(6, ReplicaId(3), at(4));
        assert_eq!(held(&lease, 6, 4, 9), Some(at(4)));
        assert_eq!(held(&lease, 6, 2, 9), Some(at(5)));
    }

    #[test]
    fn a_learner_holds_no_lease() {
        let mut lease = begun(6);
        lease.answered(6, ReplicaId(4), at(8));
        assert_eq!(held(&lease, 6, 3, 9), None);
        lease.answered(6, ReplicaId(2), at(5));
        assert_eq!(held(&lease, 6, 3, 9), Some(at(5)));
        assert_eq!(lease.last_answer(6, ReplicaId(4)), Some(at(8)));
        assert_eq!(lease.last_answer(7, ReplicaId(4)), None);
    }
}
