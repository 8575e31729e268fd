//! Hibernation: an idle group gets no ticks and sends no heartbeats. Beats between its disks stand in for them (`disk::beats`).
//!
//! A leader hibernates once all is applied, and tells its followers. Each does the same, or answers that it is awake. A replica that
//! wakes or stops says so too, which wakes the others. A follower also wakes when the leader's disk is unreachable, and a leader when
//! it lacks a quorum of disks. A voter to which there is no link is left out, and a new link wakes the group.
//!
//! # Safety does not depend on beats
//! To Raft, hibernation is a clock that stands still. Beats never extend a lease, so the first read asks a quorum. A follower that
//! wakes advances its election timer by the ticks since the last beat, but by no more than it has missed. So the timer is never
//! ahead of where it would be without hibernation, which is what the lease relies on.

use cairn_api::ids::{DiskId, LogIndex, ReplicaId, Term};
use cairn_format::peer::{GatewayOp, Notice, RaftKind, RaftMessage};

use super::{Group, PROBE};
use crate::disk::DiskContext;
use crate::disk::beats::Beat;
use crate::event::{Member, MemberKind};
use crate::mutation::mutated;
use crate::time::Timestamp;

/// Election timeouts for which a vote request keeps a replica awake: until the next request, so that `reach` can
/// resolve a partial partition.
const VOTE_TIMEOUTS: u32 = 3;
/// The interval in ticks at which a leader checks the local gateway for fast-path reads, which costs a lookup. It
/// always checks before it hibernates.
const LOCAL_READ_TICKS: u32 = 8;

/// A replica that this one hibernates with: a leader's follower, or a follower's leader.
struct Partner {
    replica: ReplicaId,
    disk: DiskId,
    epoch: u64,
    is_included: bool,
    is_witness: bool,
}

/// A replica's state for hibernating: stopping its ticks and Raft heartbeats while the volume is idle.
#[derive(Default)]
pub(super) struct Hibernation {
    /// While the replica hibernates: the last tick that it got.
    since: Option<u64>,
    /// The idle ticks that remain before the replica may hibernate.
    awake_ticks: u32,
    /// When the group last woke. Each follower must respond after this before it hibernates again, because a disk's
    /// heartbeats continue even if its replica has stopped.
    woke_at: Timestamp,
    partners: Vec<Partner>,
    /// When each follower's disk had last answered a disk heartbeat as the leader woke. It stands in for the follower's
    /// own response until that arrives.
    answered: Vec<(ReplicaId, Timestamp)>,
    /// The number of the local gateway's last request.
    local_request: u64,
}

impl Hibernation {
    pub(super) const fn woke_at(&self) -> Timestamp {
        self.woke_at
    }
}

impl Partner {
    fn is_current(&self, context: &DiskContext) -> bool {
        context.beats.epoch(self.disk) == self.epoch || mutated!(context.seeded, BeatOfOtherSession)
    }

    fn beat(&self, context: &DiskContext) -> Option<Beat> {
        context
            .timely_beat(self.disk)
            .filter(|_| self.is_included && self.is_current(context))
    }
}

impl Group {
    pub(crate) const fn is_hibernating(&self) -> bool {
        self.hibernation.since.is_some()
    }

    fn stay_awake(&mut self, context: &DiskContext, ticks: u32) {
        self.hibernation.awake_ticks = self
            .hibernation
            .awake_ticks
            .max(ticks.min(context.config.timing.idle_ticks));
    }

    /// Whether a hibernating leader's follower is live, judged by its disk's heartbeats.
    pub(super) fn beats_for(&self, context: &DiskContext, replica: ReplicaId) -> bool {
        let beat: Option<Beat> = self
            .hibernation
            .partners
            .iter()
            .find(|own| own.replica == replica)
            .and_then(|own| own.beat(context));
        replica == self.replica
            || beat.is_some_and(|beat| !beat.fitness.is_stalled)
            || mutated!(context.seeded, HibernatingLooksLive)
    }

    pub(super) fn answered_before_waking(&self, replica: ReplicaId) -> Option<Timestamp> {
        self.hibernation
            .answered
            .iter()
            .find(|(own, _)| *own == replica)
            .map(|(_, at)| *at)
    }

    /// Whether all is applied, and nothing waits for a tick.
    fn is_settled(&self) -> bool {
        self.applied.index() == self.node.raft.raft_log.last_index()
            && self.persistence.is_idle()
            && !self.members.is_persisting()
            && self.salvaging.is_idle()
            && !self.admission.is_lacking()
            && !(self.is_merging()
                || self.is_external()
                || self.is_staging()
                || self.catch_up.is_installing()
                || self.is_renewed()
                || self.reads.is_confirming())
    }

    fn has_nothing_to_lead(&self) -> bool {
        self.leads_with_all_applied()
            && self.members.applied().learners.is_empty()
            && self.map.base().is_none_or(|base| base.is_backup())
            && self.attachment.revert().is_none()
            && !self.members.is_swapping()
            && !self.catch_up.has_mark()
            && !self.comparing.is_busy()
            && !(self.is_transferring() || self.node.has_ready())
    }

    /// Whether a leader that is awake has nothing to do before its next heartbeat: all members have its whole log.
    pub(super) fn leads_idly(&self) -> bool {
        let has_all = |member: &Member| self.matched(member.replica) == self.applied.index();
        self.node.raft.msgs.is_empty()
            && self.has_nothing_to_lead()
            && !(self.comparing.has_round() || self.deals_with_witness() || self.catch_up.delays_writes())
            && self.map.base().is_none()
            && self.is_settled()
            && self.members.applied().voters.iter().all(has_all)
    }

    /// Whether a leader can do without ticks, given its followers' recent disk heartbeats (`true`: a witness).
    fn may_lead_idly(&self, context: &DiskContext, beats: &[(Beat, bool)]) -> bool {
        let is_short: bool = context.is_about_to_fill()
            || beats
                .iter()
                .any(|(beat, is_witness)| !is_witness && beat.is_about_to_fill);
        beats.len() >= self.members.applied().voters.len() / 2
            && (self.members.applied().voters.len() == 1 || !context.sheds_leadership())
            && (!is_short || self.map.points().next().is_none())
    }

    /// Hibernates an idle leader instead of ticking it. `local_request` reveals reads that bypass the group.
    #[inline]
    pub(crate) fn hibernate_if_idle(&mut self, context: &mut DiskContext, local_request: impl FnOnce() -> Option<u64>) {
        if self
            .hibernation
            .awake_ticks
            .saturating_sub(1)
            .is_multiple_of(LOCAL_READ_TICKS)
            && self.is_leader()
            && local_request().is_some_and(|last| std::mem::replace(&mut self.hibernation.local_request, last) != last)
        {
            self.stay_awake(context, u32::MAX);
        }
        self.hibernation.awake_ticks = self.hibernation.awake_ticks.saturating_sub(1);
        if self.hibernation.awake_ticks == 0 && self.has_nothing_to_lead() && self.is_settled() {
            self.hibernate_with_followers(context);
        }
    }

    /// Hibernates if the followers' disks send heartbeats that allow it, and requests such heartbeats otherwise.
    #[cold]
    fn hibernate_with_followers(&mut self, context: &mut DiskContext) {
        // Only a tick lets the volume go on alone.
        if self.witnessing.is_witness_full(context.now) {
            return;
        }
        let others: Vec<Member> = self
            .members
            .applied()
            .voters
            .iter()
            .filter(|voter| voter.replica != self.replica)
            .copied()
            .collect();
        others.iter().for_each(|voter| context.want_beats(voter.disk));
        let beat = |voter: &Member| {
            context
                .timely_beat(voter.disk)
                .filter(|_| self.lease.last_answer(self.term(), voter.replica) >= Some(self.hibernation.woke_at))
                .filter(|_| self.matched(voter.replica) == self.applied.index() && self.is_live(context, voter.replica))
                .filter(|_| {
                    !voter.is_witness() || self.witnessing.knows_mirrored(&self.lease, self.term(), voter.replica)
                })
                .map(|beat| (beat, voter.is_witness()))
        };
        let beats: Option<Vec<(Beat, bool)>> = others
            .iter()
            .filter(|voter| context.links.is_up(voter.disk))
            .map(beat)
            .collect();
        if beats.is_some_and(|beats| self.may_lead_idly(context, &beats)) {
            self.hibernate(context, &others);
            self.tell_partners(context, Some(LogIndex(self.applied.index())));
        }
    }

    fn hibernate(&mut self, context: &mut DiskContext, partners: &[Member]) {
        let partner = |&Member {
                           replica, disk, kind, ..
                       }: &Member| Partner {
            replica,
            disk,
            is_witness: kind == MemberKind::Witness,
            epoch: context.rely_on(disk, self.spec.group),
            is_included: context.links.is_up(disk),
        };
        self.hibernation.partners = partners.iter().map(partner).collect();
        self.hibernation.since = Some(context.beats.ticks());
        self.election.settle();
        context.beats.stop_ticks(self.spec.group);
    }

    fn tell_partners(&self, context: &mut DiskContext, last: Option<LogIndex>) {
        for partner in &self.hibernation.partners {
            context.send_notice(
                partner.disk,
                Notice {
                    group: self.spec.group,
                    from: self.replica,
                    to: partner.replica,
                    term: Term(self.term()),
                    last,
                },
            );
        }
    }

    /// Handles another replica's notice that it hibernates or has woken. Returns whether this one hibernates with it.
    pub(crate) fn take_notice(&mut self, context: &mut DiskContext, disk: DiskId, notice: Notice) -> bool {
        let Some(sender) = self
            .member(notice.from)
            .copied()
            .filter(|sender| sender.disk == disk && notice.to == self.replica)
        else {
            return false;
        };
        self.wake(context);
        let follows: bool =
            self.leader() == Some(notice.from) && self.term() == notice.term.get() && context.hears_beats(disk);
        if follows
            && notice.last == Some(LogIndex(self.applied.index()))
            && self.hibernation.awake_ticks == 0
            && self.is_settled()
        {
            self.hibernate(context, &[sender]);
        }
        self.is_hibernating()
    }

    /// Whether the replica hibernates although a condition for that has ended, such as its partners' disk heartbeats.
    pub(crate) fn must_wake(&self, context: &DiskContext) -> bool {
        let partners: &[Partner] = &self.hibernation.partners;
        let may_stay = || match self.is_leader() {
            true => self.may_lead_idly(
                context,
                &Vec::from_iter(
                    partners
                        .iter()
                        .filter_map(|own| Some((own.beat(context)?, own.is_witness))),
                ),
            ),
            false => partners.iter().all(|leader| context.hears_beats(leader.disk)),
        };
        self.is_hibernating() && !(partners.iter().all(|own| own.is_current(context)) && may_stay())
    }

    /// Wakes the group for a Raft message, except for a heartbeat response that is merely late.
    pub(super) fn wake_for_message(&mut self, context: &mut DiskContext, wire: &RaftMessage) {
        if matches!(wire.kind, RaftKind::RequestPreVote | RaftKind::RequestVote) {
            self.stay_awake(context, context.config.timing.election_ticks * VOTE_TIMEOUTS);
        }
        if self.is_hibernating() && (wire.kind != RaftKind::HeartbeatResponse || wire.term.get() != self.term()) {
            self.wake(context);
        }
    }

    /// Wakes the group for a gateway's request, except for the keep-alives and probes of an idle attached volume.
    pub(super) fn wake_for_request(&mut self, context: &mut DiskContext, op: &GatewayOp) {
        if self.is_leader()
            && !matches!(
                op,
                GatewayOp::KeepAlive { .. } | GatewayOp::TransferLeader { to: PROBE }
            )
        {
            self.hibernation.awake_ticks = context.config.timing.idle_ticks;
            self.wake(context);
        } else if self.must_wake(context) {
            self.wake(context);
        }
    }

    /// Ends hibernation, if any. The group has to be driven afterwards.
    #[inline]
    pub(crate) fn wake(&mut self, context: &mut DiskContext) {
        if let Some(since) = self.hibernation.since {
            self.resume(context, since);
        }
    }

    #[cold]
    fn resume(&mut self, context: &mut DiskContext, since: u64) {
        if !mutated!(context.seeded, WakesUnannounced) {
            self.tell_partners(context, None);
        }
        self.hibernation.since = None;
        self.hibernation.woke_at = context.now;
        self.reach.forget_lateness();
        self.hibernation.answered.clear();
        context.beats.start_ticks(self.spec.group);
        let timeout: u32 = context.config.timing.election_ticks;
        for partner in std::mem::take(&mut self.hibernation.partners) {
            if self.is_leader() {
                self.adopt_beat(partner.replica, partner.beat(context));
            } else {
                // Cap it at the shortest timeout, so that followers that wake together do not campaign together.
                let missed: u64 = context
                    .beats
                    .silence(partner.disk, partner.epoch)
                    .min(context.beats.ticks() - since)
                    .min(timeout.into());
                self.node.raft.election_elapsed = usize::try_from(missed).unwrap_or(0);
            }
            context.beats.leave(partner.disk, self.spec.group);
        }
        if self.is_leader() {
            self.stay_awake(context, timeout);
            // The followers get a whole timeout to answer.
            self.node.raft.election_elapsed = 0;
            self.node.ping();
        }
    }

    /// Uses a disk heartbeat in place of the follower's Raft heartbeat response, except for the lease. The first write
    /// after waking then need not wait for one.
    fn adopt_beat(&mut self, replica: ReplicaId, beat: Option<Beat>) {
        if let Some(progress) = self.node.raft.mut_prs().get_mut(replica.get()) {
            progress.recent_active = beat.is_some();
        }
        if let Some(beat) = beat {
            self.hibernation.answered.push((replica, beat.answers));
            self.succession.note(replica, beat.fitness);
            self.follower_space.heard(
                replica,
                beat.room,
                (self.applied.index(), self.applied.index()),
                beat.answers,
                || true,
            );
        }
    }
}
