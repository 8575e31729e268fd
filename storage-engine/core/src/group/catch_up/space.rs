//! What a state transfer takes of its disk's capacity.
//!
//! The replica is charged for the larger of its own state and the offered one, from the offer on. What the map does not have of that
//! yet is *reserved*. What it has beyond that is *surplus*: blocks that only the replica's own state still needs. Surplus does not keep
//! other volumes from growing, because it can be given back. If it takes the disk beyond its overdraft, the transfer is rolled back,
//! and the replica discards its own state for the next offer ([`super::renew`]).

use cairn_format::peer::CatchUpOffer;
use cairn_format::transfer::Transfer;

use super::super::Group;
use super::super::free_space::Shortage;
use super::REPLY_ROOM_BLOCKS;
use crate::disk::Shared;
use crate::disk::space::ledger::Booking;

impl Group {
    fn booking(&self) -> Booking {
        let Some(transfer) = self.map.transfer().filter(|transfer| transfer.rollback.is_none()) else {
            return Booking::default();
        };
        let stored: u64 = self.map.blocks_in_all();
        Booking {
            reserved_blocks: transfer.held_blocks.saturating_sub(stored) * u64::from(self.receiver.is_some()),
            surplus_blocks: stored.saturating_sub(transfer.held_blocks),
        }
    }

    /// Brings the ledger up to date.
    pub(in crate::group) fn book_transfer(&self, shared: &mut Shared) {
        shared.ledger.book_transfer(self.spec.group, self.booking());
    }

    /// The blocks to charge for receiving a state, if the disk has the space.
    pub(super) fn admit_transfer(&mut self, shared: &mut Shared, offer: &CatchUpOffer) -> Option<u64> {
        self.book_transfer(shared);
        let charged: u64 = self.map.blocks_in_all() - self.booking().surplus_blocks;
        let room: u64 = shared.room_to_catch_up(self.spec.group, self.may_overdraw);
        if offer.blocks > charged + room {
            self.abandon_transfer(shared);
            self.lacks(shared, Shortage::Capacity, offer.blocks - charged - room);
            return None;
        }
        let needed: u64 = if self.is_external() { 1 } else { REPLY_ROOM_BLOCKS };
        if shared.room(self.is_external()).free_blocks < needed {
            // Within its capacity, a disk gets free segments by garbage collection.
            self.is_crowded_out |= shared.is_beyond_capacity(false);
            return None;
        }
        Some(charged.min(self.map.lasting_blocks()).max(offer.blocks))
    }

    /// Rolls the transfer back if it has a surplus on a disk that is beyond its capacity, or with `may_overdraw` beyond its overdraft.
    /// A complete one gives the surplus back by being installed, unless no leader offers it.
    pub(crate) fn yield_space(&mut self, shared: &mut Shared, may_overdraw: bool) {
        let is_ending: bool = self.receiver.is_some() && self.map.transfer().and_then(Transfer::completed).is_some();
        if shared.is_beyond_capacity(may_overdraw) && self.booking().surplus_blocks > 0 && !is_ending {
            tracing::warn!(group = %self.spec.group, "the disk has no space for the leader's state beside the replica's own");
            self.is_crowded_out = true;
            self.abandon_transfer(shared);
        }
    }
}
