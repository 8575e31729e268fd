//! Request completion: handles the reply to each part of an operation, retries parts, and answers the client when all
//! are done.

use cairn_api::block::{BlockError, BlockOp, BlockReply, ReadPiece};
use cairn_api::units::{BLOCK_BYTES, Lba};
use cairn_format::peer::{BlockPiece, GatewayResult};

use super::cipher::Seal;
use super::plan;
use super::{Client, Gateway, Operation};
use crate::disk::DiskContext;
use crate::event::{CommandError, CommandReply, Decryption, Effect};
use crate::mutation::mutated;

/// The shortest read that may be decrypted on another thread. Waking one costs as much as decrypting some tens of KiB.
const DECRYPTED_APART_MIN: u32 = 128 << 10;

impl Gateway {
    pub(super) fn part_reply(&mut self, context: &mut DiskContext, part: u64, result: GatewayResult) {
        let sent = self.parts.get(part).and_then(|part| part.sent);
        match result {
            GatewayResult::NotLeader { leader } => {
                self.fail_over(context);
                if let Some(sent) = sent {
                    self.note_hint(context, sent.to, leader);
                }
            }
            GatewayResult::Retry if self.is_for_nobody(part) => {
                self.end_part(context, part, GatewayResult::Failed(BlockError::ShuttingDown));
            }
            GatewayResult::Retry => {
                self.send_again(part);
                self.backoff(context, part);
            }
            GatewayResult::Failed(BlockError::OutOfRange { .. })
                if !self.reads_snapshot(part) && !mutated!(context.seeded, RangeRefusalTrusted) =>
            {
                // The range is within the size that the gateway knows, so the leader has not applied the expansion yet.
                self.send_again(part);
                self.pause(context);
            }
            GatewayResult::Failed(BlockError::Fenced { .. })
                if self.parts.get(part).is_some_and(super::Part::is_write) =>
            {
                // The write's epoch was rejected. If this node still holds the volume, a delayed request of its own
                // raised the epoch, and a renewal succeeds. If not, the renewal fails and reveals that.
                self.send_again(part);
                if sent.map(|sent| sent.epoch) == self.attachment.epoch() {
                    self.attachment.doubt();
                }
            }
            GatewayResult::Failed(BlockError::Superseded) => {
                self.supersede(self.parts.get(part).and_then(|part| self.opened_of(part)));
                self.end_part(context, part, result);
            }
            result => {
                if let Some(sent) = sent {
                    self.note_answer(context, sent, &result);
                }
                self.end_part(context, part, result);
            }
        }
    }

    /// Whether a part reads a snapshot, which keeps its size when the volume is expanded.
    fn reads_snapshot(&self, part: u64) -> bool {
        let part = self.parts.get(part);
        let operation = part.and_then(|part| self.operations.get(part.operation));
        operation.is_some_and(|operation| operation.snapshot.is_some())
    }

    fn send_again(&mut self, part: u64) {
        if let Some(state) = self.parts.get_mut(part) {
            state.sent = None;
            self.seal.send_again(&mut state.piece);
            self.unsent.insert(part, ());
        }
    }

    pub(super) fn end_part(&mut self, context: &mut DiskContext, number: u64, result: GatewayResult) {
        let Some(part) = self.parts.remove(number) else { return };
        self.unsent.remove(number);
        if matches!(result, GatewayResult::Done) {
            self.note_success(context, &part);
        }
        let Some(operation) = self.operations.get_mut(part.operation) else {
            return;
        };
        operation.missing -= 1;
        let mut attachment_changed = None;
        match result {
            GatewayResult::Read(pieces) => {
                operation.pieces.insert(part.position as u64, pieces);
            }
            GatewayResult::Reservations(table) => {
                operation.pieces.insert(0, vec![BlockPiece::Data(table.into())]);
            }
            GatewayResult::Status(extents) => operation.extents = extents,
            GatewayResult::Failed(error) => operation.error = Some(error),
            GatewayResult::Attached { epoch } => {
                operation.granted = Some(epoch);
                attachment_changed = operation.change.map(|change| (change, epoch));
            }
            GatewayResult::Done
            | GatewayResult::NotLeader { .. }
            | GatewayResult::Members { .. }
            | GatewayResult::Account(_)
            | GatewayResult::Retry => {}
        }
        if operation.missing > 0 {
            return;
        }
        if let Some((change, epoch)) = attachment_changed {
            self.finish(context, part.operation);
            return self.attachment_changed(context, change, epoch);
        }
        if operation.reads_edges && operation.error.is_none() {
            self.split(context, part.operation);
        } else {
            self.finish(context, part.operation);
        }
    }

    /// Completes an operation, and starts those that waited for its range lock.
    pub(super) fn finish(&mut self, context: &mut DiskContext, number: u64) {
        let Some(operation) = self.operations.remove(number) else {
            return;
        };
        self.answer(context, operation);
        for next in self.locks.unlock(number) {
            self.read_edges(context, next);
        }
    }

    fn answer(&self, context: &mut DiskContext, operation: Operation) {
        let since = operation.since;
        let (device, tag) = match operation.client {
            Client::Command(id) => {
                let result = match (operation.error, operation.granted) {
                    (Some(error), _) => Err(CommandError::Refused(error.to_string())),
                    (None, Some(epoch)) => Ok(CommandReply::Attached(epoch)),
                    (None, None) => Ok(CommandReply::Done),
                };
                return context.end_command(id, result);
            }
            Client::Device(device, tag) => (device, tag),
        };
        if !self.devices.contains_key(&device) {
            return;
        }
        match &operation.op {
            BlockOp::Write { data, .. } => {
                let bytes: u32 = u32::try_from(data.len()).unwrap_or(u32::MAX);
                context.answered(self.spec.group, true, bytes, since);
            }
            // A background read waits for the throttle, so it does not count towards the volume's latency.
            BlockOp::Read { length, .. } if !operation.is_background => {
                context.answered(self.spec.group, false, *length, since);
            }
            _ => {}
        }
        let is_long_read = matches!(operation.op, BlockOp::Read { length, .. } if length >= DECRYPTED_APART_MIN);
        context.io.emit(if is_long_read && !self.seal.is_plain() {
            let seal = self.seal.clone();
            let read = Decryption::new(move || operation.result(&seal));
            Effect::Decrypt { device, tag, read }
        } else {
            let result = operation.result(&self.seal);
            Effect::DeviceReply { device, tag, result }
        });
    }

    /// Fails all pending writes, whether they were sent or not.
    pub(super) fn fail_writes(&mut self, context: &mut DiskContext, error: &BlockError) {
        self.fail_writes_of(context, error, |_| true);
    }

    /// Fails the pending writes for which `is_doomed` is true.
    pub(super) fn fail_writes_of(
        &mut self,
        context: &mut DiskContext,
        error: &BlockError,
        is_doomed: impl Fn(&Operation) -> bool,
    ) {
        let doomed: Vec<u64> = self
            .operations
            .iter()
            .filter(|(_, operation)| operation.op.needs_attachment() && is_doomed(operation))
            .map(|(number, _)| number)
            .collect();
        let parts: Vec<u64> = self
            .parts
            .iter()
            .filter(|(_, part)| doomed.contains(&part.operation))
            .map(|(number, _)| number)
            .collect();
        for number in parts {
            self.unsent.remove(number);
            if let Some(sent) = self.parts.remove(number).and_then(|part| part.sent) {
                self.requests.remove(sent.request);
            }
        }
        // Releasing a range lock starts the writes that wait for it. Fail the latest first, so that none is started
        // only to fail.
        for number in doomed.into_iter().rev() {
            if let Some(mut operation) = self.operations.remove(number) {
                operation.error = Some(error.clone());
                self.answer(context, operation);
            }
            for next in self.locks.unlock(number) {
                self.read_edges(context, next);
            }
        }
    }
}

impl Operation {
    fn result(self, seal: &Seal) -> Result<BlockReply, BlockError> {
        if let Some(error) = self.error {
            return Err(error);
        }
        Ok(match self.op {
            BlockOp::Read { offset, length } => {
                let pieces = self.pieces.into_values().flatten().collect();
                let pieces = seal.open(Lba(offset / BLOCK_BYTES), pieces)?;
                let cut = plan::trim_read(pieces, offset, u64::from(length));
                let answered: u64 = cut.iter().map(ReadPiece::len).sum();
                if answered != u64::from(length) {
                    return Err(BlockError::Io(format!(
                        "the leader answered {answered} of {length} bytes"
                    )));
                }
                BlockReply::Read(cut)
            }
            BlockOp::Status { offset, length, .. } => {
                BlockReply::Status(plan::trim_extents(self.extents, offset, length))
            }
            BlockOp::Reservations { replace: None } => BlockReply::Read(plan::trim_read(
                self.pieces.into_values().flatten().collect(),
                0,
                BLOCK_BYTES,
            )),
            _ => self.miscompare.map_or(BlockReply::Done, BlockReply::Miscompare),
        })
    }
}
