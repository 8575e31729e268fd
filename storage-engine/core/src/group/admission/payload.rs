//! The one gate for everything that proposes payload: [`Group::admit`].
//!
//! All proposers pass the same checks in the same order: the witness, the disk's uncommitted entries, capacity, free
//! segments and the log's queue. They differ only in how much they leave to others, and in what they do when refused.
//!
//! | proposer | may use of a needed witness | leaves of the capacity |
//! |---|---|---|
//! | a client, a revert | its volume's share | nothing |
//! | a restore, for a reader that waits | half of that | nothing |
//! | a restore otherwise, flattening | a quarter | [`background_reserve_blocks`] of each share |
//!
//! Whoever is stopped by the witness marks it as full, which lets a volume go on alone if it may. That is not reported
//! for a copy in the background, since the volume still serves.

use cairn_api::block::BlockError;
use cairn_api::history::Revert;
use cairn_format::entry::EntryHeader;
use cairn_format::peer::GatewayResult;

use crate::capacity::{BACKGROUND_WITNESS_PART, background_reserve_blocks, capacity_blocks};
use crate::disk::DiskContext;
use crate::group::Group;
use crate::group::witness::witness_blocks;
use crate::map::Missing;
use crate::mutation::mutated;

/// A restore may use this fraction (1/n) of a witness's space for blocks that a reader waits for.
const AWAITED_WITNESS_PART: u64 = 2;

/// What a leader is about to propose.
#[derive(Clone, Copy)]
pub(in crate::group) enum Payload<'a> {
    /// An entry of the volume's holder.
    Client(&'a EntryHeader),
    /// An entry that a revert writes back.
    Revert(&'a EntryHeader, Revert),
    /// Blocks from a backup, and whether a reader waits for any.
    Restore { blocks: u64, is_awaited: bool },
    /// Blocks from a clone's base.
    Flatten { blocks: u64 },
    /// A command of the meta group.
    Command { blocks: u64 },
}

/// Why payload is not admitted.
pub(in crate::group) enum Denial {
    /// The witness lacks the space. That is never final, since the data replica may return.
    Witness,
    /// The reply for the proposer: to retry, or that a disk is full.
    Disk(GatewayResult),
    /// These map leaves must be loaded to decide.
    Evicted(Missing),
}

impl Group {
    /// Decides whether the leader may propose this payload. If so, it must do that next.
    #[inline]
    pub(in crate::group) fn admit(&mut self, context: &mut DiskContext, payload: Payload<'_>) -> Result<(), Denial> {
        if self.witnessing.is_leading() && self.waits_for_witness(context, payload) {
            return Err(Denial::Witness);
        }
        if !context.ledger.tails.may_extend(self.uncommitted.tail()) && !self.is_external() {
            return Err(Denial::Disk(GatewayResult::Retry));
        }
        let refusal: Option<GatewayResult> = match payload {
            Payload::Client(header) | Payload::Revert(header, _) => {
                self.refuse_entry(context, header).map_err(Denial::Evicted)?
            }
            Payload::Restore { blocks, is_awaited } => self.refuse_copy(context, blocks, is_awaited),
            Payload::Flatten { blocks } => self.refuse_copy(context, blocks, false),
            Payload::Command { blocks } => (!self.all_have(context, |room| room.free_blocks >= blocks))
                .then_some(GatewayResult::Failed(BlockError::NoSpace)),
        };
        refusal.map_or(Ok(()), |refusal| Err(Denial::Disk(refusal)))
    }

    #[inline]
    fn refuse_entry(
        &mut self,
        context: &mut DiskContext,
        header: &EntryHeader,
    ) -> Result<Option<GatewayResult>, Missing> {
        if let EntryHeader::Write { lba, .. } = header
            && let Some(refusal) = self.refuse_for_space(context, *lba, header.payload_blocks().into())?
        {
            return Ok(Some(refusal));
        }
        if context.is_log_full(self.spec.group) {
            return Ok(Some(GatewayResult::Retry));
        }
        Ok(self.refuse_zeros(context, header))
    }

    /// The reply to blocks from a base or a backup, which are all growth. They wait for capacity only if the recycle
    /// bin can free some, since their proposers try again.
    fn refuse_copy(&mut self, context: &mut DiskContext, blocks: u64, is_awaited: bool) -> Option<GatewayResult> {
        if blocks == 0 {
            return context.is_log_full(self.spec.group).then_some(GatewayResult::Retry);
        }
        let shares: u64 = context.ledger.writers().shares();
        let reserve: u64 = background_reserve_blocks(capacity_blocks(&context.config.geometry), shares);
        let needed: u64 = if is_awaited { blocks } else { blocks + reserve };
        if !self.all_data_have(context, |room| room.room_blocks >= needed) {
            return Some(match self.ask_bin(context, needed) {
                Some(_) => self.refuse_growth(context, needed),
                None => GatewayResult::Failed(BlockError::NoSpace),
            });
        }
        super::taken(&mut self.admission.full, needed);
        (context.is_log_full(self.spec.group) || !self.claim_free(context, blocks)).then_some(GatewayResult::Retry)
    }

    /// Whether the payload has to wait for space on the witness, which then counts as full.
    fn waits_for_witness(&mut self, context: &mut DiskContext, payload: Payload<'_>) -> bool {
        let (blocks, part): (u64, Option<u64>) = match payload {
            Payload::Revert(..) if mutated!(context.seeded, RevertIgnoresWitness) => return false,
            Payload::Client(header) | Payload::Revert(header, _) => (witness_blocks(header), None),
            Payload::Flatten { blocks: 0 } | Payload::Command { .. } => return false,
            Payload::Restore { blocks, is_awaited } if is_awaited => (blocks, Some(AWAITED_WITNESS_PART)),
            Payload::Restore { blocks, .. } | Payload::Flatten { blocks } => (blocks, Some(BACKGROUND_WITNESS_PART)),
        };
        let (members, space) = (&self.members, &self.follower_space);
        if self.witnessing.has_space(context, members, space, blocks, part) {
            return false;
        }
        // What no snapshot has was written after the target. If that is not mirrored, the witness frees as much as it
        // takes. So a revert that has filled the witness can be cancelled.
        if let Payload::Revert(header, revert) = payload
            && !self.witnessing.is_mirrored(revert.target.get())
            && self.freed_by(context, header).is_some_and(|freed| freed >= blocks)
        {
            return false;
        }
        // A copy waits for a data replica that is only slow. It is not worth that replica's demotion.
        let data_voters = self.members.applied().data_voters();
        if part.is_none() || data_voters.filter(|voter| self.is_live(context, voter.replica)).count() < 2 {
            let is_awaited: bool = part != Some(BACKGROUND_WITNESS_PART);
            self.witnessing.note_full(context.now, is_awaited);
        }
        true
    }
}
