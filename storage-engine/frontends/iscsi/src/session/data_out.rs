//! The initiator's data: immediate, unsolicited, and solicited by one R2T at a time (RFC 7143, section 4.2.5).
//!
//! A write goes to the volume while its data arrives, in the buffers that it was received into. Segments that are short, or end inside
//! a page, are gathered first. So a broken connection never leaves half of a database's page, and a write is few operations.
//!
//! Tasks get their first R2T in the order of their arrival, and then all further ones. A task waits only for earlier ones, so the data
//! that waits can never keep out the data that it waits for. [`super::backlog`] says when R2Ts are held back.

use bytes::{Bytes, BytesMut};
use cairn_api::block::BlockOp;

use super::{Session, TaskId, WRITES};
use crate::limits::{EXPECTED_BYTES_MAX, SEGMENT_BYTES_MAX, SOLICITED_BYTES_MAX};
use crate::scsi::{Sense, Step, Then};
use crate::wire::{FINAL, Header, NO_TAG, Pdu, at, opcode};

const SECTOR: usize = 512;
/// A write is split only at multiples of this volume offset, into pieces of at least `PIECE_BYTES_MIN`.
const PAGE_BYTES: u64 = 16 << 10;
const PIECE_BYTES_MIN: usize = 48 << 10;

/// Where a task's Data-Out bytes go.
enum Sink {
    Nowhere,
    Buffer(Then<Bytes>),
    /// They are written to the volume, continuing at this offset.
    Volume(u64),
}

/// A sequence of Data-Out PDUs that has not ended.
struct Sequence {
    transfer_tag: u32,
    end: u32,
    data_sn: u32,
    /// The tick at which the sequence's R2T was sent; 0 for unsolicited data.
    asked_at: u64,
}

/// The state of one task's data transfer from the initiator.
pub(super) struct DataOut {
    /// The bytes that the initiator is prepared to send (`offered`), and those that the CDB asks for (`needed`).
    pub(super) offered: u32,
    pub(super) needed: u32,
    /// The bytes that were still missing when the task became eligible for R2Ts; 0 before that.
    pub(super) solicited_bytes: usize,
    received: u32,
    sequence: Option<Sequence>,
    r2t_sn: u32,
    sink: Sink,
    buffer: BytesMut,
}

impl DataOut {
    pub(super) fn new(command: &Header) -> Self {
        let offered: u32 = if command.flags() & WRITES == 0 {
            0
        } else {
            command.get(at::EXPECTED_LENGTH)
        };
        Self {
            offered,
            needed: 0,
            solicited_bytes: 0,
            received: 0,
            sequence: Some(Sequence {
                transfer_tag: NO_TAG,
                end: offered.min(SEGMENT_BYTES_MAX),
                data_sn: 0,
                asked_at: 0,
            }),
            r2t_sn: 0,
            sink: Sink::Nowhere,
            buffer: BytesMut::new(),
        }
    }

    /// Takes a command's first step, and returns it unless it waits for data.
    pub(super) fn begin(&mut self, step: Step) -> Option<Step> {
        (self.needed, self.sink) = match step {
            Step::Receive(length, then) => (length, Sink::Buffer(then)),
            Step::Stream { offset, length } => (length, Sink::Volume(offset)),
            step => return Some(step),
        };
        None
    }

    pub(super) const fn is_expected(&self) -> bool {
        self.sequence.is_some()
    }

    /// The bytes that the last R2T requested and that have not arrived.
    fn expected_bytes(&self) -> u32 {
        let solicited = self.sequence.as_ref().filter(|own| own.transfer_tag != NO_TAG);
        solicited.map_or(0, |sequence| sequence.end - self.received)
    }

    pub(super) fn missing(&self) -> u32 {
        self.needed.min(self.offered).saturating_sub(self.received)
    }

    /// Consumes a data segment. Returns a step if enough data has arrived to run one.
    fn absorb(&mut self, flags: u8, mut data: Bytes) -> Result<Option<Step>, &'static str> {
        let end: u32 = self.sequence.as_ref().map_or(self.received, |sequence| sequence.end);
        let length: Option<u32> = u32::try_from(data.len())
            .ok()
            .filter(|length| *length <= end - self.received);
        data.truncate(self.missing() as usize);
        self.received += length.ok_or("the initiator sent more data than it was allowed to")?;
        if flags & FINAL != 0 || self.received == end {
            self.sequence = None;
        }
        let is_complete: bool = self.missing() == 0;
        if let Sink::Volume(next) = &mut self.sink {
            let gathered: usize = self.buffer.len() + data.len();
            let beyond_page: usize = usize::try_from((*next + gathered as u64) % PAGE_BYTES).unwrap_or(0);
            let ready: usize = match gathered.saturating_sub(beyond_page) {
                _ if is_complete => gathered / SECTOR * SECTOR,
                ..PIECE_BYTES_MIN => 0,
                ready => ready,
            };
            if self.buffer.is_empty() {
                self.buffer.extend_from_slice(&data.split_off(ready));
            } else {
                self.buffer.extend_from_slice(&data);
                data = self.buffer.split_to(ready).freeze();
            }
            let offset: u64 = std::mem::replace(next, *next + data.len() as u64);
            return Ok((!data.is_empty()).then(|| Step::last(BlockOp::Write { offset, data })));
        }
        self.buffer.extend_from_slice(&data);
        if is_complete && let Sink::Buffer(then) = std::mem::replace(&mut self.sink, Sink::Nowhere) {
            return Ok(Some(
                then(self.buffer.split().freeze()).unwrap_or_else(|sense| Step::Done(sense.into())),
            ));
        }
        Ok(None)
    }
}

impl Session {
    pub(super) fn data_out(&mut self, Pdu { header, data }: Pdu) -> Result<(), &'static str> {
        let tag: u32 = header.tag();
        // Data may still arrive for a task that was aborted or refused.
        let Some(task) = self.tasks.get_mut(&tag) else {
            return Ok(());
        };
        let is_next = |sequence: &&mut Sequence| {
            [at::TRANSFER_TAG, at::BUFFER_OFFSET].map(|field| header.get(field))
                == [sequence.transfer_tag, task.data.received]
        };
        let sequence: &mut Sequence = task
            .data
            .sequence
            .as_mut()
            .filter(is_next)
            .ok_or("a Data-Out PDU is out of sequence")?;
        if header.get(at::DATA_SN) != sequence.data_sn {
            // A sequence error (RFC 7143, section 7.9).
            task.outcome = Sense::DATA_LOST.into();
        }
        sequence.data_sn = sequence.data_sn.wrapping_add(1);
        self.lease.renew(sequence.asked_at);
        if sequence.transfer_tag != NO_TAG {
            self.backlog.heard_solicited_data(self.ticks);
        }
        let serial: u64 = task.serial;
        self.absorb(TaskId { tag, serial }, header.flags(), data)
    }

    pub(super) fn absorb(&mut self, id: TaskId, flags: u8, data: Bytes) -> Result<(), &'static str> {
        // Data that has to wait must not hold receive buffers, which all volumes of the thread share.
        let data: Bytes = if self.queue.is_empty() {
            data
        } else {
            Bytes::copy_from_slice(&data)
        };
        if let Some(task) = self.task(id)
            && let Some(step) = task.data.absorb(flags, data)?
        {
            task.steps += 1;
            self.enqueue(id, step);
        }
        self.advance(id.tag);
        Ok(())
    }

    /// Makes waiting tasks eligible for R2Ts as far as the memory limit allows, and sends the R2Ts that are due.
    pub(super) fn solicit(&mut self) {
        while let Some(id) = self.unsolicited.front().copied() {
            let bytes: usize = self.task(id).map_or(0, |task| task.data.missing() as usize);
            if self.solicited_bytes + bytes > SOLICITED_BYTES_MAX {
                break;
            }
            self.unsolicited.pop_front();
            if let Some(task) = self.task(id) {
                task.data.solicited_bytes = bytes;
                self.solicited_bytes += bytes;
                self.advance(id.tag);
            }
        }
        if self.due.is_empty() {
            return;
        }
        let (burst_bytes, expected_max): (u32, u32) = match self.backlog.has_priority(self.ticks) {
            true => (self.login.burst_bytes.min(SEGMENT_BYTES_MAX), 1),
            false => (self.login.burst_bytes, EXPECTED_BYTES_MAX),
        };
        let mut expected: u32 = self.tasks.values().map(|task| task.data.expected_bytes()).sum();
        while expected < expected_max
            && let Some((_, tag)) = self.due.pop_first()
        {
            let asked: u32 = self.ask(tag, burst_bytes);
            self.backlog.asked(expected == 0 && asked > 0);
            expected += asked;
        }
    }

    /// Sends an R2T, unless the task has been aborted meanwhile. Returns its length.
    fn ask(&mut self, tag: u32, burst_bytes: u32) -> u32 {
        let Some(task) = self.tasks.get_mut(&tag).filter(|task| task.wants_data()) else {
            self.advance(tag);
            return 0;
        };
        let data: &mut DataOut = &mut task.data;
        let length: u32 = data.missing().min(burst_bytes);
        self.serial_last += 1;
        let transfer_tag: u32 = u32::try_from(self.serial_last % u64::from(NO_TAG)).unwrap_or(0);
        let r2t = Header::new(opcode::R2T, FINAL, tag)
            .with_bytes(8, &task.command.bytes::<8>(8))
            .with(at::TRANSFER_TAG, transfer_tag)
            .with(at::DATA_SN, data.r2t_sn)
            .with(at::BUFFER_OFFSET, data.received)
            .with(at::DESIRED_LENGTH, length);
        data.r2t_sn = data.r2t_sn.wrapping_add(1);
        data.sequence = Some(Sequence {
            transfer_tag,
            end: data.received + length,
            data_sn: 0,
            asked_at: self.ticks,
        });
        self.writer.send(r2t, [], false);
        length
    }

    /// Queues a task for its next R2T, or sends its status if it has finished. No status is sent during a Data-Out
    /// sequence.
    pub(super) fn advance(&mut self, tag: u32) {
        let Some(task) = self.tasks.get(&tag).filter(|task| task.data.sequence.is_none()) else {
            return;
        };
        if task.wants_data() {
            if task.data.solicited_bytes > 0 {
                self.due.insert(task.serial, tag);
            }
        } else if task.steps == 0
            && let Some(task) = self.remove(tag)
        {
            self.respond(task);
        }
    }
}
