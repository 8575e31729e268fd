//! A validity bitmap with one bit for each disk block. It spares garbage collection a page read for each block that it
//! examines.
//!
//! It is kept only while the maps exceed their memory, and is not stored. It starts empty. From then on a block's bit is set when its
//! segment begins to count it, and cleared when that ends. Older blocks are learned from the leaves that collection has to read: it
//! *surveys* all leaves of that number, and sets the bits of their blocks. So collection reads a leaf once for this, and not once for each
//! of its 512 blocks.
//!
//! - *A set bit means that the block counts as live.* It is in a map, displaced (`map::patch`), or in a discarded map.
//! - *For a surveyed leaf number, a clear bit means garbage.* Slots move between leaves, but keep their addresses.

use std::collections::{BTreeMap, BTreeSet};

use cairn_api::ids::GroupId;

use crate::map::{BlockMap, DiskRun, LEAF_SLOTS};

const WORD_BITS: u64 = u64::BITS as u64;

#[derive(Debug)]
pub(crate) struct LiveBlocks {
    words: Vec<u64>,
    /// For each group, a bitmap of the leaf numbers whose blocks are all recorded in `words`.
    surveyed: BTreeMap<GroupId, BTreeMap<u64, u64>>,
    /// Groups that have discarded a map. A set bit may belong to that old map.
    discarded: BTreeSet<GroupId>,
}

const fn word_of(bit: u64) -> usize {
    (bit / WORD_BITS) as usize
}

const fn mask_of(bit: u64) -> u64 {
    1 << (bit % WORD_BITS)
}

impl LiveBlocks {
    /// The size of the bitmap for a disk of `blocks` blocks.
    pub(crate) const fn bytes_for(blocks: u64) -> usize {
        (word_of(blocks) + 1) * size_of::<u64>()
    }

    pub(crate) fn new(blocks: u64) -> Self {
        Self {
            words: vec![0; word_of(blocks) + 1],
            surveyed: BTreeMap::new(),
            discarded: BTreeSet::new(),
        }
    }

    pub(super) fn grow(&mut self, blocks: u64) {
        self.words.resize(word_of(blocks) + 1, 0);
    }

    pub(super) fn set(&mut self, run: DiskRun) {
        run.blocks()
            .for_each(|block| self.words[word_of(block)] |= mask_of(block));
    }

    pub(super) fn clear(&mut self, run: DiskRun) {
        run.blocks()
            .for_each(|block| self.words[word_of(block)] &= !mask_of(block));
    }

    /// Records that the group's map was discarded.
    pub(crate) fn forget(&mut self, group: GroupId) {
        self.surveyed.remove(&group);
        self.discarded.insert(group);
    }

    /// Records that no block of a discarded map counts as live any more.
    pub(crate) fn settle(&mut self) {
        self.discarded.clear();
    }

    fn is_surveyed(&self, group: GroupId, number: u64) -> bool {
        let word: Option<&u64> = self
            .surveyed
            .get(&group)
            .and_then(|words| words.get(&(number / WORD_BITS)));
        word.is_some_and(|word| word & mask_of(number) != 0)
    }

    /// Sets the bits of all blocks in the leaves that cover `lba`, unless that was done or one of them is evicted.
    pub(crate) fn survey(&mut self, group: GroupId, map: &BlockMap, lba: u64) {
        let number: u64 = lba / LEAF_SLOTS;
        if !self.is_surveyed(group, number) && map.visit_data(number, |block| self.set(DiskRun::new(block, 1))) {
            *self
                .surveyed
                .entry(group)
                .or_default()
                .entry(number / WORD_BITS)
                .or_default() |= mask_of(number);
        }
    }

    /// Whether the group's current map keeps `block`, which was written for `lba`, live; `None` if the bitmap cannot
    /// tell.
    pub(crate) fn is_counted(&self, group: GroupId, lba: u64, block: u64) -> Option<bool> {
        if self.words.get(word_of(block))? & mask_of(block) != 0 {
            (!self.discarded.contains(&group)).then_some(true)
        } else {
            self.is_surveyed(group, lba / LEAF_SLOTS).then_some(false)
        }
    }
}
