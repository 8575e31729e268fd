//! Writes to a fenced volume: back to one of its snapshots, or forward to a backup.

use std::ops::Range;

use bytes::Bytes;

use super::site::{Patch, Site};
use crate::backup::{Blocks, Side, Source};
use crate::error::{Error, Result};
use crate::fetch::fetch;
use crate::format::{BLOCK_BYTES, CHUNK_BLOCKS, Digest, Extent, Lost, Run};
use crate::mutation::Mutation;
use crate::repository::Repository;

/// The most runs of blocks that are read or written in one batch.
const BATCH_RUNS: usize = if cfg!(test) { 3 } else { 128 };
const BATCH_BYTES: usize = 4 << 20;
/// The most changed ranges that are buffered in memory (64 MiB).
const RANGES_MAX: usize = if cfg!(test) { 30 } else { 4 << 20 };

/// Whether nothing was written between two snapshots, or at all if there is no `base`.
pub(super) fn is_unchanged(site: &dyn Site, volume: &str, base: Option<&str>, snapshot: &str) -> Result<bool> {
    Ok(site
        .source(volume, base, snapshot)?
        .changes(base.is_some(), 0)
        .next()
        .transpose()?
        .is_none())
}

/// The digest that a backup of a snapshot would have.
pub(super) fn digest_of_all(site: &dyn Site, repository: &Repository, volume: &str, snapshot: &str) -> Result<Digest> {
    let source: Box<dyn Source> = site.source(volume, None, snapshot)?;
    let ranges = source
        .changes(false, 0)
        .map(|change| change.map(|change| change.blocks));
    Reader::open(site, volume, snapshot)?.digest(repository, ranges)
}

/// Reads a snapshot in batches.
struct Reader<'a> {
    source: Box<dyn Source + 'a>,
    end: u64,
    runs: Vec<Run>,
    lost: Lost,
}

impl<'a> Reader<'a> {
    fn open(site: &'a dyn Site, volume: &str, snapshot: &str) -> Result<Self> {
        let size_bytes: Option<u64> = site.snapshots(volume)?.get(snapshot).map(|own| own.size_bytes);
        let size_bytes: u64 =
            size_bytes.ok_or_else(|| Error::Conflict(format!("snapshot {volume}@{snapshot} was deleted meanwhile")))?;
        Ok(Self {
            source: site.source(volume, None, snapshot)?,
            end: size_bytes / BLOCK_BYTES,
            runs: Vec::new(),
            lost: Lost::default(),
        })
    }

    /// Passes each range to `visit` with its content, and returns the lost blocks. Those, and blocks beyond the
    /// snapshot's end, read as zeros.
    fn read(
        mut self,
        ranges: impl Iterator<Item = Result<Range<u64>>>,
        mut visit: impl FnMut(Patch) -> Result<()>,
    ) -> Result<Lost> {
        for range in ranges {
            let Range { mut start, end } = range?;
            while start < end.min(self.end) {
                let count: u64 = (end.min(self.end) - start).min(CHUNK_BLOCKS - start % CHUNK_BLOCKS);
                self.runs.push(Run {
                    block: start,
                    blocks: count.try_into().map_err(Error::internal)?,
                });
                start += count;
                if self.runs.len() == BATCH_RUNS || self.bytes() >= BATCH_BYTES {
                    self.flush(&mut visit)?;
                }
            }
            if start < end {
                visit((start..end, Bytes::new()))?;
            }
        }
        self.flush(&mut visit).map(|()| self.lost)
    }

    fn digest(self, repository: &Repository, ranges: impl Iterator<Item = Result<Range<u64>>>) -> Result<Digest> {
        let mut digest = Digest::default();
        self.read(ranges, |(blocks, data)| {
            repository.digest(&mut digest, blocks.start, &data);
            Ok(())
        })?;
        Ok(digest)
    }

    fn bytes(&self) -> usize {
        self.runs.iter().map(|run| run.bytes()).sum()
    }

    fn flush(&mut self, visit: &mut impl FnMut(Patch) -> Result<()>) -> Result<()> {
        let Blocks { mut data, lost }: Blocks = self.source.read(Side::New, self.runs.clone()).wait()?;
        self.lost.append(&lost);
        self.runs
            .drain(..)
            .try_for_each(|run| visit((run.range(), data.split_to(run.bytes()))))
    }
}

pub(super) struct Rewriter<'a> {
    site: &'a dyn Site,
    volume: &'a str,
    token: u64,
    batch: Vec<Patch>,
}

impl<'a> Rewriter<'a> {
    pub(super) fn new(site: &'a dyn Site, volume: &'a str, token: u64) -> Self {
        Self {
            site,
            volume,
            token,
            batch: Vec::new(),
        }
    }

    fn push(&mut self, (blocks, data): Patch) -> Result<()> {
        let is_zero: bool = data.iter().all(|byte| *byte == 0);
        self.batch.push((blocks, if is_zero { Bytes::new() } else { data }));
        if self.batch.len() == BATCH_RUNS || self.batch.iter().map(|(_, data)| data.len()).sum::<usize>() >= BATCH_BYTES
        {
            self.flush()?;
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<()> {
        match &std::mem::take(&mut self.batch)[..] {
            [] => Ok(()),
            batch => self.site.write(self.volume, self.token, batch),
        }
    }

    /// Rolls the volume back to the snapshot `to`, or to all zeros. The snapshot `present` has the volume's current
    /// content. It is deleted before the writes if possible, because an overwrite then needs no space, and the disk may
    /// be full.
    pub(super) fn reset(&mut self, to: Option<&str>, present: &str) -> Result<()> {
        let source: Box<dyn Source> = self.site.source(self.volume, to, present)?;
        let mut ranges = source
            .changes(to.is_some(), 0)
            .map(|change| change.map(|change| change.blocks))
            .fuse();
        let first: Vec<Range<u64>> = ranges.by_ref().take(RANGES_MAX).collect::<Result<_>>()?;
        if first.len() < RANGES_MAX {
            self.site.delete_snapshot(self.volume, present)?;
        }
        let ranges = first.into_iter().map(Ok).chain(ranges);
        let Some(to) = to else {
            return self.zero(ranges);
        };
        let lost: Lost = Reader::open(self.site, self.volume, to)?.read(ranges, |patch| self.push(patch))?;
        self.flush().and_then(|()| self.mark_lost(&lost))
    }

    pub(super) fn zero(&mut self, mut ranges: impl Iterator<Item = Result<Range<u64>>>) -> Result<()> {
        ranges.try_for_each(|range| self.push((range?, Bytes::new())))?;
        self.flush()
    }

    pub(super) fn mark_lost(&self, lost: &Lost) -> Result<()> {
        if lost.is_empty() || Mutation::LossNotMarked.is_on() {
            return Ok(());
        }
        self.site.mark_lost(self.volume, self.token, lost)
    }

    /// The digest of a snapshot's content in the block ranges of these extents.
    pub(super) fn digest_of(
        &self,
        repository: &Repository,
        snapshot: &str,
        extents: impl Iterator<Item = Extent>,
    ) -> Result<Digest> {
        let ranges = extents.map(|extent| Ok(extent.run.range()));
        Reader::open(self.site, self.volume, snapshot)?.digest(repository, ranges)
    }

    /// Writes extents, and adds them to the digest.
    pub(super) fn apply(&mut self, repository: &Repository, extents: &[Extent], digest: &mut Digest) -> Result<()> {
        extents
            .iter()
            .filter(|extent| extent.place.is_none())
            .try_for_each(|extent| self.push((extent.run.range(), Bytes::new())))?;
        fetch(repository, extents, |run: Run, data: Bytes| {
            repository.digest(digest, run.block, &data);
            self.push((run.range(), data))
        })?;
        self.flush()
    }
}
