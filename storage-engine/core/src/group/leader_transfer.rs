//! Raft leadership transfer: on request, or automatically from a disk that avoids leading, is stalled or is slow.
//!
//! A leader accepts no writes while it waits for its successor, for up to an election timeout, so a successor must not simply refuse.
//! Instead each follower describes its disk in its heartbeat responses ([`Fitness`]), in fields that Raft ignores.
//!
//! | the leader's disk | it hands over to a voter that |
//! |---|---|
//! | avoids leading, because its node is about to go offline, or a clone's base is set aside there | does not avoid leading |
//! | is stalled | is not stalled, and has recently waited at most a third as long |
//! | is slow | does not avoid leading, and is at least ten times as fast |
//!
//! Only the rule for a stalled disk applies while a replica leads because a gateway or voter cannot
//! reach the others (`reach`). In that rule, a voter's recent wait counts as at most
//! [`STALLED_AFTER`].
//!
//! Each rule compares two disks, and only favours the clearly better one. So when all disks are slow or stalled at once, leadership
//! stays where it is. For the same reason a heartbeat response does not wait for the follower's disk ([`Group::may_answer_at_once`]):
//! the leader would otherwise lose its quorum, and an election would follow each common stall.
//!
//! A stalled leader may be unable to hand over, because its followers need entries from its disk. It then steps down, if the others are
//! a quorum without it. A stalled replica lets others campaign first. One whose writes are hung neither leads, votes nor answers.
//! Otherwise elections ignore all this: a group has a leader whenever it can have one.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_api::ids::ReplicaId;
use cairn_format::peer::{Fitness, RaftKind, RaftMessage};
use raft::INVALID_ID;
use raft::eraftpb::{Message, MessageType};

use super::witness::WITNESS_LAG_MAX;
use super::{BASE, Group, MESSAGES_IN_FLIGHT_MAX};
use crate::disk::DiskContext;
use crate::disk::latency::STALLED_AFTER;
use crate::time::Timestamp;

/// Election timeouts between two attempts to transfer leadership, since a failed one blocks writes for one timeout.
const ATTEMPT_PAUSE: u32 = 5;
/// A stalled leader hands over only if its disk has waited this many times as long as its successor's.
const WAIT_RATIO: u32 = 3;
/// A disk counts as slow if its service time is this many times that of another replica's.
pub(super) const SERVICE_TIME_RATIO: u32 = 10;
/// No disk with a shorter service time is slow.
pub(super) const SERVICE_TIME_MIN: Duration = Duration::from_millis(2);
/// A replica on a stalled disk lets this many election timeouts pass before it campaigns.
const CAMPAIGNS_SKIPPED: u32 = 2;

/// The most payload that a new leader or voter may lag by: 70 ms at 1 Gbit/s.
pub(super) const CLOSE_BYTES_MAX: usize = 8 << 20;

/// What a leader has learnt in its term about which followers could take over.
#[derive(Default)]
pub(super) struct Succession {
    /// The state of each follower's disk, from its last heartbeat response.
    fitness: BTreeMap<ReplicaId, Fitness>,
    next_attempt: Timestamp,
    /// Election timeouts that a stalled follower has let pass.
    campaigns_skipped: u32,
}

impl Succession {
    /// Records the state of a follower's disk from its heartbeat response.
    pub(super) fn heard(&mut self, answer: &RaftMessage) {
        if answer.kind == RaftKind::HeartbeatResponse {
            self.note(answer.from, Fitness::read(answer));
        }
    }

    /// Whether a follower has said that its disk is stalled.
    pub(super) fn is_stalled(&self, replica: ReplicaId) -> bool {
        self.fitness.get(&replica).is_some_and(|fitness| fitness.is_stalled)
    }

    /// The service time that a follower has reported for its disk; zero if unknown.
    pub(super) fn service_time(&self, replica: ReplicaId) -> Duration {
        self.fitness
            .get(&replica)
            .map_or(Duration::ZERO, |fitness| fitness.service_time)
    }

    /// The longest that an operation has recently waited on a follower's disk; zero if unknown.
    pub(super) fn recent_wait(&self, replica: ReplicaId) -> Duration {
        self.fitness
            .get(&replica)
            .map_or(Duration::ZERO, |fitness| fitness.recent_wait)
    }

    /// Whether a follower has reported that it would accept leadership.
    pub(super) fn is_willing(&self, replica: ReplicaId) -> bool {
        self.fitness.get(&replica).is_some_and(|fitness| !fitness.avoids)
    }

    /// Whether a follower has reported that it avoids leadership.
    pub(super) fn avoids(&self, replica: ReplicaId) -> bool {
        self.fitness.get(&replica).is_some_and(|fitness| fitness.avoids)
    }

    pub(super) fn note(&mut self, replica: ReplicaId, fitness: Fitness) {
        self.fitness.insert(replica, fitness);
    }
}

impl Group {
    /// Hands leadership to `to`; true if the attempt was started.
    pub(crate) fn transfer(&mut self, context: &mut DiskContext, to: ReplicaId) -> bool {
        // A stalled leader applies and finishes nothing, and neither does a witness, so they need not be settled.
        let is_settled: bool = self.leads_with_all_applied() && !self.members.is_swapping();
        let must_leave: bool = self.serves_nobody() || context.latency.is_stalled(context.now);
        let may_leave: bool = is_settled || (self.is_leader() && must_leave);
        let leads = may_leave && !self.is_transferring() && to != self.replica;
        let reachable =
            self.members.applied().is_voter(to) && self.address(to).is_some_and(|disk| context.links.is_up(disk));
        let active = self
            .node
            .raft
            .prs()
            .get(to.get())
            .is_some_and(|progress| progress.recent_active);
        if !(leads && reachable && active && self.is_close(to))
            || self.members.applied().is_witness(to)
            || self.is_set_aside(to)
            || self.succession.is_stalled(to)
            || self.members.is_too_delayed_to_lead(context, to)
        {
            return false;
        }
        if must_leave || !self.compares_before_transfer(context, to) {
            self.lease.revoke(context.seeded);
            self.node.transfer_leader(to.get());
        }
        true
    }

    /// The best voter to lead next. It prefers one that keeps up, then a willing one, then the longest log.
    pub(crate) fn successor(&self, context: &DiskContext) -> Option<ReplicaId> {
        self.successor_among(context, |_| true)
    }

    fn successor_among(&self, context: &DiskContext, is_fit: impl Fn(ReplicaId) -> bool) -> Option<ReplicaId> {
        self.other_voters()
            .filter(|voter| !self.members.applied().is_witness(*voter) && !self.is_set_aside(*voter))
            .filter(|voter| is_fit(*voter) && self.address(*voter).is_some_and(|disk| context.links.is_up(disk)))
            .max_by_key(|voter| {
                let keeps_up: bool = self.is_live(context, *voter)
                    && self.is_close(*voter)
                    && !self.members.is_too_delayed_to_lead(context, *voter);
                (keeps_up, !self.succession.avoids(*voter), self.matched(*voter))
            })
    }

    /// Whether a member lacks so little of what is committed that writes would hardly wait for it.
    pub(super) fn is_close(&self, replica: ReplicaId) -> bool {
        let (matched, committed): (u64, u64) = (self.matched(replica), self.node.raft.raft_log.committed);
        let bytes = |index: u64| Some(self.entry_bytes(index, &self.node.store().get(index)?.header));
        let is_in_log: bool = matched.max(BASE) >= self.node.store().truncated();
        if self.members.applied().is_witness(replica) {
            return is_in_log && matched + WITNESS_LAG_MAX >= committed;
        }
        is_in_log
            && matched + MESSAGES_IN_FLIGHT_MAX as u64 >= committed
            && (matched + 1..=committed).filter_map(bytes).sum::<usize>() <= CLOSE_BYTES_MAX
    }

    /// Whether a voter would keep leadership rather than hand it back, judged by its heartbeat responses.
    pub(super) fn would_lead(&self, context: &DiskContext, voter: ReplicaId) -> bool {
        let slow: Duration = (context.latency.worst_service_time() * SERVICE_TIME_RATIO).max(SERVICE_TIME_MIN);
        self.is_fit(context, voter, |other| !other.avoids && other.service_time < slow)
    }

    /// Whether a voter is live, and its disk's reported state satisfies `is_better`.
    fn is_fit(&self, context: &DiskContext, voter: ReplicaId, is_better: impl Fn(&Fitness) -> bool) -> bool {
        self.is_live(context, voter) && self.succession.fitness.get(&voter).is_some_and(is_better)
    }

    /// Transfers leadership to the best voter whose disk satisfies `is_better`, unless an attempt was made recently.
    fn hand_over_to(&mut self, context: &mut DiskContext, is_better: impl Fn(&Fitness) -> bool) -> bool {
        let is_due: bool = context.now >= self.succession.next_attempt;
        let successor = self.successor_among(context, |voter| is_due && self.is_fit(context, voter, &is_better));
        let is_begun: bool = successor.is_some_and(|successor| self.transfer(context, successor));
        if is_begun {
            let pause: Duration = context.config.timing.election_timeout() * ATTEMPT_PAUSE;
            self.succession.next_attempt = context.now.after(pause);
        }
        is_begun
    }

    /// Hands over to any voter that would take over.
    pub(super) fn hand_over_to_any(&mut self, context: &mut DiskContext) {
        self.hand_over_to(context, |other| !other.avoids);
    }

    /// A leader's tick: transfers leadership if its disk is stalled or slow, or avoids leading.
    pub(super) fn tick_succession(&mut self, context: &mut DiskContext) {
        if !self.is_leader() || self.members.applied().voters.len() == 1 {
            return;
        }
        let service_time: Duration = context.latency.steady_service_time();
        let is_faster = |other: &Fitness| {
            let is_measured: bool = !other.service_time.is_zero();
            !other.avoids && is_measured && other.service_time <= service_time / SERVICE_TIME_RATIO
        };
        if context.latency.is_stalled(context.now) {
            self.leave_stalled_disk(context);
        } else if self.reach.is_pinned(context.now) {
            // Keep leading for the sake of a gateway or voter that cannot reach the other replicas.
        } else if context.directives.avoids_leading() || self.shuns_leading() {
            self.hand_over_to_any(context);
        } else if service_time >= SERVICE_TIME_MIN && self.hand_over_to(context, is_faster) {
            tracing::warn!(group = %self.spec.group, ?service_time, "the disk is slow: transferring leadership");
            context.latency.note_slow(context.now);
        }
    }

    fn leave_stalled_disk(&mut self, context: &mut DiskContext) {
        let wait: Duration = context.latency.wait(context.now);
        // Cap the successor's recent wait at one stall: a longer one may have been a pause of its process.
        let is_better = |other: &Fitness| wait >= other.recent_wait.min(STALLED_AFTER) * WAIT_RATIO;
        if self.hand_over_to(context, is_better) {
            tracing::warn!(group = %self.spec.group, ?wait, "the disk is stalled: transferring leadership");
            return;
        }
        let fit = self
            .other_voters()
            .filter(|voter| self.is_fit(context, *voter, is_better));
        let is_replaceable: bool = fit.count() > self.members.applied().voters.len() / 2;
        let has_tried: bool =
            wait >= STALLED_AFTER + context.config.timing.election_timeout() && !self.is_transferring();
        if (is_replaceable && has_tried) || context.latency.are_writes_hung(context.now) {
            tracing::warn!(group = %self.spec.group, ?wait, "the disk is stalled: stepping down");
            self.step_down();
        }
    }

    /// Becomes a follower without a leader, in the same term.
    pub(super) fn step_down(&mut self) {
        let term: u64 = self.term();
        self.node.raft.become_follower(term, INVALID_ID);
    }

    /// Lets the election timeout pass without a campaign, if it ends with this tick and the disk is stalled or the replica abstains.
    /// It forgets its leader at the tick at which a campaign would have, so leases hold.
    pub(super) fn skip_campaign(&mut self, context: &DiskContext) -> bool {
        let raft = &self.node.raft;
        if self.is_leader() || raft.election_elapsed + 1 < raft.randomized_election_timeout() {
            return false;
        }
        let is_early: bool = self.succession.campaigns_skipped < CAMPAIGNS_SKIPPED;
        let skips: bool = context.latency.are_writes_hung(context.now)
            || (is_early && (context.latency.is_stalled(context.now) || self.awaits_findings(context)))
            || self.reach.abstains(context.now)
            || (self.map.is_witness() && self.witnessing.skips_campaign(context.now));
        self.succession.campaigns_skipped = if skips && is_early {
            self.succession.campaigns_skipped + 1
        } else {
            0
        };
        if skips {
            self.step_down();
        }
        skips
    }

    /// Whether a follower's message may be sent before its pending log writes are durable. A heartbeat response
    /// confirms no entry. It only promises not to vote for a while, which a restart honours anyway
    /// ([`Group::may_vote`]), provided that the replica exists on the disk. It does once its current term is durable.
    pub(super) fn may_answer_at_once(&self, message: &Message) -> bool {
        message.get_msg_type() == MessageType::MsgHeartbeatResponse && message.term == self.persistence.durable_term()
    }
}
