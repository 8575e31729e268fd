//! A promotion and a removal, one right after the other.
//!
//! Between the two a group has one voter more, and if the newcomer is in the zone of the one that leaves, the loss of that zone stops the group.
//! So the leader proposes the removal in the turn in which it applies the promotion, and hands over to nobody meanwhile: one round trip.
//!
//! Both are ordinary changes, each with all its checks, so that the argument of [`super::members`] holds as it is. Nothing of a swap is
//! durable: if the leader falls in between, the group has one voter more until it is asked again.

use cairn_api::ids::ReplicaId;
use cairn_format::member::MemberChange;

use super::Group;
use crate::disk::{Origin, Shared};
use crate::event::{CommandError, CommandId};

/// What is to follow a promotion.
pub(super) struct Swap {
    id: CommandId,
    remove: ReplicaId,
    is_promoted: bool,
}

impl Group {
    /// Begins a swap, or makes what is left of one.
    pub(crate) fn swap_member(&mut self, shared: &mut Shared, id: CommandId, promote: ReplicaId, remove: ReplicaId) {
        if !self.may_propose(shared, Origin::Command(id)) {
            return;
        }
        if let Err(reason) = self.check_swap(shared, promote, remove) {
            return shared.end_command(id, Err(CommandError::Refused(reason)));
        }
        if self.membership.is_voter(promote) {
            return self.change_members(shared, id, &MemberChange::Remove(remove));
        }
        let before: usize = self.proposals.len();
        self.change_members(shared, id, &MemberChange::Promote(promote));
        if self.proposals.len() > before {
            self.swap = Some(Swap {
                id,
                remove,
                is_promoted: false,
            });
        }
    }

    /// Whether the removal could follow.
    fn check_swap(&mut self, shared: &mut Shared, promote: ReplicaId, remove: ReplicaId) -> Result<(), String> {
        if promote == remove {
            return Err(format!("replica {promote} cannot take its own place"));
        }
        if remove != self.replica {
            return self.membership.check(&MemberChange::Remove(remove)).map(drop);
        }
        // The only voter has nobody to hand over to before the promotion.
        if self.membership.voters.len() == 1 || self.membership.is_voter(promote) {
            return Ok(());
        }
        self.membership.check(&MemberChange::Promote(promote))?;
        self.check_caught_up(shared, promote)?;
        Err(self.hand_over(shared))
    }

    /// A proposal is applied; whether it is the promotion of a swap, which is not answered yet.
    pub(super) fn note_promotion(&mut self, origin: Origin) -> bool {
        let Some(swap) = self.swap.as_mut().filter(|swap| origin == Origin::Command(swap.id)) else {
            return false;
        };
        swap.is_promoted = true;
        true
    }

    /// Proposes the removal, once raft-rs knows that the promotion is applied.
    pub(super) fn continue_swap(&mut self, shared: &mut Shared) {
        if let Some(Swap { id, remove, .. }) = self.swap.take_if(|swap| swap.is_promoted) {
            self.change_members(shared, id, &MemberChange::Remove(remove));
        }
    }
}
