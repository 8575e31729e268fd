//! Scrubs the unused space that a start reads, in which only a read error matters.
//!
//! A start reads the headers of segments, and searches the space where the log would go on. It refuses the disk if any of that is
//! unreadable, because acknowledged frames might be there. A running core knows that none are. So it overwrites such a block with
//! zeros, which makes the drive remap it, or moves the log out of its segment.
//!
//! # Why the zeros are safe
//! They go only to a block that has just failed twice on its own, and only to one of these:
//! - A block of a segment that nothing durable refers to. A free one is retired first, and so is not reused before the write has ended.
//! - The header of a segment that the log is not in. A start needs no such header, and tolerates a corrupt one.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};
use cairn_format::frame;
use cairn_format::segment::SegmentHeader;
use cairn_format::superblock::Geometry;

use crate::disk::Shared;
use crate::disk::space::segments::Role;
use crate::event::{DiskFault, ReadRange};
use crate::mutation::mutated;

const READ_BYTES_MAX: u32 = 256 << 10;
/// A start searches the next free segment. The second takes its place if the log moves on.
const NEXT_SEGMENTS: usize = 2;

/// See the module.
pub(super) struct UnusedScrub {
    /// The segment whose header is next; `None` after the last.
    next_header: Option<u32>,
    without_header: BTreeSet<u32>,
    /// The segments that are read whole.
    planned: BTreeSet<u32>,
    /// What is left to be read, each with the number of its attempt. The first is under way.
    reads: VecDeque<(ReadRange, u32)>,
}

impl UnusedScrub {
    pub(super) fn new(shared: &Shared) -> Self {
        Self {
            next_header: Some(0).filter(|_| !mutated!(shared.seeded, ScrubSkipsUnused)),
            without_header: BTreeSet::new(),
            planned: BTreeSet::new(),
            reads: VecDeque::new(),
        }
    }

    /// What to read next; `None` when all was read.
    pub(super) fn next(&mut self, shared: &Shared) -> Option<ReadRange> {
        let geometry: Geometry = shared.config.geometry;
        if let Some(segment) = self.next_header.filter(|_| self.reads.is_empty()) {
            self.next_header = (segment < geometry.segment_count).then_some(segment + 1);
            match self.next_header {
                Some(_) => self.reads.push_back((block_at(geometry.segment_offset(segment)), 1)),
                None => self.plan_search(shared),
            }
        }
        self.reads.front().map(|(range, _)| *range)
    }

    /// Plans the segments that a start searches if the log ends where it is now.
    fn plan_search(&mut self, shared: &Shared) {
        let last = shared.log.beginning(shared.log.window_len().saturating_sub(1));
        self.plan(shared, last.map(|last| last.segment));
        self.plan_among(shared, &shared.log.free_segments_in_order().collect::<Vec<u32>>());
    }

    /// Of these free segments a start searches the first, the first that was free before the last checkpoint, and the first without a header.
    fn plan_among(&mut self, shared: &Shared, free: &[u32]) {
        let was_free = |segment: &&u32| {
            let mut freed = shared.checkpointed.freed.iter();
            !freed.any(|(first, count)| (*first..first + count).contains(segment))
        };
        let headless: Option<&u32> = free.iter().find(|own| self.without_header.contains(own));
        let segments = free.iter().take(NEXT_SEGMENTS).chain(free.iter().find(was_free));
        self.plan(shared, segments.chain(headless).copied());
    }

    fn plan(&mut self, shared: &Shared, segments: impl IntoIterator<Item = u32>) {
        let geometry: Geometry = shared.config.geometry;
        for segment in segments.into_iter().filter(|segment| self.planned.insert(*segment)) {
            let (first, end): (u64, u64) = (geometry.segment_offset(segment), geometry.segment_end(segment));
            for offset in (first + BLOCK_BYTES..end).step_by(READ_BYTES_MAX as usize) {
                let length: u32 = shared.log.bytes_to_segment_end(offset).min(READ_BYTES_MAX);
                self.reads.push_back((ReadRange { offset, length }, 1));
            }
        }
    }

    /// A start goes on behind a segment that has frames but no header.
    fn follow(&mut self, shared: &Shared, segment: u32, bytes: &[u8]) {
        let is_frame = |block: &[u8]| frame::header_bytes_of(block).is_ok();
        if self.without_header.contains(&segment) && bytes.chunks(BLOCK_SIZE as usize).any(is_frame) {
            self.without_header.remove(&segment);
            let behind = shared.log.free_segments_in_order().skip_while(|own| *own != segment);
            self.plan_among(shared, &behind.skip(1).collect::<Vec<u32>>());
        }
    }

    pub(super) fn read(&mut self, shared: &mut Shared, result: &Result<Bytes, DiskFault>) {
        let Some((range, attempt)) = self.reads.pop_front() else {
            return;
        };
        let segment: u32 = shared.segments.segment_of(range.offset / BLOCK_BYTES);
        let is_header: bool = range.offset == shared.config.geometry.segment_offset(segment);
        if is_header && !result.as_ref().is_ok_and(|bytes| SegmentHeader::decode(bytes).is_ok()) {
            self.without_header.insert(segment);
        }
        match result {
            Ok(bytes) => self.follow(shared, segment, bytes),
            Err(DiskFault::Short { .. }) => {}
            Err(_) if range.length > BLOCK_SIZE => {
                for offset in (range.offset..range.offset + u64::from(range.length)).step_by(BLOCK_SIZE as usize) {
                    self.reads.push_front((block_at(offset), 1));
                }
            }
            Err(_) if attempt == 1 => self.reads.push_front((range, 2)),
            Err(_) if shared.log.ordinal(range.offset).is_some() => shared.header_damaged(range.offset),
            Err(fault) => {
                let is_unused: bool = retire_if_free(shared, segment);
                if is_unused || (is_header && shared.segments.role(segment) != Role::Free) {
                    tracing::warn!(disk = %shared.config.disk, offset = range.offset, %fault, "an unused block is unreadable: overwriting it");
                    shared.clear_block(range.offset / BLOCK_BYTES);
                }
            }
        }
    }
}

/// Returns whether the segment is retired. The last free ones are promised to others.
fn retire_if_free(shared: &mut Shared, segment: u32) -> bool {
    if let Some(free) = shared.log.withdraw(segment, shared.ledger.reserve() + 1) {
        shared.segments.use_for(free, Role::Free, 0);
        shared.retire_segment(segment);
    }
    matches!(shared.segments.role(segment), Role::Dead(_))
}

const fn block_at(offset: u64) -> ReadRange {
    ReadRange {
        offset,
        length: BLOCK_SIZE,
    }
}
