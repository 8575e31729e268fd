//! Decides, chunk by chunk, which blocks a backup must read or store.

use std::collections::BTreeSet;

use super::source::{Change, Changes};
use crate::error::Result;
use crate::format::{CHUNK_BLOCKS, Extent, Lost, ObjectId};
use crate::layers::View;
use crate::mutation::Mutation;

/// The work for one chunk. Each mask has a bit for each block of the chunk.
#[derive(Default)]
pub(super) struct Job {
    pub(super) chunk: u64,
    /// Blocks that the volume reports as changed, plus the lost blocks that the base backup lacks.
    pub(super) changed: u64,
    /// Lost blocks that the base backup lacks, and that were not written since.
    pub(super) still_lacking: u64,
    /// Blocks that must be stored again even if unchanged, because their pack is being replaced.
    pub(super) forced: u64,
    /// The blocks to read from the new snapshot, and in `old` from the base snapshot. The others count as zeros.
    pub(super) new: u64,
    pub(super) old: u64,
    /// The previous backup's extents in this chunk.
    pub(super) earlier: Vec<Extent>,
}

pub(super) struct Plan<'a> {
    pub(super) changes: Changes<'a>,
    /// The part of the current changed range that no job covers yet.
    pub(super) change: Option<Change>,
    pub(super) earlier: View<'a>,
    /// Whether the earlier backup is the base, or only a hint for deduplication.
    pub(super) is_incremental: bool,
    /// The lost blocks that the base backup lacks.
    pub(super) lacking: &'a Lost,
    /// Packs that the new backup must not reference.
    pub(super) replaced: &'a BTreeSet<ObjectId>,
    pub(super) next_chunk: u64,
}

impl Plan<'_> {
    pub(super) fn next(&mut self) -> Result<Option<Job>> {
        loop {
            let changed: Option<u64> = self.peek()?.map(|change| change.blocks.start / CHUNK_BLOCKS);
            let kept: Option<u64> = if self.is_incremental && !self.replaced.is_empty() {
                self.earlier.peek()?
            } else {
                None
            };
            let lacking: Option<u64> = self.lacking.next_chunk(self.next_chunk);
            let Some(chunk) = [changed, kept, lacking].into_iter().flatten().min() else {
                return Ok(None);
            };
            let job: Job = self.job(chunk.max(self.next_chunk))?;
            self.next_chunk = job.chunk + 1;
            if job.changed | job.forced != 0 {
                return Ok(Some(job));
            }
        }
    }

    fn peek(&mut self) -> Result<Option<&mut Change>> {
        while self.change.as_ref().is_none_or(|change| change.blocks.is_empty()) {
            self.change = self.changes.next().transpose()?;
            if self.change.is_none() {
                break;
            }
        }
        Ok(self.change.as_mut())
    }

    fn job(&mut self, chunk: u64) -> Result<Job> {
        let mut job = Job {
            chunk,
            changed: self.lacking.mask(chunk) * u64::from(!Mutation::LossForgotten.is_on()),
            still_lacking: self.lacking.mask(chunk),
            earlier: self.earlier.take(chunk)?,
            ..Job::default()
        };
        let (end, mut zeros): (u64, u64) = ((chunk + 1) * CHUNK_BLOCKS, 0);
        while let Some(Change { blocks, is_zero }) = self.peek()?.filter(|change| change.blocks.start < end) {
            let count: u64 = blocks.end.min(end) - blocks.start;
            let mask: u64 = u64::MAX >> (CHUNK_BLOCKS - count) << (blocks.start % CHUNK_BLOCKS);
            job.changed |= mask;
            job.still_lacking &= !mask;
            zeros |= if *is_zero { mask } else { 0 };
            blocks.start += count;
        }
        for extent in job.earlier.iter().filter(|_| self.is_incremental) {
            job.old |= extent.run.mask() & job.changed;
            if extent.pack().is_some_and(|pack| self.replaced.contains(&pack)) {
                job.forced |= extent.run.mask();
            }
        }
        job.new = (job.changed | job.forced) & !zeros;
        Ok(job)
    }
}
