//! The leader's side of a comparison round: asks its followers for their digests at one index, and checks them.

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

/// The state of one follower's answer in a comparison round.
pub(super) enum Answer {
    Awaited,
    /// The follower's digests have arrived, but the leader has not taken its own yet.
    Received(Digests),
    /// The follower's digests of entries and metadata have been compared with the leader's.
    Judged {
        digests: Digests,
        is_equal: bool,
    },
    Missed,
}

/// One comparison of all replicas' digests, taken at the same log index.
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
    /// Whether the round has timed out.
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

    /// Compares the newly received digests with the leader's, and returns for each follower whether they are equal.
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

/// The result of checking the digests that followers have sent so far.
pub(super) struct Judgement {
    /// For each follower that was just checked, whether it equals the leader.
    pub(super) verdicts: Vec<(ReplicaId, bool)>,
    /// The round, if no answer is awaited any more.
    pub(super) ended: Option<Round>,
    /// Whether to broadcast the commit index now, instead of with the next append or heartbeat.
    pub(super) announces: bool,
    pub(super) needs_drive: bool,
}

impl Leading {
    /// Checks the digests that followers have sent, once the leader has taken its own.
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

    /// Stops waiting for a follower's digests in the current round, and ignores them if they arrive.
    pub(in crate::group) fn leave_round(&mut self, replica: ReplicaId) {
        if let Some(answer @ Answer::Awaited) = self.round_mut().and_then(|round| round.answers.get_mut(&replica)) {
            *answer = Answer::Missed;
        }
    }
}

impl Comparer<'_> {
    /// Starts a comparison round, replacing a running one. It includes a full comparison's next leaves, if due.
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

    /// Records a replica's digests for a round; `None` if it could not take them at the round's index.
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
