//! A command as a chain of steps. The session performs each one, and calls its continuation with the result.

use bytes::Bytes;
use cairn_api::block::{BlockOp, BlockReply, ReadPiece};
use cairn_api::iscsi::Export;

use super::reservations::Change;
use super::{SECTOR_BYTES, Sense};

/// How a command ends.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Outcome {
    /// Status GOOD, with this data for the initiator.
    Good(Vec<ReadPiece>),
    Check(Sense),
    ReservationConflict,
    TaskSetFull,
    /// Another initiator has aborted the task.
    Aborted,
}

impl From<Sense> for Outcome {
    fn from(sense: Sense) -> Self {
        Self::Check(sense)
    }
}

pub(crate) type Then<T> = Box<dyn FnOnce(T) -> Result<Step, Sense> + Send>;

/// What a command needs next.
pub(crate) enum Step {
    Done(Outcome),
    /// Receives this many bytes of the initiator's data into one buffer.
    Receive(u32, Then<Bytes>),
    /// Writes the initiator's data, each segment as it arrives.
    Stream {
        offset: u64,
        length: u32,
    },
    Io(BlockOp, Then<BlockReply>),
    /// PERSISTENT RESERVE OUT.
    Change(Change),
    /// RESERVE if true, RELEASE if false.
    Reserve(bool),
}

impl Step {
    pub(crate) const GOOD: Self = Self::Done(Outcome::Good(Vec::new()));

    /// Ends the command with parameter data, truncated to the CDB's allocation length.
    pub(super) fn data(mut data: Vec<u8>, allocation: u64) -> Self {
        data.truncate(usize::try_from(allocation).unwrap_or(usize::MAX));
        Self::Done(Outcome::Good(vec![ReadPiece::Data(data.into())]))
    }

    pub(super) fn receive(length: u32, then: impl FnOnce(Bytes) -> Result<Self, Sense> + Send + 'static) -> Self {
        Self::Receive(length, Box::new(then))
    }

    pub(super) fn io(op: BlockOp, then: impl FnOnce(BlockReply) -> Result<Self, Sense> + Send + 'static) -> Self {
        Self::Io(op, Box::new(then))
    }

    /// An operation whose reply ends the command.
    pub(crate) fn last(op: BlockOp) -> Self {
        Self::io(op, |reply| match reply {
            BlockReply::Read(pieces) => Ok(Self::Done(Outcome::Good(pieces))),
            BlockReply::Miscompare(offset) => Err(Sense::miscompare(offset)),
            BlockReply::Done | BlockReply::Status(_) => Ok(Self::GOOD),
        })
    }

    /// Runs the operations one after another, and then ends the command.
    pub(super) fn all(mut ops: impl Iterator<Item = BlockOp> + Send + 'static) -> Self {
        ops.next().map_or(Self::GOOD, |op| Self::io(op, |_| Ok(Self::all(ops))))
    }
}

/// Copies a read's pieces into one buffer, with holes filled with zeros.
pub(crate) fn bytes_of(reply: &BlockReply) -> Vec<u8> {
    let mut bytes: Vec<u8> = Vec::new();
    let BlockReply::Read(pieces) = reply else { return bytes };
    for piece in pieces {
        match piece {
            ReadPiece::Data(data) => bytes.extend_from_slice(data),
            ReadPiece::Zeros(count) => bytes.resize(bytes.len() + usize::try_from(*count).unwrap_or(0), 0),
        }
    }
    bytes
}

/// A big-endian number of up to eight bytes.
pub(super) fn number(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

/// Concatenates `head`, the length of `body` as a big-endian number of `width` bytes, and `body`.
pub(super) fn with_length(head: &[u8], width: usize, body: &[u8]) -> Vec<u8> {
    [head, &(body.len() as u64).to_be_bytes()[8 - width..], body].concat()
}

/// A name with a terminating zero, padded to a multiple of four bytes.
pub(super) fn padded(name: &str) -> Vec<u8> {
    [name.as_bytes(), &[0; 4][name.len() % 4..]].concat()
}

/// Fails with INVALID FIELD IN CDB unless the condition holds.
pub(super) fn require(is_valid: bool) -> Result<(), Sense> {
    is_valid.then_some(()).ok_or(Sense::INVALID_FIELD)
}

/// Converts an LBA to a byte offset. Fails if the sectors reach beyond the end of the disk.
pub(super) fn locate(lba: u64, sectors: u64, size_bytes: u64) -> Result<u64, Sense> {
    let end: Option<u64> = lba.checked_add(sectors).filter(|end| *end <= size_bytes / SECTOR_BYTES);
    end.map(|_| lba * SECTOR_BYTES).ok_or(Sense::OUT_OF_RANGE)
}

/// A command, and the disk as its session sees it.
pub(crate) struct Request<'a> {
    pub(crate) cdb: [u8; 16],
    pub(crate) is_lun_0: bool,
    /// The bytes that the initiator is prepared to send.
    pub(crate) offered: u32,
    pub(crate) size_bytes: u64,
    pub(crate) export: &'a Export,
    pub(crate) port: u8,
    /// The port of the engine that serves the volume.
    pub(crate) active_port: u8,
    /// Lists the names of the initiators that are logged in.
    pub(crate) initiators: &'a dyn Fn() -> Vec<String>,
}

impl Request<'_> {
    /// Reads these bytes of the CDB as a big-endian number.
    pub(super) fn field(&self, bytes: std::ops::Range<usize>) -> u64 {
        number(&self.cdb[bytes])
    }

    /// Receives a parameter list, whose length is in the CDB bytes `length`.
    pub(super) fn parameters(
        &self,
        length: std::ops::Range<usize>,
        then: impl FnOnce(Bytes) -> Result<Step, Sense> + Send + 'static,
    ) -> Result<Step, Sense> {
        match u16::try_from(self.field(length)).map(u32::from) {
            Ok(length) if length <= self.offered => Ok(Step::receive(length, then)),
            _ => Err(Sense::PARAMETER_LENGTH),
        }
    }
}
