//! Walks the log in the order of its frames, and across gaps.
//!
//! Where a frame is missing, the rest of its segment is searched for the next one. The chain value cannot be checked
//! across a gap, so stale frames are recognised by their counters: a frame counts only if it has its segment's epoch,
//! and no later opening of the log has written its sequence or an earlier one.
//!
//! As in the core's recovery, a missing frame is *lost* if a later structure records that it was durable. The last
//! frames, which have no such record, count up to the first that is missing or whose payload does not match. That is a
//! torn tail, which was never acknowledged.

use std::collections::VecDeque;

use bytes::Bytes;
use cairn_format::entry::BlockCrcs;
use cairn_format::frame::{Frame, FrameInfo, FrameRecord};
use cairn_format::lost::is_as_written;

use crate::segments::{LogSegment, Segments};
use crate::source::{NewerFormat, Source, Window};

/// The next item of a walk through the log.
pub(crate) enum Found {
    Frame(Frame),
    /// Frames that were, or may have been, acknowledged and cannot be read.
    Gap,
}

/// The disk's block at which a record's payload starts.
pub(crate) fn payload_block(frame: &Frame, payload_offset: u32) -> u64 {
    frame.info.block + u64::from(frame.header_blocks) + u64::from(payload_offset)
}

struct Walk<'a> {
    source: Source<'a>,
    take: &'a mut dyn FnMut(Found),
    /// The sequence number after that of the last frame that was passed to `take`.
    delivered: u64,
    /// The sequence number after that of the last frame that was found.
    expected: u64,
    incarnation: u64,
    durable_upto: u64,
    unvouched: VecDeque<Frame>,
    /// Whether the block after the last frame that was found is unreadable, so that the log may continue there.
    is_end_unreadable: bool,
}

/// Passes the log's frames and gaps to `take`, from sequence number `first` on. The caller knows that the frames up to
/// `durable_upto` were durable.
pub(crate) fn walk(
    source: Source<'_>,
    segments: &Segments,
    (first, durable_upto): (u64, u64),
    take: &mut dyn FnMut(Found),
) -> Result<(), NewerFormat> {
    let mut walk = Walk {
        source,
        take,
        delivered: first,
        expected: first,
        incarnation: 0,
        durable_upto: durable_upto.max(segments.durable_upto),
        unvouched: VecDeque::new(),
        is_end_unreadable: false,
    };
    for (place, segment) in segments.log.iter().enumerate() {
        if segment.sequence >= first {
            walk.segment(segment, &segments.log[place + 1..])?;
        }
    }
    walk.finish(segments.is_any_unreadable);
    Ok(())
}

impl Walk<'_> {
    fn segment(&mut self, own: &LogSegment, later: &[LogSegment]) -> Result<(), NewerFormat> {
        let mut window = Window::new(self.source, own.segment);
        let std::ops::Range { start, end } = self.source.blocks_of(own.segment);
        let (mut block, mut is_searching): (u64, bool) = (start + 1, false);
        while block < end {
            if let Some(frame) = window
                .frame(block)?
                .filter(|frame| self.follows(&frame.info, own, later))
            {
                block = payload_block(&frame, frame.info.payload_blocks);
                is_searching = false;
                self.accept(frame);
                continue;
            }
            if !std::mem::replace(&mut is_searching, true) {
                let mut next = later.iter().take_while(|next| next.sequence <= self.expected);
                if next.any(|next| next.sequence == self.expected && next.incarnation >= self.incarnation) {
                    break;
                }
                self.is_end_unreadable |= window.block(block).is_none();
            }
            block += 1;
        }
        Ok(())
    }

    fn follows(&self, frame: &FrameInfo, own: &LogSegment, later: &[LogSegment]) -> bool {
        let mut rivals = later.iter().take_while(|next| next.sequence <= frame.sequence);
        frame.segment_epoch == own.epoch
            && frame.sequence >= self.expected
            && frame.incarnation >= self.incarnation
            && !rivals.any(|next| next.incarnation >= frame.incarnation)
    }

    fn accept(&mut self, frame: Frame) {
        (self.expected, self.incarnation) = (frame.info.sequence + 1, frame.info.incarnation);
        self.durable_upto = self.durable_upto.max(frame.info.durable_upto);
        self.is_end_unreadable = false;
        self.unvouched.push_back(frame);
        while let Some(frame) = self
            .unvouched
            .pop_front_if(|frame| frame.info.sequence <= self.durable_upto)
        {
            self.deliver(frame);
        }
    }

    fn deliver(&mut self, frame: Frame) {
        if frame.info.sequence > self.delivered {
            (self.take)(Found::Gap);
        }
        self.delivered = frame.info.sequence + 1;
        (self.take)(Found::Frame(frame));
    }

    fn finish(mut self, is_any_segment_unreadable: bool) {
        while let Some(frame) = self.unvouched.pop_front() {
            let is_next: bool = frame.info.sequence == self.delivered.max(self.durable_upto + 1);
            if !is_next || self.is_torn(&frame) {
                break;
            }
            self.deliver(frame);
        }
        if self.delivered <= self.durable_upto || self.is_end_unreadable || is_any_segment_unreadable {
            (self.take)(Found::Gap);
        }
    }

    /// Whether a readable payload block fails its checksum. Unreadable blocks do not prove a torn write, and are
    /// reported when they are exported.
    fn is_torn(&self, frame: &Frame) -> bool {
        frame.records.iter().any(|record| {
            let (offset, crcs): (u32, Vec<u32>) = match record {
                FrameRecord::Entry {
                    payload_offset, header, ..
                } => {
                    let crcs = BlockCrcs::of_header(header).map(|crcs| crcs.iter().collect());
                    (*payload_offset, crcs.unwrap_or_default())
                }
                FrameRecord::StageBlocks {
                    payload_offset,
                    portion,
                    ..
                } => (*payload_offset, portion.crcs().collect()),
                _ => return false,
            };
            let blocks: Vec<Option<Bytes>> = self.source.read_each(payload_block(frame, offset), crcs.len());
            let mut pairs = blocks.iter().zip(crcs);
            pairs.any(|(block, crc)| block.as_ref().is_some_and(|block| !is_as_written(block, crc)))
        })
    }
}
