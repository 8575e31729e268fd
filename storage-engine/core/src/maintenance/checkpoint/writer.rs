//! Writes one checkpoint, in stages of bounded steps: no turn takes time in proportion to the maps.
//!
//! 1. *Survey* sums the clean pages of T by segment.
//! 2. *Select* makes the leaves pending whose pages are in sparse segments.
//! 3. *Pages* writes the pending leaves, one chunk at a time. Index segments without a page of T are then known to be unused.
//! 4. *Table* encodes and writes the table, one chunk at a time.
//! 5. *Anchor* makes it the disk's checkpoint.
//!
//! A step of the first two is followed by a pause, and any other by its write.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use cairn_api::ids::GroupId;
use cairn_api::units::BLOCK_BYTES;
use cairn_format::anchor::{Anchor, CheckpointPlace, LogBeginning, TablePlace};
use cairn_format::chunk::{self, CHUNK_HEAD_BYTES, ChunkInfo, ChunkKind, chunk_blocks};
use cairn_format::counts::Counts;
use cairn_format::page::LeafKey;
use cairn_format::table::{LEAF_BYTES, LeafPlace, PagePlace, Table};

use super::funds::{BODY_BYTES_MAX, Funds};
use super::walk::{Cursor, FrozenMaps};
use crate::capacity::LOG_SEGMENTS_MIN;
use crate::disk::Shared;
use crate::disk::space::head::{AppendPlace, ChunkPlace, Head};
use crate::disk::space::segments::Role;
use crate::event::{Effect, IoId};
use crate::group::Group;
use crate::map::{BlockMap, LeafId, Missing};
use crate::time::Timestamp;

/// An index segment of whose bytes less than one in so many is used is emptied.
const SPARSE_PART: u64 = 4;
/// Leaves that are to be in memory before their pages are written: more than a chunk has of those that are hardly filled.
const PAGES_AHEAD: usize = 128;
/// After a step that writes nothing: about as long as it takes.
const STEP_PAUSE: Duration = Duration::from_micros(250);

type Groups = BTreeMap<GroupId, Group>;

/// Where checkpoints are written.
pub(super) struct Index {
    pub(super) head: Head,
    pub(super) funds: Funds,
    /// The last chunk found no free segment.
    pub(super) is_starved: bool,
}

impl Index {
    fn place(&mut self, shared: &mut Shared, body_bytes: usize) -> Option<AppendPlace> {
        let place: Option<AppendPlace> = self.head.place(
            chunk_blocks(body_bytes),
            LOG_SEGMENTS_MIN,
            &mut shared.log,
            &mut shared.segments,
        );
        self.is_starved = place.is_none();
        place
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Survey,
    Select,
    Pages,
    Table,
    Anchor,
}

/// A checkpoint in progress.
pub(super) struct Writer {
    pub(super) generation: u64,
    pub(super) begins: LogBeginning,
    /// Without its leaves, which stay in the maps.
    pub(super) table: Table,
    /// Segments without live blocks at T, and from the table on also those that only older checkpoints use.
    pub(super) unused: BTreeSet<u32>,
    /// Pages and bytes written so far.
    pub(super) pages: u64,
    pub(super) bytes: u64,
    /// No step is taken before then.
    pub(super) next: Timestamp,
    /// For each segment, whether it was free at T.
    is_free: Vec<bool>,
    /// For each segment, the bytes of this checkpoint's pages in it.
    used_bytes: Vec<u64>,
    sparse: BTreeSet<u32>,
    /// The leaves of T that are not listed yet.
    unlisted: usize,
    /// What is encoded of the table and not written.
    unwritten: BytesMut,
    /// The last chunk of the table so far, and their number.
    last: ChunkPlace,
    chunks: u32,
    stage: Stage,
    cursor: Cursor,
    /// The write in flight, and the pages in it.
    io: Option<IoId>,
    in_flight: Vec<LeafPlace>,
}

impl Writer {
    /// At T, when all maps are frozen.
    pub(super) fn new(
        shared: &Shared,
        generation: u64,
        begins: LogBeginning,
        table: Table,
        unused: BTreeSet<u32>,
    ) -> Self {
        let segments: usize = shared.segments.count() as usize;
        let mut is_free: Vec<bool> = vec![false; segments];
        // A dead segment only waits for its last readers.
        for segment in shared.log.free_segments().chain(shared.segments.dead()) {
            is_free[segment as usize] = true;
        }
        Self {
            generation,
            begins,
            table,
            unused,
            pages: 0,
            bytes: 0,
            next: shared.now,
            is_free,
            used_bytes: vec![0; segments],
            sparse: BTreeSet::new(),
            unlisted: shared.pager.index().leaves,
            unwritten: BytesMut::new(),
            last: ChunkPlace { block: 0, blocks: 0 },
            chunks: 0,
            stage: Stage::Survey,
            cursor: Cursor::START,
            io: None,
            in_flight: Vec::new(),
        }
    }

    /// Goes on until it has to wait.
    pub(super) fn step(&mut self, shared: &mut Shared, groups: &mut Groups, index: &mut Index) {
        while self.io.is_none() && shared.now >= self.next {
            let (is_done, next): (bool, Stage) = match self.stage {
                Stage::Survey => (self.survey(shared, groups, index), Stage::Select),
                Stage::Select => (self.sparse.is_empty() || self.select(shared, groups), Stage::Pages),
                Stage::Pages => (self.write_pages(shared, groups, index), Stage::Table),
                Stage::Table => (self.write_table(shared, groups, index), Stage::Anchor),
                Stage::Anchor => return self.write_anchor(shared),
            };
            if !is_done {
                return;
            }
            (self.stage, self.cursor) = (next, Cursor::START);
        }
    }

    pub(super) fn is_waiting_for(&self, io: IoId) -> bool {
        self.io == Some(io)
    }

    /// Its write is durable. Returns whether that was the anchor.
    pub(super) fn written(&mut self, shared: &mut Shared, groups: &mut Groups) -> bool {
        self.io = None;
        let mut maps: FrozenMaps<'_> = FrozenMaps::new(groups, &mut shared.retired);
        for LeafPlace { key, page } in self.in_flight.drain(..) {
            let is_present: bool = !maps.retired.has(key.group);
            let map: &mut BlockMap = maps.get(key.group);
            if map.set_page(LeafId::of_page(key), page) && is_present {
                shared.pager.queue(key);
            }
            if is_present {
                shared.pager.weigh(map);
            }
        }
        self.stage == Stage::Anchor
    }

    fn pause(&mut self, shared: &Shared) -> bool {
        self.next = shared.now.after(STEP_PAUSE);
        false
    }

    fn survey(&mut self, shared: &mut Shared, groups: &mut Groups, index: &mut Index) -> bool {
        let mut budget: usize = shared.pager.step_leaves();
        let mut maps: FrozenMaps<'_> = FrozenMaps::new(groups, &mut shared.retired);
        let mut add = |_: LeafId, page: PagePlace| {
            self.used_bytes[shared.segments.segment_of(page.block) as usize] += u64::from(page.bytes);
        };
        if !self.cursor.advance(&self.table.groups, |group, from| {
            maps.get(group).visit_frozen(from, &mut budget, &mut add)
        }) {
            return self.pause(shared);
        }
        let sparse_bytes: u64 = shared.config.geometry.segment_size / SPARSE_PART;
        let is_sparse =
            |(bytes, segment): &(u64, u32)| (1..sparse_bytes).contains(bytes) && index.head.segment() != Some(*segment);
        let mut sparse: Vec<(u64, u32)> = self.used_bytes.iter().copied().zip(0..).filter(is_sparse).collect();
        sparse.sort_unstable();
        let mut afford = |bytes: u64| index.funds.afford(shared, &index.head, bytes);
        self.table
            .counts
            .take_if(|counts| !afford(counts.encoded_bytes() as u64));
        self.sparse = sparse
            .into_iter()
            .map_while(|(bytes, segment)| afford(bytes).then_some(segment))
            .collect();
        true
    }

    fn select(&mut self, shared: &mut Shared, groups: &mut Groups) -> bool {
        let mut budget: usize = shared.pager.step_leaves();
        let mut maps: FrozenMaps<'_> = FrozenMaps::new(groups, &mut shared.retired);
        let is_done: bool = self.cursor.advance(&self.table.groups, |group, from| {
            let (map, mut found): (&mut BlockMap, Vec<(LeafId, u32, u16)>) = (maps.get(group), Vec::new());
            let next: Option<LeafId> = map.visit_frozen(from, &mut budget, |leaf, page| {
                let segment: u32 = shared.segments.segment_of(page.block);
                found.extend(self.sparse.contains(&segment).then_some((leaf, segment, page.bytes)));
            });
            for (leaf, segment, bytes) in found {
                if map.rewrite(leaf) {
                    self.used_bytes[segment as usize] -= u64::from(bytes);
                }
            }
            next
        });
        is_done || self.pause(shared)
    }

    /// Whether the next pending leaves are in memory. Asks for those that are not: they are clean, and leave sparse segments.
    fn load_pending(&self, shared: &mut Shared, groups: &Groups) -> bool {
        let (mut left, mut is_all_here, mut cursor): (usize, bool, Cursor) = (PAGES_AHEAD, true, self.cursor);
        cursor.advance(&self.table.groups, |group, from| {
            let map: &BlockMap = groups.get(&group).filter(|_| !shared.retired.has(group))?.map();
            let mut missing: Missing = map.pending().take(left).collect();
            left -= missing.len();
            missing.retain(|leaf| map.evicted(*leaf).is_some());
            is_all_here &= missing.is_empty();
            shared.load(group, map, missing);
            (left == 0).then_some(from)
        });
        is_all_here
    }

    fn write_pages(&mut self, shared: &mut Shared, groups: &mut Groups, index: &mut Index) -> bool {
        let mut maps: FrozenMaps<'_> = FrozenMaps::new(groups, &mut shared.retired);
        if self
            .cursor
            .advance(&self.table.groups, |group, _| maps.get(group).pending().next())
        {
            self.begin_table(shared, index);
            return true;
        }
        if !self.load_pending(shared, groups) {
            return false;
        }
        // The place is taken before the pages are: what was taken from a map must be written.
        let Some(place) = index.place(shared, BODY_BYTES_MAX) else {
            return false;
        };
        let mut body: BytesMut = BytesMut::with_capacity(BODY_BYTES_MAX);
        self.encode_pages(shared, groups, place.block, &mut body);
        self.pages += self.in_flight.len() as u64;
        self.used_bytes[shared.segments.segment_of(place.block) as usize] += body.len() as u64;
        index.head.give_back(place.block + u64::from(chunk_blocks(body.len())));
        self.write_chunk(shared, index, place, ChunkKind::Pages, &body);
        false
    }

    /// Fills the body of the chunk at `block` with the pages of pending leaves.
    fn encode_pages(&mut self, shared: &mut Shared, groups: &mut Groups, block: u64, body: &mut BytesMut) {
        let mut maps: FrozenMaps<'_> = FrozenMaps::new(groups, &mut shared.retired);
        let mut page: BytesMut = BytesMut::new();
        self.cursor.advance(&self.table.groups, |group, _| {
            let is_retired: bool = maps.retired.has(group);
            let map: &mut BlockMap = maps.get(group);
            loop {
                let leaf: LeafId = map.pending().next()?;
                match map.evicted(leaf) {
                    // Nothing loads a retired map's leaves, so this page stays in its sparse segment.
                    Some(old) if is_retired => {
                        self.used_bytes[shared.segments.segment_of(old.block) as usize] += u64::from(old.bytes);
                    }
                    Some(_) => return Some(leaf),
                    None => {
                        page.clear();
                        let key: LeafKey = leaf.page_key(group);
                        let crc: u32 = map.encode_page(key, &mut page);
                        if body.len() + page.len() > BODY_BYTES_MAX {
                            return Some(leaf);
                        }
                        self.in_flight.push(LeafPlace {
                            key,
                            page: page_place(block, body.len(), page.len(), crc),
                        });
                        body.extend_from_slice(&page);
                    }
                }
                map.page_encoded(leaf);
            }
        });
    }

    /// All pages are durable. The table goes on in the head's segment, and in free ones.
    fn begin_table(&mut self, shared: &Shared, index: &mut Index) {
        let is_unused = |segment: &u32| {
            self.used_bytes[*segment as usize] == 0
                && shared.segments.live_in(*segment) == 0
                && index.head.segment() != Some(*segment)
                && !shared.discarded.has_pages_in(*segment)
        };
        self.unused
            .extend(shared.segments.of_role(|role| role == Role::Index).filter(is_unused));
        for segment in &self.unused {
            self.is_free[*segment as usize] = true;
        }
        self.table.free = ranges(&self.is_free);
        self.table.encode_head(self.unlisted, &mut self.unwritten);
        let counts_bytes: usize = self.table.counts.as_ref().map_or(0, Counts::encoded_bytes);
        index.funds.table_begun(
            self.unwritten.len() - counts_bytes,
            counts_bytes + self.unlisted * LEAF_BYTES,
        );
    }

    /// Encodes further leaves of the table. Returns whether all are.
    ///
    /// # Panics
    /// If they are not as many as at T: such a table must not be anchored.
    fn list(&mut self, shared: &mut Shared, groups: &mut Groups) -> bool {
        let (mut budget, before): (usize, usize) = (shared.pager.step_leaves(), self.unwritten.len());
        let mut maps: FrozenMaps<'_> = FrozenMaps::new(groups, &mut shared.retired);
        let is_done: bool = self.cursor.advance(&self.table.groups, |group, from| {
            let map: &mut BlockMap = maps.get(group);
            let next: Option<LeafId> = map.visit_frozen(from, &mut budget, |leaf, page| {
                LeafPlace {
                    key: leaf.page_key(group),
                    page,
                }
                .encode_into(&mut self.unwritten);
            });
            map.thaw_before(next);
            next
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

    fn write_table(&mut self, shared: &mut Shared, groups: &mut Groups, index: &mut Index) -> bool {
        let is_listed: bool = self.unwritten.len() < BODY_BYTES_MAX && self.list(shared, groups);
        let bytes: usize = self.unwritten.len().min(BODY_BYTES_MAX);
        if bytes < BODY_BYTES_MAX && !is_listed {
            return self.pause(shared);
        }
        if bytes > 0
            && let Some(place) = index.place(shared, bytes)
        {
            let (body, block): (BytesMut, u64) = (self.unwritten.split_to(bytes), place.block);
            self.write_chunk(shared, index, place, ChunkKind::Table, &body);
            self.last = ChunkPlace {
                block,
                blocks: chunk_blocks(bytes),
            };
            self.chunks += 1;
        }
        bytes == 0
    }

    fn write_chunk(
        &mut self,
        shared: &mut Shared,
        index: &mut Index,
        place: AppendPlace,
        kind: ChunkKind,
        body: &[u8],
    ) {
        let info: ChunkInfo = ChunkInfo {
            disk: shared.config.disk,
            block: place.block,
            epoch: place.epoch,
            kind,
            generation: self.generation,
            previous_block: self.last.block,
            previous_blocks: self.last.blocks,
        };
        let chunk: Bytes = chunk::encode(&info, body);
        index.funds.spend(body.len());
        self.bytes += chunk.len() as u64;
        let offset: u64 = (place.block - u64::from(place.header.is_some())) * BLOCK_BYTES;
        self.write(shared, offset, place.header.into_iter().chain([chunk]).collect());
    }

    fn write_anchor(&mut self, shared: &mut Shared) {
        if !shared.log.is_durable(self.table.durable_upto()) {
            return;
        }
        let table: TablePlace = TablePlace {
            block: self.last.block,
            blocks: self.last.blocks,
            chunks: self.chunks,
        };
        let anchor: Anchor = Anchor {
            disk: shared.config.disk,
            generation: self.generation,
            checkpoint: Some(CheckpointPlace {
                begins: self.begins,
                table,
            }),
        };
        self.write(shared, anchor.offset(), vec![anchor.encode()]);
    }

    fn write(&mut self, shared: &mut Shared, offset: u64, buffers: Vec<Bytes>) {
        let io: IoId = shared.io.next();
        shared.effects.push(Effect::Write { io, offset, buffers });
        self.io = Some(io);
    }
}

/// The place of a page at byte `at` of the body of the chunk at `block`.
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

/// The free segments as ranges: the first, and how many.
fn ranges(is_free: &[bool]) -> Vec<(u32, u32)> {
    let mut ranges: Vec<(u32, u32)> = Vec::new();
    for (segment, _) in (0..).zip(is_free).filter(|(_, is_free)| **is_free) {
        match ranges.last_mut() {
            Some((first, count)) if *first + *count == segment => *count += 1,
            _ => ranges.push((segment, 1)),
        }
    }
    ranges
}
