//! A task's Data-In PDUs, status and residual (RFC 7143, sections 11.4 and 11.7).

use std::cmp::Ordering;

use bytes::Bytes;
use cairn_api::block::ReadPiece;

use super::{READS, Session, Task};
use crate::scsi::Outcome;
use crate::wire::{FINAL, Header, NO_TAG, at, opcode};

const OVERFLOW: u8 = 0x04;
const UNDERFLOW: u8 = 0x02;
const HAS_STATUS: u8 = 0x01;
static ZEROS: [u8; 16 << 10] = [0; 16 << 10];

/// Returns the overflow or underflow flag, and the residual count.
fn residual(needed: u32, expected: u32) -> (u8, u32) {
    match needed.cmp(&expected) {
        Ordering::Greater => (OVERFLOW, needed - expected),
        Ordering::Less => (UNDERFLOW, expected - needed),
        Ordering::Equal => (0, 0),
    }
}

/// Removes `length` bytes from the front of the pieces, and returns them.
fn split_off(pieces: &mut std::collections::VecDeque<ReadPiece>, mut length: usize) -> Vec<Bytes> {
    let mut segment: Vec<Bytes> = Vec::new();
    while let Some(piece) = pieces.front_mut().filter(|_| length > 0) {
        let part: Bytes = match piece {
            ReadPiece::Data(data) => data.split_to(length.min(data.len())),
            ReadPiece::Zeros(count) => {
                let taken: usize = length
                    .min(ZEROS.len())
                    .min(usize::try_from(*count).unwrap_or(usize::MAX));
                *count -= taken as u64;
                Bytes::from_static(&ZEROS[..taken])
            }
        };
        if piece.is_empty() {
            pieces.pop_front();
        }
        length -= part.len();
        segment.push(part);
    }
    segment
}

impl Session {
    pub(super) fn respond(&mut self, task: Task) {
        self.writer.open_window(self.tasks.len());
        let (tag, expected): (u32, u32) = (task.command.tag(), task.command.get(at::EXPECTED_LENGTH));
        let nothing: (u8, u32) = residual(0, expected);
        let (status, (flag, count), sense): (u8, (u8, u32), Vec<u8>) = match task.outcome {
            Outcome::Good(_) if task.data.needed > 0 => (0, residual(task.data.needed, task.data.offered), Vec::new()),
            Outcome::Good(pieces) => {
                let length: u32 = u32::try_from(pieces.iter().map(ReadPiece::len).sum::<u64>()).unwrap_or(u32::MAX);
                let accepted: u32 = if length > 0 && task.command.flags() & READS == 0 {
                    0
                } else {
                    expected
                };
                if length.min(accepted) > 0 {
                    return self.data_in(tag, pieces, length.min(accepted), residual(length, accepted));
                }
                (0, residual(length, accepted), Vec::new())
            }
            Outcome::Check(sense) => (0x02, nothing, [&[0, 18][..], &sense.encode()].concat()),
            Outcome::ReservationConflict => (0x18, nothing, Vec::new()),
            Outcome::TaskSetFull => (0x28, nothing, Vec::new()),
            Outcome::Aborted => (0x40, nothing, Vec::new()),
        };
        let header = Header::new(opcode::RESPONSE, FINAL | flag, tag).with_bytes(3, &[status]);
        self.writer.respond(header.with(at::RESIDUAL, count), sense.into());
    }

    /// Sends read data as Data-In PDUs. The last one carries the status GOOD.
    fn data_in(&mut self, tag: u32, pieces: Vec<ReadPiece>, length: u32, (flag, count): (u8, u32)) {
        let mut pieces: std::collections::VecDeque<ReadPiece> = pieces.into();
        let (mut offset, mut data_sn): (u32, u32) = (0, 0);
        while offset < length {
            let burst_end: u32 = (offset + 1).next_multiple_of(self.login.burst_bytes);
            let end: u32 = length.min(burst_end).min(offset + self.login.segment_bytes);
            let header: Header = match end == length {
                true => Header::new(opcode::DATA_IN, FINAL | HAS_STATUS | flag, tag).with(at::RESIDUAL, count),
                false => Header::new(opcode::DATA_IN, if end == burst_end { FINAL } else { 0 }, tag),
            };
            let header: Header = header
                .with(at::TRANSFER_TAG, NO_TAG)
                .with(at::DATA_SN, data_sn)
                .with(at::BUFFER_OFFSET, offset);
            self.writer
                .send(header, split_off(&mut pieces, (end - offset) as usize), end == length);
            (offset, data_sn) = (end, data_sn + 1);
        }
    }
}
