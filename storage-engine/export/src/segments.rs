//! Finds the segments of the log and of the index.
//!
//! A segment of the log is known by its header or by its first frame, which repeats what matters. If both are destroyed it looks like
//! one that was never used. The writer takes segments in ascending order, so of several such segments in a row only the first is
//! searched block by block, and the next one only if that search found something.

use bytes::Bytes;
use cairn_format::frame::FrameInfo;
use cairn_format::segment::{HeadKind, SegmentHeader};

use crate::source::{NewerFormat, Source, Window, intact};

/// A segment that contains log frames, current or stale.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogSegment {
    pub(crate) segment: u32,
    pub(crate) epoch: u64,
    pub(crate) incarnation: u64,
    /// The sequence number of the segment's first known frame.
    pub(crate) sequence: u64,
}

/// The segments of a region, classified by content.
#[derive(Default)]
pub(crate) struct Segments {
    /// The log segments, sorted by sequence number, then by incarnation.
    pub(crate) log: Vec<LogSegment>,
    /// The segments that contain, or may contain, checkpoints.
    pub(crate) index: Vec<u32>,
    /// The highest frame sequence number that a segment header records as durable.
    pub(crate) durable_upto: u64,
    /// Whether the start of some segment is unreadable, so that the log may continue there.
    pub(crate) is_any_unreadable: bool,
}

impl LogSegment {
    const fn of_frame(segment: u32, frame: &FrameInfo) -> Self {
        Self {
            segment,
            epoch: frame.segment_epoch,
            incarnation: frame.incarnation,
            sequence: frame.sequence,
        }
    }
}

impl Segments {
    pub(crate) fn read(source: Source<'_>) -> Result<Self, NewerFormat> {
        let mut found = Self::default();
        let mut follows_unused = false;
        for segment in 0..source.geometry.segment_count {
            if found.identify(source, segment)? {
                follows_unused = false;
            } else if !follows_unused {
                follows_unused = !found.search(source, segment)?;
            }
        }
        found.log.sort_by_key(|one| (one.sequence, one.incarnation));
        Ok(found)
    }

    /// Classifies a segment by its first two blocks. Returns false if they do not say what it contains.
    fn identify(&mut self, source: Source<'_>, segment: u32) -> Result<bool, NewerFormat> {
        let first: u64 = source.blocks_of(segment).start;
        let blocks: Vec<Option<Bytes>> = source.read_each(first, 2);
        let header: Option<SegmentHeader> = match &blocks[0] {
            Some(block) => intact(SegmentHeader::decode(block))?,
            None => None,
        };
        let header: Option<SegmentHeader> = header.filter(|own| own.disk == source.disk && own.segment == segment);
        let frame: Option<FrameInfo> = match &blocks[1] {
            Some(block) => source.frame(first + 1, block)?.map(|frame| frame.info),
            None => None,
        };
        self.durable_upto = self.durable_upto.max(header.map_or(0, |header| header.durable_upto));
        match (header, frame) {
            (_, Some(frame)) if header.is_none_or(|header| header.epoch < frame.segment_epoch) => {
                self.log.push(LogSegment::of_frame(segment, &frame));
            }
            (Some(header), _) => match header.head {
                HeadKind::Hot => self.log.push(LogSegment {
                    segment,
                    epoch: header.epoch,
                    incarnation: header.incarnation,
                    sequence: header.first_sequence,
                }),
                HeadKind::Index => self.index.push(segment),
                HeadKind::Cold => {}
            },
            (None, _) => {
                self.is_any_unreadable |= blocks.iter().all(Option::is_none);
                if !blocks[1].as_ref().is_some_and(cairn_format::chunk::is_chunk) {
                    return Ok(false);
                }
                self.index.push(segment);
            }
        }
        Ok(true)
    }

    /// Scans the rest of a segment for a frame, and returns whether it found one. Frames of the segment's latest use
    /// come first.
    fn search(&mut self, source: Source<'_>, segment: u32) -> Result<bool, NewerFormat> {
        let mut window = Window::new(source, segment);
        for block in source.blocks_of(segment).skip(2) {
            if let Some(frame) = window.frame(block)? {
                self.log.push(LogSegment::of_frame(segment, &frame.info));
                return Ok(true);
            }
        }
        Ok(false)
    }
}
