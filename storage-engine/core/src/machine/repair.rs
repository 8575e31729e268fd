//! Connects the repairs of a disk with those who wait for them, and carries out the control plane's requests about lost blocks.

use bytes::Bytes;
use cairn_api::ids::GroupId;

use super::Running;
use crate::disk::pager::LookupError;
use crate::disk::repair::loss::Loss;
use crate::disk::repair::{Consumer, Ended, RepairOutcome};
use crate::event::{Command, CommandError, CommandId, CommandReply, DiskFault, RepairStep};
use crate::maintenance::lost::take_findings;

impl Running {
    /// Starts the repair of a read's corrupt blocks from the replicas of the volume that stores them, which may be the
    /// base of the clone that is read.
    pub(super) fn find_lost(&mut self, loss: &Loss, reader: GroupId, read: u64, piece: usize) {
        if let Some(home) = self.groups.get(&loss.group) {
            return home.find_lost(&mut self.context, loss, Consumer::Read { reader, read, piece });
        }
        self.for_peer(reader, |group, context| {
            group.piece_repaired(context, read, piece, RepairOutcome::Unanswered);
        });
    }

    #[cold]
    pub(super) fn repair_ended(&mut self, ended: Ended) {
        let Some(ended) = self.unless_held(ended) else { return };
        match ended.consumer {
            Consumer::Scrub { serial, .. } => {
                for scrub in self.verifier.passes().chain([&mut self.scrub]) {
                    scrub.repaired(&mut self.context, &self.groups, serial, &ended.outcome);
                }
            }
            consumer => self.for_peer(ended.waiting(), |group, context| {
                group.repaired(context, consumer, ended.outcome);
            }),
        }
    }

    /// Holds back a client's read error until the loss is durable, unless a lost replica blocks checkpoints.
    fn unless_held(&mut self, ended: Ended) -> Option<Ended> {
        if let (Consumer::Read { reader, read, .. }, RepairOutcome::Lost { .. }) = (ended.consumer, &ended.outcome)
            && self.lost.is_empty()
            && let Some(group) = self.groups.get_mut(&reader)
            && group.is_read_of_client(read)
        {
            take_findings(&mut self.context, &self.groups);
            return self.context.hold_until_recorded(ended);
        }
        Some(ended)
    }

    pub(super) fn scrub_read(&mut self, serial: u64, result: &Result<Bytes, DiskFault>) {
        for scrub in self.verifier.passes().chain([&mut self.scrub]) {
            scrub.read(&mut self.context, &mut self.groups, serial, result);
        }
    }

    pub(super) fn repair(&mut self, id: CommandId, number: GroupId, step: RepairStep) {
        let Some(group) = self.groups.get_mut(&number) else {
            return self.context.end_command(id, Err(CommandError::UnknownGroup(number)));
        };
        let reply: Result<CommandReply, LookupError<CommandError>> = match &step {
            RepairStep::Fence => {
                group.wake(&mut self.context);
                group.fence();
                self.dirty.insert(number);
                Ok(CommandReply::Done)
            }
            RepairStep::SetDonors(disks) => {
                if self.context.repairs.set_donors(number, disks.clone()) {
                    self.verifier.forget(number);
                }
                self.lost_review.retry_soon(self.context.now);
                Ok(CommandReply::Done)
            }
            // A replica that is receiving a state transfer is about to have other blocks, so it is not verified.
            RepairStep::Verify => Ok(CommandReply::Verified(
                !group.is_staging() && self.verifier.ask(&self.context, number),
            )),
            RepairStep::Supply(pieces) => group
                .stored_blocks()
                .supply_lost(&mut self.context, pieces)
                .map(CommandReply::Count)
                .map_err(|missing| LookupError::Evicted(number, missing)),
        };
        self.end_or_postpone(id, Command::Repair(number, step), reply);
    }
}
