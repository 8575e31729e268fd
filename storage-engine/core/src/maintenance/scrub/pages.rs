//! Scrubs the pages of the block maps. A corrupt page costs its replica, unless the leaf is still in memory.
//!
//! Each page that recovery would read is covered in one of three ways:
//! - The page of an evicted leaf is verified when the pass loads it to find the leaf's blocks.
//! - The page of a clean leaf in memory is read here. If it is corrupt, the leaf becomes dirty.
//! - The page of a dirty leaf is forgotten, and so cannot be read. The pass has a checkpoint replace it.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_api::ids::GroupId;
use cairn_format::table::PagePlace;

use crate::disk::DiskContext;
use crate::disk::page_read::PageRead;
use crate::event::{DiskFault, ReadRange};
use crate::group::Group;
use crate::map::LeafId;
use crate::mutation::mutated;

/// Pages that were written together are fetched with one read, up to this length.
const READ_BYTES_MAX: u64 = 256 << 10;
/// How many leaves one step visits.
const STEP_LEAVES: usize = 1024;

#[derive(Clone, Copy)]
struct Page {
    group: GroupId,
    leaf: LeafId,
    place: PagePlace,
}

impl Page {
    const fn read(self) -> PageRead {
        PageRead::new(self.leaf.page_key(self.group), self.place)
    }
}

pub(super) struct PageScrub {
    /// The next leaf to visit; `None` after the last one.
    from: Option<(GroupId, LeafId)>,
    /// The pages that are being read. The read starts at the first one.
    reading: Vec<Page>,
    /// Pages that were invalid in a coalesced read, and are reread on their own.
    suspects: Vec<Page>,
    is_rereading: bool,
}

impl PageScrub {
    pub(super) fn new(context: &DiskContext) -> Self {
        let has_pages: bool = context.checkpointed.generation() > 0 && !mutated!(context.seeded, ScrubSkipsPages);
        Self {
            from: has_pages.then_some((GroupId(0), LeafId::FIRST)),
            reading: Vec::new(),
            suspects: Vec::new(),
            is_rereading: false,
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.from.is_none() && self.suspects.is_empty()
    }

    /// What to read next; `None` if this step has found nothing.
    pub(super) fn next(&mut self, context: &mut DiskContext, groups: &BTreeMap<GroupId, Group>) -> Option<ReadRange> {
        self.reading = Vec::from_iter(self.suspects.pop());
        self.is_rereading = !self.reading.is_empty();
        if !self.is_rereading && self.from.is_some() {
            self.gather(groups);
            if self.from.is_none() && context.pager.changed_leaves() > 0 {
                context.checkpointed.request();
            }
        }
        let offset: u64 = self.reading.first()?.read().range().offset;
        let end: u64 = self.reading.iter().map(|page| end_of(page.read().range())).max()?;
        let length: u32 = u32::try_from(end - offset).ok()?;
        Some(ReadRange { offset, length })
    }

    fn gather(&mut self, groups: &BTreeMap<GroupId, Group>) {
        for _ in 0..STEP_LEAVES {
            let found = self.from.and_then(|(number, _)| groups.range(number..).next());
            let Some(((number, from), (&group, replica))) = self.from.zip(found) else {
                self.from = None;
                return;
            };
            let from: LeafId = if group == number { from } else { LeafId::FIRST };
            let Some(leaf) = replica.map().leaf_from(from) else {
                self.from = Some((group.next(), LeafId::FIRST));
                continue;
            };
            if let Some(place) = replica.map().cached(leaf) {
                let page = Page { group, leaf, place };
                let (start, own): (u64, ReadRange) = (
                    self.reading.first().unwrap_or(&page).read().range().offset,
                    page.read().range(),
                );
                if own.offset < start || end_of(own) > start + READ_BYTES_MAX {
                    return;
                }
                self.reading.push(page);
            }
            self.from = Some((group, leaf.next()));
        }
    }

    /// Returns whether a page is corrupt, and is going to be replaced.
    pub(super) fn read(
        &mut self,
        context: &mut DiskContext,
        groups: &mut BTreeMap<GroupId, Group>,
        result: &Result<Bytes, DiskFault>,
    ) -> bool {
        let pages: Vec<Page> = std::mem::take(&mut self.reading);
        let start: u64 = pages.first().map_or(0, |first| first.read().range().offset);
        let is_intact = |page: &Page| {
            let skipped: usize = usize::try_from(page.read().range().offset - start).unwrap_or(usize::MAX);
            let bytes: Option<&[u8]> = result.as_ref().ok().and_then(|bytes| bytes.get(skipped..));
            bytes.is_some_and(|bytes| page.read().is_in(bytes))
        };
        for page in pages.iter().filter(|page| !is_intact(page)) {
            let Some(map) = groups.get_mut(&page.group).map(Group::map_mut) else {
                continue;
            };
            // The leaf has changed since the read began, or was evicted.
            if map.cached(page.leaf) != Some(page.place) {
                context.checkpointed.request();
            } else if self.is_rereading {
                let offset: u64 = page.read().range().offset;
                tracing::warn!(disk = %context.config.disk, group = %page.group, offset, "a page of a block map is corrupt: rewriting it from memory");
                map.replace_page(page.leaf);
                context.pager.weigh(map);
                context.checkpointed.request();
                return true;
            } else {
                self.suspects.push(*page);
            }
        }
        false
    }
}

fn end_of(range: ReadRange) -> u64 {
    range.offset + u64::from(range.length)
}
