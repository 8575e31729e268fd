//! The stages of a checkpoint that record the locations of its leaves: the directory, and the table.

use bytes::BytesMut;
use cairn_format::checksum::crc32c;
use cairn_format::chunk::{ChunkKind, chunk_blocks};
use cairn_format::counts::Counts;
use cairn_format::directory::DirectoryChunk;
use cairn_format::table::{LEAF_BYTES, LeafPlace};

use super::{Groups, Index, Writer};
use crate::disk::DiskContext;
use crate::disk::space::head::ChunkPlace;
use crate::disk::space::segments::Role;
use crate::maintenance::checkpoint::reservation::BODY_BYTES_MAX;
use crate::maintenance::checkpoint::sweep::Listing;
use crate::maintenance::checkpoint::walk::FrozenMaps;
use crate::map::LeafId;
use crate::mutation::mutated;

/// Segments whose records are encoded in one step, which takes about 4 million instructions.
const STEP_SEGMENTS: usize = 1 << 14;

impl Writer {
    pub(super) fn list_restated(&mut self, context: &mut DiskContext, groups: &mut Groups, index: &mut Index) -> bool {
        if !matches!(self.plan.listing, Listing::Slice(..)) {
            return true;
        }
        if self.write_entries(context, index) {
            return false;
        }
        let mut budget: usize = context.pager.step_leaves();
        let mut maps: FrozenMaps<'_> = FrozenMaps::new(groups, &mut context.retired);
        let is_done: bool = self.cursor.advance(&self.table.groups, |group, from| {
            maps.get(group).visit_restated(from, &mut budget, |leaf, stored| {
                if let Some(stored) = stored {
                    index
                        .sweep
                        .note_listed(context.segments.segment_of(stored.page.block), self.plan.generation);
                }
                if stored.is_some() || !mutated!(context.seeded, RemovalNotListed) {
                    self.entries.push(leaf.page_key(group), stored);
                }
            })
        });
        is_done || self.pause(context)
    }

    /// Lists the slice's leaves in the directory. Without a directory, only learns which segments the table will refer
    /// to.
    pub(super) fn list_slice(&mut self, context: &mut DiskContext, groups: &mut Groups, index: &mut Index) -> bool {
        if self.write_entries(context, index) {
            return false;
        }
        let (mut budget, listing): (usize, Listing) = (context.pager.step_leaves(), self.plan.listing);
        let maps: FrozenMaps<'_> = FrozenMaps::new(groups, &mut context.retired);
        let is_done: bool = self.cursor.visit(
            (&self.table.groups, maps),
            self.until,
            &mut budget,
            |map, key, stored| {
                index
                    .sweep
                    .note_listed(context.segments.segment_of(stored.page.block), self.plan.generation);
                match listing {
                    Listing::InTable => {}
                    Listing::Slice(..) if map.is_restated(LeafId::of_page(key)) => {}
                    Listing::Slice(..) | Listing::Whole => self.entries.push(key, Some(stored)),
                }
            },
        );
        if !is_done {
            return self.pause(context);
        }
        self.entries.close();
        if self.write_entries(context, index) {
            return false;
        }
        self.begin_table(context, groups, index);
        true
    }

    /// Writes the next chunk of the directory. Returns whether a chunk was ready, even if there is no space for it yet.
    fn write_entries(&mut self, context: &mut DiskContext, index: &mut Index) -> bool {
        let Some(bytes) = self.entries.next_bytes() else {
            return false;
        };
        if let Some(place) = index.place(context, bytes)
            && let Some((body, last)) = self.entries.pop()
        {
            let (generation, block): (u64, u64) = (self.plan.generation, place.block);
            index.sweep.note_listed(context.segments.segment_of(block), generation);
            index.sweep.append(self.plan.listing, last, |until| DirectoryChunk {
                generation,
                block,
                blocks: chunk_blocks(bytes),
                crc: crc32c(&body),
                until,
            });
            self.write_chunk(context, index, place, ChunkKind::Directory, &body);
        }
        true
    }

    /// Prepares the table, once all pages and the directory are durable. It is written to the open index segment and to
    /// free ones.
    fn begin_table(&mut self, context: &mut DiskContext, groups: &mut Groups, index: &mut Index) {
        index.sweep.end(self.plan.generation);
        let is_unused = |segment: &u32| {
            !index.sweep.uses(*segment)
                && context.segments.live_in(*segment) == 0
                && index.head.segment() != Some(*segment)
                && !context.discarded.has_pages_in(*segment)
        };
        self.unused
            .extend(context.segments.of_role(|role| role == Role::Index).filter(is_unused));
        for segment in &self.unused {
            self.is_free[*segment as usize] = true;
        }
        self.table.free = ranges(
            (0..)
                .zip(&self.is_free)
                .filter_map(|(segment, is_free)| is_free.then_some(segment)),
        );
        self.table.freed = ranges(self.unused.union(&self.dead).copied());
        let is_free = |segment: &u32| self.is_free.get(*segment as usize) == Some(&true);
        self.table.suspects = context.uncleared_segments().into_iter().filter(is_free).collect();
        self.table.directory.clone_from(&index.sweep.directory);
        let mut maps: FrozenMaps<'_> = FrozenMaps::new(groups, &mut context.retired);
        for run in self
            .table
            .groups
            .iter()
            .flat_map(|own| maps.get(own.group).take_released())
        {
            if let Some(counts) = &mut self.table.counts {
                counts.live_blocks[context.segments.segment_of(run.block) as usize] -= 1;
            }
        }
        self.table.encode_head(self.unlisted, &mut self.unwritten);
        let counts_bytes: usize = self.table.counts.as_ref().map_or(0, Counts::encoded_bytes);
        if self.table.directory.is_some() {
            self.unlisted = self.table.counts.as_ref().map_or(0, |counts| counts.uses.len());
            index.reservation.table_begun(self.unwritten.len(), counts_bytes);
        } else {
            index.reservation.table_begun(
                self.unwritten.len() - counts_bytes,
                counts_bytes + self.unlisted * LEAF_BYTES,
            );
        }
    }

    /// Encodes more leaves of a table without a directory. Returns whether all are encoded.
    ///
    /// # Panics
    /// If their number differs from that when the checkpoint began: no anchor may refer to such a table.
    fn encode_leaves(&mut self, context: &mut DiskContext, groups: &mut Groups) -> bool {
        let (mut budget, before): (usize, usize) = (context.pager.step_leaves(), self.unwritten.len());
        let maps: FrozenMaps<'_> = FrozenMaps::new(groups, &mut context.retired);
        let is_done: bool = self
            .cursor
            .visit((&self.table.groups, maps), None, &mut budget, |_, key, stored| {
                assert!(stored.patch.slots().is_empty(), "only a directory has patches");
                LeafPlace { key, page: stored.page }.encode_into(&mut self.unwritten);
            });
        let listed: usize = (self.unwritten.len() - before) / LEAF_BYTES;
        assert!(
            listed == self.unlisted || (listed < self.unlisted && !is_done),
            "a checkpoint lists {listed} of its last {} leaves",
            self.unlisted
        );
        self.unlisted -= listed;
        is_done
    }

    /// Encodes more segments of a table with a directory. Returns whether all are encoded.
    fn encode_segments(&mut self) -> bool {
        if let Some(counts) = &self.table.counts {
            let (first, count): (usize, usize) = (counts.uses.len() - self.unlisted, self.unlisted.min(STEP_SEGMENTS));
            counts.encode_segments(first..first + count, &mut self.unwritten);
            self.unlisted -= count;
        }
        self.unlisted == 0
    }

    pub(super) fn write_table(&mut self, context: &mut DiskContext, groups: &mut Groups, index: &mut Index) -> bool {
        let is_listed: bool = self.unwritten.len() < BODY_BYTES_MAX
            && match self.plan.listing {
                Listing::InTable => self.encode_leaves(context, groups),
                Listing::Whole | Listing::Slice(..) => self.encode_segments(),
            };
        let bytes: usize = self.unwritten.len().min(BODY_BYTES_MAX);
        if bytes < BODY_BYTES_MAX && !is_listed {
            return self.pause(context);
        }
        if bytes == 0 {
            let mut maps: FrozenMaps<'_> = FrozenMaps::new(groups, &mut context.retired);
            self.table.groups.iter().for_each(|own| maps.get(own.group).thaw());
        } else if let Some(place) = index.place(context, bytes) {
            let (body, block): (BytesMut, u64) = (self.unwritten.split_to(bytes), place.block);
            self.write_chunk(context, index, place, ChunkKind::Table, &body);
            self.chunks.push(ChunkPlace {
                block,
                blocks: chunk_blocks(bytes),
            });
        }
        bytes == 0
    }
}

/// Run-length encodes ascending segment numbers as (first, count).
fn ranges(segments: impl Iterator<Item = u32>) -> Vec<(u32, u32)> {
    let mut ranges: Vec<(u32, u32)> = Vec::new();
    for segment in segments {
        match ranges.last_mut() {
            Some((first, count)) if *first + *count == segment => *count += 1,
            _ => ranges.push((segment, 1)),
        }
    }
    ranges
}
