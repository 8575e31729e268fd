//! What a state transfer takes of its disk's capacity.
//!
//! The replica is charged for the larger of its own state and the offered one, from the offer on. What the map does not have of that
//! yet is *reserved*. What it has beyond that is *surplus*: blocks that only the replica's own state still needs. If that takes the disk
//! beyond its overdraft, the transfer pauses, and the replica discards its own state at a data replica's next offer ([`super::renew`]).
//! If none comes, the transfer is rolled back instead: the replica may be the last one. So it is if the replica may discard nothing. It
//! then tries again once the disk has twice the space that was too little.
//!
//! Surplus is *lent* to other volumes only while it can be given back in that way. A replica that has discarded its state lends none:
//! it would have to start again from nothing, which it does only for a data replica.
//!
//! On the leader, the blocks that only the mark keeps are surplus too. They are given back by dropping the mark.

use std::time::Duration;

use cairn_api::ids::GroupId;
use cairn_format::peer::CatchUpOffer;
use cairn_format::transfer::Transfer;

use super::receive::Receiver;
use super::renew::Discard;
use super::{CatchUp, REPLY_SPACE_BLOCKS, Transfers};
use crate::disk::DiskContext;
use crate::disk::space::ledger::Booking;
use crate::map::BlockMap;
use crate::mutation::mutated;
use crate::time::Timestamp;

/// A receiver counts as leaderless after this long without an offer. A leader repeats it every election timeout.
const OFFER_TIMEOUT: Duration = Duration::from_secs(5);

impl CatchUp {
    fn booking(&self, map: &BlockMap) -> Booking {
        let Some(transfer) = map.transfer().filter(|transfer| transfer.rollback.is_none()) else {
            return Booking {
                reserved_blocks: 0,
                surplus_blocks: map.mark_blocks(),
                lent_blocks: map.mark_blocks(),
            };
        };
        let stored: u64 = map.blocks_in_all();
        let surplus_blocks: u64 = stored.saturating_sub(transfer.held_blocks);
        Booking {
            reserved_blocks: transfer.held_blocks.saturating_sub(stored) * u64::from(self.receiver.is_some()),
            surplus_blocks,
            lent_blocks: surplus_blocks * u64::from(self.floor.is_none()),
        }
    }

    /// Updates the disk's space accounting with what the group's state transfer reserves or pins.
    pub(in crate::group) fn book_transfer(&self, context: &mut DiskContext, group: GroupId, map: &BlockMap) {
        context.ledger.book_transfer(group, self.booking(map));
    }
}

impl Transfers<'_> {
    pub(super) fn book(&self, context: &mut DiskContext) {
        self.catch_up.book_transfer(context, self.spec.group, self.map);
    }

    /// The capacity to reserve for receiving the offered state, in blocks; `None` if the disk lacks the space.
    pub(super) fn admit_transfer(&mut self, context: &mut DiskContext, offer: &CatchUpOffer) -> Option<u64> {
        self.book(context);
        let charged: u64 = self.map.blocks_in_all() - self.catch_up.booking(self.map).lent_blocks;
        let room: u64 = context.catch_up_capacity(self.spec.group, self.admission.may_overdraw());
        // Another offer of the same state never raises the charge.
        let same: Option<&Transfer> = self
            .map
            .transfer()
            .filter(|transfer| transfer.target() == Some(offer.state.last()));
        let blocks: u64 = same.map_or(offer.blocks, |transfer| transfer.held_blocks.min(offer.blocks));
        let keeps_own: bool = self.catch_up.discard == Discard::Nothing && offer.mirrored.is_none();
        let beside_own: u64 = match keeps_own && self.catch_up.is_crowded_out && same.is_none() {
            true => blocks.min(2 * self.catch_up.crowding_blocks),
            false => 0,
        };
        let lacking: u64 = blocks.saturating_sub(charged).max(beside_own).saturating_sub(room);
        if lacking > 0 {
            self.admission.lacks_capacity(
                context,
                self.spec.group,
                lacking,
                lacking + context.room(false).room_blocks,
            );
            // Abandon the transfer, which may be hours of work, only if the shortage lasts and nothing is being freed.
            let is_kept: bool =
                self.catch_up.is_irreplaceable() || (self.catch_up.floor.is_some() && offer.mirrored.is_some());
            if self.admission.lacking_blocks() > 0 && !context.is_freeing() && !is_kept {
                self.abandon_transfer(context);
            }
            return None;
        }
        let is_bare: bool = self.spec.is_external() || offer.state.is_witness(offer.to);
        let needed: u64 = if is_bare { 1 } else { REPLY_SPACE_BLOCKS };
        // A renewed map may free space by beginning, since it then deletes the snapshots that the state lacks.
        let is_resumed: bool = self.catch_up.floor.is_some() && self.map.transfer_target().is_some();
        if context.room(is_bare).free_blocks < needed && !is_resumed {
            // Within its capacity, a disk gets free segments by garbage collection.
            if context.is_beyond_capacity(false) {
                self.catch_up.is_crowded_out |= !self.catch_up.is_staging(self.map);
                self.admission.lacks_capacity(context, self.spec.group, needed, needed);
            }
            return None;
        }
        Some(charged.min(self.map.lasting_blocks()).max(blocks))
    }

    /// Frees the blocks that only a state transfer pins, if the disk is over its capacity, or with `may_overdraw` over
    /// its overdraft. Returns whether the transfer has to pause.
    pub(crate) fn yield_space(&mut self, context: &mut DiskContext, may_overdraw: bool) -> bool {
        if !context.is_beyond_capacity(may_overdraw) || self.catch_up.booking(self.map).surplus_blocks == 0 {
            self.catch_up.is_crowded_out &= self.map.transfer_target().is_none() || context.is_beyond_capacity(false);
            return self.catch_up.is_crowded_out;
        }
        self.drop_mark();
        self.book(context);
        let heard: Timestamp = self
            .catch_up
            .receiver
            .as_ref()
            .map_or(self.started, |receiver| receiver.heard);
        let is_led: bool = context.now.since(heard) < OFFER_TIMEOUT;
        // Just pause: merging a deleted snapshot frees space, and so does installing a complete transfer.
        if self.map.is_merging()
            || context.is_freeing()
            || (is_led && self.map.transfer().and_then(Transfer::completed).is_some())
        {
            return true;
        }
        self.catch_up.is_crowded_out = true;
        let receiver: Option<&Receiver> = self.catch_up.receiver.as_ref();
        let is_from_witness: bool = receiver.is_some_and(|receiver| receiver.offer.mirrored.is_some());
        let is_replaceable: bool = is_led && !is_from_witness;
        let surplus: u64 = self.catch_up.booking(self.map).surplus_blocks;
        if self.catch_up.floor.is_none() {
            self.catch_up.crowding_blocks = surplus;
            if !is_replaceable || self.catch_up.discard == Discard::Nothing || mutated!(context.seeded, NeverRenewed) {
                self.abandon_transfer(context);
            }
        } else if is_replaceable && receiver.is_some() && !self.catch_up.is_irreplaceable() {
            self.abandon_transfer(context);
        } else {
            self.admission
                .lacks_capacity(context, self.spec.group, surplus, surplus);
        }
        true
    }

    /// The offer that has just arrived, if the transfer is paused until the replica discards its own state for it.
    pub(super) fn renewal_in_place(&self, context: &mut DiskContext) -> Option<CatchUpOffer> {
        let is_due: bool = self.catch_up.is_crowded_out
            && !context.is_freeing()
            && self.catch_up.floor.is_none()
            && self.map.transfer()?.completed().is_none();
        let receiver: Option<&Receiver> = self.catch_up.receiver.as_ref();
        let receiver: &Receiver = receiver.filter(|receiver| is_due && receiver.heard == context.now)?;
        let is_allowed: bool = match self.catch_up.discard {
            Discard::Nothing => false,
            Discard::InPlace => {
                context.checkpoint_needs.request_if(!receiver.is_checkpointed);
                receiver.is_checkpointed
            }
            Discard::Everything => true,
        };
        is_allowed.then(|| receiver.offer.clone())
    }

    /// After a change of the map, drops a transfer snapshot that no longer fits, and updates the space accounting.
    pub(in crate::group) fn settle_space(&mut self, context: &mut DiskContext) {
        if self.catch_up.has_mark() {
            self.yield_space(context, true);
        }
        if self.map.transfer().is_some() || self.catch_up.has_mark() || context.ledger.has_surplus() {
            self.book(context);
        }
    }
}
