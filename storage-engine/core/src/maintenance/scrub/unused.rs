//! Scrubs the unused space that recovery reads, in which only a read error matters.
//!
//! Recovery reads the headers of segments, and searches the space where the log would continue. It refuses the disk if
//! any of that is unreadable, because acknowledged frames might be there. A running core knows that none are. So it has
//! the segment cleared (`disk::repair::clear`), or moves the log out of it.
//!
//! Where recovery searches depends on all that it finds on the way. So the scrub runs the real [`Recovery`] of the log,
//! and performs its reads. It drops the records and the outcome, which mean nothing while the log is being written. It
//! also reads one more free segment, in case the log advances.
//!
//! The search changes with every checkpoint, so this is the last part of a pass. A repair takes another checkpoint, and may
//! leave its bad block in a segment that is searched next. So the part is repeated until it can read everything. The log moves only
//! after a round that has retired no free segment: it would pass over that one, into a segment that nothing has read.
//!
//! # Why the zeros are safe
//! They are written only after a block has failed twice on its own, and only to one of these:
//! - A segment that nothing durable refers to. A free one is retired first, and so is not reused before the writes have ended.
//! - The header of a segment that the log is not in. Recovery needs no such header, and tolerates a corrupt one.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};
use cairn_format::superblock::Geometry;

use crate::disk::DiskContext;
use crate::disk::space::segments::Role;
use crate::event::{DiskFault, IoId, ReadRange};
use crate::log::recovery::{LogRead, LogStart, READ_BYTES_MAX, RecoveredRecord, Recovery, RecoverySink};
use crate::mutation::mutated;

/// The purpose of a read of unused space.
#[derive(Clone, Copy)]
enum Purpose {
    Recovery(IoId),
    NextSegment,
    /// One block of a failed read, with the number of the attempt.
    Probe(u32),
}

struct Discard;

impl RecoverySink for Discard {
    fn record(&mut self, _: RecoveredRecord) {}
}

pub(super) struct UnusedScrub {
    recovery: Box<Recovery>,
    last_io: u64,
    /// The remaining reads. The first one is in flight.
    reads: VecDeque<(ReadRange, Purpose)>,
    /// The offsets of the blocks that were probed.
    probed: BTreeSet<u64>,
    /// The segments in which a block has failed twice on its own.
    bad_segments: BTreeSet<u32>,
    /// A bad block is in a free segment that the disk cannot spare now.
    pub(super) is_withheld: bool,
    has_retired: bool,
    /// Whether the scrub ends at the first bad block, without the rest of the simulated recovery.
    is_hurried: bool,
    /// The offsets of bad blocks in the log's segments.
    in_log: Vec<u64>,
}

impl UnusedScrub {
    pub(super) fn new(context: &DiskContext) -> Self {
        let geometry: Geometry = context.config.geometry;
        let start: LogStart = context
            .checkpointed
            .log_start(geometry.segment_count)
            .unwrap_or_default();
        let mut scrub = Self {
            recovery: Box::new(Recovery::new(context.config.disk, geometry, start)),
            last_io: 0,
            reads: VecDeque::new(),
            probed: BTreeSet::new(),
            bad_segments: BTreeSet::new(),
            is_withheld: false,
            has_retired: false,
            is_hurried: false,
            in_log: Vec::new(),
        };
        if mutated!(context.seeded, ScrubSkipsUnused) {
            return scrub;
        }
        scrub.drive(|recovery, mut ids, out| recovery.start(&mut ids, out));
        // The recovery searches the next free segment. The second takes its place if the log moves on.
        let second: Option<u32> = context.log.free_segments_in_order().nth(1);
        let begins = second.map(|segment| geometry.segment_offset(segment));
        scrub
            .reads
            .extend(begins.into_iter().flat_map(|offset| rest_of_segment(context, offset)));
        scrub
    }

    /// Like [`Self::new`], but first reads what has most likely changed since the last pass, since time may run out.
    pub(super) fn from_end_of_log(context: &DiskContext) -> Self {
        let mut scrub = Self::new(context);
        let next = context.log.free_segments_in_order().take(1);
        let begins = context
            .log
            .end()
            .into_iter()
            .chain(next.map(|segment| context.config.geometry.segment_offset(segment)));
        let first = begins.flat_map(|offset| rest_of_segment(context, offset));
        scrub.reads = first.chain(scrub.reads).collect();
        scrub.is_hurried = true;
        scrub
    }

    /// Takes the recovery a step further, and queues its reads.
    fn drive(&mut self, step: impl FnOnce(&mut Recovery, &mut dyn FnMut() -> IoId, &mut Vec<LogRead>)) {
        let mut out: Vec<LogRead> = Vec::new();
        let mut next_io = || {
            self.last_io += 1;
            IoId(self.last_io)
        };
        step(&mut self.recovery, &mut next_io, &mut out);
        let read = |LogRead { io, offset, length }| (ReadRange { offset, length }, Purpose::Recovery(io));
        self.reads.extend(out.into_iter().map(read));
    }

    pub(super) fn has_found(&self) -> bool {
        !self.bad_segments.is_empty()
    }

    /// What to read next; `None` when all was read.
    pub(super) fn next(&self) -> Option<ReadRange> {
        self.reads.front().map(|(range, _)| *range)
    }

    /// Records a bad block, and drops the segment's other reads except those of recovery. The whole segment will be
    /// replaced, and failing reads are slow.
    fn found(&mut self, context: &mut DiskContext, offset: u64) {
        context.note_bad_sector(offset / BLOCK_BYTES);
        let segment: u32 = context.segments.segment_of(offset / BLOCK_BYTES);
        self.bad_segments.insert(segment);
        let blocks: Range<u64> = context.segments.blocks_of(segment);
        self.reads.retain(|(range, purpose)| {
            matches!(purpose, Purpose::Recovery(_)) || !blocks.contains(&(range.offset / BLOCK_BYTES))
        });
    }

    pub(super) fn read(&mut self, context: &mut DiskContext, result: &Result<Bytes, DiskFault>) {
        let Some((range, purpose)) = self.reads.pop_front() else {
            return;
        };
        match (result, purpose) {
            (Ok(_) | Err(DiskFault::Short { .. }), _) => {}
            (Err(_), Purpose::Probe(1)) => self.reads.push_front((range, Purpose::Probe(2))),
            (Err(_), Purpose::Probe(_)) if context.log.ordinal(range.offset).is_some() => {
                self.found(context, range.offset);
                self.in_log.push(range.offset);
            }
            (Err(fault), Purpose::Probe(_)) => {
                self.found(context, range.offset);
                replace(context, range.offset, fault);
                let role: Role = context
                    .segments
                    .role(context.segments.segment_of(range.offset / BLOCK_BYTES));
                self.is_withheld |= role == Role::Free;
                self.has_retired |= matches!(role, Role::Dead(_));
            }
            (Err(_), _)
                if self
                    .bad_segments
                    .contains(&context.segments.segment_of(range.offset / BLOCK_BYTES)) => {}
            (Err(_), Purpose::Recovery(_) | Purpose::NextSegment) => {
                let offsets = (range.offset..range.offset + u64::from(range.length)).step_by(BLOCK_SIZE as usize);
                for offset in offsets.filter(|offset| self.probed.insert(*offset)) {
                    self.reads.push_front((block_at(offset), Purpose::Probe(1)));
                }
            }
        }
        if let Purpose::Recovery(io) = purpose {
            self.drive(|recovery, mut ids, out| {
                drop(recovery.completed(io, result.clone(), &mut ids, out, &mut Discard));
            });
        }
        if self.is_hurried && self.has_found() && matches!(self.reads.front(), Some((_, Purpose::Recovery(_)))) {
            self.reads.clear();
        }
        if self.reads.is_empty() && !self.has_retired {
            self.in_log.drain(..).for_each(|offset| context.header_damaged(offset));
        }
    }
}

fn rest_of_segment(context: &DiskContext, from: u64) -> impl Iterator<Item = (ReadRange, Purpose)> {
    let end: u64 = from + u64::from(context.log.bytes_to_segment_end(from));
    (from..end).step_by(READ_BYTES_MAX as usize).map(|offset| {
        let length: u32 = context.log.bytes_to_segment_end(offset).min(READ_BYTES_MAX);
        (ReadRange { offset, length }, Purpose::NextSegment)
    })
}

/// Makes sure that recovery does not meet this unreadable block, which is outside the log.
fn replace(context: &mut DiskContext, offset: u64, fault: &DiskFault) {
    let segment: u32 = context.segments.segment_of(offset / BLOCK_BYTES);
    let is_header: bool = offset == context.config.geometry.segment_offset(segment);
    if retire_if_free(context, segment) {
        tracing::warn!(disk = %context.config.disk, offset, %fault, "an unused block is unreadable: overwriting its segment");
    } else if is_header && context.io.is_writing_at(offset) {
        // The segment has just been taken, and its first write replaces the header. The next round reads that.
    } else if is_header && context.segments.role(segment) != Role::Free {
        tracing::warn!(disk = %context.config.disk, offset, %fault, "the header of a segment is unreadable: overwriting it");
        context.clear_header(segment);
    } else {
        // The last checkpoint may list the segment as free, so that recovery would search it.
        context.checkpointed.request();
    }
}

/// Marks a free segment dead, unless it is among the last free ones, which are reserved. Returns whether it is dead.
pub(super) fn retire_if_free(context: &mut DiskContext, segment: u32) -> bool {
    context.retire_free(segment, context.ledger.reserve() + 1);
    matches!(context.segments.role(segment), Role::Dead(_))
}

const fn block_at(offset: u64) -> ReadRange {
    ReadRange {
        offset,
        length: BLOCK_SIZE,
    }
}
