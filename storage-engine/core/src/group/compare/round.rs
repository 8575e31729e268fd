//! A leader's side of a round: one question to its followers, and the verdict on their answers.

use std::collections::BTreeMap;

use cairn_api::ids::{LogIndex, ReplicaId, Term};
use cairn_format::peer::{ComparisonMessage, ComparisonStep, Digests, Question};

use super::digests::Asked;
use super::pass::Pass;
use super::{Comparer, Comparing, Leading};
use crate::disk::DiskContext;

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

    pub(super) fn awaited(&self) -> Vec<ReplicaId> {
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

/// What follows from the answers that have come.
pub(super) struct Judgement {
    /// Whether each of those followers is equal.
    pub(super) verdicts: Vec<(ReplicaId, bool)>,
    /// The round, if no answer is awaited any more.
    pub(super) ended: Option<Round>,
    /// Followers are to be told of the commit now, not with the next append or heartbeat.
    pub(super) announces: bool,
    pub(super) needs_drive: bool,
}

impl Leading {
    /// Judges the answers that have come, once the leader has its own digests.
    pub(super) fn judge_round(&mut self) -> Option<Judgement> {
        let round: &mut Round = self.round.as_mut().filter(|round| round.own.is_some())?;
        let (verdicts, at): (Vec<(ReplicaId, bool)>, u64) = (round.judge(), round.at.get());
        let is_urgent: bool = self.guards.has_successor() || self.pass.as_ref().is_some_and(Pass::is_urgent);
        let ended: Option<Round> = self.round.take_if(|round| !round.is_awaiting());
        let announces: bool = ended.is_none() && is_urgent && std::mem::replace(&mut self.announced, at) != at;
        let has_sequel: bool = self.guards.has_successor() || self.pass.is_some();
        let needs_drive: bool = announces
            || (has_sequel && (ended.is_some() || !verdicts.is_empty()))
            || verdicts.iter().any(|(_, is_equal)| !is_equal);
        Some(Judgement {
            verdicts,
            ended,
            announces,
            needs_drive,
        })
    }

    /// A round has ended. Its index counts as compared if all followers have answered.
    pub(super) fn note_end(&mut self, round: &Round, mut followers: impl Iterator<Item = ReplicaId>) {
        if followers.all(|replica| matches!(round.answers.get(&replica), Some(Answer::Judged { .. }))) {
            self.compared = round.at.get();
        }
    }

    pub(super) fn is_round_due(&self, now: Timestamp, applied: u64) -> bool {
        (now >= self.next_round && self.compared != applied)
            || self.guards.has_successor()
            || self.pass.as_ref().is_some_and(|pass| pass.due_leaf(now).is_some())
    }
}

impl Comparing {
    pub(super) fn round(&self) -> Option<&Round> {
        self.leading.as_ref()?.round.as_ref()
    }

    pub(super) fn round_mut(&mut self) -> Option<&mut Round> {
        self.leading.as_mut()?.round.as_mut()
    }

    /// The follower's answer is no longer waited for, and would not count.
    pub(in crate::group) fn leave_round(&mut self, replica: ReplicaId) {
        if let Some(answer @ Answer::Awaited) = self.round_mut().and_then(|round| round.answers.get_mut(&replica)) {
            *answer = Answer::Missed;
        }
    }
}

impl Comparer<'_> {
    /// Begins a round, in place of one that is under way. It takes the next step of a pass, if that is due.
    pub(super) fn begin_round(&mut self, context: &mut DiskContext, followers: &[ReplicaId]) {
        let set_aside: Vec<ReplicaId> = self.comparing.set_aside(self.members).to_vec();
        let (at, term): (u64, Term) = (self.node.raft.raft_log.last_index(), Term(self.node.raft.term));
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
        let (group, from, term) = (self.spec.group, self.replica, Term(self.node.raft.term));
        let Some(round) = self.comparing.round_mut() else {
            return;
        };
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
        let Some(round) = self.comparing.round_mut().filter(|round| round.number == number) else {
            return;
        };
        if is_own {
            round.own = digests;
        } else if let Some(answer @ Answer::Awaited) = round.answers.get_mut(&from) {
            *answer = digests.map_or(Answer::Missed, Answer::Received);
        }
    }
}
