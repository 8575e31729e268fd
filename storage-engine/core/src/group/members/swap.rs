//! Swapping a voter: a promotion followed immediately by a removal.
//!
//! Between the two, the group has an extra voter. If the new one is in the same zone as the old one, losing that zone loses the quorum.
//! To keep this window to one round trip, the leader proposes the removal in the turn in which it applies the promotion, and does not
//! transfer leadership meanwhile.
//!
//! Both are ordinary changes with all their checks, so the argument of [`super::members`] applies unchanged. The swap itself is not
//! durable: if the leader fails in between, the group keeps the extra voter until the request is repeated.

use cairn_api::ids::ReplicaId;

use super::Members;
use crate::disk::Origin;
use crate::event::CommandId;

/// The removal that is to follow a promotion, and the command that waits for both.
pub(super) struct Swap {
    id: CommandId,
    remove: ReplicaId,
    is_promoted: bool,
}

impl Members {
    pub(in crate::group) const fn is_swapping(&self) -> bool {
        self.swap.is_some()
    }

    pub(in crate::group) const fn abandon_swap(&mut self) {
        self.swap = None;
    }

    /// Records that the promotion of the swap command `id` has been proposed.
    pub(super) const fn begin_swap(&mut self, id: CommandId, remove: ReplicaId) {
        self.swap = Some(Swap {
            id,
            remove,
            is_promoted: false,
        });
    }

    /// Notes an applied proposal. Returns whether it is a swap's promotion, whose reply waits for the removal.
    pub(in crate::group) fn note_promotion(&mut self, origin: Origin) -> bool {
        let Some(swap) = self.swap.as_mut().filter(|swap| origin == Origin::Command(swap.id)) else {
            return false;
        };
        swap.is_promoted = true;
        true
    }

    /// Ends a swap whose promotion is applied. Returns its command, and the replica that is left to remove.
    pub(in crate::group) fn take_due_removal(&mut self) -> Option<(CommandId, ReplicaId)> {
        let Swap { id, remove, .. } = self.swap.take_if(|swap| swap.is_promoted)?;
        Some((id, remove))
    }
}
