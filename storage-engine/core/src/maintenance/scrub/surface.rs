//! The surface scan reads every segment, whatever is in it, for read errors.
//!
//! In time the log moves through all segments, and what a start searches moves with it ([`super::unused`]). So only a scan of all of them
//! can tell that a start will succeed after any further writes. It costs the size of the disk rather than that of its data, so a pass
//! includes it only on request, or, if nobody waits for the pass, once the drive has shown a bad sector.
//!
//! A segment with a read error is cleared when it is dead (`disk::repair::clear`). A free one dies at once. One that is in use is marked
//! before the pass ends, after the log has left it.

use std::ops::Range;

use bytes::Bytes;
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};

use super::unused::retire_if_free;
use crate::disk::Shared;
use crate::event::{DiskFault, ReadRange};

/// Of one read: 1 MiB.
const READ_BLOCKS: u32 = 256;

/// See the module.
#[derive(Default)]
pub(super) struct SurfaceScan {
    segment: u32,
    /// Its blocks that were read, and whether the next read has failed once.
    done: u64,
    has_failed: bool,
    /// The segments with a read error that were not free, or could not be spared.
    suspects: Vec<u32>,
    /// All segments with a read error.
    pub(super) bad_segments: u64,
}

impl SurfaceScan {
    /// What it reads in all.
    pub(super) fn blocks(shared: &Shared) -> u64 {
        u64::from(shared.segments.count()) * shared.config.geometry.segment_blocks()
    }

    fn left(&self, shared: &Shared) -> Range<u64> {
        let blocks: Range<u64> = shared.segments.blocks_of(self.segment);
        blocks.start + self.done..blocks.end
    }

    /// What to read next; `None` when all was read.
    pub(super) fn next(&self, shared: &Shared) -> Option<ReadRange> {
        let left: Range<u64> = (self.segment < shared.segments.count()).then(|| self.left(shared))?;
        let blocks: u32 = u32::try_from(left.end - left.start).map_or(READ_BLOCKS, |all| all.min(READ_BLOCKS));
        Some(ReadRange {
            offset: left.start * BLOCK_BYTES,
            length: blocks * BLOCK_SIZE,
        })
    }

    /// Returns how many blocks the scan has advanced.
    pub(super) fn read(&mut self, shared: &mut Shared, result: &Result<Bytes, DiskFault>) -> u64 {
        let left: Range<u64> = self.left(shared);
        let mut blocks: u64 = (left.end - left.start).min(READ_BLOCKS.into());
        if let Err(fault @ DiskFault::Os(_)) = result {
            if !std::mem::replace(&mut self.has_failed, true) {
                return 0;
            }
            let (disk, offset) = (shared.config.disk, left.start * BLOCK_BYTES);
            tracing::warn!(%disk, offset, %fault, "a segment has a bad sector: it is overwritten before its next use");
            shared.note_bad_sector(left.start);
            self.bad_segments += 1;
            if !retire_if_free(shared, self.segment) {
                self.suspects.push(self.segment);
            }
            blocks = left.end - left.start;
        }
        (self.done, self.has_failed) = (self.done + blocks, false);
        if left.start + blocks == left.end {
            (self.segment, self.done) = (self.segment + 1, 0);
        }
        blocks
    }

    /// Returns whether a bad sector is left in a free segment that cannot be spared.
    pub(super) fn end(self, shared: &mut Shared) -> bool {
        let mut is_any_left: bool = false;
        for segment in self.suspects {
            if shared.is_suspect(segment) {
                is_any_left |= !retire_if_free(shared, segment) && shared.log.is_free(segment);
                shared.header_damaged(shared.config.geometry.segment_offset(segment));
            }
        }
        is_any_left
    }
}
