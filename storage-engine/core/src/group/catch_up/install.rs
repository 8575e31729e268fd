//! Installs a received state in place of the replica's own.

use cairn_api::ids::{GroupId, LogIndex};
use cairn_format::entry::EntryId;
use raft::eraftpb::{ConfState, Message, MessageType, Snapshot};

use super::super::Group;
use super::super::follower_read::Completeness;
use super::super::members::PendingRevision;
use super::super::storage::snapshot_for;
use super::staging::membership_of;
use crate::disk::Shared;
use crate::log::{Record, Ticket};

impl Group {
    /// Whether a state is being installed, or was and its record is not durable yet: until then raft-rs must not campaign.
    pub(in crate::group) const fn is_installing(&self) -> bool {
        self.installing.is_some() || self.restoring.is_some()
    }

    /// Shows raft-rs the offer, if everything that belongs to it is durable here.
    pub(in crate::group) fn try_install(&mut self) {
        let Some(receiver) = self.receiver.as_ref().filter(|receiver| receiver.is_complete()) else {
            return;
        };
        // What was handed to the disk before belongs to the log that goes: raft-rs must not hear of it after the new one.
        let is_quiet = self.persists.is_empty() && !self.is_installing() && !self.is_leader();
        // A leader of a later term offers the state anew, and is then the one to be answered.
        if !is_quiet || receiver.offer.term.get() < self.term() {
            return;
        }
        let message = self.snapshot_message();
        if let Some(message) = message {
            self.step_raft(message);
        }
        let received = self.receiver.take();
        if self.node.raft.snap().is_some() {
            self.restoring = received;
        } else {
            tracing::debug!(group = %self.spec.group, "the state that was received is not needed any more");
        }
    }

    fn snapshot_message(&self) -> Option<Message> {
        let offer = &self.receiver.as_ref()?.offer;
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgSnapshot);
        message.from = offer.from.get();
        message.to = offer.to.get();
        message.term = offer.term.get();
        message.set_snapshot(snapshot_for(&offer.state, offer.to));
        Some(message)
    }

    /// raft-rs has taken the offer: the state is this replica's from here on. Gives the record that says so.
    ///
    /// # Panics
    /// If raft-rs restores what was not staged: it is shown an offer only if everything is.
    #[expect(
        clippy::expect_used,
        reason = "the invariant above; going on would diverge from the other replicas"
    )]
    pub(in crate::group) fn install(&mut self, shared: &mut Shared, index: u64, number: u64) -> Ticket {
        let receiver = self.restoring.take().expect("a state was received");
        let state = receiver.offer.state;
        assert_eq!(state.index, LogIndex(index), "raft-rs restores what was received");
        // Earlier releases replay those moves differently, so they should leave the log soon.
        shared.wants_checkpoint |= receiver.staging.has_moves;
        let map = receiver.staging.finish(&state, &self.map);
        let mut map = map.expect("what was received is whole");
        // What was kept is in both.
        map.data().for_each(|run| shared.segments.born(run));
        shared.pager.weigh(&mut map);
        shared.discard_map(self.spec.group, std::mem::replace(&mut self.map, map));
        // All of it is contained in the state.
        self.unapplied.clear();
        self.reads.completeness = Completeness::after_installation();
        self.early_acks.applied(index);
        self.staging_since = None;
        shared.ledger.reserve_transfer(self.spec.group, 0);
        self.membership = membership_of(&state);
        self.members_changed = true;
        (self.epoch, self.holder) = (state.epoch, state.holder);
        (self.applied, self.applied_term) = (index, state.term.get());
        self.uncount_kept(shared, index);
        self.node.mut_store().restore_to(&state);
        self.fetches.clear();
        self.installing = Some(number);
        self.mark = None;
        self.is_crowded_out = false;
        self.lacks_nothing(shared);
        self.floor = None;
        let group = self.spec.group;
        tracing::info!(%group, index, blocks = self.map.blocks_in_all(), "caught up with a state of the leader's");
        let ticket = shared.log.push(Record::StageDone { group, state });
        if self.membership.revision > self.durable_revision {
            self.pending_revision = Some(PendingRevision {
                record: ticket,
                revision: self.membership.revision,
            });
        }
        ticket
    }

    /// The record of the state that was installed is durable.
    pub(in crate::group) fn installed(&mut self, number: u64) {
        if self.installing.take_if(|installing| *installing <= number).is_some() {
            self.node
                .advance_apply_to(self.applied.min(self.node.store().truncated()));
        }
    }

    pub(in crate::group) fn step_raft(&mut self, message: Message) {
        if let Err(error) = self.node.step(message) {
            let group: GroupId = self.spec.group;
            tracing::debug!(%group, %error, "message not taken");
        }
    }
}

/// raft-rs's form of a state: who counts, and where the log goes on.
pub(in crate::group) fn snapshot(last: EntryId, members: &ConfState) -> Snapshot {
    let mut snapshot = Snapshot::default();
    let metadata = snapshot.mut_metadata();
    metadata.index = last.index.get();
    metadata.term = last.term.get();
    metadata.set_conf_state(members.clone());
    snapshot
}
