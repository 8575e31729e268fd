//! Installs a received state in place of the replica's own.

use cairn_api::ids::{GroupId, LogIndex};

use cairn_format::peer::CatchUpOffer;
use cairn_format::transfer::Transfer;

use raft::eraftpb::{Message, MessageType};

use super::super::Group;
use super::super::apply::Applied;
use super::super::storage::{membership_of, snapshot_for};
use crate::disk::DiskContext;
use crate::log::{Record, Ticket};
use crate::map::BlockMap;
use crate::membership::Membership;
use crate::mutation::mutated;

impl Group {
    /// Whether a state is being installed, or was and its record is not durable yet: until then raft-rs must not campaign.
    pub(in crate::group) const fn is_installing(&self) -> bool {
        self.catch_up.installing.is_some() || self.catch_up.restoring.is_some()
    }

    /// A checkpoint that has this transfer of the replica is durable.
    pub(crate) fn transfer_stored(&mut self, context: &mut DiskContext, stored: &Transfer) {
        if let Some(receiver) = &mut self.catch_up.receiver {
            receiver.is_stored = stored.completed().is_some() && self.map.transfer() == Some(stored);
            context.pager.wait(self.spec.group);
        }
    }

    /// Shows raft-rs the offer, if everything that belongs to it is durable here.
    pub(in crate::group) fn try_install(&mut self, context: &mut DiskContext) {
        let Some(receiver) = &self.catch_up.receiver else {
            return;
        };
        let is_hasty: bool = mutated!(context.seeded, InstalledBeforeCheckpoint)
            && self.map.transfer().and_then(Transfer::completed).is_some();
        // What was handed to the disk before belongs to the log that goes: raft-rs must not hear of it after the new one.
        let is_quiet =
            self.persistence.is_idle() && self.is_map_at_rest() && !self.is_installing() && !self.is_leader();
        // A leader of a later term offers the state anew, and is then the one to be answered.
        if !(receiver.is_stored || is_hasty) || !is_quiet || receiver.offer.term.get() < self.term() {
            return;
        }
        self.step_raft(snapshot_message(&receiver.offer));
        if self.node.raft.snap().is_some() {
            self.catch_up.restoring = self.catch_up.receiver.take();
        } else {
            tracing::debug!(group = %self.spec.group, "the state that was received is not needed any more");
            self.transfers().abandon_transfer(context);
        }
    }

    /// raft-rs has taken the offer: the state is this replica's from here on. Gives the record that says so.
    ///
    /// # Panics
    /// If raft-rs restores what was not staged: it is shown an offer only if everything is.
    #[expect(
        clippy::expect_used,
        reason = "the invariant above; going on would diverge from the other replicas"
    )]
    pub(in crate::group) fn install(&mut self, context: &mut DiskContext, index: u64, number: u64) -> Ticket {
        let receiver = self.catch_up.restoring.take().expect("a state was received");
        let state = receiver.offer.state;
        assert_eq!(state.index, LogIndex(index), "raft-rs restores what was received");
        let group: GroupId = self.spec.group;
        if self.is_external() {
            context.log.push(Record::StageBegin {
                group,
                mark: state.index,
                term: state.term,
                have: LogIndex(self.applied.index()),
            });
            // So that a checkpoint in progress does not count the entries of the log that goes.
            context.discard_map(group, std::mem::replace(&mut self.map, BlockMap::new(0)));
        } else if state.is_witness(self.replica) {
            self.map.install_mirrored(LogIndex(self.applied.index()), &state);
        } else {
            self.map.install_transfer(&state);
            self.catch_up.book_transfer(context, self.spec.group, &self.map);
            // Earlier releases cannot open the last one.
            context.checkpoint_needs.request();
        }
        // All of it is contained in the state.
        self.applied = Applied::new(index, state.term.get());
        self.comparing.install(index);
        self.reads.note_installation();
        self.early_acks.applied(index);
        self.attachment.install(&state);
        self.uncount_kept(context, index);
        self.node.mut_store().restore_to(&state);
        self.fetches.clear();
        self.catch_up.installing = Some(number);
        self.catch_up.is_crowded_out = false;
        self.admission.lacks_nothing(context, self.spec.group);
        self.catch_up.floor = None;
        tracing::info!(%group, index, blocks = receiver.offer.blocks, "caught up with a state of the leader's");
        let members: Membership = membership_of(&state);
        let ticket: Ticket = context.log.push(Record::StageDone { group, state });
        self.members.install(members, ticket);
        ticket
    }

    /// The record of the state that was installed is durable.
    pub(in crate::group) fn installed(&mut self, number: u64) {
        if self
            .catch_up
            .installing
            .take_if(|installing| *installing <= number)
            .is_some()
        {
            self.node
                .advance_apply_to(self.applied.index().min(self.node.store().truncated()));
        }
    }

    pub(in crate::group) fn step_raft(&mut self, message: Message) {
        if let Err(error) = self.node.step(message) {
            let group: GroupId = self.spec.group;
            tracing::debug!(%group, %error, "message not taken");
        }
    }
}

/// raft-rs's form of an offer.
pub(super) fn snapshot_message(offer: &CatchUpOffer) -> Message {
    let mut message: Message = Message::default();
    message.set_msg_type(MessageType::MsgSnapshot);
    (message.from, message.to, message.term) = (offer.from.get(), offer.to.get(), offer.term.get());
    message.set_snapshot(snapshot_for(&offer.state, offer.to));
    message
}
