//! Replicas prove that they are equal. Raft makes them so only as long as its code, its callers and the hardware are right.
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
mod guard;
mod pass;
mod probation;
mod round;

use cairn_api::ids::{DiskId, LogIndex, Term};
use cairn_format::peer::{ComparisonMessage, ComparisonStep, RunningDigest};

use super::{Group, Recovered};
use crate::disk::DiskContext;
use crate::event::CommandError;
use crate::time::Timestamp;

pub(crate) use guard::ChangeRequest;

/// A replica's part in comparisons.
pub(super) struct Comparing {
    running: RunningDigest,
    /// The index at which digests are to be taken; [`u64::MAX`] for none.
    due: u64,
    asked: Option<digests::Asked>,
    /// The running digest at the index of the last answer.
    last: Option<(LogIndex, RunningDigest)>,
    /// The last term in which the replica has served clients with its present state; 0 for none.
    served: Term,
    finding: Option<guard::Finding>,
    leading: Option<Box<Leading>>,
}

/// What a leader keeps for its term.
#[derive(Default)]
struct Leading {
    round_last: u64,
    round: Option<round::Round>,
    /// The index up to which all followers were compared.
    compared: u64,
    next_round: Timestamp,
    /// The last index whose commit was announced for a round.
    announced: u64,
    pass: Option<pass::Pass>,
    cleared: Option<guard::Cleared>,
    deferred: Option<guard::Deferred>,
    successor: Option<guard::Successor>,
}

impl Comparing {
    /// For a replica that starts from what its disk has.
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

    /// A received state has replaced the replica's own.
    pub(super) fn install(&mut self, applied: u64) {
        *self = Self {
            finding: self.finding.take(),
            ..Self::new(applied, Term(0))
        };
    }

    pub(super) fn begin_leading(&mut self) {
        (self.due, self.asked, self.leading) = (u64::MAX, None, Some(Box::default()));
    }

    /// Whether a leader waits for digests, its own included.
    pub(super) fn has_round(&self) -> bool {
        self.leading.as_ref().is_some_and(|own| own.round.is_some())
    }

    /// Whether a leader needs its ticks.
    pub(super) fn is_busy(&self) -> bool {
        let is_busy = |leading: &Leading| leading.pass.is_some() || leading.successor.is_some();
        self.leading.as_deref().is_some_and(is_busy) || self.finding.as_ref().is_some_and(|own| !own.is_recorded)
    }
}

impl Group {
    /// Whether this leader compares its followers now.
    fn compares(&self, context: &DiskContext) -> bool {
        self.leads_with_all_applied() && self.is_compared(context)
    }

    /// A question or an answer has arrived from a disk. Neither wakes a group that hibernates. Returns whether it has to be driven.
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
            ComparisonStep::Question(question) => self.take_question(context, message, question),
            ComparisonStep::Answer(digests) => self.take_answer(message.from, message.round, Some(digests.clone())),
            ComparisonStep::Missed => self.take_answer(message.from, message.round, None),
        }
        self.continue_comparison(context) || self.applied.has_backlog()
    }

    /// Called after each drive. Returns whether the group has to be driven again.
    #[inline]
    pub(crate) fn continue_comparison(&mut self, context: &mut DiskContext) -> bool {
        self.may_pass_index(context);
        match &self.comparing.leading {
            None => false,
            Some(_) if !self.has_passed_probation() => self.continue_probation(context),
            Some(leading) => leading.round.is_some() && self.continue_round(context),
        }
    }

    /// Time passes for a leader.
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

    /// The replica no longer leads, or is dropped.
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
        for id in waiting.chain(leading.deferred.take().map(|own| own.id)) {
            context.end_command(id, Err(error.clone()));
        }
        leading.successor = None;
        self.forget_round();
    }

    fn forget_round(&mut self) {
        self.comparing.leading.iter_mut().for_each(|own| own.round = None);
        if self.comparing.asked.take_if(|own| own.by == self.replica).is_some() {
            self.comparing.due = u64::MAX;
        }
    }
}
