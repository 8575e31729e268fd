//! The directory of the head's or one delta's leaves, by number. A leaf is either in memory (*here*) or *evicted*: only in a page of
//! the last checkpoint.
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

/// A leaf, here or evicted.
struct Kept {
    /// `None` if it is evicted.
    leaf: Option<Leaf>,
    /// Where its last page is, if it has not changed since: there always if it is evicted.
    page: Option<PagePlace>,
    /// A checkpoint has marked it, and has not encoded it yet.
    is_pending: bool,
    /// It has changed since the last marking.
    is_changed: bool,
    /// It was looked at since it was last considered for being evicted.
    is_used: Cell<bool>,
    /// It stands in the queue of those that may be evicted.
    is_queued: bool,
}

impl Kept {
    const fn new(leaf: Leaf) -> Self {
        Self {
            leaf: Some(leaf),
            page: None,
            is_pending: false,
            is_changed: true,
            is_used: Cell::new(true),
            is_queued: false,
        }
    }

    /// It is about to change, or to go.
    ///
    /// # Panics
    /// If it is evicted: a change of what is not known would lose what was there.
    #[expect(clippy::panic, reason = "the invariant above")]
    fn touch(&mut self, id: LeafId, marks: &mut Marks) -> &mut Leaf {
        let Some(leaf) = &mut self.leaf else {
            let LeafId { owner, number } = id;
            panic!("leaf {number} of {owner:?} is evicted and about to change")
        };
        if std::mem::take(&mut self.is_pending) {
            marks.keep_aside(id, leaf.clone());
        }
        if let Some(page) = self.page.take() {
            marks.index.clean_bytes -= usize::from(page.bytes);
            marks.index.dirty_bytes += leaf.page_bytes_max();
            marks.clean_bytes -= leaf.memory_bytes();
        }
        self.is_changed = true;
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
        kept.leaf.as_ref()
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
        kept.leaf.as_ref()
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
            .filter_map(|(number, kept)| Some((*number, kept.leaf.as_ref()?)))
    }

    /// Where the pages of those are that are evicted.
    pub(super) fn all_evicted(&self) -> impl Iterator<Item = (u64, PagePlace)> {
        let evicted = self.kept.iter().filter(|(_, kept)| kept.leaf.is_none());
        evicted.filter_map(|(number, kept)| Some((*number, kept.page?)))
    }

    /// Where the pages of all clean ones are.
    pub(super) fn pages(&self) -> impl Iterator<Item = PagePlace> {
        self.kept.values().filter_map(|kept| kept.page)
    }

    /// Where the page is of one that is evicted.
    pub(super) fn evicted(&self, number: u64) -> Option<PagePlace> {
        self.kept.get(&number).filter(|kept| kept.leaf.is_none())?.page
    }

    /// Changes a leaf, made if there is none.
    ///
    /// # Panics
    /// If it is evicted.
    pub(super) fn change<R>(&mut self, id: LeafId, marks: &mut Marks, change: impl FnOnce(&mut Leaf) -> R) -> R {
        let kept = self.kept.entry(id.number).or_insert_with(|| {
            marks.count_dirty(&Leaf::new());
            Kept::new(Leaf::new())
        });
        let leaf = kept.touch(id, marks);
        marks.uncount_dirty(leaf);
        let result = change(leaf);
        marks.count_dirty(leaf);
        result
    }

    /// Puts a leaf where there is none.
    pub(super) fn put(&mut self, number: u64, leaf: Leaf, marks: &mut Marks) {
        marks.count_dirty(&leaf);
        let before = self.kept.insert(number, Kept::new(leaf));
        assert!(before.is_none(), "leaf {number} is there already");
    }

    /// Takes a leaf out.
    ///
    /// # Panics
    /// If it is evicted.
    pub(super) fn take(&mut self, id: LeafId, marks: &mut Marks) -> Option<Leaf> {
        self.kept.get_mut(&id.number)?.touch(id, marks);
        let leaf = self.kept.remove(&id.number)?.leaf?;
        marks.uncount_dirty(&leaf);
        Some(leaf)
    }

    /// One that a checkpoint has, and that need not be here.
    pub(super) fn put_evicted(&mut self, number: u64, page: PagePlace, marks: &mut Marks) {
        marks.evicted += 1;
        marks.index.leaves += 1;
        marks.index.clean_bytes += usize::from(page.bytes);
        let kept = Kept {
            leaf: None,
            page: Some(page),
            is_changed: false,
            ..Kept::new(Leaf::new())
        };
        self.kept.insert(number, kept);
    }

    /// One that was evicted is here again, or that a checkpoint has is here; says whether it is to be queued.
    pub(super) fn load(&mut self, number: u64, leaf: Leaf, marks: &mut Marks) -> bool {
        let Some(kept) = self.kept.get_mut(&number).filter(|kept| kept.leaf.is_none()) else {
            return false;
        };
        marks.evicted -= 1;
        marks.came(leaf.memory_bytes());
        marks.clean_bytes += leaf.memory_bytes();
        kept.leaf = Some(leaf);
        kept.is_used.set(true);
        !std::mem::replace(&mut kept.is_queued, true)
    }

    /// Evicts a leaf that is in the queue, if it is clean and nobody has looked at it lately. Unless it was only `Used` it is in the
    /// queue no more.
    pub(super) fn evict(&mut self, number: u64, marks: &mut Marks) -> Eviction {
        let Some(kept) = self.kept.get_mut(&number) else {
            return Eviction::Not;
        };
        let is_clean = kept.page.is_some() && !kept.is_pending;
        if is_clean && kept.leaf.is_some() && kept.is_used.take() {
            return Eviction::Used;
        }
        kept.is_queued = false;
        match kept.leaf.take_if(|_| is_clean) {
            Some(leaf) => {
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

    /// Marks those that have no page, or one that `is_to_move`. Gives all, with the pages of the others.
    pub(super) fn mark<'a>(
        &'a mut self,
        is_to_move: &'a impl Fn(PagePlace) -> bool,
    ) -> impl Iterator<Item = (u64, Option<PagePlace>)> + 'a {
        self.kept.iter_mut().map(move |(number, kept)| {
            let page = kept.page.filter(|page| !is_to_move(*page));
            kept.is_pending = page.is_none();
            kept.is_changed = false;
            (*number, page)
        })
    }

    /// It is encoded.
    pub(super) fn unmark(&mut self, number: u64) {
        if let Some(kept) = self.kept.get_mut(&number) {
            kept.is_pending = false;
        }
    }

    /// The checkpoint is durable that has the leaf there, as it was when it was marked. Says whether it is to be queued.
    pub(super) fn set_page(&mut self, number: u64, page: PagePlace, is_unchecked: bool, marks: &mut Marks) -> bool {
        let Some(kept) = self
            .kept
            .get_mut(&number)
            .filter(|kept| !kept.is_changed || is_unchecked)
        else {
            return false;
        };
        marks.index.clean_bytes += usize::from(page.bytes);
        if let Some(old) = kept.page.replace(page) {
            marks.index.clean_bytes -= usize::from(old.bytes);
        } else if let Some(leaf) = &kept.leaf {
            marks.index.dirty_bytes -= leaf.page_bytes_max();
            marks.clean_bytes += leaf.memory_bytes();
        }
        kept.leaf.is_some() && !std::mem::replace(&mut kept.is_queued, true)
    }

    /// Bytes of memory that it takes to know where they all are.
    pub(super) fn directory_bytes(&self) -> usize {
        self.kept.len() * (size_of::<u64>() + size_of::<Kept>() - size_of::<Leaf>())
    }
}
