//! The directory of the head's or one delta's leaves, by number. A leaf is either in memory or *evicted*: only in a
//! page on the disk.
//!
//! A leaf is *clean* if its stored form, a page and a [patch](super::patch), gives its content. It may then be evicted, and is reloaded
//! from those. Only a blind write or move changes an evicted leaf: any other change must load it first.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;

use cairn_format::listing::StoredLeaf;
use cairn_format::table::PagePlace;

use super::absent::Absent;
use super::layer::{LeafId, Owner};
use super::leaf::{LEAF_SLOTS, Leaf};
use super::paging::Marks;
use super::{DiskRun, patch};

/// The memory of one directory entry, in a B-tree whose nodes are half full.
pub(crate) const DIRECTORY_BYTES: usize = 2 * ENTRY_BYTES;
const ENTRY_BYTES: usize = size_of::<u64>() + size_of::<Kept>();

/// The directory entry of a leaf, which is in memory or evicted.
struct Kept {
    /// `None` if the leaf is evicted.
    leaf: Option<Box<Leaf>>,
    /// The leaf's page and patch. Meaningful only while the leaf is clean.
    stored: StoredLeaf,
    /// The checkpoint round in which the leaf last became dirty (`super::frozen`); `None` if it is clean.
    changed_in: Option<bool>,
    /// The CLOCK reference bit: the leaf was used since it was last considered for eviction.
    is_used: Cell<bool>,
    /// The leaf is in the pager's eviction queue.
    is_queued: bool,
}

impl Kept {
    const fn evicted(stored: StoredLeaf) -> Self {
        Self {
            leaf: None,
            stored,
            changed_in: None,
            is_used: Cell::new(true),
            is_queued: false,
        }
    }

    fn new(id: LeafId, leaf: Leaf, marks: &mut Marks) -> Self {
        marks.count_dirty(&leaf);
        marks.frozen.dirty.insert(id);
        Self {
            leaf: Some(Box::new(leaf)),
            changed_in: Some(marks.frozen.round),
            ..Self::evicted(StoredLeaf::default())
        }
    }

    /// The leaf's stored form, if it is clean. An evicted leaf always is.
    fn stored(&self) -> Option<&StoredLeaf> {
        self.changed_in.is_none().then_some(&self.stored)
    }

    /// Whether a change of these slots can be a patch. Not if the checkpoint in progress is about to write a new page.
    fn may_patch(&self, id: LeafId, slots: &Range<usize>, marks: &Marks) -> bool {
        self.stored()
            .is_some_and(|stored| patch::has_space_for(stored, slots, marks.patch_slots_max))
            && !marks.frozen.pending.contains(&id)
    }

    /// Marks the leaf dirty, before it is changed or removed.
    ///
    /// # Panics
    /// If the leaf is evicted: changing it unread would lose its content.
    #[expect(clippy::panic, reason = "the invariant above")]
    fn touch(&mut self, id: LeafId, marks: &mut Marks) -> &mut Leaf {
        let Some(leaf) = &mut self.leaf else {
            let LeafId { owner, number } = id;
            panic!("leaf {number} of {owner:?} is evicted and about to change")
        };
        match self.changed_in.replace(marks.frozen.round) {
            Some(round) if round == marks.frozen.round => {}
            Some(_) => marks.first_change(id, leaf, None),
            None => {
                let stored: StoredLeaf = std::mem::take(&mut self.stored);
                marks.first_change(id, leaf, Some(&stored));
                marks.index.remove(&stored);
                marks.index.dirty_bytes += leaf.page_bytes_max();
                marks.clean_bytes -= leaf.memory_bytes();
            }
        }
        self.is_used.set(true);
        leaf
    }
}

/// The outcome of an attempt to evict a leaf.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Eviction {
    /// The leaf was evicted.
    Done,
    /// The leaf was used recently, and gets a second chance.
    Used,
    /// The leaf is dirty or pending, or is not in memory.
    Not,
}

/// A leaf that was taken out of a discarded map.
pub(crate) enum Dismantled {
    Here(Box<Leaf>),
    Evicted(LeafId, StoredLeaf),
}

#[derive(Default)]
pub(super) struct Leaves {
    kept: BTreeMap<u64, Kept>,
}

impl Leaves {
    pub(super) fn is_empty(&self) -> bool {
        self.kept.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.kept.len()
    }

    pub(super) fn has(&self, number: u64) -> bool {
        self.kept.contains_key(&number)
    }

    /// The numbers of the leaves in a range, evicted or not.
    pub(super) fn numbers(&self, range: Range<u64>) -> impl DoubleEndedIterator<Item = u64> {
        let is_any = range.start < range.end;
        let range = if is_any { range } else { 0..0 };
        self.kept.range(range).map(|(number, _)| *number)
    }

    /// A leaf for reading. An evicted one is recorded in `absent`, and returned as `None`.
    pub(super) fn look(&self, owner: Owner, number: u64, absent: &Absent) -> Option<&Leaf> {
        let kept = self.kept.get(&number)?;
        Self::seen(kept, owner, number, absent)
    }

    /// A leaf if it is in memory, or else its stored form. Marks it as used.
    pub(super) fn here_or_stored(&self, number: u64) -> Option<Result<&Leaf, &StoredLeaf>> {
        let kept: &Kept = self.kept.get(&number)?;
        kept.is_used.set(true);
        Some(kept.leaf.as_deref().ok_or(&kept.stored))
    }

    fn seen<'a>(kept: &'a Kept, owner: Owner, number: u64, absent: &Absent) -> Option<&'a Leaf> {
        kept.is_used.set(true);
        if kept.leaf.is_none() {
            absent.note(LeafId { owner, number });
        }
        kept.leaf.as_deref()
    }

    /// Like [`Self::look`] for a range of leaf numbers. Stops once `absent` has enough misses.
    pub(super) fn look_at<'a>(
        &'a self,
        owner: Owner,
        range: Range<u64>,
        absent: &'a Absent,
    ) -> impl Iterator<Item = (u64, &'a Leaf)> {
        let kept = self.kept.range(range).take_while(|_| !absent.is_enough());
        kept.filter_map(move |(number, kept)| Some((*number, Self::seen(kept, owner, *number, absent)?)))
    }

    /// A leaf that the caller is about to change.
    ///
    /// # Panics
    /// If the leaf is evicted.
    pub(super) fn here(&self, number: u64) -> Option<&Leaf> {
        let kept = self.kept.get(&number)?;
        assert!(kept.leaf.is_some(), "leaf {number} is evicted and about to change");
        kept.leaf.as_deref()
    }

    /// Whether a leaf is evicted. Marks it as used.
    pub(super) fn is_evicted(&self, number: u64) -> bool {
        self.kept.get(&number).is_some_and(|kept| {
            kept.is_used.set(true);
            kept.leaf.is_none()
        })
    }

    /// All leaves that are in memory.
    pub(super) fn all_here(&self) -> impl Iterator<Item = (u64, &Leaf)> {
        self.kept
            .iter()
            .filter_map(|(number, kept)| Some((*number, kept.leaf.as_deref()?)))
    }

    /// The stored forms of the evicted leaves.
    pub(super) fn all_evicted(&self) -> impl Iterator<Item = (u64, &StoredLeaf)> {
        let evicted = self.kept.iter().filter(|(_, kept)| kept.leaf.is_none());
        evicted.map(|(number, kept)| (*number, &kept.stored))
    }

    /// The leaves from a number on, with the stored forms of the clean ones.
    pub(super) fn stored_from(&self, number: u64) -> impl Iterator<Item = (u64, Option<&StoredLeaf>)> {
        self.kept.range(number..).map(|(number, kept)| (*number, kept.stored()))
    }

    /// The stored form of a leaf, if it is clean.
    pub(super) fn stored(&self, number: u64) -> Option<&StoredLeaf> {
        self.kept.get(&number)?.stored()
    }

    /// Whether a leaf is known to have no slot written after the Raft index `birth`. It may be evicted.
    pub(super) fn is_born_by(&self, number: u64, birth: u64) -> bool {
        self.kept.get(&number).is_none_or(|kept| {
            kept.leaf
                .as_deref()
                .map_or(kept.stored.summary.birth_max(), Leaf::birth_max)
                <= birth
        })
    }

    /// Estimates the cost, in blocks, of a state transfer to a replica that has applied the index `birth`. A leaf with
    /// a later write counts in full. Any other costs one block if it is full, and otherwise a page read on both sides.
    pub(super) fn transfer_blocks(&self, birth: u64) -> u64 {
        /// The leaves of 1 TiB, so that one turn can afford the scan. Further leaves count as changed.
        const SCANNED_MAX: usize = 1 << 19;
        const PAGE_READS_BLOCKS: u64 = 16;
        let blocks = |kept: &Kept| match kept.leaf.as_deref().map_or(kept.stored.summary, Leaf::summary) {
            summary if summary.birth_max() > birth => LEAF_SLOTS,
            summary if summary.is_full() => 1,
            _ => PAGE_READS_BLOCKS,
        };
        self.kept.values().take(SCANNED_MAX).map(blocks).sum::<u64>()
            + self.kept.len().saturating_sub(SCANNED_MAX) as u64 * LEAF_SLOTS
    }

    /// Whether a leaf is known to have data in every slot. It may be evicted.
    pub(super) fn is_full(&self, number: u64) -> bool {
        self.kept.get(&number).is_some_and(|kept| {
            kept.leaf
                .as_deref()
                .map_or(kept.stored.summary, Leaf::summary)
                .is_full()
        })
    }

    /// The location of a leaf's page, if the leaf is evicted.
    pub(super) fn evicted(&self, number: u64) -> Option<PagePlace> {
        Some(self.kept.get(&number).filter(|kept| kept.leaf.is_none())?.stored.page)
    }

    /// The location of a leaf's page, if the leaf is clean and in memory.
    pub(super) fn cached(&self, number: u64) -> Option<PagePlace> {
        Some(
            self.kept
                .get(&number)
                .filter(|kept| kept.leaf.is_some())?
                .stored()?
                .page,
        )
    }

    /// Marks a leaf that is in memory as dirty.
    pub(super) fn make_dirty(&mut self, id: LeafId, marks: &mut Marks) {
        if let Some(kept) = self.kept.get_mut(&id.number) {
            kept.touch(id, marks);
        }
    }

    /// Changes these slots of a leaf, which is created if it does not exist.
    ///
    /// # Panics
    /// If the leaf is evicted.
    pub(super) fn change<R>(
        &mut self,
        id: LeafId,
        slots: Range<usize>,
        marks: &mut Marks,
        change: impl FnOnce(&mut Leaf) -> R,
    ) -> R {
        let kept = self
            .kept
            .entry(id.number)
            .or_insert_with(|| Kept::new(id, Leaf::new(), marks));
        if kept.may_patch(id, &slots, marks)
            && let Some(leaf) = &mut kept.leaf
        {
            marks.uncount_clean(leaf);
            let result: R = change(leaf);
            marks.count_clean(leaf);
            marks.patch(id, &mut kept.stored, |stored, _| patch::record(stored, leaf, slots));
            kept.is_used.set(true);
            return result;
        }
        let leaf = kept.touch(id, marks);
        marks.uncount_dirty(leaf);
        let result = change(leaf);
        marks.count_dirty(leaf);
        result
    }

    /// The stored form of a leaf that is evicted, if its patch can take these slots.
    pub(super) fn patchable(&self, id: LeafId, slots: &Range<usize>, marks: &Marks) -> Option<&StoredLeaf> {
        self.kept
            .get(&id.number)
            .filter(|kept| kept.leaf.is_none() && kept.may_patch(id, slots, marks))?
            .stored()
    }

    /// Changes the patch of a leaf that is [`Self::patchable`].
    pub(super) fn patch_evicted(
        &mut self,
        id: LeafId,
        marks: &mut Marks,
        change: impl FnOnce(&mut StoredLeaf, &mut Marks),
    ) {
        if let Some(kept) = self.kept.get_mut(&id.number) {
            marks.patch(id, &mut kept.stored, change);
        }
    }

    /// Inserts a leaf, which must not exist yet.
    pub(super) fn put(&mut self, id: LeafId, leaf: Leaf, marks: &mut Marks) {
        let before = self.kept.insert(id.number, Kept::new(id, leaf, marks));
        assert!(before.is_none(), "{id:?} is there already");
    }

    /// Takes a leaf out.
    ///
    /// # Panics
    /// If the leaf is evicted.
    pub(super) fn take(&mut self, id: LeafId, marks: &mut Marks) -> Option<Leaf> {
        self.kept.get_mut(&id.number)?.touch(id, marks);
        let leaf = self.kept.remove(&id.number)?.leaf?;
        marks.uncount_dirty(&leaf);
        marks.frozen.dirty.remove(&id);
        marks.frozen.changed.insert(id);
        Some(*leaf)
    }

    /// Removes the first leaf of a discarded map, without updating the map's accounting.
    pub(super) fn dismantle(&mut self, owner: Owner) -> Option<Dismantled> {
        let (number, Kept { leaf, stored, .. }) = self.kept.pop_first()?;
        Some(leaf.map_or(Dismantled::Evicted(LeafId { owner, number }, stored), Dismantled::Here))
    }

    /// Adds a leaf of a checkpoint as evicted. Returns `false`, and changes nothing, if the leaf exists.
    pub(super) fn put_evicted(&mut self, number: u64, stored: StoredLeaf, marks: &mut Marks) -> bool {
        let Entry::Vacant(entry) = self.kept.entry(number) else {
            return false;
        };
        marks.evicted += 1;
        marks.index.leaves += 1;
        marks.index.add(&stored);
        entry.insert(Kept::evicted(stored));
        true
    }

    pub(super) fn remove_evicted(&mut self, number: u64, marks: &mut Marks) {
        if let Some(kept) = self.kept.remove(&number) {
            marks.evicted -= 1;
            marks.index.leaves -= 1;
            marks.index.remove(&kept.stored);
        }
    }

    /// Loads an evicted leaf from the content of its page. Returns whether the pager should queue it for eviction.
    pub(super) fn load(&mut self, id: LeafId, mut leaf: Leaf, marks: &mut Marks) -> bool {
        let Some(kept) = self.kept.get_mut(&id.number).filter(|kept| kept.leaf.is_none()) else {
            return false;
        };
        let displaced: Vec<DiskRun> = patch::apply(&kept.stored.patch, &mut leaf);
        if !displaced.is_empty() {
            marks.settle(id, &mut kept.stored, displaced);
        }
        kept.stored.summary = leaf.summary();
        marks.evicted -= 1;
        marks.count_clean(&leaf);
        kept.leaf = Some(Box::new(leaf));
        kept.is_used.set(true);
        !std::mem::replace(&mut kept.is_queued, true)
    }

    /// Evicts a queued leaf if it is clean and was not used recently. The leaf leaves the queue, unless the result is
    /// `Used`.
    pub(super) fn evict(&mut self, id: LeafId, marks: &mut Marks) -> Eviction {
        let Some(kept) = self.kept.get_mut(&id.number) else {
            return Eviction::Not;
        };
        let is_clean = kept.changed_in.is_none() && !marks.frozen.pending.contains(&id);
        if is_clean && kept.leaf.is_some() && kept.is_used.take() {
            return Eviction::Used;
        }
        kept.is_queued = false;
        match kept.leaf.take_if(|_| is_clean) {
            Some(leaf) => {
                marks.uncount_clean(&leaf);
                marks.evicted += 1;
                Eviction::Done
            }
            None => Eviction::Not,
        }
    }

    /// Records whether a leaf is in the eviction queue. Returns the previous value.
    pub(super) fn set_queued(&mut self, number: u64, is_queued: bool) -> bool {
        let kept = self.kept.get_mut(&number);
        kept.is_some_and(|kept| std::mem::replace(&mut kept.is_queued, is_queued))
    }

    /// Records that the checkpoint's page of a leaf is durable. Returns whether to queue the leaf for eviction; `None`
    /// if it has become dirty or was removed since the checkpoint began.
    pub(super) fn set_page(
        &mut self,
        id: LeafId,
        written: &StoredLeaf,
        is_unchecked: bool,
        marks: &mut Marks,
    ) -> Option<bool> {
        let kept: &mut Kept = self.kept.get_mut(&id.number)?;
        if is_unchecked {
            marks.frozen.dirty.remove(&id);
        } else if kept.changed_in == Some(marks.frozen.round) {
            return None;
        }
        if let Some(old) = kept.stored() {
            marks.index.remove(old);
        } else if let Some(leaf) = &kept.leaf {
            marks.index.dirty_bytes -= leaf.page_bytes_max();
            marks.clean_bytes += leaf.memory_bytes();
        }
        // A page that was only moved may have been patched on its way. Such a patch applies to the new page as to the old.
        if kept.changed_in.take().is_none() && marks.frozen.changed.contains(&id) {
            kept.stored.page = written.page;
        } else {
            kept.stored = written.clone();
        }
        marks.index.add(&kept.stored);
        Some(kept.leaf.is_some() && !std::mem::replace(&mut kept.is_queued, true))
    }

    /// The memory of the directory entries.
    pub(super) fn directory_bytes(&self) -> usize {
        self.kept.len() * ENTRY_BYTES
    }
}
