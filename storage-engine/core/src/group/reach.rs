//! Leadership transfer under partial network partitions: moves leadership away from a leader that reaches only some of
//! its peers or gateways.
//!
//! Raft keeps a leader for as long as a quorum hears it, so a gateway or voter that cannot reach
//! that leader would never be served. A follower that reaches both sides therefore requests
//! leadership, in two cases:
//!
//! - **A gateway cannot reach the leader.** It asks a follower to lead (`gateway::probe`), which forwards the request.
//! - **The leader cannot reach a voter.** Once a second it has its followers probe that voter (indirect probing). A
//!   follower that gets an answer requests leadership, and is granted it after several such answers. A voter that is
//!   down, paused or hung answers nobody, so nothing moves.
//!
//! A witness serves nobody, and the data replica behind it lacks entries, so neither can be granted leadership. If both cases hold at
//! once, and the volume's holder is not heard, the leader steps down and abstains instead. The witness then has the longest log, leads
//! as after a failure, and hands over to the voter that it had probed, for as long as that answers.
//!
//! It may be that no replica reaches everybody. To limit flapping, each replica backs off exponentially between
//! transfers, and one that was granted leadership this way does not yield it to the volume's client for a while. A
//! request alone does not have that effect, since most node restarts cause one.
//!
//! A leader whose quorum takes longer than an election timeout to answer has no lease and commits too slowly to serve.
//! It steps down, unless congested links explain the delay: a successor would only send the same bytes again.
//! A leader also steps down if it cannot bring the requesting follower up to date, because it has lost a block
//! that only the unreached voter may have. It then lets the others campaign first. So it does if it has lost the only
//! copy of an uncommitted entry: the others drop that entry, and the block keeps its former content.
//!
//! Probes, requests and grants are [`ReachMessage`]s, which Raft never sees. None of this affects safety:
//! it only starts ordinary transfers and elections.

use std::time::Duration;

use cairn_api::ids::{DiskId, LogIndex, ReplicaId, Term};
use cairn_format::peer::{PeerMessage, ReachMessage, ReachStep};

use super::Group;
use crate::disk::DiskContext;
use crate::time::Timestamp;

/// The interval between indirect probes of an unreachable voter. It also paces a follower's requests for leadership.
const PROBE_PAUSE: Duration = Duration::from_secs(1);
/// Indirect probes that must succeed before leadership moves, since a restarted node reconnects gradually.
const ANSWERS_MIN: u32 = 4;
/// The first backoff after a leadership transfer. It doubles up to `DOUBLINGS_MAX` times.
const TRANSFER_PAUSE: Duration = Duration::from_secs(10);
const DOUBLINGS_MAX: u32 = 6;
/// How long a replica that leads to bridge a partition refuses to move leadership to the volume's client.
const PINNED_FOR: Duration = Duration::from_secs(60);
/// Election timeouts without a quorum of timely answers after which a leader steps down.
const LATE_TIMEOUTS_MAX: u32 = 3;

/// How long a failed repair counts as blocking a follower, and a leader that has stepped down does not campaign.
const BLOCKED_FOR: Duration = Duration::from_secs(5);

/// A replica's state for moving leadership around partial network partitions.
#[derive(Default)]
pub(super) struct Reach {
    next_probe: Timestamp,
    /// Followers' requests for leadership on behalf of an unreachable voter, since all voters last answered.
    answers: u32,
    /// The recent leadership transfers of this replica, which set the exponent of its backoff.
    transfers: u32,
    next_transfer: Timestamp,
    next_request: Timestamp,
    pinned_until: Timestamp,
    /// Since when this leader has had no quorum of timely answers.
    late_since: Option<Timestamp>,
    /// Until then a lost block counts as keeping a member from catching up.
    blocked_until: Timestamp,
    abstains_until: Timestamp,
    /// The last uncommitted entry for whose lost payload this replica has stepped down.
    left_entry: LogIndex,
    /// The last voter that has answered this replica's probe for a leader that did not reach it, and when.
    probed: Option<(ReplicaId, Timestamp)>,
}

impl Reach {
    /// Whether leadership stays here for the sake of a gateway or voter that cannot reach the other replicas.
    pub(super) fn is_pinned(&self, now: Timestamp) -> bool {
        now < self.pinned_until
    }

    /// Records that no reachable peer has a block that a lagging member needs.
    pub(super) fn note_blocked(&mut self, now: Timestamp) {
        self.blocked_until = now.after(BLOCKED_FOR);
    }

    pub(super) fn abstains(&self, now: Timestamp) -> bool {
        now < self.abstains_until
    }

    /// Extends the backoff after a leadership transfer. It starts short again after a quiet period.
    fn back_off(&mut self, now: Timestamp) {
        if now >= self.next_transfer.after(TRANSFER_PAUSE * (1 << DOUBLINGS_MAX)) {
            self.transfers = 0;
        }
        self.next_transfer = now.after(TRANSFER_PAUSE * (1 << self.transfers));
        self.transfers = (self.transfers + 1).min(DOUBLINGS_MAX);
    }

    /// Resets how long the quorum has been late, since time in hibernation does not count.
    pub(super) const fn forget_lateness(&mut self) {
        self.late_since = None;
    }
}

impl Group {
    /// Steps down if an uncommitted entry's payload is lost here and the others are a quorum. Returns whether it did.
    /// It does so only once for an entry, because the others may not reach each other.
    pub(super) fn leaves_entry_to_others(&mut self, context: &DiskContext, index: LogIndex) -> bool {
        let others: usize = self.other_voters().filter(|own| self.is_live(context, *own)).count();
        let leaves: bool = index.get() > self.node.raft.raft_log.committed
            && index > self.reach.left_entry
            && others > self.members.applied().voters.len() / 2;
        if leaves {
            tracing::warn!(group = %self.spec.group, %index, "this leader has lost an uncommitted entry: stepping down");
            (self.reach.left_entry, self.reach.abstains_until) = (index, context.now.after(BLOCKED_FOR));
            self.step_down();
        }
        leaves
    }

    /// A leader's tick: steps down if its quorum answers too late, and has followers probe unreachable voters.
    pub(super) fn tick_reach(&mut self, context: &mut DiskContext) {
        if !self.is_leader() {
            (self.reach.late_since, self.reach.answers) = (None, 0);
            return;
        }
        if context.now < self.reach.next_probe {
            return;
        }
        self.reach.next_probe = context.now.after(PROBE_PAUSE);
        let (timely, silent): (Vec<ReplicaId>, Vec<ReplicaId>) = self
            .other_voters()
            .partition(|voter| self.answers_in_time(context, *voter));
        if silent.is_empty() {
            self.reach.answers = 0;
        }
        if timely.len() >= self.members.applied().voters.len() / 2 {
            self.reach.late_since = None;
        } else if context.now.since(*self.reach.late_since.get_or_insert(context.now))
            >= context.config.timing.election_timeout() * LATE_TIMEOUTS_MAX
        {
            tracing::warn!(group = %self.spec.group, "the quorum answers too late: stepping down");
            return self.step_down();
        }
        if context.now >= self.reach.next_transfer {
            for (follower, lost) in timely
                .iter()
                .flat_map(|one| silent.iter().map(move |lost| (*one, *lost)))
            {
                self.send_about(context, ReachStep::Probe, follower, lost);
            }
        }
    }

    fn send_about(&mut self, context: &mut DiskContext, step: ReachStep, to: ReplicaId, about: ReplicaId) {
        let message = ReachMessage {
            group: self.spec.group,
            from: self.replica,
            to,
            term: Term(self.term()),
            step,
            about,
            stamp_ns: context.now.as_nanos(),
        };
        if let Some(disk) = self.address(to)
            && !context.send(disk, PeerMessage::Reach(message))
        {
            self.unreachable(context, to);
        }
    }

    /// Takes a probe, or a request for leadership or its grant. A hung disk ignores them, as it does Raft messages.
    pub(crate) fn take_reach_message(&mut self, context: &mut DiskContext, disk: DiskId, message: &ReachMessage) {
        let (from, about): (ReplicaId, ReplicaId) = (message.from, message.about);
        if !self.is_addressed(disk, from, message.to) {
            return;
        }
        self.wake(context);
        if context.latency.are_writes_hung(context.now) {
            return;
        }
        match message.step {
            ReachStep::Grant => self.reach.pinned_until = context.now.after(PINNED_FOR),
            ReachStep::Request if message.term.get() == self.term() => self.asked_to_yield(context, from, about),
            ReachStep::Request => {}
            ReachStep::Probe if context.latency.is_stalled(context.now) => {}
            ReachStep::Probe if about == from => {
                self.reach.probed = Some((about, context.now));
                self.ask_to_lead(context, about);
            }
            ReachStep::Probe if about == self.replica => self.send_about(context, ReachStep::Probe, from, about),
            ReachStep::Probe => self.send_about(context, ReachStep::Probe, about, about),
        }
    }

    /// Asks the leader for leadership, for the sake of a voter or, if that is 0, of a gateway.
    pub(super) fn ask_to_lead(&mut self, context: &mut DiskContext, sake: ReplicaId) {
        let is_recent = |(_, at): (ReplicaId, Timestamp)| context.now.since(at) < PROBE_PAUSE * 2;
        let can_pass_on: bool = sake.get() == 0 && self.reach.probed.is_some_and(is_recent);
        let is_able: bool = (!self.map.is_witness() || can_pass_on)
            && !context.directives.is_draining()
            && !context.latency.is_stalled(context.now);
        if let Some(leader) = self.leader().filter(|leader| *leader != self.replica)
            && is_able
            && context.now >= self.reach.next_request
        {
            self.reach.next_request = context.now.after(PROBE_PAUSE / 2);
            self.send_about(context, ReachStep::Request, leader, sake);
        }
    }

    fn asked_to_yield(&mut self, context: &mut DiskContext, to: ReplicaId, sake: ReplicaId) {
        if !self.is_leader() || !self.is_live(context, to) {
            return;
        }
        if self.members.applied().is_witness(to) {
            return self.yield_through_witness(context, to);
        }
        if sake.get() == 0 {
            if context.now >= self.reach.next_transfer && self.grant(context, to) {
                tracing::warn!(group = %self.spec.group, %to, "a gateway does not reach this leader: transferring leadership");
            }
            return;
        }
        self.reach.answers += 1;
        let is_due: bool = self.reach.answers >= ANSWERS_MIN && context.now >= self.reach.next_transfer;
        // Each new leader restarts the timeout of a holder that is gone, so these transfers could keep its successor out.
        let is_holder_awaited: bool = self.attachment.waits_for_holder(context, self.catch_up.leading_since());
        if !is_due || self.answers_in_time(context, sake) || is_holder_awaited {
            return;
        }
        if context.now < self.reach.blocked_until {
            tracing::warn!(group = %self.spec.group, voter = %sake, "this leader has lost a block, and does not reach a voter: stepping down");
            self.reach.back_off(context.now);
            self.reach.abstains_until = context.now.after(BLOCKED_FOR);
            self.step_down();
        } else if self.succession.is_willing(to) && self.grant(context, to) {
            tracing::warn!(group = %self.spec.group, %to, voter = %sake, "this leader does not reach a voter: transferring leadership");
        }
    }

    /// Steps down so that leadership can pass through a witness to a data voter, if only the witness reaches both that
    /// voter and the gateway.
    fn yield_through_witness(&mut self, context: &mut DiskContext, witness: ReplicaId) {
        let is_data = |voter: &ReplicaId| !self.members.applied().is_witness(*voter);
        let has_successor: bool = self
            .other_voters()
            .filter(is_data)
            .any(|voter| self.answers_in_time(context, voter));
        if has_successor || context.now < self.reach.next_transfer || self.attachment.is_holder_heard(context) {
            return;
        }
        tracing::warn!(group = %self.spec.group, "this leader reaches neither a gateway nor the other replica: stepping down");
        self.reach.back_off(context.now);
        self.send_about(context, ReachStep::Grant, witness, witness);
        self.reach.abstains_until = context.now.after(BLOCKED_FOR);
        self.step_down();
    }

    /// On a witness that leads: the voter for whose sake the last leader has stepped down.
    pub(super) fn awaited_successor(&self, context: &DiskContext) -> Option<ReplicaId> {
        let (voter, _) = self.reach.probed.filter(|_| self.reach.is_pinned(context.now))?;
        (self.members.applied().is_voter(voter) && self.is_live(context, voter) && !self.is_set_aside(voter))
            .then_some(voter)
    }

    /// Hands leadership to a follower that asked for it; true if the attempt was started.
    fn grant(&mut self, context: &mut DiskContext, to: ReplicaId) -> bool {
        let is_begun: bool = self.transfer(context, to);
        if is_begun {
            self.reach.back_off(context.now);
            self.send_about(context, ReachStep::Grant, to, to);
        }
        is_begun
    }
}
