//! Divergence detection: replicas verify that they are identical. Raft guarantees that only as long as its code, its
//! callers and the hardware are correct.
//!
//! # A round
//! The leader names the last index of its log, which no follower has applied yet, or only just. Each replica takes its [`digests`] at
//! the moment when it has applied exactly that entry, and the leader compares them ([`round`]). Nothing is written and no write waits,
//! so it works on a full disk, and changes no stored format. The digests are of:
//! - the entries that were applied, as a running sum;
//! - the state outside the block map: attachment, standing, size, snapshots and members;
//! - if asked for, up to 128 leaves of the block map, which has a checksum of every block.
//!
//! A leader makes a round once in each election timeout in which it has applied anything, before it serves ([`probation`]), and before
//! it hands over. A [`pass`] goes through the whole map in rounds: for a scrub, on request, and before a replica is promoted or removed.
//!
//! # Why no difference is false
//! An applied index is committed, so every replica must have the same state there, whoever leads by then. Two things are legitimately
//! different, and are kept out. The first is how a map is stored (`map::leaf_digests`). The second is a state that a follower has
//! received, whose portions are read after its index: it may lack parts of a snapshot until it has applied that snapshot's deletion.
//! So a follower is asked only if no such portion can still be read for it: it has the log up to the leader's mark, and an offer ends
//! its part in the round. Portions that were read earlier, by any leader, saw no entry beyond the index of the question.
//!
//! # What a difference does
//! It is never settled by counting, because replicas that have gone wrong in the same way agree. The leader goes on serving the version
//! that its clients have seen, and the replicas that differ from it are *set aside* ([`guard`]) until a person salvages the volume from
//! one version. If nobody can tell which version that is, all are set aside. The catalogue keeps that across restarts.

mod digests;
mod findings;
mod guard;
mod pass;
mod probation;
mod round;

use cairn_api::ids::{DiskId, LogIndex, ReplicaId, Term};
use cairn_format::member::MemberChange;
use cairn_format::peer::{ComparisonMessage, ComparisonStep, RunningDigest};
use raft::{ProgressState, RawNode};

use self::guard::Guards;
use self::pass::Pass;
use self::probation::{Repeat, Verdict};
use self::round::{Answer, Round};
use super::apply::Applied;
use super::attachment::Attachment;
use super::members::{ChangeRefusal, Members};
use super::{BASE, Group, GroupLog, Recovered};
use crate::config::ComparisonMode;
use crate::disk::DiskContext;
use crate::event::{
    CommandError, CommandId, CommandReply, ComparedReplica, Comparison, ComparisonPace, Difference, GroupSpec,
};
use crate::map::BlockMap;
use crate::time::Timestamp;

pub(crate) use guard::ChangeRequest;

/// A replica's state for detecting divergence from the other replicas.
pub(super) struct Comparing {
    running: RunningDigest,
    /// The log index at which this replica must take its digests; [`u64::MAX`] for none.
    due: u64,
    asked: Option<digests::Asked>,
    /// The log index at which this replica last took its digests, and its running digest there.
    last: Option<(LogIndex, RunningDigest)>,
    /// The last term in which the replica has served clients with its present state; 0 for none.
    served: Term,
    finding: Option<findings::Finding>,
    leading: Option<Box<Leading>>,
}

/// A leader's comparison state, for one term.
#[derive(Default)]
struct Leading {
    round_last: u64,
    round: Option<Round>,
    /// The index up to which all followers were compared.
    compared: u64,
    next_round: Timestamp,
    /// The last index whose commit was broadcast early, so that followers take their digests at once.
    announced: u64,
    pass: Option<Pass>,
    guards: Guards,
}

impl Comparing {
    /// The comparison state of a replica that has just been recovered or created.
    pub(super) fn start(found: &Recovered) -> Self {
        Self::new(found.applied, probation::served_before_start(&found.log, found.replica))
    }

    const fn new(applied: u64, served: Term) -> Self {
        Self {
            running: RunningDigest {
                since: LogIndex(applied),
                sum: 0,
            },
            due: u64::MAX,
            asked: None,
            last: None,
            served,
            finding: None,
            leading: None,
        }
    }

    /// Restarts the running digest, after a state transfer has replaced the replica's state.
    pub(super) fn install(&mut self, applied: u64) {
        *self = Self {
            finding: self.finding.take(),
            ..Self::new(applied, Term(0))
        };
    }

    pub(super) fn begin_leading(&mut self) {
        (self.due, self.asked, self.leading) = (u64::MAX, None, Some(Box::default()));
    }

    /// Whether this leader is waiting for the digests of a comparison, its own included.
    pub(super) fn has_round(&self) -> bool {
        self.leading.as_ref().is_some_and(|own| own.round.is_some())
    }

    /// Whether a comparison or an unrecorded divergence needs ticks, so that the group must not hibernate.
    pub(super) fn is_busy(&self) -> bool {
        let is_busy = |leading: &Leading| leading.pass.is_some() || leading.guards.has_successor();
        self.leading.as_deref().is_some_and(is_busy) || self.finding.as_ref().is_some_and(|own| !own.is_recorded)
    }

    fn pass_mut(&mut self) -> Option<&mut Pass> {
        self.leading.as_mut()?.pass.as_mut()
    }

    fn guards(&self) -> Option<&Guards> {
        Some(&self.leading.as_ref()?.guards)
    }

    fn guards_mut(&mut self) -> Option<&mut Guards> {
        Some(&mut self.leading.as_mut()?.guards)
    }
}

/// A replica as it takes and judges digests: it reads its own state, and changes only [`Comparing`].
struct Comparer<'a> {
    comparing: &'a mut Comparing,
    spec: &'a GroupSpec,
    replica: ReplicaId,
    node: &'a RawNode<GroupLog>,
    members: &'a Members,
    map: &'a BlockMap,
    attachment: &'a Attachment,
    applied: &'a Applied,
    is_renewed: bool,
}

impl Group {
    fn comparer(&mut self) -> Comparer<'_> {
        Comparer {
            is_renewed: self.is_renewed(),
            comparing: &mut self.comparing,
            spec: &self.spec,
            replica: self.replica,
            node: &self.node,
            members: &self.members,
            map: &self.map,
            attachment: &self.attachment,
            applied: &self.applied,
        }
    }

    /// Whether this leader compares its followers now.
    fn compares(&self, context: &DiskContext) -> bool {
        self.leads_with_all_applied() && self.is_compared(context)
    }

    /// Handles a comparison message, without waking a hibernating group. Returns whether the group has to be driven.
    pub(crate) fn take_comparison(
        &mut self,
        context: &mut DiskContext,
        disk: DiskId,
        message: &ComparisonMessage,
    ) -> bool {
        if message.to != self.replica || message.term.get() != self.term() || !self.hears(message.from, disk) {
            return false;
        }
        match &message.step {
            ComparisonStep::Question(_) if self.is_leader() => {}
            ComparisonStep::Question(question) => self.comparer().take_question(context, message, question),
            ComparisonStep::Answer(digests) => {
                self.comparer()
                    .take_answer(message.from, message.round, Some(digests.clone()));
            }
            ComparisonStep::Missed => self.comparer().take_answer(message.from, message.round, None),
        }
        self.continue_comparison(context) || self.applied.has_backlog()
    }

    /// Advances comparisons after the group was driven. Returns whether it has to be driven again.
    #[inline]
    pub(crate) fn continue_comparison(&mut self, context: &mut DiskContext) -> bool {
        self.may_pass_index(context);
        match &self.comparing.leading {
            None => false,
            Some(_) if !self.has_passed_probation() => self.continue_probation(context),
            Some(leading) => leading.round.is_some() && self.continue_round(context),
        }
    }

    /// A leader's tick for comparisons: starts those that are due, and times out late ones.
    pub(super) fn tick_comparison(&mut self, context: &mut DiskContext) {
        if self.comparing.leading.is_none() || !self.is_leader() {
            return;
        }
        if self.has_guards() {
            self.tick_guards(context);
        }
        if self.compares(context) {
            self.tick_round(context);
        } else if self.is_itself_set_aside() || !self.is_compared(context) {
            self.end_comparisons(context, &CommandError::Busy("the replicas cannot be compared now"));
        }
    }

    /// Cancels all comparisons, because the replica has lost leadership or is being dropped.
    pub(super) fn stop_comparing(&mut self, context: &mut DiskContext) {
        self.end_comparisons(context, &CommandError::NotLeader { leader: None });
        self.comparing.leading = None;
    }

    fn end_comparisons(&mut self, context: &mut DiskContext, error: &CommandError) {
        let Some(leading) = &mut self.comparing.leading else {
            return;
        };
        let waiting = leading
            .pass
            .take()
            .into_iter()
            .flat_map(|pass| [pass.waiting, pass.queued].concat());
        for id in waiting.chain(leading.guards.abandon()) {
            context.end_command(id, Err(error.clone()));
        }
        self.forget_round();
    }

    fn forget_round(&mut self) {
        self.comparing.leading.iter_mut().for_each(|own| own.round = None);
        if self.comparing.asked.take_if(|own| own.by == self.replica).is_some() {
            self.comparing.due = u64::MAX;
        }
    }

    /// Takes the digests if they are due. Returns `false` if applying must pause while a map leaf loads.
    #[inline]
    pub(super) fn may_pass_index(&mut self, context: &mut DiskContext) -> bool {
        self.comparing.due != self.applied.index() || self.comparer().take_digests(context)
    }

    /// Whether a follower can be compared: it is a live data replica that would soon reach the leader's last entry.
    fn is_comparable(&self, context: &DiskContext, replica: ReplicaId) -> bool {
        let mark: u64 = self.catch_up.mark_state().map_or(0, |state| state.index.get());
        let progress = self.node.raft.prs().get(replica.get());
        progress.is_some_and(|own| own.state != ProgressState::Snapshot && own.matched >= mark.max(1))
            && !self.members.applied().is_witness(replica)
            && (self.is_live(context, replica) || self.has_carried_new_leader(context, replica))
            && self.is_close(replica)
            && !self.waits_for_rebuilds(context, replica)
    }

    /// Whether a follower has all that a new, not yet compared leader has committed. Its disk may be stalled, but there
    /// may be no other to compare with.
    fn has_carried_new_leader(&self, context: &DiskContext, replica: ReplicaId) -> bool {
        !self.has_passed_probation()
            && self.answers_in_time(context, replica)
            && self.matched(replica) >= self.node.raft.raft_log.committed
    }

    /// Whether the replica is a lagging learner that is sent no entries because rebuilds are paused.
    fn waits_for_rebuilds(&self, context: &DiskContext, replica: ReplicaId) -> bool {
        self.feed().is_paused(context, replica)
            && !self.members.applied().is_voter(replica)
            && self.matched(replica) < self.node.raft.raft_log.committed
    }

    fn comparable_followers(&self, context: &DiskContext) -> Vec<ReplicaId> {
        let followers = self.members.data_followers(self.replica);
        followers.filter(|own| self.is_comparable(context, *own)).collect()
    }

    fn begin_round(&mut self, context: &mut DiskContext) {
        let followers: Vec<ReplicaId> = self.comparable_followers(context);
        self.comparer().begin_round(context, &followers);
    }

    /// Acts on the digests that followers have sent. Returns whether the group has to be driven again.
    #[cold]
    fn continue_round(&mut self, context: &mut DiskContext) -> bool {
        let is_leader: bool = self.is_leader();
        let leading: Option<&mut Leading> = self.comparing.leading.as_deref_mut().filter(|_| is_leader);
        let Some(judgement) = leading.and_then(Leading::judge_round) else {
            return false;
        };
        if judgement.announces {
            self.node.ping();
        }
        for (replica, is_equal) in judgement.verdicts {
            if is_equal {
                self.hand_over_if_awaited(context, replica);
            } else {
                self.found_different(context, replica);
            }
        }
        if let Some((round, leading)) = judgement.ended.as_ref().zip(self.comparing.leading.as_mut()) {
            leading.note_end(round, self.members.data_followers(self.replica));
            self.end_step(context, round);
        }
        judgement.needs_drive
    }

    /// Repeats or ends a comparison round that is late, and starts one that is due.
    fn tick_round(&mut self, context: &mut DiskContext) {
        let Some(leading) = &self.comparing.leading else { return };
        let Some(round) = &leading.round else {
            if leading.is_round_due(context.now, self.applied.index()) {
                self.begin_round(context);
            }
            return;
        };
        let is_late: bool = context.now.since(round.asked_at) >= context.config.timing.election_timeout();
        let is_over: bool = round.is_over(context);
        for replica in round.awaited() {
            if is_over || !self.is_live(context, replica) {
                self.comparing.leave_round(replica);
            }
        }
        if is_late {
            self.comparer().ask_awaited(context);
        }
    }

    /// Serves [`crate::event::Command::Compare`].
    pub(crate) fn compare(&mut self, context: &mut DiskContext, id: CommandId, pace: ComparisonPace) {
        let pass: Option<&Pass> = self.comparing.leading.as_ref().and_then(|own| own.pass.as_ref());
        let refusal: Option<CommandError> = if !self.is_leader() {
            Some(CommandError::NotLeader {
                leader: self.leader_member().copied(),
            })
        } else if self.is_external() || context.config.limits.comparison == ComparisonMode::Off {
            Some(CommandError::Refused(
                "only volumes are compared, once all engines are upgraded".to_owned(),
            ))
        } else if !self.compares(context) || pass.is_some_and(Pass::is_full) {
            Some(CommandError::Busy("the replicas cannot be compared now"))
        } else {
            None
        };
        if let Some(error) = refusal {
            return context.end_command(id, Err(error));
        }
        // A running pass has results from before the request. An urgent one is not restarted, or it might never end.
        let is_queued: bool = pace == ComparisonPace::Full && pass.is_some_and(Pass::is_urgent);
        if pass.is_none() || (pace == ComparisonPace::Full && !is_queued) {
            self.begin_pass(context, pace, false);
        }
        match self.comparing.pass_mut() {
            Some(pass) if is_queued => pass.queued.push(id),
            Some(pass) => pass.waiting.push(id),
            None => context.end_command(id, Err(CommandError::Busy("the leader is new"))),
        }
    }

    /// Starts a full comparison of the block maps, replacing a running one. One for a membership change leaves out
    /// followers that cannot be compared now.
    fn begin_pass(&mut self, context: &mut DiskContext, pace: ComparisonPace, is_for_change: bool) {
        let follower = |replica: ReplicaId| ComparedReplica {
            replica,
            ..ComparedReplica::default()
        };
        let followers: Vec<ComparedReplica> = self
            .members
            .data_followers(self.replica)
            .filter(|own| !is_for_change || self.is_comparable(context, *own))
            .map(follower)
            .collect();
        let Some(leading) = &mut self.comparing.leading else {
            return;
        };
        leading.begin_pass(context, followers, pace, is_for_change);
        self.begin_round(context);
    }

    /// Continues the full comparison of the block maps, if one is running, with the result of a round.
    fn end_step(&mut self, context: &mut DiskContext, round: &Round) {
        let Some(step) = self.comparing.pass_mut().and_then(|pass| pass.end_step(context, round)) else {
            return;
        };
        for replica in step.different {
            self.found_different(context, replica);
        }
        if step.is_last {
            self.end_pass(context, round.at);
        } else if step.is_urgent {
            self.begin_round(context);
        }
    }

    fn end_pass(&mut self, context: &mut DiskContext, index: LogIndex) {
        let Some(pass) = self.comparing.leading.as_mut().and_then(|own| own.pass.take()) else {
            return;
        };
        let comparison = Comparison {
            leader: self.replica,
            index,
            followers: pass.followers,
        };
        for id in pass.waiting {
            context.end_command(id, Ok(CommandReply::Compared(comparison.clone())));
        }
        if let Some(guards) = self.comparing.guards_mut().filter(|_| pass.is_for_change)
            && let Some((id, request)) = guards.clear(context, &comparison, pass.unanswered)
        {
            self.carry_out(context, id, request);
        }
        for id in pass.queued {
            match self.comparing.pass_mut() {
                Some(next) => next.waiting.push(id),
                None => self.compare(context, id, ComparisonPace::Full),
            }
        }
    }

    /// Whether this leader has passed its first comparison and so serves. It has then applied an entry of its term.
    #[inline]
    pub(super) fn has_passed_probation(&self) -> bool {
        self.comparing.served.get() == self.term()
    }

    /// Whether a new leader must refuse writes until its first comparison, since they might overwrite a divergence.
    #[inline]
    pub(super) fn awaits_first_round(&self, context: &DiskContext) -> bool {
        !self.has_passed_probation()
            && self.is_compared(context)
            && self.members.data_followers(self.replica).next().is_some()
    }

    /// Whether the group's replicas are compared at all.
    fn is_compared(&self, context: &DiskContext) -> bool {
        context.config.limits.comparison == ComparisonMode::On && !self.is_external()
    }

    /// Advances a new leader's first comparison, which precedes serving. Returns whether the group has to be driven
    /// again.
    #[cold]
    fn continue_probation(&mut self, context: &mut DiskContext) -> bool {
        if !self.is_leader() || self.applied.term() != self.term() || self.serves_nobody() {
            return false;
        }
        let is_empty: bool = self.applied.index() == BASE + 1;
        if self.awaits_first_round(context) && !is_empty {
            if self.ask_comparable(context) {
                // Followers would otherwise learn of the commit only with the next heartbeat.
                self.node.ping();
                return true;
            }
            match self.comparer().verdict(context) {
                Verdict::Wait => {
                    let repeat: Option<Repeat> = self.comparer().due_repeat(context);
                    match repeat {
                        Some(Repeat::Round) => self.begin_round(context),
                        Some(Repeat::Question) => self.comparer().ask_awaited(context),
                        None => {}
                    }
                    return repeat.is_some();
                }
                Verdict::Serve => _ = self.continue_round(context),
                Verdict::SetAside { by, replicas } => {
                    self.stand_aside(context, by, &replicas);
                    return true;
                }
            }
        }
        self.comparing.served = Term(self.term());
        true
    }

    /// Starts a comparison round, or adds followers that have become comparable to it. Returns whether any was asked.
    fn ask_comparable(&mut self, context: &mut DiskContext) -> bool {
        let mut followers: Vec<ReplicaId> = self.comparable_followers(context);
        let Some(round) = self.comparing.round_mut() else {
            self.begin_round(context);
            self.may_pass_index(context);
            return !followers.is_empty();
        };
        followers.retain(|replica| !round.answers.contains_key(replica));
        if followers.is_empty() {
            return false;
        }
        round
            .answers
            .extend(followers.into_iter().map(|replica| (replica, Answer::Awaited)));
        self.comparer().ask_awaited(context);
        true
    }

    /// Marks these replicas, this leader among them, as diverged, and transfers leadership if another is left.
    fn stand_aside(&mut self, context: &mut DiskContext, by: ReplicaId, replicas: &[ReplicaId]) {
        tracing::error!(group = %self.spec.group, ?replicas, "these replicas may lack the version that clients know, and are set aside");
        self.comparing.note_difference(&self.members, by, replicas);
        // Starting a round informs the followers. The successor would otherwise think that this leader may have served.
        self.begin_round(context);
        self.forget_round();
        self.tick_guards(context);
    }

    /// Whether this replica differs from the version that clients use.
    pub(crate) fn is_itself_set_aside(&self) -> bool {
        self.is_set_aside(self.replica)
    }

    #[inline]
    pub(super) fn is_set_aside(&self, replica: ReplicaId) -> bool {
        self.comparing.is_set_aside(&self.members, replica)
    }

    /// Whether this replica may have diverged without knowing, because the catalogue's record has not arrived yet.
    pub(super) fn awaits_findings(&self, context: &DiskContext) -> bool {
        context.config.limits.comparison == ComparisonMode::Unknown
            && !self.is_external()
            && self.members.data_followers(self.replica).next().is_some()
    }

    /// Takes the divergence of this volume's replicas that the catalogue has recorded.
    pub(crate) fn take_recorded_difference(&mut self, recorded: &Difference) {
        self.comparing.take_recorded_difference(&self.members, recorded);
    }

    fn found_different(&mut self, context: &mut DiskContext, replica: ReplicaId) {
        if !self.is_set_aside(replica) {
            tracing::error!(group = %self.spec.group, %replica, "a replica differs from its leader, and is set aside");
            self.comparing.note_difference(&self.members, self.replica, &[replica]);
            self.wake(context);
            self.comparing
                .report_difference(context, self.spec.group, &self.members);
        }
    }

    /// Whether [`Self::tick_guards`] has any work.
    fn has_guards(&self) -> bool {
        let waits = |own: &Guards| own.has_successor() || own.has_deferred();
        self.comparing.finding.is_some() || self.comparing.guards().is_some_and(waits)
    }

    fn tick_guards(&mut self, context: &mut DiskContext) {
        if self.comparing.finding.is_some() {
            self.comparing
                .report_difference(context, self.spec.group, &self.members);
        }
        if self.is_itself_set_aside() && !self.is_transferring() {
            // The replica that found the divergence has the version in use. Another may be uncompared so far.
            let finder: Option<ReplicaId> = self.comparing.finding(&self.members).and_then(|own| own.by);
            if !finder.is_some_and(|to| self.is_live(context, to) && self.transfer(context, to)) {
                self.successor(context).map(|to| self.transfer(context, to));
            }
        }
        if let Some(guards) = self.comparing.guards_mut() {
            guards.expire(context);
        }
    }

    /// Whether a leadership transfer must wait until `to` is compared. It then starts once `to` is found equal.
    pub(super) fn compares_before_transfer(&mut self, context: &mut DiskContext, to: ReplicaId) -> bool {
        let compares: bool = self.compares(context);
        let Some(guards) = self.comparing.guards_mut().filter(|_| compares) else {
            return false;
        };
        if let Some(is_equal) = guards.is_successor_equal(to) {
            return !is_equal;
        }
        guards.await_successor(context, to);
        self.begin_round(context);
        true
    }

    fn hand_over_if_awaited(&mut self, context: &mut DiskContext, equal: ReplicaId) {
        if let Some(guards) = self.comparing.guards_mut()
            && guards.is_successor_equal(equal) == Some(false)
        {
            guards.allow_successor(Some(equal));
            self.transfer(context, equal);
            if let Some(guards) = self.comparing.guards_mut() {
                guards.allow_successor(None);
            }
        }
    }

    /// Executes a membership command, after a full comparison of the replicas if it needs one.
    pub(crate) fn request_change(&mut self, context: &mut DiskContext, id: CommandId, request: ChangeRequest) {
        let changes: Vec<MemberChange> = match request {
            ChangeRequest::Single(change) => vec![change],
            ChangeRequest::Swap { promote, remove } if self.is_comparable(context, promote) => {
                vec![MemberChange::Promote(promote), MemberChange::Remove(remove)]
            }
            ChangeRequest::Swap { .. } => Vec::new(),
        };
        let may_wait: bool = self.compares(context)
            && self.comparing.set_aside(&self.members).is_empty()
            && self.comparing.guards().is_some_and(|own| !own.has_deferred());
        let mut has_begun: bool = false;
        for change in changes.iter().filter(|_| may_wait) {
            has_begun |= self.lacks_pass(context, change) && self.begin_pass_for(context, change.replica());
        }
        match self.comparing.guards_mut().filter(|_| has_begun) {
            Some(guards) => guards.defer(context, id, request),
            None => self.carry_out(context, id, request),
        }
    }

    fn carry_out(&mut self, context: &mut DiskContext, id: CommandId, request: ChangeRequest) {
        match request {
            ChangeRequest::Single(change) => self.change_members(context, id, &change),
            ChangeRequest::Swap { promote, remove } => self.swap_member(context, id, promote, remove),
        }
    }

    /// Whether the change promotes or removes a data replica that no recent full comparison has found equal.
    fn lacks_pass(&self, context: &DiskContext, change: &MemberChange) -> bool {
        let (members, replica) = (self.members.applied(), change.replica());
        let needs_one: bool = match change {
            MemberChange::Promote(_) => !members.is_voter(replica) && !members.is_witness(replica),
            MemberChange::Remove(_) => replica == self.replica || self.is_comparable(context, replica),
            _ => false,
        };
        needs_one
            && !self
                .comparing
                .guards()
                .is_some_and(|own| own.allows(context.now, change))
    }

    /// Starts a full comparison with `replica`, if possible and none is running. Returns whether it did.
    fn begin_pass_for(&mut self, context: &mut DiskContext, replica: ReplicaId) -> bool {
        let is_own: bool = replica == self.replica;
        let has_it = |leading: &Leading| {
            let pass = leading.pass.as_ref().filter(|pass| pass.is_for_change);
            pass.is_some_and(|pass| is_own || pass.followers.iter().any(|one| one.replica == replica))
        };
        let begins: bool =
            (is_own || self.is_comparable(context, replica)) && !self.comparing.leading.as_deref().is_some_and(has_it);
        if begins {
            self.begin_pass(context, ComparisonPace::Full, true);
        }
        begins
    }

    /// Refuses a promotion or removal that could destroy a diverged version, and starts the comparison it needs.
    pub(super) fn check_compared(
        &mut self,
        context: &mut DiskContext,
        change: &MemberChange,
    ) -> Result<(), ChangeRefusal> {
        if self.is_external() || !matches!(change, MemberChange::Promote(_) | MemberChange::Remove(_)) {
            return Ok(());
        }
        if !self.comparing.set_aside(&self.members).is_empty() {
            return Err(ChangeRefusal::ReplicasDiffer);
        }
        match context.config.limits.comparison {
            ComparisonMode::Unknown => Err(ChangeRefusal::JustStarted),
            ComparisonMode::On if self.lacks_pass(context, change) => {
                if let MemberChange::Promote(replica) = change {
                    self.check_caught_up(context, *replica)?;
                }
                if self.compares(context) {
                    self.begin_pass_for(context, change.replica());
                }
                Err(ChangeRefusal::BeingCompared)
            }
            ComparisonMode::On | ComparisonMode::Off => Ok(()),
        }
    }
}
