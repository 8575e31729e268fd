//! The directory of the head's or one delta's leaves, by number. A leaf is either in memory (*here*) or *evicted*: only in a page on
//! the disk.
//!
//! A leaf that has not changed since its last page was written is *clean*. It may be evicted, and is reloaded from that page. An
//! evicted leaf never changes, because it must be loaded first.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Range;

use cairn_format::table::PagePlace;

use super::absent::Absent;
use super::layer::{LeafId, Owner};
use super::leaf::Leaf;
use super::paging::Marks;

/// The memory of one directory entry, in a B-tree whose nodes are half full.
pub(crate) const DIRECTORY_BYTES: usize = 2 * ENTRY_BYTES;
const ENTRY_BYTES: usize = size_of::<u64>() + size_of::<Kept>();

/// A leaf, here or evicted.
struct Kept {
    /// `None` if it is evicted.
    leaf: Option<Box<Leaf>>,
    /// Meaningful only while it is clean.
    last_page: PagePlace,
    /// The round in which it last changed (`super::frozen`); `None` if it is clean.
    changed_in: Option<bool>,
    /// While it is evicted, no slot in it is younger. `u64::MAX` if it has not been read since the start.
    birth_max: u64,
    /// It was looked at since it was last considered for being evicted.
    is_used: Cell<bool>,
    /// It stands in the queue of those that may be evicted.
    is_queued: bool,
}

impl Kept {
    const fn evicted(page: PagePlace) -> Self {
        Self {
            leaf: None,
            last_page: page,
            changed_in: None,
            birth_max: u64::MAX,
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
            ..Self::evicted(PagePlace {
                block: 0,
                at: 0,
                bytes: 0,
                crc: 0,
            })
        }
    }

    /// Its page, if it is clean. An evicted leaf always is.
    fn page(&self) -> Option<PagePlace> {
        self.changed_in.is_none().then_some(self.last_page)
    }

    /// It is about to change, or to go.
    ///
    /// # Panics
    /// If it is evicted: a change of what is not known would lose what was there.
    #[expect(clippy::panic, reason = "the invariant above")]
    fn touch(&mut self, id: LeafId, marks: &mut Marks) -> &mut Leaf {
        let page: Option<PagePlace> = self.page();
        let Some(leaf) = &mut self.leaf else {
            let LeafId { owner, number } = id;
            panic!("leaf {number} of {owner:?} is evicted and about to change")
        };
        if self.changed_in.replace(marks.frozen.round) != Some(marks.frozen.round) {
            marks.first_change(id, leaf, page);
        }
        if let Some(page) = page {
            marks.index.clean_bytes -= usize::from(page.bytes);
            marks.index.dirty_bytes += leaf.page_bytes_max();
            marks.clean_bytes -= leaf.memory_bytes();
        }
        self.is_used.set(true);
        leaf
    }
}

/// What became of a leaf that was to be evicted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Eviction {
    /// It was evicted.
    Done,
    /// It was looked at lately: it is considered again later.
    Used,
    /// It cannot go now, or is gone already.
    Not,
}

#[derive(Default)]
pub(super) struct Leaves {
    kept: BTreeMap<u64, Kept>,
}

impl Leaves {
    pub(super) fn is_empty(&self) -> bool {
        self.kept.is_empty()
    }

    pub(super) fn has(&self, number: u64) -> bool {
        self.kept.contains_key(&number)
    }

    /// The numbers in a range, here or evicted.
    pub(super) fn numbers(&self, range: Range<u64>) -> impl DoubleEndedIterator<Item = u64> {
        let is_any = range.start < range.end;
        let range = if is_any { range } else { 0..0 };
        self.kept.range(range).map(|(number, _)| *number)
    }

    /// A leaf for who only looks; one that is evicted is noted, and looks like none.
    pub(super) fn look(&self, owner: Owner, number: u64, absent: &Absent) -> Option<&Leaf> {
        let kept = self.kept.get(&number)?;
        Self::seen(kept, owner, number, absent)
    }

    fn seen<'a>(kept: &'a Kept, owner: Owner, number: u64, absent: &Absent) -> Option<&'a Leaf> {
        kept.is_used.set(true);
        if kept.leaf.is_none() {
            absent.note(LeafId { owner, number });
        }
        kept.leaf.as_deref()
    }

    /// As [`Self::look`], for all in a range of numbers; up to where enough is evicted.
    pub(super) fn look_at<'a>(
        &'a self,
        owner: Owner,
        range: Range<u64>,
        absent: &'a Absent,
    ) -> impl Iterator<Item = (u64, &'a Leaf)> {
        let kept = self.kept.range(range).take_while(|_| !absent.is_enough());
        kept.filter_map(move |(number, kept)| Some((*number, Self::seen(kept, owner, *number, absent)?)))
    }

    /// A leaf for who is about to change it.
    ///
    /// # Panics
    /// If it is evicted.
    pub(super) fn here(&self, number: u64) -> Option<&Leaf> {
        let kept = self.kept.get(&number)?;
        assert!(kept.leaf.is_some(), "leaf {number} is evicted and about to change");
        kept.leaf.as_deref()
    }

    /// Whether it is evicted; one that is here counts as looked at.
    pub(super) fn is_evicted(&self, number: u64) -> bool {
        self.kept.get(&number).is_some_and(|kept| {
            kept.is_used.set(true);
            kept.leaf.is_none()
        })
    }

    /// All that are here.
    pub(super) fn all_here(&self) -> impl Iterator<Item = (u64, &Leaf)> {
        self.kept
            .iter()
            .filter_map(|(number, kept)| Some((*number, kept.leaf.as_deref()?)))
    }

    /// Where the pages of those are that are evicted.
    pub(super) fn all_evicted(&self) -> impl Iterator<Item = (u64, PagePlace)> {
        let evicted = self.kept.iter().filter(|(_, kept)| kept.leaf.is_none());
        evicted.filter_map(|(number, kept)| Some((*number, kept.page()?)))
    }

    /// The leaves from a number on, with the pages of the clean ones.
    pub(super) fn pages_from(&self, number: u64) -> impl Iterator<Item = (u64, Option<PagePlace>)> {
        self.kept.range(number..).map(|(number, kept)| (*number, kept.page()))
    }

    /// Whether a leaf is known to have no slot that was born after `birth`. It need not be here.
    pub(super) fn is_born_by(&self, number: u64, birth: u64) -> bool {
        self.kept
            .get(&number)
            .is_none_or(|kept| kept.leaf.as_deref().map_or(kept.birth_max, Leaf::birth_max) <= birth)
    }

    /// Where the page is of one that is evicted.
    pub(super) fn evicted(&self, number: u64) -> Option<PagePlace> {
        self.kept.get(&number).filter(|kept| kept.leaf.is_none())?.page()
    }

    /// Changes a leaf, made if there is none.
    ///
    /// # Panics
    /// If it is evicted.
    pub(super) fn change<R>(&mut self, id: LeafId, marks: &mut Marks, change: impl FnOnce(&mut Leaf) -> R) -> R {
        let kept = self
            .kept
            .entry(id.number)
            .or_insert_with(|| Kept::new(id, Leaf::new(), marks));
        let leaf = kept.touch(id, marks);
        marks.uncount_dirty(leaf);
        let result = change(leaf);
        marks.count_dirty(leaf);
        result
    }

    /// Puts a leaf where there is none.
    pub(super) fn put(&mut self, id: LeafId, leaf: Leaf, marks: &mut Marks) {
        let before = self.kept.insert(id.number, Kept::new(id, leaf, marks));
        assert!(before.is_none(), "{id:?} is there already");
    }

    /// Takes a leaf out.
    ///
    /// # Panics
    /// If it is evicted.
    pub(super) fn take(&mut self, id: LeafId, marks: &mut Marks) -> Option<Leaf> {
        self.kept.get_mut(&id.number)?.touch(id, marks);
        let leaf = self.kept.remove(&id.number)?.leaf?;
        marks.uncount_dirty(&leaf);
        marks.frozen.dirty.remove(&id);
        Some(*leaf)
    }

    /// One that a checkpoint has, and that need not be here.
    pub(super) fn put_evicted(&mut self, number: u64, page: PagePlace, marks: &mut Marks) {
        marks.evicted += 1;
        marks.index.leaves += 1;
        marks.index.clean_bytes += usize::from(page.bytes);
        self.kept.insert(number, Kept::evicted(page));
    }

    /// One that was evicted is here again, or that a checkpoint has is here; says whether it is to be queued.
    pub(super) fn load(&mut self, number: u64, leaf: Leaf, marks: &mut Marks) -> bool {
        let Some(kept) = self.kept.get_mut(&number).filter(|kept| kept.leaf.is_none()) else {
            return false;
        };
        marks.evicted -= 1;
        marks.came(leaf.memory_bytes());
        marks.clean_bytes += leaf.memory_bytes();
        kept.leaf = Some(Box::new(leaf));
        kept.is_used.set(true);
        !std::mem::replace(&mut kept.is_queued, true)
    }

    /// Evicts a leaf that is in the queue, if it is clean and nobody has looked at it lately. Unless it was only `Used` it is in the
    /// queue no more.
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
                kept.birth_max = leaf.birth_max();
                marks.went(leaf.memory_bytes());
                marks.clean_bytes -= leaf.memory_bytes();
                marks.evicted += 1;
                Eviction::Done
            }
            None => Eviction::Not,
        }
    }

    /// Says that a leaf is in the queue, or is not; gives what was said before.
    pub(super) fn set_queued(&mut self, number: u64, is_queued: bool) -> bool {
        let kept = self.kept.get_mut(&number);
        kept.is_some_and(|kept| std::mem::replace(&mut kept.is_queued, is_queued))
    }

    /// The leaf's page of T is durable. Says whether it is to be queued; `None` if it has changed or gone since T.
    pub(super) fn set_page(
        &mut self,
        id: LeafId,
        page: PagePlace,
        is_unchecked: bool,
        marks: &mut Marks,
    ) -> Option<bool> {
        let kept: &mut Kept = self.kept.get_mut(&id.number)?;
        if is_unchecked {
            marks.frozen.dirty.remove(&id);
        } else if kept.changed_in == Some(marks.frozen.round) {
            return None;
        }
        marks.index.clean_bytes += usize::from(page.bytes);
        if let Some(old) = kept.page() {
            marks.index.clean_bytes -= usize::from(old.bytes);
        } else if let Some(leaf) = &kept.leaf {
            marks.index.dirty_bytes -= leaf.page_bytes_max();
            marks.clean_bytes += leaf.memory_bytes();
        }
        (kept.last_page, kept.changed_in) = (page, None);
        Some(kept.leaf.is_some() && !std::mem::replace(&mut kept.is_queued, true))
    }

    /// Bytes of memory that it takes to know where they all are.
    pub(super) fn directory_bytes(&self) -> usize {
        self.kept.len() * ENTRY_BYTES
    }
}
