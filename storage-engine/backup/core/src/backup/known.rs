//! The deduplication table: stored content by its hash. Its size is fixed, and a miss only costs storage space.

use std::collections::{BTreeMap, BTreeSet};

use crate::error::Result;
use crate::format::{Extent, Hash, ObjectId, Place};
use crate::layers::View;

/// Limits the table to about 40 MiB of memory, which covers 128 GiB of full chunks.
const ENTRIES_MAX: usize = 512 << 10;
/// Shorter extents are not indexed: they are numerous, and seldom have duplicates.
const BLOCKS_MIN: u8 = if cfg!(test) { 1 } else { 4 };

pub(super) struct Known<'a> {
    places: BTreeMap<Hash, Place>,
    replaced: &'a BTreeSet<ObjectId>,
}

impl<'a> Known<'a> {
    /// An empty table that never returns a location in one of the `replaced` packs.
    pub(super) const fn new(replaced: &'a BTreeSet<ObjectId>) -> Self {
        Self {
            places: BTreeMap::new(),
            replaced,
        }
    }

    fn usable(&self, extent: &Extent) -> Option<(Hash, Place)> {
        extent
            .hash
            .zip(extent.place)
            .filter(|(_, place)| !self.replaced.contains(&place.frame.pack))
    }

    pub(super) fn is_full(&self) -> bool {
        self.places.len() >= ENTRIES_MAX
    }

    pub(super) fn learn(&mut self, extents: &[Extent]) {
        for extent in extents.iter().filter(|extent| extent.run.blocks >= BLOCKS_MIN) {
            if let Some((hash, place)) = self.usable(extent).filter(|_| !self.is_full()) {
                self.places.insert(hash, place);
            }
        }
    }

    pub(super) fn learn_all(&mut self, mut view: View<'_>) -> Result<()> {
        while !self.is_full()
            && let Some(extents) = view.next()?
        {
            self.learn(&extents);
        }
        Ok(())
    }

    /// Finds stored content by its hash: first among the `nearby` extents, then in the table.
    pub(super) fn find(&self, hash: &Hash, nearby: &[Extent]) -> Option<Place> {
        let near = nearby
            .iter()
            .filter_map(|extent| self.usable(extent))
            .find(|(own, _)| own == hash);
        near.map(|(_, place)| place).or_else(|| self.places.get(hash).copied())
    }
}
