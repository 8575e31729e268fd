//! A leader's side of a round: one question to its followers, and the verdict on their answers.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_api::ids::{LogIndex, ReplicaId, Term};
use cairn_format::peer::{ComparisonMessage, ComparisonStep, Digests, Question};
use raft::ProgressState;

use super::digests::Asked;
use crate::disk::DiskContext;
use crate::group::Group;
use crate::time::Timestamp;

/// Election timeouts after which a round ends without the answers that are missing.
const ROUND_TIMEOUTS_MAX: u32 = 30;

/// A follower's part in a round.
pub(super) enum Answer {
    Awaited,
    /// It has come, and the leader has not reached the index yet.
    Received(Digests),
    /// Entries and state are compared with the leader's.
    Judged {
        digests: Digests,
        is_equal: bool,
    },
    Missed,
}

/// See the module.
pub(super) struct Round {
    number: u64,
    pub(super) at: LogIndex,
    pub(super) question: Question,
    pub(super) began: Timestamp,
    pub(super) asked_at: Timestamp,
    pub(super) own: Option<Digests>,
    pub(super) answers: BTreeMap<ReplicaId, Answer>,
}

impl Round {
    /// Whether its time is up.
    pub(super) fn is_over(&self, context: &DiskContext) -> bool {
        context.now.since(self.began) >= context.config.timing.election_timeout() * ROUND_TIMEOUTS_MAX
    }

    pub(super) fn is_awaiting(&self) -> bool {
        self.answers.values().any(|own| matches!(own, Answer::Awaited))
    }

    fn awaited(&self) -> Vec<ReplicaId> {
        let awaited = self.answers.iter().filter(|(_, own)| matches!(own, Answer::Awaited));
        awaited.map(|(replica, _)| *replica).collect()
    }

    /// Judges the answers that have come, and returns whether each is equal.
    fn judge(&mut self) -> Vec<(ReplicaId, bool)> {
        let mut verdicts: Vec<(ReplicaId, bool)> = Vec::new();
        let Some(own) = &self.own else { return verdicts };
        for (replica, answer) in &mut self.answers {
            *answer = match std::mem::replace(answer, Answer::Missed) {
                Answer::Received(digests) => {
                    let is_equal: bool = own.agrees_with(&digests);
                    verdicts.push((*replica, is_equal));
                    Answer::Judged { digests, is_equal }
                }
                other => other,
            };
        }
        verdicts
    }
}

impl Group {
    pub(super) fn round(&self) -> Option<&Round> {
        self.comparing.leading.as_ref()?.round.as_ref()
    }

    pub(super) fn round_mut(&mut self) -> Option<&mut Round> {
        self.comparing.leading.as_mut()?.round.as_mut()
    }

    pub(super) fn data_followers(&self) -> impl Iterator<Item = ReplicaId> {
        let members = self.members.applied().all();
        let others = members.filter(|member| !member.is_witness() && member.replica != self.replica);
        others.map(|member| member.replica)
    }

    /// Whether a follower would soon reach the index of a question, by the log.
    pub(super) fn is_comparable(&self, context: &DiskContext, replica: ReplicaId) -> bool {
        let mark: u64 = self.catch_up.mark_state().map_or(0, |state| state.index.get());
        let progress = self.node.raft.prs().get(replica.get());
        progress.is_some_and(|own| own.state != ProgressState::Snapshot && own.matched >= mark.max(1))
            && !self.members.applied().is_witness(replica)
            && (self.is_live(context, replica) || self.has_carried_new_leader(context, replica))
            && self.is_close(replica)
            && !self.waits_for_rebuilds(context, replica)
    }

    /// Whether it has all that a leader on probation has committed. Its disk may be stalled, but there may be nobody else to ask.
    fn has_carried_new_leader(&self, context: &DiskContext, replica: ReplicaId) -> bool {
        !self.has_passed_probation()
            && self.answers_in_time(context, replica)
            && self.matched(replica) >= self.node.raft.raft_log.committed
    }

    /// Whether it is a learner that lacks entries, and is sent none while rebuilds are paused.
    fn waits_for_rebuilds(&self, context: &DiskContext, replica: ReplicaId) -> bool {
        self.feed().is_paused(context, replica)
            && !self.members.applied().is_voter(replica)
            && self.matched(replica) < self.node.raft.raft_log.committed
    }

    pub(super) fn comparable_followers(&self, context: &DiskContext) -> Vec<ReplicaId> {
        let followers = self.data_followers();
        followers.filter(|own| self.is_comparable(context, *own)).collect()
    }

    /// Begins a round, in place of one that is under way. It takes the next step of a pass, if that is due.
    pub(super) fn begin_round(&mut self, context: &mut DiskContext) {
        let (followers, set_aside): (Vec<ReplicaId>, Vec<ReplicaId>) =
            (self.comparable_followers(context), self.set_aside().to_vec());
        let (at, term): (u64, Term) = (self.node.raft.raft_log.last_index(), Term(self.term()));
        let Some(leading) = &mut self.comparing.leading else {
            return;
        };
        let first_leaf: Option<u64> = leading.pass.as_ref().and_then(|pass| pass.due_leaf(context.now));
        leading.round_last += 1;
        leading.next_round = context.now.after(context.config.timing.election_timeout());
        leading.round = Some(Round {
            number: leading.round_last,
            at: LogIndex(at),
            question: Question {
                first_leaf,
                previous: self.comparing.last,
                set_aside,
            },
            began: context.now,
            asked_at: context.now,
            own: None,
            answers: followers.iter().map(|replica| (*replica, Answer::Awaited)).collect(),
        });
        self.comparing.due = at;
        self.comparing.asked = Some(Asked {
            by: self.replica,
            term,
            round: leading.round_last,
            first_leaf: first_leaf.filter(|_| !followers.is_empty()),
        });
        self.ask_awaited(context);
    }

    pub(super) fn ask_awaited(&mut self, context: &mut DiskContext) {
        let (group, from, term) = (self.spec.group, self.replica, Term(self.term()));
        let Some(round) = self.round_mut() else { return };
        round.asked_at = context.now;
        let message = |to: ReplicaId| ComparisonMessage {
            group,
            from,
            to,
            term,
            round: round.number,
            at: round.at,
            step: ComparisonStep::Question(round.question.clone()),
        };
        for message in Vec::from_iter(round.awaited().into_iter().map(message)) {
            self.send_comparison(context, message);
        }
    }

    /// A replica has reached the index of a round, or has missed it.
    pub(super) fn take_answer(&mut self, from: ReplicaId, number: u64, digests: Option<Digests>) {
        let is_own: bool = from == self.replica;
        let Some(round) = self.round_mut().filter(|round| round.number == number) else {
            return;
        };
        if is_own {
            round.own = digests;
        } else if let Some(answer @ Answer::Awaited) = round.answers.get_mut(&from) {
            *answer = digests.map_or(Answer::Missed, Answer::Received);
        }
    }

    /// The follower's answer is no longer waited for, and would not count.
    pub(in crate::group) fn leave_round(&mut self, replica: ReplicaId) {
        if let Some(answer @ Answer::Awaited) = self.round_mut().and_then(|round| round.answers.get_mut(&replica)) {
            *answer = Answer::Missed;
        }
    }

    /// Acts on the answers that have come. Returns whether the group has to be driven again.
    #[cold]
    pub(super) fn continue_round(&mut self, context: &mut DiskContext) -> bool {
        let is_leader: bool = self.is_leader();
        let Some(leading) = self.comparing.leading.as_mut().filter(|_| is_leader) else {
            return false;
        };
        let Some(round) = leading.round.as_mut().filter(|round| round.own.is_some()) else {
            return false;
        };
        let (verdicts, at): (Vec<(ReplicaId, bool)>, u64) = (round.judge(), round.at.get());
        let is_urgent: bool = leading.successor.is_some() || leading.pass.as_ref().is_some_and(|own| own.is_urgent());
        let ended: Option<Round> = leading.round.take_if(|round| !round.is_awaiting());
        // Followers would otherwise learn of the commit only with the next append or heartbeat.
        let announces: bool = ended.is_none() && is_urgent && std::mem::replace(&mut leading.announced, at) != at;
        if announces {
            self.node.ping();
        }
        let has_sequel: bool = leading.successor.is_some() || leading.pass.is_some();
        let has_changed: bool = announces
            || (has_sequel && (ended.is_some() || !verdicts.is_empty()))
            || verdicts.iter().any(|(_, is_equal)| !is_equal);
        for (replica, is_equal) in verdicts {
            if is_equal {
                self.hand_over_if_awaited(context, replica);
            } else {
                self.found_different(context, replica);
            }
        }
        if let Some(round) = &ended {
            self.end_round(context, round);
        }
        has_changed
    }

    fn end_round(&mut self, context: &mut DiskContext, round: &Round) {
        let is_judged = |replica: ReplicaId| matches!(round.answers.get(&replica), Some(Answer::Judged { .. }));
        if self.data_followers().all(is_judged)
            && let Some(leading) = &mut self.comparing.leading
        {
            leading.compared = round.at.get();
        }
        self.end_step(context, round);
    }

    /// Repeats or ends a round that is late, and begins one that is due.
    pub(super) fn tick_round(&mut self, context: &mut DiskContext) {
        let now: Timestamp = context.now;
        let Some(leading) = &self.comparing.leading else { return };
        let Some(round) = &leading.round else {
            let is_due: bool = (now >= leading.next_round && leading.compared != self.applied.index())
                || leading.successor.is_some()
                || leading.pass.as_ref().is_some_and(|pass| pass.due_leaf(now).is_some());
            if is_due {
                self.begin_round(context);
            }
            return;
        };
        let timeout: Duration = context.config.timing.election_timeout();
        let (is_over, is_late): (bool, bool) = (round.is_over(context), now.since(round.asked_at) >= timeout);
        for replica in round.awaited() {
            if is_over || !self.is_live(context, replica) {
                self.leave_round(replica);
            }
        }
        if is_late {
            self.ask_awaited(context);
        }
    }
}
