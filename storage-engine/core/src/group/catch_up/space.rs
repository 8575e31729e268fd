//! What a state transfer takes of its disk's capacity.
//!
//! The replica is charged for the larger of its own state and the offered one, from the offer on. What the map does not have of that
//! yet is *reserved*. What it has beyond that is *surplus*: blocks that only the replica's own state still needs. Surplus does not keep
//! other volumes from growing, because it can be given back. If it takes the disk beyond its overdraft, the transfer pauses, and
//! the replica discards its own state at the next offer ([`super::renew`]). If none comes, the transfer is rolled back instead: the
//! replica may be the last one.
//!
//! On the leader, the blocks that only the mark keeps are surplus too. They are given back by dropping the mark.

use std::time::Duration;

use cairn_format::peer::CatchUpOffer;
use cairn_format::transfer::Transfer;

use super::super::Group;
use super::REPLY_ROOM_BLOCKS;
use crate::disk::DiskContext;
use crate::disk::space::ledger::Booking;
use crate::mutation::mutated;
use crate::time::Timestamp;

/// A leader repeats its offer after an election timeout without a request.
const OFFER_TIMEOUT: Duration = Duration::from_secs(5);

impl Group {
    fn booking(&self) -> Booking {
        let Some(transfer) = self.map.transfer().filter(|transfer| transfer.rollback.is_none()) else {
            return Booking {
                reserved_blocks: 0,
                surplus_blocks: self.map.mark_blocks(),
            };
        };
        let stored: u64 = self.map.blocks_in_all();
        Booking {
            reserved_blocks: transfer.held_blocks.saturating_sub(stored) * u64::from(self.catch_up.receiver.is_some()),
            surplus_blocks: stored.saturating_sub(transfer.held_blocks),
        }
    }

    /// Brings the ledger up to date.
    pub(in crate::group) fn book_transfer(&self, context: &mut DiskContext) {
        context.ledger.book_transfer(self.spec.group, self.booking());
    }

    /// The blocks to charge for receiving a state, if the disk has the space.
    pub(super) fn admit_transfer(&mut self, context: &mut DiskContext, offer: &CatchUpOffer) -> Option<u64> {
        self.book_transfer(context);
        let charged: u64 = self.map.blocks_in_all() - self.booking().surplus_blocks;
        let room: u64 = context.room_to_catch_up(self.spec.group, self.admission.may_overdraw());
        // Another offer of the same state never raises the charge.
        let same: Option<&Transfer> = self
            .map
            .transfer()
            .filter(|transfer| transfer.target() == Some(offer.state.last()));
        let blocks: u64 = same.map_or(offer.blocks, |transfer| transfer.held_blocks.min(offer.blocks));
        if blocks > charged + room {
            let lacking: u64 = blocks - charged - room;
            self.lacks_capacity(context, lacking, lacking + context.room(false).room_blocks);
            // Hours of work are not thrown away for a passing shortage.
            if self.lacking_blocks() > 0 && !context.is_freeing() {
                self.abandon_transfer(context);
            }
            return None;
        }
        let is_bare: bool = self.is_external() || offer.state.is_witness(self.replica);
        let needed: u64 = if is_bare { 1 } else { REPLY_ROOM_BLOCKS };
        if context.room(is_bare).free_blocks < needed {
            // Within its capacity, a disk gets free segments by garbage collection.
            self.catch_up.is_crowded_out |= context.is_beyond_capacity(false) && !self.is_staging();
            return None;
        }
        Some(charged.min(self.map.lasting_blocks()).max(blocks))
    }

    /// Gives surplus back if the disk is beyond its capacity, or with `may_overdraw` beyond its overdraft. Returns whether the transfer
    /// has to pause.
    pub(crate) fn yield_space(&mut self, context: &mut DiskContext, may_overdraw: bool) -> bool {
        if !context.is_beyond_capacity(may_overdraw) || self.booking().surplus_blocks == 0 {
            self.catch_up.is_crowded_out &= self.transfer_target().is_none() || context.is_beyond_capacity(false);
            return self.catch_up.is_crowded_out;
        }
        self.drop_mark();
        self.book_transfer(context);
        let heard: Timestamp = self
            .catch_up
            .receiver
            .as_ref()
            .map_or(self.election.started(), |receiver| receiver.heard);
        let is_led: bool = context.now.since(heard) < OFFER_TIMEOUT;
        // Merging frees space, and so does an installation.
        if self.map.is_merging()
            || context.is_freeing()
            || (is_led && self.map.transfer().and_then(Transfer::completed).is_some())
        {
            return true;
        }
        self.catch_up.is_crowded_out = true;
        if !is_led || self.catch_up.floor.is_some() || mutated!(context.seeded, NeverRenewed) {
            self.abandon_transfer(context);
        }
        true
    }

    /// The offer that has just come, if the transfer has paused for it.
    pub(super) fn renewal_in_place(&self, context: &DiskContext) -> Option<CatchUpOffer> {
        let is_due: bool = self.catch_up.is_crowded_out
            && !context.is_freeing()
            && self
                .map
                .transfer()
                .is_some_and(|transfer| transfer.completed().is_none());
        Some(
            self.catch_up
                .receiver
                .as_ref()
                .filter(|receiver| is_due && receiver.heard == context.now)?
                .offer
                .clone(),
        )
    }
}
