//! Splits a byte range into block-aligned messages to the leader, and trims the replies back to that range.

use bytes::{Bytes, BytesMut};
use cairn_api::block::{BlockError, BlockOp, REQUEST_BYTES_MAX, RESERVATIONS_BYTES_MAX, ReadPiece, StatusExtent};
use cairn_api::ids::SnapshotId;
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE, Lba};
use cairn_format::checksum::block_crcs;
use cairn_format::entry::ENTRY_BLOCKS_MAX;
use cairn_format::peer::BlockPiece;

use super::ranges::Range;
use crate::mutation::{Seeded, mutated};

/// The blocks that one log entry of a trim covers: 256 MiB. Freeing them takes about 15 million instructions if they
/// were written one by one.
const TRIM_BLOCKS: u64 = 1 << 16;
/// The most log entries for one trim. Above 256 GiB the entries get longer. The kernel's trims are at most 4 GiB.
const TRIM_PIECES_MAX: u64 = 1024;

/// The old content of a block that an unaligned request covers in part.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct EdgeBlock {
    /// The block's address in the volume.
    pub(crate) block: u64,
    pub(crate) data: Bytes,
}

/// A piece of a request: what one message to the leader asks for. Epochs are filled in when it is sent.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum RequestPiece {
    Read {
        lba: Lba,
        blocks: u32,
        snapshot: Option<SnapshotId>,
    },
    Write {
        lba: Lba,
        block_crcs: Vec<u32>,
        payload: Bytes,
    },
    Zero {
        lba: Lba,
        blocks: u64,
        allocate: bool,
    },
    Status {
        lba: Lba,
        blocks: u64,
        extents_max: u32,
        snapshot: Option<SnapshotId>,
    },
    /// Replaces the table of persistent reservations, or reads it with `None`. A read needs the attachment too, so that
    /// no former holder can change the table after it.
    Reservations(Option<Vec<u8>>),
}

impl RequestPiece {
    /// Whether the piece changes the volume, and so needs the attachment.
    pub(crate) fn is_write(&self) -> bool {
        matches!(self, Self::Write { .. } | Self::Zero { .. } | Self::Reservations(_))
    }
}

/// Rejects a request that is malformed, too long or out of range, or that writes to a read-only device.
pub(crate) fn check(op: &BlockOp, size_bytes: u64, is_read_only: bool) -> Result<(), BlockError> {
    let (offset, length, is_write) = match op {
        BlockOp::Read { offset, length } => (*offset, u64::from(*length), false),
        BlockOp::Write { offset, data } => (*offset, data.len() as u64, true),
        BlockOp::Flush => return Ok(()),
        BlockOp::CompareAndWrite { data, .. } if !(2..=1 << 20).contains(&data.len()) || data.len() % 2 == 1 => {
            return Err(BlockError::Invalid(
                "a compare-and-write has two halves of 1 byte to 512 KiB",
            ));
        }
        BlockOp::CompareAndWrite { offset, data } => (*offset, data.len() as u64 / 2, true),
        BlockOp::Reservations { replace: Some(table) } if table.len() > RESERVATIONS_BYTES_MAX => {
            return Err(BlockError::Invalid("a table of reservations of more than 1,264 bytes"));
        }
        BlockOp::Reservations { .. } => (0, 0, true),
        BlockOp::Trim { offset, length } | BlockOp::WriteZeroes { offset, length, .. } => (*offset, *length, true),
        BlockOp::Status { offset, length, .. } => (*offset, *length, false),
    };
    let has_payload = matches!(op, BlockOp::Read { .. } | BlockOp::Write { .. });
    if has_payload && length > u64::from(REQUEST_BYTES_MAX) {
        return Err(BlockError::Invalid("a request of more than 32 MiB"));
    }
    if offset.checked_add(length).is_none_or(|end| end > size_bytes) {
        return Err(BlockError::OutOfRange {
            offset,
            length,
            size_bytes,
        });
    }
    if is_write && is_read_only {
        return Err(BlockError::ReadOnly);
    }
    Ok(())
}

/// The blocks that a range of bytes touches.
pub(crate) fn touched(offset: u64, length: u64) -> Range {
    Range {
        first: offset / BLOCK_BYTES,
        end: (offset + length).div_ceil(BLOCK_BYTES),
    }
}

/// The blocks that lie wholly inside a range of bytes.
pub(crate) fn inside(offset: u64, length: u64) -> Range {
    let first = offset.div_ceil(BLOCK_BYTES);
    Range {
        first,
        end: ((offset + length) / BLOCK_BYTES).max(first),
    }
}

/// Splits a range into reads, each of at most the blocks of one log entry.
pub(crate) fn reads(range: Range, snapshot: Option<SnapshotId>) -> Vec<RequestPiece> {
    let read = |(lba, blocks)| RequestPiece::Read { lba, blocks, snapshot };
    chunks(range, Seeded::default()).map(read).collect()
}

/// Splits a payload of whole blocks, without copying, into writes of one log entry each. `seal` encrypts each slice.
pub(crate) fn writes(
    first: u64,
    payload: &Bytes,
    seeded: Seeded,
    seal: impl Fn(Lba, &Bytes) -> Bytes,
) -> Vec<RequestPiece> {
    let end = first + payload.len() as u64 / BLOCK_BYTES;
    let mut rest = payload.clone();
    chunks(Range { first, end }, seeded)
        .map(|(lba, blocks)| {
            let payload = seal(lba, &rest.split_to((blocks * BLOCK_SIZE) as usize));
            RequestPiece::Write {
                lba,
                block_crcs: block_crcs(&payload),
                payload,
            }
        })
        .collect()
}

/// The pieces that zero or trim whole blocks. An entry is applied at once, with all its map leaves in memory, so a long
/// trim is split. Allocated zeros are not, because space accounting admits them one entry at a time.
pub(crate) fn zeros(range: Range, allocate: bool) -> Vec<RequestPiece> {
    let all: u64 = range.end - range.first;
    let each: u64 = if allocate {
        all.max(1)
    } else {
        all.div_ceil(TRIM_PIECES_MAX).max(TRIM_BLOCKS)
    };
    let firsts = (0..all.div_ceil(each)).map(|piece| range.first + piece * each);
    firsts
        .map(|first| RequestPiece::Zero {
            lba: Lba(first),
            blocks: each.min(range.end - first),
            allocate,
        })
        .collect()
}

/// The writes for the unaligned ends of a zeroed range: their old content, with the bytes in the range zeroed.
#[allow(clippy::cast_possible_truncation, reason = "offsets within a block")]
pub(crate) fn zeroed_edges(
    offset: u64,
    length: u64,
    edges: &[EdgeBlock],
    seal: impl Fn(Lba, &Bytes) -> Bytes,
) -> Vec<RequestPiece> {
    let zeroed = |edge: &EdgeBlock| {
        let base = edge.block * BLOCK_BYTES;
        let start = offset.saturating_sub(base) as usize;
        let end = (offset + length - base).min(BLOCK_BYTES) as usize;
        let mut new = BytesMut::from(&edge.data[..]);
        new[start..end].fill(0);
        writes(edge.block, &new.freeze(), Seeded::default(), &seal)
    };
    edges.iter().flat_map(zeroed).collect()
}

/// The block status request for a byte range, shortened to the limit of one request.
pub(crate) fn status(offset: u64, length: u64, extents_max: u32, snapshot: Option<SnapshotId>) -> Vec<RequestPiece> {
    let range = touched(offset, length);
    let blocks = (range.end - range.first).min(crate::group::STATUS_BLOCKS_MAX);
    vec![RequestPiece::Status {
        lba: Lba(range.first),
        blocks,
        extents_max,
        snapshot,
    }]
}

/// Cuts extents of whole blocks to a byte range.
pub(crate) fn trim_extents(extents: Vec<StatusExtent>, offset: u64, length: u64) -> Vec<StatusExtent> {
    let mut skip = offset % BLOCK_BYTES;
    let mut left = length;
    let mut out = Vec::with_capacity(extents.len());
    for extent in extents {
        let kept = (extent.length - skip).min(left);
        skip = 0;
        left -= kept;
        if kept > 0 {
            out.push(StatusExtent { length: kept, ..extent });
        }
    }
    out
}

/// Splits a range that exceeds one log entry at 1 MiB boundaries of the volume. A crash may keep one entry and lose the
/// next, and must not tear an aligned database page.
fn chunks(range: Range, seeded: Seeded) -> impl Iterator<Item = (Lba, u32)> {
    let step = u64::from(ENTRY_BLOCKS_MAX);
    let is_cut: bool = range.end - range.first > step && !mutated!(seeded, CutByRequest);
    let origin: u64 = range.first - if is_cut { range.first % step } else { 0 };
    (origin..range.end)
        .step_by(ENTRY_BLOCKS_MAX as usize)
        .map(move |start| {
            let first: u64 = start.max(range.first);
            #[allow(clippy::cast_possible_truncation, reason = "at most ENTRY_BLOCKS_MAX")]
            (Lba(first), (range.end.min(start + step) - first) as u32)
        })
}

/// The blocks that a byte range covers only in part, and which therefore need a read-modify-write.
pub(crate) fn partial_blocks(offset: u64, length: u64) -> Vec<u64> {
    let end = offset + length;
    let mut blocks = Vec::new();
    if !offset.is_multiple_of(BLOCK_BYTES) {
        blocks.push(offset / BLOCK_BYTES);
    }
    if !end.is_multiple_of(BLOCK_BYTES) && blocks.last() != Some(&(end / BLOCK_BYTES)) {
        blocks.push(end / BLOCK_BYTES);
    }
    blocks
}

/// Pads an unaligned write to whole blocks with the old content of its `edges`. Only here is a payload copied.
#[allow(clippy::cast_possible_truncation, reason = "requests have at most 32 MiB")]
pub(crate) fn merge(offset: u64, data: &Bytes, edges: &[EdgeBlock]) -> Bytes {
    let range = touched(offset, data.len() as u64);
    let length = ((range.end - range.first) * BLOCK_BYTES) as usize;
    let mut merged = BytesMut::zeroed(length);
    for edge in edges {
        let at = ((edge.block - range.first) * BLOCK_BYTES) as usize;
        merged[at..at + BLOCK_SIZE as usize].copy_from_slice(&edge.data);
    }
    let start = (offset - range.first * BLOCK_BYTES) as usize;
    merged[start..start + data.len()].copy_from_slice(data);
    merged.freeze()
}

/// Trims a reply of whole blocks to the byte range that the client asked for.
pub(crate) fn trim_read(pieces: Vec<BlockPiece>, offset: u64, length: u64) -> Vec<ReadPiece> {
    let mut skip = offset % BLOCK_BYTES;
    let mut left = length;
    let mut out: Vec<ReadPiece> = Vec::with_capacity(pieces.len());
    for piece in pieces {
        let size = match &piece {
            BlockPiece::Data(data) => data.len() as u64,
            BlockPiece::Zeros(blocks) => u64::from(*blocks) * BLOCK_BYTES,
        };
        let start = skip.min(size);
        let end = size.min(start + left);
        skip -= start;
        left -= end - start;
        if start == end {
            continue;
        }
        #[allow(clippy::cast_possible_truncation, reason = "inside a buffer")]
        match piece {
            BlockPiece::Data(data) => out.push(ReadPiece::Data(data.slice(start as usize..end as usize))),
            BlockPiece::Zeros(_) => match out.last_mut() {
                Some(ReadPiece::Zeros(count)) => *count += end - start,
                _ => out.push(ReadPiece::Zeros(end - start)),
            },
        }
    }
    out
}

/// One block's bytes from the answer to a read of that block.
pub(crate) fn one_block(pieces: &[BlockPiece]) -> Bytes {
    match pieces.first() {
        Some(BlockPiece::Data(data)) => data.clone(),
        _ => Bytes::from_static(&[0; BLOCK_SIZE as usize]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn edges_are_the_blocks_shared_with_others() {
        assert_eq!(partial_blocks(0, 4096), Vec::<u64>::new());
        assert_eq!(partial_blocks(1, 10), vec![0]);
        assert_eq!(partial_blocks(1, 4095), vec![0]);
        assert_eq!(partial_blocks(1, 4096), vec![0, 1]);
        assert_eq!(partial_blocks(4096, 1), vec![1]);
    }

    #[test]
    fn inside_never_leaves_the_range() {
        assert_eq!(inside(1, 4096), Range { first: 1, end: 1 });
        assert_eq!(inside(0, 8191), Range { first: 0, end: 1 });
        assert_eq!(inside(4096, 8192), Range { first: 1, end: 3 });
    }

    #[test]
    fn merging_keeps_what_was_around() {
        let data = Bytes::from(vec![7; 4096]);
        let merged = merge(4100, &Bytes::from_static(b"abc"), &[EdgeBlock { block: 1, data }]);
        assert_eq!(merged.len(), 4096);
        assert_eq!(&merged[..8], &[7, 7, 7, 7, b'a', b'b', b'c', 7]);
    }

    #[test]
    fn a_read_is_cut_to_what_was_asked() {
        let pieces = vec![
            BlockPiece::Zeros(1),
            BlockPiece::Data(Bytes::from(vec![1; 4096])),
            BlockPiece::Zeros(1),
        ];
        let cut = trim_read(pieces, 4000, 8192);
        let lengths: Vec<u64> = cut.iter().map(ReadPiece::len).collect();
        assert_eq!(lengths, vec![96, 4096, 4000]);
    }

    #[test]
    fn long_writes_are_split_without_copying() {
        let payload = Bytes::from(vec![3; 300 * 4096]);
        let pieces = writes(10, &payload, Seeded::default(), |_, plain| plain.clone());
        assert_eq!(pieces.len(), 2);
        let RequestPiece::Write {
            lba,
            payload: second,
            block_crcs,
        } = &pieces[1]
        else {
            unreachable!()
        };
        assert_eq!((lba.0, second.len(), block_crcs.len()), (256, 54 * 4096, 54));
        assert_eq!(second.as_ptr(), payload[246 * 4096..].as_ptr());
        assert_eq!(reads(Range { first: 10, end: 266 }, None).len(), 1);
    }

    #[test]
    fn requests_outside_the_volume_are_refused() {
        let read = BlockOp::Read {
            offset: 4096,
            length: 4097,
        };
        assert!(matches!(check(&read, 8192, false), Err(BlockError::OutOfRange { .. })));
        let trim = BlockOp::Trim {
            offset: u64::MAX,
            length: 2,
        };
        assert!(matches!(check(&trim, 8192, false), Err(BlockError::OutOfRange { .. })));
        assert_eq!(
            check(&BlockOp::Trim { offset: 0, length: 8 }, 8192, true),
            Err(BlockError::ReadOnly)
        );
    }
}
