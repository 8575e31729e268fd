//! A pass: rounds that go through the whole block map, of the volume and its snapshots.
//!
//! Each part is compared at one index on all replicas, and later parts at later ones, so no snapshot pins old blocks meanwhile. Each
//! replica digests as many leaves as it may in one turn, and the part ends where the shortest answer does.

use std::collections::BTreeMap;
use std::ops::Range;

use cairn_api::ids::ReplicaId;
use cairn_format::peer::Digests;

use super::Leading;
use super::round::{Answer, Round};
use crate::disk::DiskContext;
use crate::event::{CommandId, ComparedReplica, ComparisonPace};

use crate::map::LEAF_SLOTS;
use crate::time::Timestamp;

/// The most differing block ranges that are listed for each follower.
const RANGES_MAX: usize = 16;
/// The most commands that may wait for one full comparison.
const WAITING_MAX: usize = 64;
/// How often a range is retried, a tick apart, for a follower that has not answered, before the comparison continues
/// without it. One that has let a whole round time out is not waited for again.
const REPEATS_MAX: u32 = 40;
/// In a background comparison, each round is followed by a pause this many times as long.
const PAUSE_RATIO: u32 = 9;

/// A full comparison of the replicas' block maps, one range of leaves per round.
pub(super) struct Pass {
    pace: ComparisonPace,
    /// Whether the result may clear replicas for a membership change.
    pub(super) is_for_change: bool,
    pub(super) waiting: Vec<CommandId>,
    /// Commands that came too late for this pass, and wait for the next.
    pub(super) queued: Vec<CommandId>,
    pub(super) followers: Vec<ComparedReplica>,
    /// The followers that were dropped from the comparison because they did not answer.
    pub(super) unanswered: Vec<ReplicaId>,
    next_leaf: u64,
    resumes: Timestamp,
    repeats: u32,
}

/// The outcome of comparing one range of the block maps.
pub(super) struct Step {
    /// The followers that have differed so far.
    pub(super) different: Vec<ReplicaId>,
    pub(super) is_last: bool,
    pub(super) is_urgent: bool,
}

impl Pass {
    /// The map leaf at which the next round starts; `None` during a pause.
    pub(super) fn due_leaf(&self, now: Timestamp) -> Option<u64> {
        (now >= self.resumes).then_some(self.next_leaf)
    }

    pub(super) fn is_urgent(&self) -> bool {
        self.pace == ComparisonPace::Full
    }

    /// Adds the result of a round that all followers have answered. Returns the leaf at which the next one starts.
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

    pub(super) const fn is_full(&self) -> bool {
        self.waiting.len() + self.queued.len() >= WAITING_MAX
    }

    /// Advances the comparison by a finished round. `None` if that covered no map leaves, or has to be repeated.
    pub(super) fn end_step(&mut self, context: &DiskContext, round: &Round) -> Option<Step> {
        let own: &Digests = round.own.as_ref().filter(|_| round.question.first_leaf.is_some())?;
        let has_answered = |follower: &ComparedReplica| judged(round, follower.replica).is_some();
        if !self.followers.iter().all(has_answered) && self.repeats < REPEATS_MAX && !round.is_over(context) {
            self.repeats += 1;
            return None;
        }
        let silent = self.followers.extract_if(.., |one| !has_answered(one));
        self.unanswered.extend(silent.map(|one| one.replica));
        let next: Option<u64> = self.add_part(round, own);
        (self.next_leaf, self.repeats) = (next.unwrap_or(0), 0);
        let is_urgent: bool = self.is_urgent();
        if !is_urgent {
            self.resumes = context.now.after(context.now.since(round.began) * PAUSE_RATIO);
        }
        let different = self.followers.iter().filter(|one| one.differs());
        Some(Step {
            different: different.map(|one| one.replica).collect(),
            is_last: next.is_none(),
            is_urgent,
        })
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

impl Leading {
    /// Starts a full comparison. It replaces a running one, and takes over the commands that wait for it.
    pub(super) fn begin_pass(
        &mut self,
        context: &DiskContext,
        followers: Vec<ComparedReplica>,
        pace: ComparisonPace,
        is_for_change: bool,
    ) {
        let before: Option<Pass> = self.pass.take();
        self.pass = Some(Pass {
            pace,
            is_for_change: is_for_change || before.as_ref().is_some_and(|own| own.is_for_change),
            waiting: before.map(|own| [own.waiting, own.queued].concat()).unwrap_or_default(),
            queued: Vec::new(),
            followers,
            unanswered: Vec::new(),
            next_leaf: 0,
            resumes: context.now,
            repeats: 0,
        });
    }
}
