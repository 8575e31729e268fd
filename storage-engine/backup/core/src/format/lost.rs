//! The blocks that a backup lacks, because its volume had lost them (`docs/internals/repair.md`). In its layers and its digest they count
//! as zeros.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::extent::{BLOCK_BYTES, CHUNK_BLOCKS, Extent, runs};

/// A set of lost blocks, as a 64-bit mask for each chunk.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Lost(BTreeMap<u64, u64>);

impl Lost {
    /// Whether the set has no blocks.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The total size of the blocks.
    pub fn bytes(&self) -> u64 {
        let blocks = self.0.values().map(|mask| u64::from(mask.count_ones()));
        blocks.sum::<u64>() * BLOCK_BYTES
    }

    /// The blocks as ascending ranges of consecutive block numbers.
    pub fn ranges(&self) -> Vec<Range<u64>> {
        let mut ranges: Vec<Range<u64>> = Vec::new();
        for run in self.0.iter().flat_map(|(chunk, mask)| runs(*chunk, *mask)) {
            match ranges.last_mut().filter(|last| last.end == run.block) {
                Some(last) => last.end = run.range().end,
                None => ranges.push(run.range()),
            }
        }
        ranges
    }

    /// The subset of blocks that lie in these chunks.
    #[must_use]
    pub fn within(&self, chunks: &[u64]) -> Self {
        let own = chunks.iter().filter_map(|chunk| Some((*chunk, *self.0.get(chunk)?)));
        Self(own.collect())
    }

    /// The blocks of this set that are not in `other`.
    pub(crate) fn without(&self, other: &Self) -> Self {
        let own = self.0.iter().map(|(chunk, mask)| (*chunk, mask & !other.mask(*chunk)));
        Self(own.filter(|(_, mask)| *mask != 0).collect())
    }

    /// The blocks that are in both sets.
    pub(crate) fn shared_with(&self, other: &Self) -> Self {
        let own = self.0.iter().map(|(chunk, mask)| (*chunk, mask & other.mask(*chunk)));
        Self(own.filter(|(_, mask)| *mask != 0).collect())
    }

    /// The parts of `extents` that do not overlap these blocks.
    pub(crate) fn beside<'a>(&'a self, extents: &'a [Extent]) -> impl Iterator<Item = Extent> {
        extents.iter().flat_map(|own| own.without(self.mask(own.run.chunk())))
    }

    /// Adds the blocks of another set.
    pub fn append(&mut self, other: &Self) {
        other.0.iter().for_each(|(chunk, mask)| self.insert(*chunk, *mask));
    }

    /// Whether the set contains this block.
    pub fn contains(&self, block: u64) -> bool {
        self.mask(block / CHUNK_BLOCKS) >> (block % CHUNK_BLOCKS) & 1 == 1
    }

    pub(crate) fn mask(&self, chunk: u64) -> u64 {
        self.0.get(&chunk).copied().unwrap_or(0)
    }

    pub(crate) fn insert(&mut self, chunk: u64, mask: u64) {
        if mask != 0 {
            *self.0.entry(chunk).or_default() |= mask;
        }
    }

    pub(crate) fn chunk_count(&self) -> usize {
        self.0.len()
    }

    /// The first chunk at or after `from` that has a lost block.
    pub(crate) fn next_chunk(&self, from: u64) -> Option<u64> {
        self.0.range(from..).next().map(|(chunk, _)| *chunk)
    }
}

impl FromIterator<u64> for Lost {
    fn from_iter<T: IntoIterator<Item = u64>>(blocks: T) -> Self {
        let mut lost = Self::default();
        for block in blocks {
            lost.insert(block / CHUNK_BLOCKS, 1 << (block % CHUNK_BLOCKS));
        }
        lost
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_join_across_chunks() {
        let lost: Lost = [200, 62, 63, 64, 66].into_iter().collect();
        assert_eq!(lost.ranges(), [62..65, 66..67, 200..201]);
        assert_eq!(lost.within(&[1, 2]).ranges(), [64..65, 66..67]);
        assert_eq!(lost.bytes(), 5 * BLOCK_BYTES);
    }
}
