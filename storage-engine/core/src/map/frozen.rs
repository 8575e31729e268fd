//! The map as a checkpoint sees it: a copy-on-write view of the moment T, which is taken in constant time.
//!
//! At T, the dirty leaves become *pending*. A pending leaf is copied aside before it changes or is removed, so its page shows T whenever
//! it is encoded. Once that page is durable, the leaf is clean and may be evicted, unless it has changed again.
//!
//! The checkpoint then lists the page that each leaf had at T. For a leaf that is still clean, that is in the directory. For any other
//! it is *superseded*, and kept here until the listing has passed it. A leaf that was created after T has neither, and is not listed.
//! So the view takes memory in proportion to the changes, and not to the map.

use std::collections::{BTreeMap, BTreeSet};

use bytes::BytesMut;
use cairn_format::page::{LeafKey, LeafPage, PageRun, PageSlots};
use cairn_format::table::PagePlace;

use super::BlockMap;
use super::layer::{Layer, LeafId};
use super::leaf::{Content, Leaf};
use super::paging::Marks;
use crate::mutation::mutated;

/// By default no checkpoint is in progress.
#[derive(Default)]
pub(super) struct Frozen {
    /// Alternates at each T. A leaf is dirty from the present round or from the one before, because each checkpoint ends.
    pub(super) round: bool,
    /// The leaves that have changed since the last T.
    pub(super) dirty: BTreeSet<LeafId>,
    /// The leaves whose pages are still to be encoded.
    pub(super) pending: BTreeSet<LeafId>,
    /// Pending leaves that have changed, as they were.
    aside: BTreeMap<LeafId, Leaf>,
    superseded: BTreeMap<LeafId, PagePlace>,
    /// The checkpoint has yet to list the leaves from here on.
    from: Option<LeafId>,
}

impl Marks {
    /// A leaf is about to change for the first time since T. `page` is its page if it was clean.
    pub(super) fn first_change(&mut self, id: LeafId, leaf: &Leaf, page: Option<PagePlace>) {
        self.frozen.dirty.insert(id);
        if self.frozen.pending.contains(&id) {
            let copy: Leaf = leaf.clone();
            self.came(copy.memory_bytes());
            self.frozen.aside.insert(id, copy);
        } else if self.frozen.from.is_some_and(|from| from <= id) {
            self.frozen.superseded.extend(page.map(|page| (id, page)));
        }
    }
}

impl BlockMap {
    /// The moment T.
    ///
    /// # Panics
    /// If the previous checkpoint has not written and listed all leaves.
    pub(crate) fn freeze(&mut self) {
        let frozen: &mut Frozen = &mut self.marks.frozen;
        assert!(
            frozen.from.is_none() && frozen.pending.is_empty(),
            "one checkpoint at a time"
        );
        frozen.pending = std::mem::take(&mut frozen.dirty);
        frozen.round = !frozen.round;
        frozen.from = Some(LeafId::FIRST);
    }

    /// The leaves before `next` are listed, or with `None` all.
    pub(crate) fn thaw_before(&mut self, next: Option<LeafId>) {
        let frozen: &mut Frozen = &mut self.marks.frozen;
        frozen.superseded = next.map(|next| frozen.superseded.split_off(&next)).unwrap_or_default();
        frozen.from = next;
    }

    /// Visits the pages of T that are on the disk, in the order of their leaves from `from` on. Each leaf that is looked at takes one
    /// of `budget`. Returns where to continue if that runs out.
    pub(crate) fn visit_frozen(
        &self,
        from: LeafId,
        budget: &mut usize,
        mut visit: impl FnMut(LeafId, PagePlace),
    ) -> Option<LeafId> {
        let mut superseded = self.marks.frozen.superseded.range(from..).peekable();
        let mut step = |id: LeafId, page: Option<PagePlace>| -> Result<(), LeafId> {
            *budget = budget.checked_sub(1).ok_or(id)?;
            page.into_iter().for_each(|page| visit(id, page));
            Ok(())
        };
        let mut walk = || -> Result<(), LeafId> {
            for (owner, layer) in self.layers().filter(|(owner, _)| *owner >= from.owner) {
                for (number, page) in layer
                    .leaves
                    .pages_from(if owner == from.owner { from.number } else { 0 })
                {
                    let id: LeafId = LeafId { owner, number };
                    while let Some((removed, page)) = superseded.next_if(|(other, _)| **other < id) {
                        step(*removed, Some(*page))?;
                    }
                    step(
                        id,
                        superseded
                            .next_if(|(other, _)| **other == id)
                            .map(|(_, page)| *page)
                            .or(page),
                    )?;
                }
            }
            superseded.try_for_each(|(removed, page)| step(*removed, Some(*page)))
        };
        walk().err()
    }

    /// Makes a leaf pending so that its page moves. Returns `false` if it has changed since T: then the page must stay.
    pub(crate) fn rewrite(&mut self, id: LeafId) -> bool {
        let frozen: &mut Frozen = &mut self.marks.frozen;
        !frozen.superseded.contains_key(&id) && frozen.pending.insert(id)
    }

    pub(crate) fn pending(&self) -> impl Iterator<Item = LeafId> {
        self.marks.frozen.pending.iter().copied()
    }

    /// Appends the page of a pending leaf as it was at T, and returns its checksum.
    ///
    /// # Panics
    /// If the leaf is evicted.
    #[expect(clippy::expect_used, reason = "a pending leaf is in the map or kept aside")]
    pub(crate) fn encode_page(&self, key: LeafKey, buffer: &mut BytesMut) -> u32 {
        let id: LeafId = LeafId::of_page(key);
        let present = || self.layer(id.owner)?.leaves.here(id.number);
        let leaf: &Leaf = self
            .marks
            .frozen
            .aside
            .get(&id)
            .or_else(present)
            .expect("a pending leaf");
        let mut page: LeafPage = LeafPage::new(key);
        #[allow(clippy::cast_possible_truncation, reason = "places and counts of 512 slots")]
        for piece in leaf.filled() {
            page.push(PageRun {
                first: piece.start as u16,
                birth: piece.birth,
                slots: match piece.content {
                    Content::Data { block, crcs } => PageSlots::Data { block: block.0, crcs },
                    Content::Zero => PageSlots::Zero(piece.slots as u16),
                    Content::Trimmed | Content::Hole => PageSlots::Trimmed(piece.slots as u16),
                },
            });
        }
        page.encode_into(buffer).1
    }

    /// The leaf is pending no more.
    pub(crate) fn page_encoded(&mut self, id: LeafId) {
        self.marks.frozen.pending.remove(&id);
        if let Some(leaf) = self.marks.frozen.aside.remove(&id) {
            self.marks.went(leaf.memory_bytes());
        }
    }

    /// The page of a leaf at T is durable. Returns whether the pager is to queue the leaf.
    pub(crate) fn set_page(&mut self, id: LeafId, page: PagePlace) -> bool {
        let is_unchecked: bool = mutated!(self.seeded, PageOfThePast);
        let (layer, marks): (Option<&mut Layer>, &mut Marks) = self.layer_and_marks(id.owner);
        let is_to_queue: Option<bool> = layer.and_then(|layer| layer.leaves.set_page(id, page, is_unchecked, marks));
        is_to_queue.unwrap_or_else(|| {
            marks.frozen.superseded.insert(id, page);
            false
        })
    }
}
