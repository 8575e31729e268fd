//! The state of the scan: its position, the segments that it has passed through, and the last frames, for which nothing vouches yet.

use std::collections::VecDeque;

use bytes::Bytes;
use cairn_api::ids::{DiskId, GroupId};
use cairn_api::units::BLOCK_BYTES;
use cairn_format::anchor::LogBeginning;
use cairn_format::entry::BlockCrcs;
use cairn_format::frame::{Frame, FrameInfo, FrameRecord, genesis_chain};
use cairn_format::segment::SegmentHeader;
use cairn_format::superblock::Geometry;

use super::walk::End;
use super::{LogStart, LogSummary, RecoveredRecord, RecoverySink, Row, Rows};
use crate::event::{Base, GroupSpec, Member};
use crate::log::parse::PayloadPlace;
use crate::log::{OpenSegment, Placed};

/// Where the next frame is expected.
#[derive(Clone, Copy, Debug)]
pub(super) struct Position {
    /// The segment and the offset in it; `None` before the first segment.
    pub(super) open: Option<OpenSegment>,
    pub(super) sequence: u64,
    pub(super) chain: u64,
    /// The incarnation of the previous frame.
    pub(super) incarnation: u64,
    /// How many segments the log has passed through up to this position.
    pub(super) path_length: usize,
}

/// A frame that no later frame proves durable yet.
pub(super) struct Unvouched {
    /// The frame's position in the log.
    pub(super) at: Position,
    records: Vec<RecoveredRecord>,
}

/// A payload block, with the checksum that it must have.
#[derive(Clone, Copy)]
pub(super) struct ExpectedBlock {
    /// The block's address on the disk.
    pub(super) block: u64,
    pub(super) crc: u32,
}

impl Unvouched {
    /// Every block of the frame's payload, in order.
    pub(super) fn payload(&self) -> VecDeque<ExpectedBlock> {
        let expected = |(block, crc)| ExpectedBlock { block, crc };
        let mut blocks = VecDeque::new();
        for record in &self.records {
            match record {
                RecoveredRecord::Entry { placed, header } => {
                    if let Ok(crcs) = BlockCrcs::of_header(header) {
                        blocks.extend((placed.payload_block..).zip(crcs.iter()).map(expected));
                    }
                }
                RecoveredRecord::StageBlocks {
                    portion, payload_block, ..
                } => blocks.extend((*payload_block..).zip(portion.crcs()).map(expected)),
                _ => {}
            }
        }
        blocks
    }
}

/// A location that the disk cannot read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Unreadable {
    /// In bytes from the start of the disk.
    pub(super) offset: u64,
    /// The text of the disk's error.
    pub(super) words: String,
}

pub(super) struct Trail {
    pub(super) at: Position,
    /// The segments that hold the log, in order.
    pub(super) path: Vec<u32>,
    /// The segments of `path`, in the form that the log writer and an anchor use.
    pub(super) window: Vec<LogBeginning>,
    /// The frames after `durable`, in sequence order.
    pub(super) unvouched: VecDeque<Unvouched>,
    /// Every frame up to this sequence is proven durable.
    durable: u64,
    /// The highest incarnation seen in any frame, including frames beyond the log's end.
    pub(super) incarnation_max: u64,
    /// The first unreadable location that the decision depends on.
    pub(super) unreadable: Option<Unreadable>,
    pub(super) summary: LogSummary,
    /// The rows of the decision table that were met.
    pub(super) rows: Rows,
}

impl Trail {
    /// A scan positioned before the first frame. Frames before the beginning that an anchor names were durable before
    /// the anchor was written.
    pub(super) fn new(disk: DiskId, start: &LogStart, geometry: &Geometry) -> Self {
        let window: Vec<LogBeginning> = start.begins.into_iter().collect();
        let path: Vec<u32> = window.iter().map(|begins| begins.segment).collect();
        let open = start.begins.map(|begins| OpenSegment {
            segment: begins.segment,
            epoch: begins.epoch,
            cursor: geometry.segment_offset(begins.segment) + BLOCK_BYTES,
        });
        let at = Position {
            open,
            sequence: start.begins.map_or(1, |begins| begins.sequence),
            chain: start
                .begins
                .map_or_else(|| genesis_chain(disk), |begins| begins.chain_before),
            incarnation: start.begins.map_or(0, |begins| begins.incarnation),
            path_length: path.len(),
        };
        Self {
            at,
            path,
            window,
            unvouched: VecDeque::new(),
            durable: at.sequence - 1,
            incarnation_max: at.incarnation,
            unreadable: None,
            summary: LogSummary::default(),
            rows: Rows::none(),
        }
    }

    /// Moves the scan into the next segment of the log, whose first frame is at `cursor`.
    pub(super) fn enter(&mut self, header: &SegmentHeader, cursor: u64) {
        assert_eq!(
            (header.first_sequence, header.chain_before),
            (self.at.sequence, self.at.chain),
            "it continues here"
        );
        self.path.push(header.segment);
        self.window.push(LogBeginning {
            segment: header.segment,
            epoch: header.epoch,
            incarnation: header.incarnation,
            sequence: header.first_sequence,
            chain_before: header.chain_before,
        });
        self.at.open = Some(OpenSegment {
            segment: header.segment,
            epoch: header.epoch,
            cursor,
        });
        self.at.incarnation = self.at.incarnation.max(header.incarnation);
        self.at.path_length = self.path.len();
        self.saw(header.incarnation);
    }

    /// Accepts the frame at the current position, whose header is valid. Delivers the frames that it proves durable.
    pub(super) fn accept(&mut self, frame: Frame, sink: &mut impl RecoverySink) {
        let at = self.at;
        let length = (u64::from(frame.header_blocks) + u64::from(frame.info.payload_blocks)) * BLOCK_BYTES;
        if let Some(open) = &mut self.at.open {
            open.cursor += length;
        }
        self.at.sequence += 1;
        self.at.chain = frame.chain;
        self.at.incarnation = frame.info.incarnation;
        self.saw(frame.info.incarnation);
        self.durable = self.durable.max(frame.info.durable_upto);
        self.unvouched.push_back(Unvouched {
            at,
            records: recovered(frame),
        });
        while let Some(frame) = self.unvouched.pop_front_if(|frame| frame.at.sequence <= self.durable) {
            self.rows.insert(Row::Whole);
            self.deliver(frame, sink);
        }
    }

    /// Truncates the log before the unvouched frame at index `place`.
    pub(super) fn cut(&mut self, place: usize) {
        let Some(frame) = self.unvouched.get(place) else { return };
        self.at = frame.at;
        self.path.truncate(self.at.path_length);
        self.window.truncate(self.at.path_length);
        self.unvouched.truncate(place);
    }

    /// Delivers the remaining frames, which have passed verification, to the sink.
    pub(super) fn deliver_all(&mut self, sink: &mut impl RecoverySink) {
        while let Some(frame) = self.unvouched.pop_front() {
            self.rows.insert(Row::WholeUnvouched);
            self.deliver(frame, sink);
        }
        self.summary.segments = u32::try_from(self.path.len()).unwrap_or(u32::MAX);
    }

    /// Records how the log ends. If that location is unreadable, the decision depends on it.
    pub(super) fn ends(&mut self, end: &End) {
        if let End::Unreadable(unreadable) = end {
            self.cannot_read(unreadable);
        }
    }

    /// Records an unreadable location that the decision depends on, unless one is known already.
    pub(super) fn cannot_read(&mut self, unreadable: &Unreadable) {
        self.unreadable.get_or_insert_with(|| unreadable.clone());
    }

    pub(super) fn saw(&mut self, incarnation: u64) {
        self.incarnation_max = self.incarnation_max.max(incarnation);
    }

    fn deliver(&mut self, frame: Unvouched, sink: &mut impl RecoverySink) {
        self.summary.frames += 1;
        for record in frame.records {
            self.summary.entries += u64::from(matches!(record, RecoveredRecord::Entry { .. }));
            sink.record(record);
        }
    }
}

fn recovered(frame: Frame) -> Vec<RecoveredRecord> {
    let place = PayloadPlace::of(&frame);
    let info = frame.info;
    let records = frame.records.into_iter();
    records.map(|record| recovered_record(record, place, &info)).collect()
}

fn recovered_entry(placed: Placed, header: Bytes) -> RecoveredRecord {
    // An empty slice would keep the frame's bytes.
    let header = if header.is_empty() { Bytes::new() } else { header };
    RecoveredRecord::Entry { placed, header }
}

fn spec_of(group: GroupId, size_blocks: u64, base: Option<Base>, members: Vec<Member>) -> GroupSpec {
    GroupSpec {
        group,
        size_blocks,
        base,
        members,
    }
}

fn recovered_record(record: FrameRecord, place: PayloadPlace, frame: &FrameInfo) -> RecoveredRecord {
    let sequence = frame.sequence;
    match record {
        FrameRecord::Entry {
            group,
            term,
            index,
            payload_offset,
            header,
        } => {
            let placed = Placed {
                group,
                term,
                index,
                payload_block: place.block(&header, payload_offset),
                frame_offset: frame.block * BLOCK_BYTES,
            };
            recovered_entry(placed, header)
        }
        FrameRecord::HardState {
            group,
            term,
            vote,
            commit,
        } => RecoveredRecord::HardState {
            group,
            term,
            vote,
            commit,
        },
        FrameRecord::GroupCreated {
            group,
            size_blocks,
            base,
            members,
            replica,
            index,
            term,
        } => RecoveredRecord::GroupCreated {
            spec: spec_of(group, size_blocks, base, members),
            replica,
            index,
            term,
            sequence,
        },
        FrameRecord::GroupDropped { group } => RecoveredRecord::GroupDropped(group),
        FrameRecord::StageBegin {
            group,
            mark,
            term,
            have,
        } => RecoveredRecord::StageBegin {
            group,
            mark,
            term,
            have,
        },
        FrameRecord::StageBlocks {
            group,
            payload_offset,
            portion,
        } => RecoveredRecord::StageBlocks {
            group,
            payload_block: place.block_of(portion.data_blocks(), payload_offset),
            portion,
        },
        FrameRecord::StageDone { group, state } => RecoveredRecord::StageDone { group, state },
        FrameRecord::Moved { group, runs } => RecoveredRecord::Moved { group, runs, sequence },
    }
}
