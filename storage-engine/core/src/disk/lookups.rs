//! What a small read fetches to look up its blocks in an evicted leaf: the whole page the first time, and one block of it afterwards.
//!
//! A page of a volume that was written at random spans three or four blocks, which cost a disk about twice as much as one. So the
//! pager remembers the [parts](PageParts) of the pages that lookups have read, in a direct-mapped table. At 36 bytes a leaf, that
//! covers 200 times as much of a volume as leaves in the same memory. An entry names its page by checksum and offset, so nothing has to
//! remove it when the page is replaced or moved.

use std::ops::Range;

use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};
use cairn_format::page::{LEAF_SLOTS, LeafKey, PagePart, PageParts, page_bytes};

use super::page_read::PageRead;
use super::recent_misses::MULTIPLIER;
use crate::event::ReadRange;
use crate::map::locate::{PageAt, RUNS_MAX};

/// A read for a lookup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Lookup {
    pub(crate) page: PageRead,
    /// `None` if the whole page is read.
    pub(crate) part: Option<PagePart>,
}

impl Lookup {
    pub(crate) fn range(&self) -> ReadRange {
        let block = |part: PagePart| ReadRange {
            offset: part.block(self.page.place) * BLOCK_BYTES,
            length: BLOCK_SIZE,
        };
        self.part.map_or_else(|| self.page.range(), block)
    }
}

#[derive(Debug, Default)]
pub(crate) struct KnownParts {
    entries: Vec<PageParts>,
}

impl KnownParts {
    pub(super) const fn bytes(&self) -> usize {
        self.entries.len() * size_of::<PageParts>()
    }

    /// The leaves of one volume get consecutive entries, so they collide only if they outnumber the entries.
    fn index(&self, key: LeafKey) -> Option<usize> {
        let position: u64 = (key.group.0.wrapping_mul(MULTIPLIER) >> 32) + key.leaf;
        usize::try_from(position.checked_rem(self.entries.len() as u64)?).ok()
    }

    /// Sizes the table for `leaves` leaves, within `bytes_max`. That clears it, so it grows only by a quarter or more.
    pub(super) fn grow(&mut self, leaves: usize, bytes_max: usize) {
        let wanted: usize = (leaves + leaves / 4).min(bytes_max / size_of::<PageParts>());
        if wanted > self.entries.len() + self.entries.len() / 4 {
            // Zeroed memory is not touched, so this takes no time in proportion to the table.
            self.entries = vec![PageParts::default(); wanted];
        }
    }

    /// Chooses what to read to look up these slots: one block of the page if that is known, or else the whole page.
    pub(super) fn lookup(&self, page: PageRead, slots: &Range<usize>) -> Lookup {
        // If the read probably spans too many runs, the leaf will have to be loaded, and that needs all of the page.
        let leaf: usize = LEAF_SLOTS.into();
        let has_few_runs: bool =
            slots.len() <= RUNS_MAX || usize::from(page.place.bytes) <= page_bytes(leaf / slots.len(), leaf);
        // A page in one block costs no more than its part, and also answers for holes, of which a clone's small pages have many.
        let is_long: bool = page.range().length > BLOCK_SIZE;
        let index: Option<usize> = self.index(page.key).filter(|_| has_few_runs && is_long);
        let part: Option<PagePart> = index.and_then(|index| PagePart::find(&self.entries[index], page.place, slots));
        Lookup { page, part }
    }

    /// The runs in the bytes that a lookup has read, if they are intact and belong to the expected page.
    pub(crate) fn open<'a>(&mut self, Lookup { page, part }: Lookup, bytes: &'a [u8]) -> Option<PageAt<'a>> {
        if let Some(part) = part {
            return Some((page.place, part.open(page.place, bytes)?));
        }
        let whole = page.open(bytes)?;
        if let Some(index) = self.index(page.key)
            && !PagePart::are_of(&self.entries[index], page.place)
        {
            self.entries[index] = whole.parts(page.place);
        }
        Some((page.place, whole.runs))
    }
}
