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

use super::{Group, GroupLog, membership_of};
use crate::disk::DiskContext;
use crate::membership::Membership;
use crate::mutation::mutated;

/// Why a log is not cut.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CutRefusal {
    #[error("entry {1} of group {0} cannot hold the state of entry {2}")]
    Invalid(GroupId, LogIndex, LogIndex),
    #[error("entry {1} of group {0} is not applied here: ask again")]
    NotApplied(GroupId, LogIndex),
}

impl Group {
    /// Forgets the entries up to `behind`; the commands up to `complete` hold what came of them.
    pub(crate) fn cut_commands(
        &mut self,
        context: &mut DiskContext,
        behind: LogIndex,
        complete: LogIndex,
    ) -> Result<(), CutRefusal> {
        let group = self.spec.group;
        if !self.is_external() || behind >= complete {
            return Err(CutRefusal::Invalid(group, complete, behind));
        }
        if behind.get() <= self.node.store().truncated() {
            return Ok(());
        }
        let index: u64 = behind.get() + u64::from(mutated!(context.seeded, CutOneTooFar));
        let Some(term) = self
            .node
            .store()
            .term_at(index)
            .filter(|_| complete.get() <= self.applied.index())
        else {
            return Err(CutRefusal::NotApplied(group, complete));
        };
        let members: Membership = self.members_at(if mutated!(context.seeded, CutForgetsMembers) {
            0
        } else {
            index
        });
        self.uncount_kept(context, index);
        self.node.mut_store().cut_at(VolumeState {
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
        });
        tracing::info!(%group, %behind, "the log is cut");
        Ok(())
    }

    /// The members when the entry at `upto` was applied. All headers of this group are in memory.
    fn members_at(&self, upto: u64) -> Membership {
        let log: &GroupLog = self.node.store();
        let mut members: Membership = log
            .cut()
            .map_or_else(|| Membership::of(&self.spec.members), membership_of);
        for index in log.truncated() + 1..=upto {
            let entry = log.get(index).filter(|entry| EntryHeader::is_members(&entry.header));
            if let Some(Ok(EntryHeader::Members { change })) = entry.map(|entry| EntryHeader::decode(&entry.header)) {
                members.apply(LogIndex(index), &change);
            }
        }
        members
    }
}
