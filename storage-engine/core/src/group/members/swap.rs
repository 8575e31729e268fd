//! Swapping a voter: a promotion followed immediately by a removal.
//!
//! Between the two, the group has an extra voter. If the new one is in the same zone as the old one, losing that zone loses the quorum.
//! To keep this window to one round trip, the leader proposes the removal in the turn in which it applies the promotion, and does not
//! transfer leadership meanwhile.
//!
//! Both are ordinary changes with all their checks, so the argument of [`super::members`] applies unchanged. The swap itself is not
//! durable: if the leader fails in between, the group keeps the extra voter until the request is repeated.

use cairn_api::ids::ReplicaId;
use cairn_format::member::MemberChange;

use super::super::Group;
use super::ChangeRefusal;
use crate::disk::{DiskContext, Origin};
use crate::event::CommandId;

/// What is to follow a promotion.
pub(super) struct Swap {
    id: CommandId,
    remove: ReplicaId,
    is_promoted: bool,
}

impl Group {
    /// Begins a swap, or makes what is left of one.
    pub(in crate::group) fn swap_member(
        &mut self,
        context: &mut DiskContext,
        id: CommandId,
        promote: ReplicaId,
        remove: ReplicaId,
    ) {
        if !self.may_propose(context, Origin::Command(id)) {
            return;
        }
        if let Err(reason) = self.check_swap(context, promote, remove) {
            return context.refuse(id, reason);
        }
        if self.members.applied.is_voter(promote) {
            return self.change_members(context, id, &MemberChange::Remove(remove));
        }
        let before: usize = self.proposals.len();
        self.change_members(context, id, &MemberChange::Promote(promote));
        if self.proposals.len() > before {
            self.members.swap = Some(Swap {
                id,
                remove,
                is_promoted: false,
            });
        }
    }

    /// Whether the removal could follow.
    fn check_swap(
        &mut self,
        context: &mut DiskContext,
        promote: ReplicaId,
        remove: ReplicaId,
    ) -> Result<(), ChangeRefusal> {
        if promote == remove {
            return Err(ChangeRefusal::SwapWithItself(promote));
        }
        if remove != self.replica {
            self.members.applied.check(&MemberChange::Remove(remove))?;
            return Ok(());
        }
        // The only voter has nobody to hand over to before the promotion.
        if self.members.applied.voters.len() == 1 || self.members.applied.is_voter(promote) {
            return Ok(());
        }
        self.members.applied.check(&MemberChange::Promote(promote))?;
        self.check_caught_up(context, promote)?;
        self.check_compared(context, &MemberChange::Remove(remove))?;
        Err(self.hand_over(context))
    }

    /// A proposal is applied; whether it is the promotion of a swap, which is not answered yet.
    pub(in crate::group) fn note_promotion(&mut self, origin: Origin) -> bool {
        let Some(swap) = self
            .members
            .swap
            .as_mut()
            .filter(|swap| origin == Origin::Command(swap.id))
        else {
            return false;
        };
        swap.is_promoted = true;
        true
    }

    /// Proposes the removal, once raft-rs knows that the promotion is applied.
    pub(in crate::group) fn continue_swap(&mut self, context: &mut DiskContext) {
        if let Some(Swap { id, remove, .. }) = self.members.swap.take_if(|swap| swap.is_promoted) {
            self.change_members(context, id, &MemberChange::Remove(remove));
        }
    }
}
