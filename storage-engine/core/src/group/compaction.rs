//! Log compaction for a group with an external state machine: the meta group.
//!
//! The core cannot transfer that state machine's state. Instead, the state machine writes its state into the log as commands, and then
//! tells each replica which entry that state covers. The *cut* is all that the core keeps of the log before: that entry's index and
//! term, and the membership there.
//!
//! # Each replica compacts independently
//! Like a volume's replica, it drops only committed and applied entries. The cut becomes durable with the next checkpoint, whose table
//! records it in place of the entries. Their payload counts as garbage at once, but a segment is reused only after a checkpoint that
//! found nothing live in it. So a restart finds either the cut or all the entries.
//!
//! # A follower that needs dropped entries
//! It is offered the cut as a state without blocks, and the argument of [`super::catch_up`] applies. Its state machine is told of the
//! gap, and finds the state in the entries that follow. Those are committed, so no leader is elected without them.
//!
//! Unlike a mark, a cut cannot be recreated for a learner that was added later. That is not necessary: a new replica always starts with
//! a configuration that excludes it, and finds its own addition in the log ([`super::members`]). Only raft-rs rejects such a state, so
//! it is told that the receiver is a learner in it. This is harmless: a learner is in no quorum, and adding it again changes nothing.

use cairn_api::holder::Holder;
use cairn_api::ids::{Epoch, GroupId, LogIndex, SnapshotId, Term};
use cairn_format::entry::EntryHeader;
use cairn_format::volume_state::VolumeState;

use super::{GroupLog, membership_of};
use crate::event::GroupSpec;
use crate::membership::Membership;
use crate::mutation::{Seeded, mutated};

/// Why a request to compact the meta group's log is refused.
#[derive(Debug, thiserror::Error)]
pub(super) enum CutRefusal {
    #[error("entry {1} of group {0} cannot hold the state of entry {2}")]
    Invalid(GroupId, LogIndex, LogIndex),
    #[error("entry {1} of group {0} is not applied here: ask again")]
    NotApplied(GroupId, LogIndex),
}

impl GroupLog {
    /// Plans to compact the log up to `behind`. The commands up to `complete` contain the state machine's snapshot of
    /// that index. `None` if the log is already compacted that far.
    pub(super) fn plan_cut(
        &self,
        spec: &GroupSpec,
        applied: u64,
        behind: LogIndex,
        complete: LogIndex,
        seeded: Seeded,
    ) -> Result<Option<VolumeState>, CutRefusal> {
        if !spec.is_external() || behind >= complete {
            return Err(CutRefusal::Invalid(spec.group, complete, behind));
        }
        if behind.get() <= self.truncated() {
            return Ok(None);
        }
        let index: u64 = behind.get() + u64::from(mutated!(seeded, CutOneTooFar));
        let Some(term) = self.term_at(index).filter(|_| complete.get() <= applied) else {
            return Err(CutRefusal::NotApplied(spec.group, complete));
        };
        let members: Membership = self.members_at(spec, index * u64::from(!mutated!(seeded, CutForgetsMembers)));
        Ok(Some(VolumeState {
            index: LogIndex(index),
            term: Term(term),
            revision: members.revision,
            replica_last: members.replica_last,
            voters: members.voters,
            learners: members.learners,
            epoch: Epoch(0),
            holder: Holder::NOBODY,
            reservations: Vec::new(),
            standing: None,
            size_blocks: 0,
            base: None,
            filled_blocks: 0,
            snapshot_last: SnapshotId(0),
            snapshots: Vec::new(),
        }))
    }

    /// The membership as of the entry `upto`. It relies on the meta group keeping all its entry headers in memory.
    fn members_at(&self, spec: &GroupSpec, upto: u64) -> Membership {
        let mut members: Membership = self.cut().map_or_else(|| Membership::of(&spec.members), membership_of);
        for index in self.truncated() + 1..=upto {
            let entry = self.get(index).filter(|entry| EntryHeader::is_members(&entry.header));
            if let Some(Ok(EntryHeader::Members { change })) = entry.map(|entry| EntryHeader::decode(&entry.header)) {
                members.apply(LogIndex(index), &change);
            }
        }
        members
    }
}
