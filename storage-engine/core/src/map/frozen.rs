//! The map as a checkpoint sees it: a copy-on-write view of the moment T, which is taken in constant time.
//!
//! At T, the dirty leaves become *pending*. A pending leaf is copied aside before it changes or is removed, so its page shows T whenever
//! it is encoded. Once that page is durable, the leaf is clean and may be evicted, unless it has changed again.
//!
//! The checkpoint then lists the stored form that each leaf had at T: its page and its patch. For a leaf that has not changed since,
//! that is in the directory. For any other it is *superseded*, and kept here until the checkpoint ends. A leaf that was created after T
//! has neither, and is not listed. So the view takes memory in proportion to the changes, and not to the map.
//!
//! A leaf is *restated* if its stored form differs from that in the previous checkpoint: it was patched, settled, written or removed.
//! An incremental checkpoint must list all of those.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeBounds;

use bytes::BytesMut;
use cairn_format::listing::{StoredLeaf, Summary};
use cairn_format::page::{self, LeafKey, PageRun, PageSlots};

use super::layer::{Layer, LeafId};
use super::leaf::{Content, Leaf};
use super::paging::Marks;
use super::{BlockMap, DiskRun};
use crate::mutation::mutated;

/// A map's state for checkpoints. By default no checkpoint is in progress.
#[derive(Default)]
pub(super) struct Frozen {
    /// Alternates when a checkpoint begins. One bit is enough: each checkpoint completes, so a leaf became dirty in
    /// this round or the previous one.
    pub(super) round: bool,
    /// The leaves that have become dirty since the last checkpoint began.
    pub(super) dirty: BTreeSet<LeafId>,
    /// The leaves that were patched, settled or removed since the last checkpoint began.
    pub(super) changed: BTreeSet<LeafId>,
    /// The leaves whose pages are still to be encoded.
    pub(super) pending: BTreeSet<LeafId>,
    /// Copies of pending leaves from before they changed, as they were when the checkpoint began.
    aside: BTreeMap<LeafId, Leaf>,
    superseded: BTreeMap<LeafId, StoredLeaf>,
    restated: BTreeSet<LeafId>,
    /// Blocks that were displaced when the checkpoint began, and that its new pages do not refer to any more.
    pub(super) released: Vec<DiskRun>,
    /// The generation of the first checkpoint that had this map.
    pub(super) since: Option<u64>,
    is_active: bool,
}

impl Frozen {
    fn supersede(&mut self, id: LeafId, stored: &StoredLeaf) {
        if self.is_active {
            self.superseded.entry(id).or_insert_with(|| stored.clone());
        }
    }

    /// Preserves the stored form of a clean leaf that is not pending, before its patch changes.
    pub(super) fn before_patch(&mut self, id: LeafId, stored: &StoredLeaf) {
        self.changed.insert(id);
        self.supersede(id, stored);
    }
}

impl Marks {
    /// Preserves a leaf for the checkpoint before it first becomes dirty in this round. `stored` is its stored form if
    /// it was clean.
    pub(super) fn first_change(&mut self, id: LeafId, leaf: &Leaf, stored: Option<&StoredLeaf>) {
        self.frozen.dirty.insert(id);
        if self.frozen.pending.contains(&id) {
            let copy: Leaf = leaf.clone();
            self.add_bytes(copy.memory_bytes());
            self.frozen.aside.insert(id, copy);
        } else if let Some(stored) = stored {
            self.frozen.supersede(id, stored);
        }
    }
}

impl BlockMap {
    /// Freezes the map for the checkpoint `generation`. Returns the generation of the first checkpoint that had this
    /// map.
    ///
    /// # Panics
    /// If the previous checkpoint has not written and listed all leaves.
    pub(crate) fn freeze(&mut self, generation: u64) -> u64 {
        let frozen: &mut Frozen = &mut self.marks.frozen;
        assert!(
            !frozen.is_active && frozen.pending.is_empty(),
            "one checkpoint at a time"
        );
        frozen.pending = std::mem::take(&mut frozen.dirty);
        frozen.restated = std::mem::take(&mut frozen.changed);
        (frozen.round, frozen.is_active) = (!frozen.round, true);
        *frozen.since.get_or_insert(generation)
    }

    /// Ends the frozen view, after the checkpoint has listed its leaves.
    pub(crate) fn thaw(&mut self) {
        let frozen: &mut Frozen = &mut self.marks.frozen;
        frozen.superseded.clear();
        frozen.restated.clear();
        frozen.is_active = false;
    }

    /// Visits the frozen leaves that have a stored form, in order from `from` to `until`. Each leaf uses one unit of
    /// `budget`. Returns where to continue if that runs out.
    pub(crate) fn visit_frozen(
        &self,
        (from, until): (LeafId, impl RangeBounds<LeafId>),
        budget: &mut usize,
        mut visit: impl FnMut(LeafId, &StoredLeaf),
    ) -> Option<LeafId> {
        let mut superseded = self.marks.frozen.superseded.range(from..).peekable();
        let mut step = |id: LeafId, stored: Option<&StoredLeaf>| -> Result<(), Option<LeafId>> {
            if !until.contains(&id) {
                return Err(None);
            }
            *budget = budget.checked_sub(1).ok_or(Some(id))?;
            stored.into_iter().for_each(|stored| visit(id, stored));
            Ok(())
        };
        let mut walk = || -> Result<(), Option<LeafId>> {
            for (owner, layer) in self.layers().filter(|(owner, _)| *owner >= from.owner) {
                for (number, stored) in layer
                    .leaves
                    .stored_from(if owner == from.owner { from.number } else { 0 })
                {
                    let id = LeafId { owner, number };
                    while let Some((removed, stored)) = superseded.next_if(|(other, _)| **other < id) {
                        step(*removed, Some(stored))?;
                    }
                    let earlier: Option<(&LeafId, &StoredLeaf)> = superseded.next_if(|(other, _)| **other == id);
                    step(id, earlier.map(|(_, stored)| stored).or(stored))?;
                }
            }
            superseded.try_for_each(|(removed, stored)| step(*removed, Some(stored)))
        };
        walk().err().flatten()
    }

    /// Like [`Self::visit_frozen`] for the leaves whose stored form has changed, once all pages are durable. A removed
    /// leaf is visited with `None`.
    pub(crate) fn visit_restated(
        &self,
        from: LeafId,
        budget: &mut usize,
        mut visit: impl FnMut(LeafId, Option<&StoredLeaf>),
    ) -> Option<LeafId> {
        for id in self.marks.frozen.restated.range(from..) {
            let Some(left) = budget.checked_sub(1) else {
                return Some(*id);
            };
            *budget = left;
            let present = || self.layer(id.owner)?.leaves.stored(id.number);
            visit(*id, self.marks.frozen.superseded.get(id).or_else(present));
        }
        None
    }

    pub(crate) fn is_restated(&self, id: LeafId) -> bool {
        self.marks.frozen.restated.contains(&id)
    }

    /// Schedules a leaf's page to be rewritten elsewhere. Returns `false` if the leaf has changed since the checkpoint
    /// began, so that the page must stay.
    pub(crate) fn rewrite(&mut self, id: LeafId) -> bool {
        let frozen: &mut Frozen = &mut self.marks.frozen;
        !frozen.superseded.contains_key(&id) && frozen.pending.insert(id)
    }

    /// Takes the blocks that the checkpoint's live counts include, but its pages and patches do not refer to.
    pub(crate) fn take_released(&mut self) -> Vec<DiskRun> {
        std::mem::take(&mut self.marks.frozen.released)
    }

    pub(crate) fn pending(&self) -> impl Iterator<Item = LeafId> {
        self.marks.frozen.pending.iter().copied()
    }

    /// Appends the page of a pending leaf as it was when the checkpoint began. Returns its checksum and its summary.
    ///
    /// # Panics
    /// If the leaf is evicted.
    #[expect(clippy::expect_used, reason = "a pending leaf is in the map or kept aside")]
    pub(crate) fn encode_page(&self, key: LeafKey, buffer: &mut BytesMut) -> (u32, Summary) {
        let id: LeafId = LeafId::of_page(key);
        let present = || self.layer(id.owner)?.leaves.here(id.number);
        let leaf: &Leaf = self
            .marks
            .frozen
            .aside
            .get(&id)
            .or_else(present)
            .expect("a pending leaf");
        #[allow(clippy::cast_possible_truncation, reason = "places and counts of 512 slots")]
        let runs = leaf.filled().map(|piece| PageRun {
            first: piece.start as u16,
            birth: piece.birth,
            slots: match piece.content {
                Content::Data { block, crcs } => PageSlots::Data { block: block.0, crcs },
                Content::Zero => PageSlots::Zero(piece.slots as u16),
                Content::Trimmed | Content::Hole => PageSlots::Trimmed(piece.slots as u16),
            },
        });
        (page::encode(key, runs, buffer).1, leaf.summary())
    }

    /// Records that a pending leaf's page is encoded, and drops any copy of the leaf.
    pub(crate) fn page_encoded(&mut self, id: LeafId) {
        self.marks.frozen.pending.remove(&id);
        if let Some(leaf) = self.marks.frozen.aside.remove(&id) {
            self.marks.remove_bytes(leaf.memory_bytes());
        }
    }

    /// Records that the checkpoint's page of a leaf is durable. Returns whether the pager should queue the leaf for
    /// eviction.
    pub(crate) fn set_page(&mut self, id: LeafId, written: StoredLeaf) -> bool {
        let is_unchecked: bool = mutated!(self.seeded, PageOfThePast);
        let (layer, marks): (Option<&mut Layer>, &mut Marks) = self.layer_and_marks(id.owner);
        let is_to_queue: Option<bool> =
            layer.and_then(|layer| layer.leaves.set_page(id, &written, is_unchecked, marks));
        marks.frozen.restated.insert(id);
        if is_to_queue.is_none() || marks.frozen.changed.contains(&id) {
            marks.frozen.superseded.insert(id, written);
        }
        is_to_queue.unwrap_or(false)
    }
}
