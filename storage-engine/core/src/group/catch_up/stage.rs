//! Merges the replies of a transfer into the replica's map, or rolls the transfer back, in bounded steps (`map::transfer`).

use cairn_format::transfer::Transfer;

use super::batch::{Batches, Extent};
use super::{CatchUp, Transfers};
use crate::disk::DiskContext;
use crate::group::table::count_garbage;
use crate::log::Ticket;
use crate::map::{BlockMap, DiskBlock, DiskRun, LEAF_SLOTS, Mismatch, Missing, StagedRow};

impl CatchUp {
    /// Whether a state transfer is being received, or has left a partial state in the map.
    pub(super) fn is_staging(&self, map: &BlockMap) -> bool {
        self.receiver.is_some() || self.restoring.is_some() || map.transfer().is_some()
    }

    /// The first log frame that may have received data which is not in the map yet.
    pub(crate) fn first_unstaged_frame(&self) -> Option<u64> {
        self.receiver.as_ref()?.batches.first_frame()
    }

    /// Records the disk block at which the log has placed received data.
    pub(crate) fn portion_placed(&mut self, ticket: Ticket, payload_block: u64) {
        if let Some(receiver) = &mut self.receiver {
            receiver.batches.placed(ticket, DiskBlock(payload_block));
        }
    }

    /// Notes that the received data in log records up to `ticket` is durable.
    pub(in crate::group) const fn portions_durable(&mut self, ticket: Ticket) {
        if let Some(receiver) = &mut self.receiver {
            receiver.batches.durable = ticket;
        }
    }

    pub(in crate::group) fn has_transfer_step(&self, map: &BlockMap) -> bool {
        map.is_rolling_back()
            || self
                .receiver
                .as_ref()
                .is_some_and(|receiver| receiver.batches.ready().is_some())
    }
}

impl Transfers<'_> {
    /// Stops a state transfer, and rolls the map back to the old state, unless raft-rs has accepted the new one.
    pub(in crate::group) fn abandon_transfer(&mut self, context: &mut DiskContext) {
        self.catch_up.receiver = None;
        if self.map.transfer_target().is_some() && self.catch_up.restoring.is_none() {
            tracing::info!(group = %self.spec.group, "rolling a state transfer back");
            self.map.begin_rollback();
            self.book(context);
        }
    }

    /// Merges or rolls back about `slots_max` map slots of a transfer. Returns `false` if evicted leaves block it.
    pub(in crate::group) fn step(&mut self, context: &mut DiskContext, slots_max: u64) -> bool {
        let before: Option<Transfer> = self.map.transfer().copied();
        let missing: Missing = if self.map.is_rolling_back() {
            self.map.roll_back(slots_max)
        } else {
            self.stage_batches(context, slots_max)
        };
        let has_advanced: bool = missing.is_empty() || self.map.transfer() != before.as_ref();
        context.load(self.spec.group, self.map, missing);
        count_garbage(context, self.map);
        self.settle_space(context);
        // A complete state is installed once a checkpoint has it. After a rollback, a checkpoint makes the disk
        // readable by earlier releases.
        context.checkpoint_needs.request_if(
            self.map
                .transfer()
                .is_none_or(|transfer| transfer.completed().is_some()),
        );
        context.pager.wait(self.spec.group);
        self.ask_next(context);
        has_advanced
    }

    /// Merges received replies into the map. Returns the evicted leaves that must be loaded to continue.
    fn stage_batches(&mut self, context: &mut DiskContext, slots_max: u64) -> Missing {
        let mut cost: u64 = 0;
        while cost < slots_max
            && let Some(from) = self.map.transfer().map(|transfer| transfer.staged.end)
            && let Some(receiver) = &mut self.catch_up.receiver
            && let Some(batch) = receiver.batches.ready()
        {
            let received: Option<u64> = batch.rows.range(from / LEAF_SLOTS..).next().map(|(number, _)| *number);
            let kept: Option<u64> = batch.next_kept(from / LEAF_SLOTS).map(|(number, _)| number);
            let next: Option<u64> = received
                .into_iter()
                .chain(kept)
                .chain(
                    self.map
                        .next_leaf(from / LEAF_SLOTS)
                        .filter(|_| batch.extent != Extent::Changes),
                )
                .min();
            let Some(number) = next.filter(|number| from.max(number * LEAF_SLOTS) < batch.end) else {
                self.map.skip_to(batch.end);
                receiver.batches.pop();
                continue;
            };
            if batch.is_unchanged(number)
                && let Some(slots) = self.map.skip_unchanged(number)
            {
                cost += slots;
                continue;
            }
            let missing: Missing = self.map.evicted_ahead(number, |ahead| batch.touches(ahead));
            if !missing.is_empty() {
                return missing;
            }
            let rows: &[StagedRow] = batch.rows.get(&number).map_or(&[], Vec::as_slice);
            let born = |run: DiskRun| context.segments.born(run);
            let staged: Result<u64, Mismatch> = match batch.extent {
                Extent::Changes => self.map.stage_changes(number, batch.end, rows, born),
                Extent::Slots | Extent::Full => self.map.stage_leaf(number, batch.end, rows, batch.kept(number), born),
            };
            match staged {
                Ok(slots) => cost += slots,
                Err(Mismatch) if batch.extent != Extent::Slots => {
                    tracing::error!(group = %self.spec.group, leaf = number, "the leader's state does not descend from this replica's");
                    self.abandon_transfer(context);
                }
                Err(Mismatch) => {
                    (receiver.batches, receiver.asked, receiver.in_full) = (Batches::default(), None, true);
                }
            }
        }
        Missing::new()
    }
}
