//! When a witness gets payload: while the data voters are no quorum, or one is unreachable, far behind, or makes no progress.
//!
//! A fixed delay cannot tell the last case. On a saturated link a healthy commit takes hundreds of milliseconds, and payload for the
//! witness would halve that link's throughput. So the leader measures the time *between* a voter's acknowledgements, and waits twice as
//! long as the longest recent one. A pause on an idle link, or of a disk that is much slower than the other's, earns no such allowance.
//! The leader's own disk is watched in the same way.
//!
//! After a short pause, payload stops with the voter's next acknowledgement, and writes wait for what it has missed. Otherwise the two
//! followers could share a full link forever. Only after an outage does it go on until the voter is near.

use std::time::Duration;

use cairn_api::ids::ReplicaId;

use cairn_format::member::Member;
use raft::{Progress, RawNode};

use crate::disk::DiskContext;
use crate::group::leader_transfer::{CLOSE_BYTES_MAX, SERVICE_TIME_MIN, SERVICE_TIME_RATIO, Succession};
use crate::group::members::{Members, matched};
use crate::group::{GroupLog, MESSAGES_IN_FLIGHT_MAX};

use crate::time::Timestamp;

/// Bounds on how long a data voter may stall before the witness gets payload. With a tick of 50 ms, the lower one
/// delays a write by at most 80 ms.
const STALL_TIMEOUT_MIN: Duration = Duration::from_millis(30);
const STALL_TIMEOUT_MAX: Duration = Duration::from_millis(500);
/// With fewer bytes in flight, a link is too idle to explain a pause in a voter's acknowledgements.
const BUSY_BYTES_MIN: usize = 2 << 20;
/// Each acknowledgement shrinks the remembered longest pause by this fraction, as a divisor.
const DECAY: u32 = 64;

/// The progress of one data voter.
pub(super) struct Watch {
    replica: ReplicaId,
    matched: u64,
    /// Since when the voter has lacked entries without acknowledging any.
    waits_since: Option<Timestamp>,
    /// The longest recent pause between the voter's acknowledgements.
    pause: Duration,
    /// Whether the voter has yet to catch up after an outage, or after the election.
    is_returning: bool,
}

impl Watch {
    const fn new(replica: ReplicaId) -> Self {
        Self {
            replica,
            matched: 0,
            waits_since: None,
            pause: Duration::ZERO,
            is_returning: true,
        }
    }

    fn stall_timeout(&self) -> Duration {
        (self.pause * 2).clamp(STALL_TIMEOUT_MIN, STALL_TIMEOUT_MAX)
    }

    /// Records that the voter has the log up to `matched` of `last`. Returns for how long it has made no progress. A
    /// pause is remembered as at most `explained`.
    fn observe(&mut self, matched: u64, last: u64, now: Timestamp, explained: Duration) -> Duration {
        if matched > std::mem::replace(&mut self.matched, matched)
            && let Some(since) = self.waits_since.take()
        {
            // Cap the pause, so that one outage does not raise the timeout for long.
            self.pause = now
                .since(since)
                .min(self.stall_timeout().min(explained))
                .max(self.pause - self.pause / DECAY);
        }
        match matched < last {
            true => now.since(*self.waits_since.get_or_insert(now)),
            false => Duration::ZERO,
        }
    }
}

/// The parts of a leader's state by which it judges whether its data voters are late.
pub(super) struct Observer<'a> {
    pub(super) node: &'a RawNode<GroupLog>,
    pub(super) members: &'a Members,
    pub(super) succession: &'a Succession,
}

impl Observer<'_> {
    /// Updates the progress of all data voters. Returns whether any is late, and whether any is offline or far behind.
    pub(super) fn observe(&self, context: &DiskContext, watches: &mut Vec<Watch>) -> (bool, bool) {
        let (mut is_any_late, mut is_any_away): (bool, bool) = (false, false);
        for voter in self.members.applied().data_voters() {
            let place: usize = watches
                .iter()
                .position(|watch| watch.replica == voter.replica)
                .unwrap_or_else(|| {
                    watches.push(Watch::new(voter.replica));
                    watches.len() - 1
                });
            is_any_late |= self.is_late(context, voter, &mut watches[place]);
            is_any_away |= self.is_away(context, voter, &mut watches[place]);
        }
        (is_any_late, is_any_away)
    }

    fn is_late(&self, context: &DiskContext, voter: &Member, watch: &mut Watch) -> bool {
        let last: u64 = self.node.raft.raft_log.last_index();
        let own_wait: Duration = context.latency.recent_wait(context.now);
        let is_link_idle: bool = context.links.appended_bytes(voter.disk) < BUSY_BYTES_MIN;
        // On an idle link, only what slows the leader's own disk too may slow a healthy follower.
        let explained: Duration = if is_link_idle { own_wait * 2 } else { STALL_TIMEOUT_MAX };
        let matched: u64 = matched(self.node, voter.replica);
        let waited: Duration = watch.observe(matched, last, context.now, explained);
        // A disk that flushes slowly takes large batches, which its service time does not show.
        let flushes_slowly =
            || self.succession.recent_wait(voter.replica) > (own_wait * SERVICE_TIME_RATIO).max(STALL_TIMEOUT_MIN * 2);
        if waited <= STALL_TIMEOUT_MIN {
            // Acknowledging old entries does not help the writes that are waiting.
            return is_link_idle && matched < self.node.raft.raft_log.committed && flushes_slowly();
        }
        let waited: Duration = waited.saturating_sub(context.link_delay(voter.disk));
        let is_outage: bool = waited > STALL_TIMEOUT_MAX || flushes_slowly() || self.has_slow_disk(context, voter);
        watch.is_returning |= is_outage;
        is_outage || waited > watch.stall_timeout()
    }

    fn has_slow_disk(&self, context: &DiskContext, voter: &Member) -> bool {
        let service_time = |replica: ReplicaId| match replica.get() == self.node.raft.id {
            true => context.latency.worst_service_time(),
            false => self.succession.service_time(replica),
        };
        let own: Duration = service_time(voter.replica);
        let mut others = self
            .members
            .applied()
            .data_voters()
            .map(|other| service_time(other.replica));
        own >= SERVICE_TIME_MIN && others.any(|other| !other.is_zero() && other <= own / SERVICE_TIME_RATIO)
    }

    /// Whether writes would have to wait for the voter to return, or to catch up. A new leader knows that only once its probes fail.
    fn is_away(&self, context: &DiskContext, voter: &Member, watch: &mut Watch) -> bool {
        if voter.replica.get() != self.node.raft.id && !context.links.is_up(voter.disk) {
            watch.is_returning = true;
            return true;
        }
        let (matched, committed): (u64, u64) = (matched(self.node, voter.replica), self.node.raft.raft_log.committed);
        let log: &GroupLog = self.node.store();
        if matched == 0 {
            let progress: Option<&Progress> = self.node.raft.prs().get(voter.replica.get());
            return progress.is_some_and(|progress| progress.next_idx <= log.truncated());
        }
        if !watch.is_returning && matched >= log.truncated() {
            return false;
        }
        let is_far: bool = matched < committed
            && (matched < log.truncated()
                || matched + (MESSAGES_IN_FLIGHT_MAX as u64) < committed
                || log.bytes_after(matched).saturating_sub(log.bytes_after(committed)) > CLOSE_BYTES_MAX as u64 / 2);
        // The outage counts as continuing until the voter acknowledges something.
        watch.is_returning = is_far
            || watch
                .waits_since
                .is_some_and(|since| context.now.since(since) > STALL_TIMEOUT_MIN);
        is_far
    }
}
