//! The surface scan reads every segment, whatever is in it, for read errors.
//!
//! In time the log moves through all segments, and the space that recovery searches moves with it ([`super::unused`]).
//! So only a scan of all segments can tell that recovery will succeed after any further writes. Its cost depends on the
//! size of the disk rather than of the data. So a requested pass includes it only if asked to, and a periodic pass only
//! once the drive has had a bad sector.
//!
//! A segment with a bad sector is cleared when it is dead (`disk::repair::clear`). A free one dies at once. One that is in use is marked
//! before the pass ends, after the log has left it.
//!
//! A sector is bad if it fails on its own both before and after a control read that succeeds. The scan waits while no control read does,
//! or an outage of the drive would make all its segments suspects.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};
use cairn_format::anchor::ANCHOR_OFFSETS;

use super::unused::retire_if_free;
use crate::disk::DiskContext;
use crate::event::{DiskFault, ReadRange};
use crate::time::Timestamp;

/// The length of one read: 1 MiB.
const READ_BLOCKS: u32 = 256;
/// The number of locations that are read to rule out an outage of the whole drive: the two anchors, and the log's end.
const CONTROLS: usize = 3;
const OUTAGE_PAUSE: Duration = Duration::from_secs(1);

/// What is read next.
#[derive(Clone, Copy, Default)]
enum Step {
    #[default]
    Piece,
    /// The next block on its own, after a long read has failed.
    Block,
    Control(usize),
    BlockAgain,
}

#[derive(Default)]
pub(super) struct SurfaceScan {
    segment: u32,
    /// How many blocks of the segment were read, and up to which of them blocks are read singly.
    done: u64,
    careful_to: u64,
    step: Step,
    resumes: Timestamp,
    /// The segments with a bad sector.
    suspects: Vec<u32>,
}

impl SurfaceScan {
    /// How many blocks a complete scan reads.
    pub(super) fn blocks(context: &DiskContext) -> u64 {
        u64::from(context.segments.count()) * context.config.geometry.segment_blocks()
    }

    fn left(&self, context: &DiskContext) -> Range<u64> {
        let blocks: Range<u64> = context.segments.blocks_of(self.segment);
        blocks.start + self.done..blocks.end
    }

    /// Whether the scan must pause: during an outage, or while a segment is zeroed, so that only one is out of use at a
    /// time.
    pub(super) fn is_waiting(&self, context: &DiskContext) -> bool {
        context.now < self.resumes || context.is_clearing()
    }

    /// What to read next; `None` when all was read.
    pub(super) fn next(&self, context: &DiskContext) -> Option<ReadRange> {
        let left: Range<u64> = (self.segment < context.segments.count()).then(|| self.left(context))?;
        let (offset, blocks): (u64, u32) = match self.step {
            Step::Piece => {
                let all: u32 = u32::try_from(left.end - left.start).unwrap_or(u32::MAX);
                (left.start * BLOCK_BYTES, all.min(READ_BLOCKS))
            }
            Step::Block | Step::BlockAgain => (left.start * BLOCK_BYTES, 1),
            Step::Control(number) => {
                let last_written = || context.log.end().map_or(ANCHOR_OFFSETS[0], |end| end - BLOCK_BYTES);
                (ANCHOR_OFFSETS.get(number).copied().unwrap_or_else(last_written), 1)
            }
        };
        let length: u32 = blocks * BLOCK_SIZE;
        Some(ReadRange { offset, length })
    }

    /// Returns how many blocks the scan has advanced.
    pub(super) fn read(&mut self, context: &mut DiskContext, result: &Result<Bytes, DiskFault>) -> u64 {
        let left: Range<u64> = self.left(context);
        let piece: u64 = (left.end - left.start).min(READ_BLOCKS.into());
        let fault: Option<&DiskFault> = result.as_ref().err().filter(|fault| matches!(fault, DiskFault::Os(_)));
        self.step = match (self.step, fault) {
            (Step::Piece, None) => return self.advance(context, piece),
            (Step::Block | Step::BlockAgain, None) => return self.advance(context, 1),
            (Step::Piece, Some(_)) => {
                self.careful_to = self.done + piece;
                Step::Block
            }
            (Step::Block, Some(_)) => Step::Control(0),
            (Step::Control(_), None) => Step::BlockAgain,
            (Step::Control(number), Some(_)) if number + 1 < CONTROLS => Step::Control(number + 1),
            (Step::Control(_), Some(_)) => {
                self.resumes = context.now.after(OUTAGE_PAUSE);
                Step::Piece
            }
            (Step::BlockAgain, Some(fault)) => {
                let (disk, offset) = (context.config.disk, left.start * BLOCK_BYTES);
                tracing::warn!(%disk, offset, %fault, "a segment has a bad sector: it is overwritten before its next use");
                context.note_bad_sector(left.start);
                retire_if_free(context, self.segment);
                self.suspects.push(self.segment);
                return self.advance(context, left.end - left.start);
            }
        };
        0
    }

    fn advance(&mut self, context: &DiskContext, blocks: u64) -> u64 {
        self.done += blocks;
        if self.left(context).is_empty() {
            (self.segment, self.done, self.careful_to) = (self.segment + 1, 0, 0);
        }
        self.step = if self.done < self.careful_to {
            Step::Block
        } else {
            Step::Piece
        };
        blocks
    }

    /// Ends the scan, and takes segments with bad sectors out of the free ones and out of the log. Returns their
    /// number.
    pub(super) fn end(self, context: &mut DiskContext) -> u64 {
        for &segment in &self.suspects {
            if context.is_suspect(segment) {
                if !retire_if_free(context, segment) && context.log.is_free(segment) {
                    // A checkpoint records the suspect segment, so that recovery knows it.
                    context.checkpointed.request();
                }
                context.header_damaged(context.config.geometry.segment_offset(segment));
            }
        }
        self.suspects.len() as u64
    }
}
