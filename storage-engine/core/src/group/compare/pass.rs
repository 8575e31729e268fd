//! A pass: rounds that go through the whole block map, of the volume and its snapshots.
//!
//! Each part is compared at one index on all replicas, and later parts at later ones, so no snapshot pins old blocks meanwhile. Each
//! replica digests as many leaves as it may in one turn, and the part ends where the shortest answer does.

use std::collections::BTreeMap;
use std::ops::Range;

use cairn_api::ids::{LogIndex, ReplicaId};
use cairn_format::peer::Digests;

use super::round::{Answer, Round};
use crate::config::ComparisonMode;
use crate::disk::DiskContext;
use crate::event::{CommandError, CommandId, CommandReply, ComparedReplica, Comparison, ComparisonPace};
use crate::group::Group;
use crate::map::LEAF_SLOTS;
use crate::time::Timestamp;

/// The ranges that are listed for each follower.
const RANGES_MAX: usize = 16;
/// Commands that wait for one pass.
const WAITING_MAX: usize = 64;
/// A part is repeated so often for a follower that is absent or has missed it, a tick apart, before the pass goes on without that.
/// One that has let a whole round pass is not waited for again.
const REPEATS_MAX: u32 = 40;
/// In the background, a round is followed by a pause so many times as long.
const PAUSE_RATIO: u32 = 9;

/// See the module.
pub(super) struct Pass {
    pace: ComparisonPace,
    /// Members may change on its word.
    pub(super) is_for_change: bool,
    pub(super) waiting: Vec<CommandId>,
    /// Commands that came too late for this pass, and wait for the next.
    pub(super) queued: Vec<CommandId>,
    pub(super) followers: Vec<ComparedReplica>,
    /// The followers that it went on without.
    pub(super) given_up: Vec<ReplicaId>,
    next_leaf: u64,
    resumes: Timestamp,
    repeats: u32,
}

impl Pass {
    /// The leaf that the next part begins with, unless the pass pauses.
    pub(super) fn due_leaf(&self, now: Timestamp) -> Option<u64> {
        (now >= self.resumes).then_some(self.next_leaf)
    }

    pub(super) fn is_urgent(&self) -> bool {
        self.pace == ComparisonPace::Full
    }

    /// Adds a part that all followers have answered. Returns where the next one begins.
    fn add_part(&mut self, round: &Round, own: &Digests) -> Option<u64> {
        let answers = self.followers.iter().filter_map(|one| judged(round, one.replica));
        let next: Option<u64> = answers
            .filter_map(|(theirs, _)| theirs.map.next)
            .chain(own.map.next)
            .min();
        for follower in &mut self.followers {
            if let Some((theirs, is_equal)) = judged(round, follower.replica) {
                follower.is_state_different |= !is_equal;
                add_differences(follower, own, theirs, next.unwrap_or(u64::MAX));
            }
        }
        next.filter(|_| !self.followers.is_empty())
    }
}

fn judged(round: &Round, replica: ReplicaId) -> Option<(&Digests, bool)> {
    match round.answers.get(&replica)? {
        Answer::Judged { digests, is_equal } => Some((digests, *is_equal)),
        _ => None,
    }
}

/// Notes the leaves before `end` whose digests differ. An empty leaf is not listed, and has the digest 0.
fn add_differences(follower: &mut ComparedReplica, own: &Digests, theirs: &Digests, end: u64) {
    let mut differences: BTreeMap<u64, u64> = own.map.leaves.iter().copied().collect();
    for (number, digest) in &theirs.map.leaves {
        *differences.entry(*number).or_default() ^= digest;
    }
    follower.version = follower.version.wrapping_add(own.state ^ theirs.state);
    for (number, difference) in differences.range(..end).filter(|(_, difference)| **difference != 0) {
        let blocks: Range<u64> = number * LEAF_SLOTS..(number + 1) * LEAF_SLOTS;
        follower.version = follower.version.wrapping_add(*difference);
        follower.different_blocks += LEAF_SLOTS;
        let has_space: bool = follower.ranges.len() < RANGES_MAX;
        match follower.ranges.last_mut() {
            Some(last) if last.end == blocks.start => last.end = blocks.end,
            _ if has_space => follower.ranges.push(blocks),
            _ => {}
        }
    }
}

impl Group {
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
        } else if !self.compares(context)
            || pass.is_some_and(|pass| pass.waiting.len() + pass.queued.len() >= WAITING_MAX)
        {
            Some(CommandError::Busy("the replicas cannot be compared now"))
        } else {
            None
        };
        if let Some(error) = refusal {
            return context.end_command(id, Err(error));
        }
        // What a pass has compared already is older than the request. An urgent pass is not begun again, or it might never end.
        let is_queued: bool = pace == ComparisonPace::Full && pass.is_some_and(Pass::is_urgent);
        if pass.is_none() || (pace == ComparisonPace::Full && !is_queued) {
            self.begin_pass(context, pace, false);
        }
        let pass: Option<&mut Pass> = self.comparing.leading.as_mut().and_then(|own| own.pass.as_mut());
        match pass {
            Some(pass) if is_queued => pass.queued.push(id),
            Some(pass) => pass.waiting.push(id),
            None => context.end_command(id, Err(CommandError::Busy("the leader is new"))),
        }
    }

    /// Begins a pass, in place of one that is under way. A change of members does not wait for followers that cannot be compared now.
    pub(super) fn begin_pass(&mut self, context: &mut DiskContext, pace: ComparisonPace, is_for_change: bool) {
        let follower = |replica: ReplicaId| ComparedReplica {
            replica,
            ..ComparedReplica::default()
        };
        let followers: Vec<ComparedReplica> = self
            .data_followers()
            .filter(|own| !is_for_change || self.is_comparable(context, *own))
            .map(follower)
            .collect();
        let Some(leading) = &mut self.comparing.leading else {
            return;
        };
        let before: Option<Pass> = leading.pass.take();
        leading.pass = Some(Pass {
            pace,
            is_for_change: is_for_change || before.as_ref().is_some_and(|own| own.is_for_change),
            waiting: before.map(|own| [own.waiting, own.queued].concat()).unwrap_or_default(),
            queued: Vec::new(),
            followers,
            given_up: Vec::new(),
            next_leaf: 0,
            resumes: context.now,
            repeats: 0,
        });
        self.begin_round(context);
    }

    /// A round has ended: takes the pass one part further, if the round was about one.
    pub(super) fn end_step(&mut self, context: &mut DiskContext, round: &Round) {
        let pass: Option<&mut Pass> = self.comparing.leading.as_mut().and_then(|own| own.pass.as_mut());
        let (Some(pass), Some(own), Some(_)) = (pass, &round.own, round.question.first_leaf) else {
            return;
        };
        let has_answered = |follower: &ComparedReplica| judged(round, follower.replica).is_some();
        if !pass.followers.iter().all(has_answered) && pass.repeats < REPEATS_MAX && !round.is_over(context) {
            pass.repeats += 1;
            return;
        }
        let silent = pass.followers.extract_if(.., |one| !has_answered(one));
        pass.given_up.extend(silent.map(|one| one.replica));
        let next: Option<u64> = pass.add_part(round, own);
        (pass.next_leaf, pass.repeats) = (next.unwrap_or(0), 0);
        let is_urgent: bool = pass.is_urgent();
        if !is_urgent {
            pass.resumes = context.now.after(context.now.since(round.began) * PAUSE_RATIO);
        }
        let different = pass.followers.iter().filter(|one| one.differs());
        for replica in Vec::from_iter(different.map(|one| one.replica)) {
            self.found_different(context, replica);
        }
        match next {
            None => self.end_pass(context, round.at),
            Some(_) if is_urgent => self.begin_round(context),
            Some(_) => {}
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
        if pass.is_for_change {
            self.clear_for_change(context, &comparison, pass.given_up);
        }
        for id in pass.queued {
            self.join_next_pass(context, id);
        }
    }

    fn join_next_pass(&mut self, context: &mut DiskContext, id: CommandId) {
        match self.comparing.leading.as_mut().and_then(|own| own.pass.as_mut()) {
            Some(pass) => pass.waiting.push(id),
            None => self.compare(context, id, ComparisonPace::Full),
        }
    }
}
