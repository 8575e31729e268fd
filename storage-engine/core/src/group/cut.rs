//! Cutting the log of an external state machine: the meta group's.
//!
//! The core cannot give anybody that state machine's state. The state machine writes it into the log itself, as commands, and then tells each
//! replica up to which entry it reaches. The *cut* is all that the core needs of what came before: that entry, and the members there.
//!
//! # Each replica cuts by itself
//! It forgets only what is committed and applied, as a volume's replica does. The cut becomes durable with the next checkpoint, whose table names it in
//! place of the entries. Their payload counts as garbage at once, but a segment is used again only behind a checkpoint that found nothing alive in it. So
//! a restart finds either the cut or all the entries.
//!
//! # Who needs what was cut off
//! is offered the cut as a volume's replica is offered a state, one without blocks, and the argument of [`super::catch_up`] holds. Its state machine is
//! told of the gap, and finds the state in the entries that follow. Those are committed, so that nobody is elected without them.
//!
//! Unlike a mark, a cut cannot be made anew for a learner that was added later. It need not be: a new replica always begins with members among which
//! it is not, and meets its own addition in the log ([`super::members`]). Only raft-rs refuses such a state, and is told that the receiver is a learner
//! there. A learner counts for nothing, and adding it once more changes nothing.

use cairn_api::ids::{Epoch, LogIndex, NodeId, SnapshotId, Term};
use cairn_format::entry::EntryHeader;
use cairn_format::volume_state::VolumeState;

use super::{Group, GroupLog, membership_of};
use crate::disk::Shared;
use crate::membership::Membership;
use crate::mutation::mutated;

impl Group {
    /// Forgets the entries up to `behind`; the commands up to `complete` hold what came of them.
    pub(crate) fn cut_commands(
        &mut self,
        shared: &mut Shared,
        behind: LogIndex,
        complete: LogIndex,
    ) -> Result<(), String> {
        let group = self.spec.group;
        if !self.is_external() || behind >= complete {
            return Err(format!(
                "entry {complete} of group {group} cannot hold the state of entry {behind}"
            ));
        }
        if behind.get() <= self.node.store().truncated() {
            return Ok(());
        }
        let index: u64 = behind.get() + u64::from(mutated!(shared.seeded, CutOneTooFar));
        let Some(term) = self
            .node
            .store()
            .term_at(index)
            .filter(|_| complete.get() <= self.applied)
        else {
            return Err(format!(
                "entry {complete} of group {group} is not applied here: ask again"
            ));
        };
        let members: Membership = self.members_at(if mutated!(shared.seeded, CutForgetsMembers) {
            0
        } else {
            index
        });
        self.uncount_kept(shared, index);
        self.node.mut_store().cut_at(VolumeState {
            index: LogIndex(index),
            term: Term(term),
            revision: members.revision,
            replica_last: members.replica_last,
            voters: members.voters,
            learners: members.learners,
            epoch: Epoch(0),
            holder: NodeId::NIL,
            size_blocks: 0,
            base: None,
            filled_blocks: 0,
            snapshot_last: SnapshotId(0),
            snapshots: Vec::new(),
        });
        self.outboxes.values_mut().for_each(|outbox| outbox.void_to(index));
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
