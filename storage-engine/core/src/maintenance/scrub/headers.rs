//! Scrubs the headers of the log. Recovery must read every one of them, and refuses the disk if one is corrupt.
//!
//! The frames that were durable when the round began are followed from each segment's header on. The first flaw in a segment has the log
//! cut past that segment. A read error may be in a payload between the headers, but a needless cut costs only a checkpoint.

use std::collections::VecDeque;

use bytes::Bytes;
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};
use cairn_format::anchor::LogBeginning;
use cairn_format::frame::{self, FRAME_HEADER_BYTES_MAX};
use cairn_format::segment::SegmentHeader;

use crate::disk::DiskContext;
use crate::event::{DiskFault, ReadRange};

/// What is left to be read of one segment.
struct Unread {
    begins: LogBeginning,
    /// The byte offset of the next header, and the sequence of the next frame.
    offset: u64,
    sequence: u64,
    /// The sequence after the segment's last frame.
    end: u64,
}

pub(super) struct HeaderScrub {
    segments: VecDeque<Unread>,
}

impl HeaderScrub {
    pub(super) fn new(context: &DiskContext) -> Self {
        let log = &context.log;
        let unread = |ordinal: usize| {
            let begins: LogBeginning = log.beginning(ordinal)?;
            Some(Unread {
                begins,
                offset: context.config.geometry.segment_offset(begins.segment),
                sequence: begins.sequence,
                end: log
                    .beginning(ordinal + 1)
                    .map_or(log.durable_sequence() + 1, |next| next.sequence),
            })
        };
        Self {
            segments: (0..log.window_len()).map_while(unread).collect(),
        }
    }

    /// What to read next; `None` when all was read.
    #[allow(clippy::cast_possible_truncation, reason = "64 KiB")]
    pub(super) fn next(&mut self, context: &DiskContext) -> Option<ReadRange> {
        self.segments
            .retain(|own| own.sequence < own.end && context.log.has_frame(own.begins.sequence));
        let offset: u64 = self.segments.front()?.offset;
        let length: u32 = context
            .log
            .bytes_to_segment_end(offset)
            .min(FRAME_HEADER_BYTES_MAX as u32);
        Some(ReadRange { offset, length })
    }

    /// Returns whether a header is known to be corrupt.
    pub(super) fn read(&mut self, context: &mut DiskContext, result: &Result<Bytes, DiskFault>) -> bool {
        let Some(own) = self.segments.front_mut() else {
            return false;
        };
        let is_flawed: bool = !result.as_ref().is_ok_and(|bytes| own.follow(context, bytes));
        if is_flawed {
            own.end = own.sequence;
            context.header_damaged_in(own.begins.sequence, own.offset);
        }
        is_flawed && result.is_ok()
    }
}

impl Unread {
    /// Verifies the headers in `bytes`, which were read at `self.offset`. Returns `false` at the first invalid one.
    #[allow(clippy::cast_possible_truncation, reason = "places within a segment")]
    fn follow(&mut self, context: &DiskContext, bytes: &Bytes) -> bool {
        let (start, geometry) = (self.offset, &context.config.geometry);
        if start == geometry.segment_offset(self.begins.segment) {
            let header: Option<SegmentHeader> = bytes
                .get(..BLOCK_SIZE as usize)
                .and_then(|block| SegmentHeader::decode(block).ok());
            if header.is_none_or(|header| (header.epoch, header.first_sequence) != (self.begins.epoch, self.sequence)) {
                return false;
            }
            self.offset += BLOCK_BYTES;
        }
        while self.sequence < self.end && self.offset < start + bytes.len() as u64 {
            let rest: Bytes = bytes.slice((self.offset - start) as usize..);
            if self.offset > start && frame::header_bytes_of(&rest).is_ok_and(|needed| needed > rest.len()) {
                return true;
            }
            let own = (context.config.disk, self.offset / BLOCK_BYTES, self.sequence);
            let found = frame::decode(&rest).ok();
            let Some(frame) = found.filter(|frame| (frame.info.disk, frame.info.block, frame.info.sequence) == own)
            else {
                return false;
            };
            self.offset += u64::from(frame.header_blocks + frame.info.payload_blocks) * BLOCK_BYTES;
            self.sequence += 1;
        }
        self.sequence == self.end || self.offset < geometry.segment_end(self.begins.segment)
    }
}
