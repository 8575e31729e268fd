//! Installs a received state in place of the replica's own.

use cairn_api::ids::{GroupId, LogIndex, ReplicaId};
use cairn_format::peer::CatchUpOffer;
use cairn_format::transfer::Transfer;
use cairn_format::volume_state::VolumeState;
use raft::eraftpb::{Message, MessageType};

use super::super::storage::snapshot_for;
use super::{CatchUp, Transfers};
use crate::disk::DiskContext;
use crate::log::Record;
use crate::map::BlockMap;
use crate::mutation::mutated;

impl CatchUp {
    /// Whether a received state is being installed and is not durable yet. raft-rs must not campaign meanwhile.
    pub(in crate::group) const fn is_installing(&self) -> bool {
        self.installing.is_some() || self.restoring.is_some()
    }

    /// The offer of the state transfer in progress, once all its data is durable here.
    pub(super) fn stored_offer(&self, context: &DiskContext, map: &BlockMap) -> Option<&CatchUpOffer> {
        let receiver = self.receiver.as_ref()?;
        let is_hasty: bool = mutated!(context.seeded, InstalledBeforeCheckpoint)
            && map.transfer().and_then(Transfer::completed).is_some();
        (receiver.is_stored || is_hasty).then_some(&receiver.offer)
    }

    /// Notes that the raft-rs `Ready` with this number is durable. Returns whether that completes an installation.
    pub(in crate::group) fn end_installation(&mut self, number: u64) -> bool {
        self.installing.take_if(|installing| *installing <= number).is_some()
    }
}

impl Transfers<'_> {
    /// Notes that a checkpoint is durable which has the replica's state transfer as far as `stored`.
    pub(crate) fn stored(&mut self, context: &mut DiskContext, stored: &Transfer) {
        if let Some(receiver) = &mut self.catch_up.receiver {
            receiver.is_stored = stored.completed().is_some() && self.map.transfer() == Some(stored);
            receiver.is_checkpointed =
                stored.target().is_some() && self.map.transfer().is_some_and(|own| own.have == stored.have);
            context.pager.wait(self.spec.group);
        }
    }

    /// Replaces the map's own state by the received one, in the raft-rs `Ready` with this `number`. Returns that state.
    ///
    /// # Panics
    /// If raft-rs restores a state that was not fully received. It is shown an offer only after that.
    #[expect(
        clippy::expect_used,
        reason = "the invariant above; going on would diverge from the other replicas"
    )]
    pub(super) fn install(
        &mut self,
        context: &mut DiskContext,
        replica: ReplicaId,
        have: LogIndex,
        number: u64,
    ) -> VolumeState {
        let receiver = self.catch_up.restoring.take().expect("a state was received");
        let (group, state): (GroupId, VolumeState) = (self.spec.group, receiver.offer.state);
        if self.spec.is_external() {
            let (mark, term) = (state.index, state.term);
            context.log.push(Record::StageBegin {
                group,
                mark,
                term,
                have,
            });
            // Discard the map, so that a checkpoint in progress does not count the entries of the replaced log.
            context.discard_map(group, std::mem::replace(self.map, BlockMap::new(0)));
        } else if state.is_witness(replica) {
            self.map.install_mirrored(have, &state);
        } else {
            self.map.install_transfer(&state);
            self.catch_up.book_transfer(context, group, self.map);
            // Earlier releases cannot open the last checkpoint, which has the transfer.
            context.checkpoint_needs.request();
        }
        self.catch_up.installing = Some(number);
        self.catch_up.is_crowded_out = false;
        self.catch_up.floor = None;
        self.admission.lacks_nothing(context, group);
        tracing::info!(%group, index = state.index.get(), blocks = receiver.offer.blocks, "caught up with a state of the leader's");
        state
    }
}

/// Converts the offer of a state transfer to a raft-rs `MsgSnapshot`.
pub(super) fn snapshot_message(offer: &CatchUpOffer) -> Message {
    let mut message = Message::default();
    message.set_msg_type(MessageType::MsgSnapshot);
    (message.from, message.to, message.term) = (offer.from.get(), offer.to.get(), offer.term.get());
    message.set_snapshot(snapshot_for(&offer.state, offer.to));
    message
}
