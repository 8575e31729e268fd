//! The second phase of log recovery: follows the frames in order, until one is missing or invalid.

use bytes::Bytes;
use cairn_api::ids::DiskId;
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};
use cairn_format::error::FormatError;
use cairn_format::frame::{self, FRAME_HEADER_BYTES_MAX, Frame};
use cairn_format::segment::SegmentHeader;
use cairn_format::superblock::Geometry;

use super::tail::TailCheck;
use super::trail::{Trail, Unreadable};
use super::{Context, Input, LogOutcome, LogStart, READ_BYTES_MAX, RecoverySink, Row, ScanPhase, ScanStep};
use crate::event::ReadRange;
use crate::log::OpenSegment;

/// After a frame of at least this length, only the next header is read, so that the payload is skipped.
pub(crate) const LONG_FRAME_BYTES: u64 = 256 << 10;

/// What is found at the position where the log ends.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum End {
    /// No frame is there.
    Nothing,
    /// A valid frame that is not the next one, with the row of the decision table that applies.
    NotNext(Row),
    /// An incomplete frame, with the row of the decision table that applies and a description.
    Torn(Row, String),
    /// The position is unreadable.
    Unreadable(Unreadable),
}

impl End {
    /// The log ends at a torn frame header.
    fn torn(reason: impl Into<String>) -> Self {
        Self::Torn(Row::TornHeader, reason.into())
    }
}

/// What was found at the position of the next frame.
enum FrameLookup {
    Frame(Frame),
    /// This many bytes must be read at the position first.
    NotRead(usize),
    End(End),
    Unsupported(FormatError),
}

enum NextPart {
    Frame(Frame),
    /// A frame of a later incarnation than the segment that would continue the log here, which was abandoned.
    LaterFrame(Frame),
    Segment(SegmentHeader),
    Read(ReadRange),
    End(End),
    Unsupported {
        offset: u64,
        error: FormatError,
    },
}

pub(super) struct Walk {
    trail: Trail,
    buffer: Bytes,
    buffer_offset: u64,
    last_frame_bytes: u64,
    /// A long read has failed, so reads are kept minimal to find the unreadable block.
    is_careful: bool,
    /// The location at which a minimal read has failed.
    failed: Option<Unreadable>,
}

impl Walk {
    pub(super) fn new(disk: DiskId, start: &LogStart, geometry: &Geometry) -> Self {
        Self {
            trail: Trail::new(disk, start, geometry),
            buffer: Bytes::new(),
            buffer_offset: 0,
            last_frame_bytes: 0,
            is_careful: false,
            failed: None,
        }
    }

    pub(super) fn step(
        mut self: Box<Self>,
        context: &Context<'_>,
        input: Option<Input>,
        sink: &mut impl RecoverySink,
    ) -> ScanStep {
        if let Some(input) = input {
            self.take(input);
        }
        loop {
            match self.next_part(context) {
                NextPart::Frame(frame) => self.accept(frame, sink),
                NextPart::LaterFrame(frame) => {
                    self.trail.rows.insert(Row::LaterOpening);
                    self.accept(frame, sink);
                }
                NextPart::Segment(header) => {
                    if self.trail.at.open.is_some() {
                        self.trail.rows.insert(Row::Continued);
                    }
                    let cursor = context.geometry.segment_offset(header.segment) + BLOCK_BYTES;
                    self.trail.enter(&header, cursor);
                    self.is_careful = false;
                }
                NextPart::Read(range) => {
                    let then = ScanPhase::Walk(self);
                    return ScanStep::Read { range, then };
                }
                NextPart::End(end) => {
                    return ScanStep::Next(ScanPhase::Tail(Box::new(TailCheck::new(self.trail, end))));
                }
                NextPart::Unsupported { offset, error } => {
                    return ScanStep::end(LogOutcome::Unsupported { offset, error }, self.trail.rows);
                }
            }
        }
    }

    fn take(&mut self, input: Input) {
        match input.result {
            Ok(bytes) => (self.buffer, self.buffer_offset) = (bytes, input.offset),
            Err(fault) if self.is_careful => {
                let (offset, words): (u64, String) = (input.offset, fault.to_string());
                self.failed = Some(Unreadable { offset, words });
            }
            Err(_) => self.is_careful = true,
        }
    }

    fn accept(&mut self, frame: Frame, sink: &mut impl RecoverySink) {
        self.last_frame_bytes = (u64::from(frame.header_blocks) + u64::from(frame.info.payload_blocks)) * BLOCK_BYTES;
        self.is_careful = false;
        self.trail.accept(frame, sink);
    }

    /// Finds the next part of the log. A segment that continues the log here takes precedence over a frame at this
    /// position, which is then stale, unless the frame has a later incarnation.
    fn next_part(&self, context: &Context<'_>) -> NextPart {
        let at = &self.trail.at;
        let segment = context
            .headers
            .continuing(at.sequence, at.chain, &self.trail.path)
            .filter(|header| header.incarnation >= at.incarnation);
        let Some(open) = at.open else {
            return segment.map_or(NextPart::End(End::Nothing), NextPart::Segment);
        };
        match (self.frame_at(context, &open), segment) {
            (FrameLookup::NotRead(needed), _) => self.read(context, &open, needed),
            // The unreadable block may be a frame of a later incarnation than that segment.
            (FrameLookup::End(end @ End::Unreadable(_)), _) => NextPart::End(end),
            (FrameLookup::Unsupported(error), _) => NextPart::Unsupported {
                offset: open.cursor,
                error,
            },
            (FrameLookup::Frame(frame), Some(header)) if frame.info.incarnation > header.incarnation => {
                NextPart::LaterFrame(frame)
            }
            (_, Some(header)) => NextPart::Segment(header),
            (FrameLookup::Frame(frame), None) => NextPart::Frame(frame),
            (FrameLookup::End(end), None) => NextPart::End(end),
        }
    }

    #[allow(
        clippy::cast_possible_truncation,
        reason = "the lengths are bounded by READ_BYTES_MAX"
    )]
    fn read(&self, context: &Context<'_>, open: &OpenSegment, needed: usize) -> NextPart {
        let left = context.geometry.segment_end(open.segment) - open.cursor;
        let wanted = if self.is_careful {
            needed as u64
        } else if self.last_frame_bytes >= LONG_FRAME_BYTES {
            FRAME_HEADER_BYTES_MAX as u64
        } else {
            u64::from(READ_BYTES_MAX)
        };
        NextPart::Read(ReadRange {
            offset: open.cursor,
            length: wanted.min(left) as u32,
        })
    }

    fn frame_at(&self, context: &Context<'_>, open: &OpenSegment) -> FrameLookup {
        let left = context.geometry.segment_end(open.segment) - open.cursor;
        if left < BLOCK_BYTES {
            return FrameLookup::End(End::Nothing);
        }
        let Some(first_block) = self.buffered(open.cursor, BLOCK_SIZE as usize) else {
            return self.not_read(open.cursor, BLOCK_SIZE as usize);
        };
        let header_bytes = match frame::header_bytes_of(&first_block) {
            Ok(bytes) => bytes,
            Err(FormatError::Magic { .. }) => return FrameLookup::End(End::Nothing),
            Err(error) => return FrameLookup::End(End::torn(error.to_string())),
        };
        if header_bytes as u64 > left {
            return FrameLookup::End(End::torn("its header is longer than what is left of its segment"));
        }
        let Some(bytes) = self.buffered(open.cursor, header_bytes) else {
            return self.not_read(open.cursor, header_bytes);
        };
        // A copy of the header alone: its records must not keep the whole read in memory.
        match frame::decode(&Bytes::copy_from_slice(&bytes)) {
            Ok(frame) => self.judge(context, open, frame, left),
            Err(error) if error.is_newer() => FrameLookup::Unsupported(error),
            Err(error) => FrameLookup::End(End::torn(error.to_string())),
        }
    }

    /// Decides whether a valid frame is the next one of this log.
    fn judge(&self, context: &Context<'_>, open: &OpenSegment, frame: Frame, left: u64) -> FrameLookup {
        let (at, info) = (&self.trail.at, &frame.info);
        if info.disk != context.disk || info.block != open.cursor / BLOCK_BYTES {
            return FrameLookup::End(End::NotNext(Row::Stranger));
        }
        let is_next = info.segment_epoch == open.epoch
            && info.sequence == at.sequence
            && info.previous_chain == at.chain
            && info.incarnation >= at.incarnation;
        if !is_next {
            return FrameLookup::End(End::NotNext(Row::Leftover));
        }
        let length = (u64::from(frame.header_blocks) + u64::from(info.payload_blocks)) * BLOCK_BYTES;
        if length > left {
            return FrameLookup::End(End::torn("it is longer than what is left of its segment"));
        }
        FrameLookup::Frame(frame)
    }

    fn buffered(&self, offset: u64, length: usize) -> Option<Bytes> {
        let start = usize::try_from(offset.checked_sub(self.buffer_offset)?).ok()?;
        let end = start.checked_add(length)?;
        (end <= self.buffer.len()).then(|| self.buffer.slice(start..end))
    }

    fn not_read(&self, offset: u64, length: usize) -> FrameLookup {
        match &self.failed {
            Some(failed) if failed.offset == offset => FrameLookup::End(End::Unreadable(failed.clone())),
            _ => FrameLookup::NotRead(length),
        }
    }
}
