//! Charges a connection's requests to its volume's [shares](crate::shares), and makes them wait when those are used up.
//!
//! A write is charged from the beginning of its payload to its reply, and a read from its start until its data is in the socket.
//! Requests are charged, not buffers, so it does not matter who allocated the memory, or that encryption replaces it.
//!
//! A write waits before its payload, which stays in the socket. Everything in front of that payload is received, so reads go on as
//! far as the stream allows. A read waits in a queue, and what follows it is received.

use std::collections::VecDeque;

use cairn_api::block::{BlockOp, Tag as RequestTag, Want};
use cairn_core::event::{DeviceId, Event};
use cairn_core::time::Timestamp;

use super::Stream;
use crate::buffers::{BufferPurpose, PooledBuf};
use crate::context::Context;
use crate::shares::{Export, FLOOR_BYTES, Holding, Shares};

/// Bytes of writes, and of reads, that one connection may have in flight before it begins no more. One request may be larger.
const IN_FLIGHT_BYTES_MAX: u64 = 16 << 20;
/// What a connection may keep in the pool without a charge: the rest of short payloads' pages, and a segment in its session.
const UNCHARGED_BYTES_MAX: u64 = 1 << 20;

/// A request in flight, with the bytes that it transfers.
#[derive(Clone, Copy)]
pub(super) enum Load {
    Read(u64),
    /// Also any request without payload.
    Write(u64),
}

impl Load {
    pub(super) const fn of(op: &BlockOp) -> Self {
        match op {
            BlockOp::Read { .. } => Self::Read(op.payload_bytes()),
            _ => Self::Write(op.payload_bytes()),
        }
    }
}

/// A payload that has been admitted, and has not arrived completely.
#[derive(Clone, Copy)]
pub(super) struct Arriving {
    pub(super) bytes: u64,
    pub(super) since: Timestamp,
    /// Whether the session collects it in memory of its own.
    pub(super) is_gathered: bool,
}

/// What a connection holds.
pub(super) struct Meter {
    pub(super) writes: Holding,
    pub(super) reads: Holding,
    pub(super) arriving: Option<Arriving>,
    /// The payload of the writes at the core.
    pub(super) write_bytes: u64,
    /// The length of the reads at the core.
    read_bytes: u64,
    /// The length of the reads whose replies are still with the session.
    pub(super) answered_bytes: u64,
    /// Reads that wait for the volume's share.
    queue: VecDeque<(RequestTag, BlockOp)>,
    queued_bytes: u64,
    /// When the connection last got memory. Among those that wait, the earliest goes first.
    pub(super) served_at: Timestamp,
}

impl Meter {
    pub(super) fn new(context: &mut Context, export: Export) -> Self {
        Self {
            writes: context.writes.join(export),
            reads: context.reads.join(export),
            arriving: None,
            write_bytes: 0,
            read_bytes: 0,
            answered_bytes: 0,
            queue: VecDeque::new(),
            queued_bytes: 0,
            served_at: Timestamp::default(),
        }
    }

    pub(super) const fn has_most_reads(&self) -> bool {
        self.read_bytes + self.queued_bytes >= IN_FLIGHT_BYTES_MAX
    }

    pub(super) const fn has_most_writes(&self) -> bool {
        self.write_bytes >= IN_FLIGHT_BYTES_MAX
    }

    pub(super) fn has_queued_reads(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Whether the first queued read may begin.
    pub(super) fn may_read(&self, shares: &Shares) -> bool {
        let first: Option<&(RequestTag, BlockOp)> = self.queue.front();
        first.is_some_and(|(_, op)| shares.admits_read(&self.reads, op.payload_bytes()))
    }

    /// Records the core's reply to a request.
    pub(super) const fn answered(&mut self, load: Load) {
        match load {
            Load::Read(bytes) => {
                self.read_bytes -= bytes;
                self.answered_bytes += bytes;
            }
            Load::Write(bytes) => self.write_bytes -= bytes,
        }
    }
}

impl Stream {
    pub(super) fn charge_writes(&mut self, context: &mut Context) {
        let arriving_bytes: u64 = self.meter.arriving.map_or(0, |payload| payload.bytes);
        let left_bytes: u64 = self.left_behind.iter().map(|(_, op)| written_bytes(op)).sum();
        let bytes: u64 = self.meter.write_bytes + arriving_bytes + left_bytes;
        context.writes.set(&mut self.meter.writes, bytes);
    }

    pub(super) fn charge_reads(&mut self, context: &mut Context) {
        let bytes: u64 = self.meter.read_bytes + self.unsent_bytes();
        context.reads.set(&mut self.meter.reads, bytes);
    }

    /// The replies that wait for the client.
    pub(super) const fn unsent_bytes(&self) -> u64 {
        self.meter.answered_bytes + self.output_bytes as u64
    }

    /// Passes a request to the core. A read is queued instead if its volume's share is used up.
    pub(super) fn submit(&mut self, context: &mut Context, device: DeviceId, tag: RequestTag, op: BlockOp) {
        match Load::of(&op) {
            Load::Write(bytes) => {
                self.meter.write_bytes += bytes;
                self.meter.arriving.take_if(|payload| payload.is_gathered && bytes > 0);
            }
            Load::Read(bytes)
                if self.meter.has_queued_reads() || !context.reads.admits_read(&self.meter.reads, bytes) =>
            {
                self.meter.queued_bytes += bytes;
                self.meter.queue.push_back((tag, op));
                return;
            }
            Load::Read(bytes) => {
                self.meter.read_bytes += bytes;
                self.charge_reads(context);
            }
        }
        context.events.push(Event::Device { device, tag, op });
    }

    /// Starts queued reads, as far as the volume's share allows.
    pub(super) fn start_reads(&mut self, context: &mut Context, device: DeviceId) {
        while self.meter.may_read(&context.reads)
            && let Some((tag, op)) = self.meter.queue.pop_front()
        {
            self.meter.queued_bytes -= op.payload_bytes();
            self.meter.read_bytes += op.payload_bytes();
            self.meter.served_at = context.now;
            self.charge_reads(context);
            context.events.push(Event::Device { device, tag, op });
        }
    }

    /// A buffer for the payload that the session wants, and the protocol bytes that may follow it. `None` if it has to wait.
    pub(super) fn payload_buffer(
        &mut self,
        context: &mut Context,
        mut length: usize,
        mut then: usize,
    ) -> Option<(PooledBuf, usize)> {
        if !self.may_write(context) {
            return None;
        }
        if self.cut_to_fit(context, length)
            && let Want::Payload {
                length: piece,
                then: after,
            } = self.session.want()
        {
            (length, then) = (piece, after);
        }
        let charged_bytes: u64 =
            context.writes.held_bytes() + context.reads.held_bytes() + context.writes.holdings() * UNCHARGED_BYTES_MAX;
        let buffer: PooledBuf = context
            .pool
            .allocate(length, BufferPurpose::Frontend { charged_bytes })?;
        self.begin_payload(context, length, false);
        Some((buffer, then))
    }

    /// Whether protocol bytes may be received. If the session gathers a payload from them, that must be admitted first.
    pub(super) fn admit_protocol_bytes(&mut self, context: &mut Context) -> bool {
        let Some(length) = self.session.gathers().filter(|_| self.meter.arriving.is_none()) else {
            return true;
        };
        if !self.may_write(context) {
            return false;
        }
        self.cut_to_fit(context, length);
        let length: usize = self.session.gathers().unwrap_or(length);
        self.begin_payload(context, length, true);
        true
    }

    fn may_write(&mut self, context: &mut Context) -> bool {
        self.charge_writes(context);
        !self.meter.has_most_writes() && context.writes.admits(self.meter.writes.account())
    }

    /// Asks the session to cut a long payload that exceeds the volume's share. Returns whether it was asked.
    fn cut_to_fit(&mut self, context: &Context, length: usize) -> bool {
        let bytes: u64 = length as u64;
        let is_too_long: bool = bytes > FLOOR_BYTES && !context.writes.fits(self.meter.writes.account(), bytes);
        if is_too_long {
            self.session.cut_payload();
        }
        is_too_long
    }

    fn begin_payload(&mut self, context: &mut Context, length: usize, is_gathered: bool) {
        self.meter.arriving = Some(Arriving {
            bytes: length as u64,
            since: context.now,
            is_gathered,
        });
        (self.meter.served_at, self.moved_at) = (context.now, context.now);
        self.charge_writes(context);
    }
}

const fn written_bytes(op: &BlockOp) -> u64 {
    match Load::of(op) {
        Load::Read(_) => 0,
        Load::Write(bytes) => bytes,
    }
}
