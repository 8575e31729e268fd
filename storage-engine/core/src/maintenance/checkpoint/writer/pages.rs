//! The stages of a checkpoint that write pages: those of dirty leaves, and those that leave sparse segments.

use bytes::BytesMut;
use cairn_api::units::BLOCK_BYTES;
use cairn_format::chunk::{CHUNK_HEAD_BYTES, ChunkKind, chunk_blocks};
use cairn_format::listing::{StoredLeaf, Summary};
use cairn_format::page::LeafKey;
use cairn_format::patch::PATCH_SLOT_BYTES;
use cairn_format::table::PagePlace;

use super::{Groups, Index, Writer};
use crate::disk::DiskContext;
use crate::maintenance::checkpoint::reservation::BODY_BYTES_MAX;
use crate::maintenance::checkpoint::walk::{Cursor, FrozenMaps};
use crate::map::{BlockMap, LeafId, Missing};

/// How many leaves are loaded before their pages are written: more than a chunk holds of nearly empty leaves.
const PAGES_AHEAD: usize = 128;

impl Writer {
    pub(super) fn survey(&mut self, context: &mut DiskContext, groups: &mut Groups, index: &mut Index) -> bool {
        let mut budget: usize = context.pager.step_leaves().min(self.slice_left);
        self.slice_left -= budget;
        let maps: FrozenMaps<'_> = FrozenMaps::new(groups, &mut context.retired);
        let is_at_end: bool = self
            .cursor
            .visit((&self.table.groups, maps), None, &mut budget, |_, _, stored| {
                // A patched slot can split a run of the page that merges it.
                let bytes: usize = usize::from(stored.page.bytes) + 2 * PATCH_SLOT_BYTES * stored.patch.slots().len();
                index
                    .sweep
                    .note_pages(context.segments.segment_of(stored.page.block), bytes as u64);
            });
        if !is_at_end && self.slice_left > 0 {
            return self.pause(context);
        }
        self.until = self.cursor.key(&self.table.groups);
        index
            .sweep
            .advance(self.until, index.head.segment(), context.config.geometry.segment_size);
        let mut afford = |bytes: u64| index.reservation.afford(context, &index.head, bytes);
        self.table
            .counts
            .take_if(|counts| !afford(counts.encoded_bytes() as u64));
        let sparse = index.sweep.sparse().into_iter();
        self.sparse = sparse
            .map_while(|(bytes, segment)| afford(bytes).then_some(segment))
            .collect();
        true
    }

    pub(super) fn select(&mut self, context: &mut DiskContext, groups: &mut Groups) -> bool {
        let (mut budget, mut found): (usize, Vec<LeafKey>) = (context.pager.step_leaves(), Vec::new());
        let maps: FrozenMaps<'_> = FrozenMaps::new(groups, &mut context.retired);
        let is_done: bool = self
            .cursor
            .visit((&self.table.groups, maps), self.until, &mut budget, |_, key, stored| {
                found.extend(
                    self.sparse
                        .contains(&context.segments.segment_of(stored.page.block))
                        .then_some(key),
                );
            });
        let mut maps: FrozenMaps<'_> = FrozenMaps::new(groups, &mut context.retired);
        for key in found {
            maps.get(key.group).rewrite(LeafId::of_page(key));
        }
        is_done || self.pause(context)
    }

    /// Whether the next leaves to write are in memory. Requests the evicted ones, which are being moved out of sparse
    /// segments.
    fn load_pending(&self, context: &mut DiskContext, groups: &Groups) -> bool {
        let (mut left, mut is_all_here, mut cursor): (usize, bool, Cursor) = (PAGES_AHEAD, true, self.cursor);
        cursor.advance(&self.table.groups, |group, from| {
            let map: &BlockMap = groups.get(&group).filter(|_| !context.retired.has(group))?.map();
            let mut missing: Missing = map.pending().take(left).collect();
            left -= missing.len();
            missing.retain(|leaf| map.evicted(*leaf).is_some());
            is_all_here &= missing.is_empty();
            context.load(group, map, missing);
            (left == 0).then_some(from)
        });
        is_all_here
    }

    pub(super) fn write_pages(&mut self, context: &mut DiskContext, groups: &mut Groups, index: &mut Index) -> bool {
        let mut maps: FrozenMaps<'_> = FrozenMaps::new(groups, &mut context.retired);
        if self
            .cursor
            .advance(&self.table.groups, |group, _| maps.get(group).pending().next())
        {
            return true;
        }
        if !self.load_pending(context, groups) {
            return false;
        }
        // Allocate the space first, because a page that was taken from a map must be written.
        let Some(place) = index.place(context, BODY_BYTES_MAX) else {
            return false;
        };
        let mut body: BytesMut = BytesMut::with_capacity(BODY_BYTES_MAX);
        self.encode_pages(context, groups, place.block, &mut body);
        self.pages += self.in_flight.len() as u64;
        index
            .sweep
            .note_pages(context.segments.segment_of(place.block), body.len() as u64);
        index.head.give_back(place.block + u64::from(chunk_blocks(body.len())));
        self.write_chunk(context, index, place, ChunkKind::Pages, &body);
        false
    }

    /// Fills the body of the chunk at `block` with the pages of pending leaves.
    fn encode_pages(&mut self, context: &mut DiskContext, groups: &mut Groups, block: u64, body: &mut BytesMut) {
        let mut maps: FrozenMaps<'_> = FrozenMaps::new(groups, &mut context.retired);
        let mut page = BytesMut::new();
        self.cursor.advance(&self.table.groups, |group, _| {
            let is_retired: bool = maps.retired.has(group);
            let map: &mut BlockMap = maps.get(group);
            loop {
                let leaf: LeafId = map.pending().next()?;
                match map.evicted(leaf) {
                    // Nothing loads a retired map's leaves, so this page stays in its sparse segment.
                    Some(_) if is_retired => {}
                    Some(_) => return Some(leaf),
                    None => {
                        page.clear();
                        let key: LeafKey = leaf.page_key(group);
                        let (crc, summary): (u32, Summary) = map.encode_page(key, &mut page);
                        if body.len() + page.len() > BODY_BYTES_MAX {
                            return Some(leaf);
                        }
                        let place: PagePlace = page_place(block, body.len(), page.len(), crc);
                        self.in_flight.push((
                            key,
                            StoredLeaf {
                                summary,
                                ..place.into()
                            },
                        ));
                        body.extend_from_slice(&page);
                    }
                }
                map.page_encoded(leaf);
            }
        });
    }
}

/// The disk location of a page that starts at byte `at` of the body of the chunk at `block`.
#[allow(
    clippy::cast_possible_truncation,
    reason = "below 4,096, and pages of at most 12 KiB"
)]
const fn page_place(block: u64, at: usize, bytes: usize, crc: u32) -> PagePlace {
    let at: u64 = (CHUNK_HEAD_BYTES + at) as u64;
    PagePlace {
        block: block + at / BLOCK_BYTES,
        at: (at % BLOCK_BYTES) as u16,
        bytes: bytes as u16,
        crc,
    }
}
