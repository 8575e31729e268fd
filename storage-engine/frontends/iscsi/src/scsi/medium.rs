//! Commands that read, write and compare sectors (SBC-3, section 5).
//!
//! Every acknowledged write is durable and has a checksum, so FUA, SYNCHRONIZE CACHE and the verify of WRITE AND VERIFY ask for
//! nothing more.

use bytes::Bytes;
use cairn_api::block::{BlockOp, BlockReply};

use super::step::{locate, require};
use super::{Request, SECTOR_BYTES, Sense, Step, bytes_of};
use crate::limits::TRANSFER_BYTES_MAX;

/// The longest WRITE ATOMIC or ORWRITE. At any alignment it is one log entry, which is applied whole or not at all.
pub(super) const ATOMIC_BYTES_MAX: u32 = 512 << 10;

/// Reads the LBA and the sector count from a CDB. Their positions depend on the CDB's length.
pub(super) fn extent(request: &Request<'_>) -> Result<(u64, u64), Sense> {
    // The disk has no protection information.
    require(request.cdb[1] >> 5 == 0)?;
    Ok(match request.cdb[0] >> 5 {
        0 => (request.field(1..4), u64::from(request.cdb[4].wrapping_sub(1)) + 1),
        1 | 2 => (request.field(2..6), request.field(7..9)),
        4 => (request.field(2..10), request.field(10..14)),
        _ => (request.field(2..6), request.field(6..10)),
    })
}

/// The command's offset and length in bytes, checked against the disk's size and `bytes_max`.
fn range(request: &Request<'_>, bytes_max: u32) -> Result<(u64, u32), Sense> {
    let (lba, sectors) = extent(request)?;
    let offset: u64 = locate(lba, sectors, request.size_bytes)?;
    let length: Option<u32> = u32::try_from(sectors * SECTOR_BYTES)
        .ok()
        .filter(|length| *length <= bytes_max);
    Ok((offset, length.ok_or(Sense::INVALID_FIELD)?))
}

/// Receives all of a command's data into one buffer, for commands that cannot process it in pieces.
fn receive(
    request: &Request<'_>,
    length: u32,
    then: impl FnOnce(Bytes) -> Step + Send + 'static,
) -> Result<Step, Sense> {
    require(request.offered == length)?;
    Ok(if length == 0 {
        Step::GOOD
    } else {
        Step::receive(length, |data| Ok(then(data)))
    })
}

pub(super) fn read(request: &Request<'_>) -> Result<Step, Sense> {
    range(request, TRANSFER_BYTES_MAX).map(|(offset, length)| Step::last(BlockOp::Read { offset, length }))
}

pub(super) fn write(request: &Request<'_>) -> Result<Step, Sense> {
    range(request, TRANSFER_BYTES_MAX).map(|(offset, length)| Step::Stream { offset, length })
}

/// PRE-FETCH and SYNCHRONIZE CACHE.
pub(super) fn cache_hint(request: &Request<'_>) -> Result<Step, Sense> {
    let (lba, sectors) = extent(request)?;
    locate(lba, sectors, request.size_bytes).map(|_| Step::GOOD)
}

pub(super) fn verify(request: &Request<'_>) -> Result<Step, Sense> {
    let (offset, length) = range(request, TRANSFER_BYTES_MAX)?;
    let read = BlockOp::Read { offset, length };
    let sent: u32 = match request.cdb[1] >> 1 & 3 {
        0 => return Ok(Step::io(read, |_| Ok(Step::GOOD))),
        1 => length,
        // The initiator sends one sector, and each sector of the range is compared with it.
        3 => length.min(512),
        _ => return Err(Sense::INVALID_FIELD),
    };
    receive(request, sent, |expected| {
        Step::io(read, move |reply| {
            let differing: Option<usize> = bytes_of(&reply)
                .iter()
                .zip(expected.iter().cycle())
                .position(|(found, expected)| found != expected);
            differing.map_or(Ok(Step::GOOD), |offset| Err(Sense::miscompare(offset)))
        })
    })
}

pub(super) fn compare_and_write(request: &Request<'_>) -> Result<Step, Sense> {
    let (offset, length) = range(request, 255 * 512)?;
    receive(request, 2 * length, move |data| {
        Step::last(BlockOp::CompareAndWrite { offset, data })
    })
}

pub(super) fn write_atomic(request: &Request<'_>) -> Result<Step, Sense> {
    // An atomic boundary is not supported.
    require(request.field(10..12) == 0)?;
    let (offset, length) = range(request, ATOMIC_BYTES_MAX)?;
    receive(request, length, move |data| Step::last(BlockOp::Write { offset, data }))
}

pub(super) fn or_write(request: &Request<'_>) -> Result<Step, Sense> {
    let (offset, length) = range(request, ATOMIC_BYTES_MAX)?;
    receive(request, length, move |bits| set_bits(offset, length, bits))
}

/// Implements ORWRITE as a compare-and-swap loop: read, OR in `bits`, and retry if the data has changed meanwhile.
fn set_bits(offset: u64, length: u32, bits: Bytes) -> Step {
    Step::io(BlockOp::Read { offset, length }, move |reply| {
        let old: Vec<u8> = bytes_of(&reply);
        let new = old.iter().zip(&bits).map(|(old, bits)| old | bits);
        let data: Bytes = old.iter().copied().chain(new).collect();
        Ok(Step::io(
            BlockOp::CompareAndWrite { offset, data },
            move |reply| match reply {
                BlockReply::Miscompare(_) => Ok(set_bits(offset, length, bits)),
                _ => Ok(Step::GOOD),
            },
        ))
    })
}
