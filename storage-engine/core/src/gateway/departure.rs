//! What becomes of the requests of a client that has gone. They must not hold memory for as long as the volume is blocked.
//!
//! A part that was never sent is dropped at once, and one that the leader tells to retry is dropped then. Neither has a copy that
//! could still be applied: a copy from before a failover has an epoch that was replaced before the part was sent again. So its range
//! may be unlocked. The client was not answered, and a write of which only some parts were applied is what a crash leaves too.
//!
//! Any other part stays until it is answered, with its range locked. It may have been proposed, and resending it is what renews the
//! attachment. The driver asks how much payload that is, and counts it against the volume's share of its buffers.

use cairn_api::block::BlockError;
use cairn_format::peer::GatewayResult;

use super::plan::RequestPiece;
use super::{Client, Gateway, Operation, Part, PartKind};
use crate::disk::DiskContext;
use crate::event::DeviceId;

impl Operation {
    pub(super) fn is_of(&self, device: DeviceId) -> bool {
        matches!(self.client, Client::Device(own, _) if own == device)
    }
}

impl Gateway {
    /// Drops what a closed device has not sent. Background reads have no payload, and end in their own queue.
    pub(super) fn drop_unsent(&mut self, context: &mut DiskContext, device: DeviceId) {
        let own: Vec<u64> = self
            .operations
            .iter()
            .filter(|(_, operation)| operation.is_of(device) && !operation.is_background)
            .map(|(number, _)| number)
            .collect();
        if own.is_empty() {
            return;
        }
        // Releasing a range lock starts the writes that wait for it, so the latest go first.
        for number in own.into_iter().rev() {
            let waits_for_lock: bool = self.operations.get(number).is_some_and(|own| own.missing == 0);
            if waits_for_lock {
                self.finish(context, number);
                continue;
            }
            let unsent: Vec<u64> = self
                .parts
                .iter()
                .filter(|(_, part)| part.operation == number && !part.was_sent)
                .map(|(part, _)| part)
                .collect();
            for part in unsent {
                self.end_part(context, part, GatewayResult::Failed(BlockError::ShuttingDown));
            }
        }
        self.pump(context);
    }

    /// Whether a part belongs to a device that has been closed.
    pub(super) fn is_for_nobody(&self, part: u64) -> bool {
        let part: Option<&Part> = self.parts.get(part);
        let operation: Option<&Operation> = part.and_then(|part| self.operations.get(part.operation));
        operation
            .is_some_and(|own| matches!(own.client, Client::Device(device, _) if !self.devices.contains_key(&device)))
    }

    /// The payload that a device's writes keep in memory. An operation keeps all of its plaintext, or else its parts' ciphertext.
    pub(crate) fn write_bytes_of(&self, device: DeviceId) -> u64 {
        let is_own_write = |operation: &Operation| operation.is_of(device) && operation.op.needs_attachment();
        let writes = self.operations.values().filter(|operation| is_own_write(operation));
        let in_operations: u64 = writes.map(|operation| operation.op.payload_bytes()).sum();
        let in_parts: u64 = self
            .parts
            .values()
            .filter(|part| self.operations.get(part.operation).is_some_and(is_own_write))
            .map(|part| match &part.piece {
                PartKind::Blocks(RequestPiece::Write { payload, .. }) => payload.len() as u64,
                _ => 0,
            })
            .sum();
        in_operations.max(in_parts)
    }
}
