//! Thin provisioning (SBC-3, section 4.7): UNMAP, WRITE SAME and GET LBA STATUS.
//!
//! An unmapped sector reads as zeros. One that shares its 4 KiB block with mapped sectors is overwritten with zeros instead.

use bytes::{BufMut, Bytes};
use cairn_api::block::{Allocation, BlockOp, BlockReply};

use super::medium::extent;
use super::step::{locate, number, require, with_length};
use super::{Request, SECTOR_BYTES, Sense, Step};

/// This limit and the two for UNMAP keep a command well within an initiator's timeout.
pub(super) const WRITE_SAME_SECTORS_MAX: u64 = 1 << 15;
pub(super) const UNMAP_SECTORS_MAX: u32 = 1 << 20;
pub(super) const UNMAP_RANGES_MAX: u32 = 256;
/// WRITE SAME writes a non-zero pattern in pieces of this size.
const PATTERN_BYTES: usize = 256 << 10;

pub(super) fn write_same(request: &Request<'_>) -> Result<Step, Sense> {
    const UNMAP: u8 = 0x08;
    // Only the 16-byte command can do without a data buffer.
    let no_data: u8 = request.cdb[0] >> 7;
    let flags: u8 = request.cdb[1];
    let (lba, sectors) = extent(request)?;
    let offset: u64 = locate(lba, sectors, request.size_bytes)?;
    let sent: u32 = if flags & no_data == 0 { 512 } else { 0 };
    require(
        flags & !(UNMAP | no_data) == 0 && (1..=WRITE_SAME_SECTORS_MAX).contains(&sectors) && request.offered == sent,
    )?;
    let length: u64 = sectors * SECTOR_BYTES;
    Ok(Step::receive(sent, move |sector| {
        if sector.iter().all(|byte| *byte == 0) {
            let no_hole: bool = flags & UNMAP == 0;
            return Ok(Step::last(BlockOp::WriteZeroes {
                offset,
                length,
                no_hole,
            }));
        }
        let length: usize = usize::try_from(length).map_err(|_| Sense::INVALID_FIELD)?;
        let pattern: Bytes = sector.repeat(length.min(PATTERN_BYTES) / sector.len()).into();
        Ok(Step::all((0..length).step_by(PATTERN_BYTES).map(move |done| {
            BlockOp::Write {
                offset: offset + done as u64,
                data: pattern.slice(..PATTERN_BYTES.min(length - done)),
            }
        })))
    }))
}

pub(super) fn unmap(request: &Request<'_>) -> Result<Step, Sense> {
    require(request.cdb[1] == 0)?;
    let size_bytes: u64 = request.size_bytes;
    request.parameters(7..9, move |list| {
        let Some((head, rest)) = list.split_first_chunk::<8>() else {
            return list.is_empty().then_some(Step::GOOD).ok_or(Sense::PARAMETER_LENGTH);
        };
        let ranges = rest
            .as_chunks::<16>()
            .0
            .iter()
            .take(usize::from(u16::from_be_bytes([head[2], head[3]])) / 16);
        let in_bytes = |range: &[u8; 16]| -> Result<(u64, u64), Sense> {
            let sectors: u64 = number(&range[8..12]);
            Ok((
                locate(number(&range[..8]), sectors, size_bytes)?,
                sectors * SECTOR_BYTES,
            ))
        };
        let mut ranges: Vec<(u64, u64)> = ranges.map(in_bytes).collect::<Result<_, _>>()?;
        let total: u64 = ranges.iter().map(|(_, length)| length / SECTOR_BYTES).sum();
        if ranges.len() > UNMAP_RANGES_MAX as usize || total > UNMAP_SECTORS_MAX.into() {
            return Err(Sense::INVALID_PARAMETER);
        }
        // Merge adjacent ranges. Otherwise a 4 KiB block that two of them share would stay mapped.
        ranges.sort_unstable();
        ranges.dedup_by(|(offset, length), (start, joined)| {
            let touches: bool = *offset <= *start + *joined;
            if touches {
                *joined = (*offset + *length - *start).max(*joined);
            }
            touches
        });
        Ok(Step::all(ranges.into_iter().map(|(offset, length)| {
            BlockOp::WriteZeroes {
                offset,
                length,
                no_hole: false,
            }
        })))
    })
}

pub(super) fn lba_status(request: &Request<'_>) -> Result<Step, Sense> {
    let (mut lba, allocation): (u64, u64) = (request.field(2..10), request.field(10..14));
    let offset: u64 = locate(lba, 1, request.size_bytes)?;
    // For an LBA inside a physical sector, QEMU expects the answer to begin at that LBA, and libiscsi's tests at the
    // next physical sector. So refuse it: QEMU then treats the range as mapped, which is always safe.
    require(offset.is_multiple_of(cairn_api::units::BLOCK_BYTES))?;
    let status = BlockOp::Status {
        offset,
        length: (request.size_bytes - offset).min(1 << 30),
        extents_max: u32::try_from(allocation.saturating_sub(8) / 16).map_or(1, |count| count.clamp(1, 1024)),
    };
    Ok(Step::io(status, move |reply| {
        let BlockReply::Status(extents) = reply else {
            return Err(Sense::INTERNAL_FAILURE);
        };
        let mut body: Vec<u8> = vec![0; 4];
        for extent in extents {
            body.put_u64(lba);
            body.put_uint(extent.length / SECTOR_BYTES, 4);
            body.put_slice(&[u8::from(extent.allocation == Allocation::Hole), 0, 0, 0]);
            lba += extent.length / SECTOR_BYTES;
        }
        Ok(Step::data(with_length(&[], 4, &body), allocation))
    }))
}
