//! Reading back one frame's header, for old entries that are no longer in memory.

use bytes::Bytes;
use cairn_api::ids::{DiskId, GroupId, LogIndex, Term};
use cairn_api::units::BLOCK_SIZE;
use cairn_format::error::FormatError;
use cairn_format::frame::{self, Frame, FrameRecord};

use super::LogWriter;
use crate::event::DiskFault;

/// A Raft entry as a frame's header records it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FrameEntry {
    /// The entry's Raft term.
    pub term: Term,
    /// The entry's Raft index.
    pub index: LogIndex,
    /// The encoded header.
    pub header: Bytes,
    /// The first disk block of the entry's payload; 0 if it has none.
    pub payload_block: u64,
}

/// Why the entries of a frame cannot be read back.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FrameFault {
    /// The read failed.
    #[error(transparent)]
    Disk(DiskFault),
    /// The bytes are not a valid frame.
    #[error(transparent)]
    Format(#[from] FormatError),
    /// The frame belongs to the first disk, but was read from the second.
    #[error("the frame belongs to disk {0}, this is disk {1}")]
    Foreign(DiskId, DiskId),
}

/// The entries of `group` in the frame at the start of `bytes`. [`HeaderRead`] says how many bytes to read.
///
/// The headers are copied out, so that keeping one does not keep the whole buffer.
pub fn parse_frame_entries(disk: DiskId, bytes: &Bytes, group: GroupId) -> Result<Vec<FrameEntry>, FrameFault> {
    let frame = frame::decode(bytes)?;
    if frame.info.disk != disk {
        return Err(FrameFault::Foreign(frame.info.disk, disk));
    }
    let place = PayloadPlace::of(&frame);
    Ok(frame
        .records
        .into_iter()
        .filter_map(|record| match record {
            FrameRecord::Entry {
                group: of,
                term,
                index,
                payload_offset,
                header,
            } if of == group => Some(FrameEntry {
                term,
                index,
                payload_block: place.block(&header, payload_offset),
                header: Bytes::copy_from_slice(&header),
            }),
            _ => None,
        })
        .collect())
}

/// A read of a frame's header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FrameRead {
    /// Byte offset of the frame.
    pub offset: u64,
    /// How much of the frame is read.
    pub header: HeaderRead,
}

impl FrameRead {
    /// The first read of the frame at `offset`.
    pub const fn of(offset: u64) -> Self {
        Self {
            offset,
            header: HeaderRead::Guess,
        }
    }

    /// Bytes to read.
    pub fn bytes(self, log: &LogWriter) -> u32 {
        self.header.bytes(log.bytes_to_segment_end(self.offset))
    }

    /// The read to try next if this one did not return the complete header; `None` if no other read would help.
    pub fn next(self, result: &Result<Bytes, DiskFault>, log: &LogWriter) -> Option<Self> {
        let header = self.header.next(result, log.bytes_to_segment_end(self.offset))?;
        Some(Self { header, ..self })
    }
}

/// How much of a frame to read in order to get its header.
///
/// Most headers fit the guess. But a read that extends past the header may fail on a bad sector in the payload,
/// although the header is readable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HeaderRead {
    /// Two blocks, which is enough for most headers.
    Guess,
    /// The first block, which says how long the header is.
    FirstBlock,
    /// Exactly the header, which has this many bytes.
    Whole(u32),
}

impl HeaderRead {
    /// The length of the read, given that `left` bytes remain in the segment.
    pub fn bytes(self, left: u32) -> u32 {
        let wanted = match self {
            Self::Guess => 2 * BLOCK_SIZE,
            Self::FirstBlock => BLOCK_SIZE,
            Self::Whole(bytes) => bytes,
        };
        wanted.min(left)
    }

    /// The read to try next if this one did not return the complete header; `None` if no other read would help.
    pub fn next(self, result: &Result<Bytes, DiskFault>, left: u32) -> Option<Self> {
        match (self, result) {
            (Self::Guess, Err(_)) => Some(Self::FirstBlock),
            (Self::Guess | Self::FirstBlock, Ok(bytes)) => {
                let header_bytes = u32::try_from(frame::header_bytes_of(bytes).ok()?).ok()?;
                let is_longer = header_bytes as usize > bytes.len() && header_bytes <= left;
                is_longer.then_some(Self::Whole(header_bytes))
            }
            (Self::FirstBlock | Self::Whole(_), _) => None,
        }
    }
}

/// Where a frame's payload starts.
#[derive(Clone, Copy)]
pub(super) struct PayloadPlace {
    first_block: u64,
}

impl PayloadPlace {
    pub(super) fn of(frame: &Frame) -> Self {
        Self {
            first_block: frame.info.block + u64::from(frame.header_blocks),
        }
    }

    /// The block of an entry's payload; 0 if it has none.
    pub(super) fn block(self, header: &[u8], payload_offset: u32) -> u64 {
        // The frame was decoded, so its entries' headers are sound.
        let blocks = cairn_format::entry::BlockCrcs::of_header(header).map_or(0, |crcs| crcs.count());
        self.block_of(blocks, payload_offset)
    }

    /// The first disk block of a payload of `blocks` blocks; 0 if it is empty.
    pub(super) fn block_of(self, blocks: u32, payload_offset: u32) -> u64 {
        if blocks > 0 {
            self.first_block + u64::from(payload_offset)
        } else {
            0
        }
    }
}
