//! Loads the last checkpoint when a disk is opened: the anchors, the table, its directory, then the pages. The log is read afterwards,
//! from the beginning that the anchor names.
//!
//! # When the pages are read
//! They are needed only to count live blocks. If the table has those counts, large maps start evicted, and a lost page
//! is found when it is first used or scrubbed. The pages are still read if that is quick and they fit in memory, or if
//! only one anchor is valid.
//!
//! A table of version 3 also says what most segments are used for, so that their headers need not be read. With only one valid anchor
//! they are read all the same, because the log may have continued in any segment.
//!
//! # What is trusted
//! - Of two valid anchors, the one with the higher generation counts. If one is corrupt or unreadable, the other may be older than the
//!   last checkpoint. All later changes are then in the log after it, and if any of that space was reused, a checksum or the log's
//!   chain fails. So either everything is recovered, or the disk is refused.
//! - If neither anchor is valid, the disk is refused. It is never mistaken for a new disk, because formatting writes both.
//! - If the table or its directory fails a checksum, or does not belong where it was read, the disk is refused as having lost acknowledged data.
//!   If it is only unreadable, the disk is refused too, but recovery may be retried.
//! - A page that is corrupt or unreadable is read once more, alone, and if that fails too, its
//!   replica is lost (`machine::lost_replica`). With only one valid anchor the disk is refused instead: the
//!   bad page may mean that the checkpoint is an old one, whose space was reused.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Display;

use bytes::{Bytes, BytesMut};
use cairn_api::ids::{DiskId, GroupId};
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};
use cairn_format::anchor::{ANCHOR_BYTES, ANCHOR_OFFSETS, Anchor, CheckpointPlace};
use cairn_format::chunk::{self, CHUNK_BLOCKS_MAX, ChunkKind};
use cairn_format::counts::{Counts, SegmentUse};
use cairn_format::error::FormatError;
use cairn_format::listing::{Entry, StoredLeaf};
use cairn_format::page::{LeafKey, LeafPage};
use cairn_format::superblock::Geometry;
use cairn_format::table::{PagePlace, Table};

use super::Refusal;
use super::directory::DirectoryReader;
use crate::disk::pager::Pager;
use crate::disk::space::anchors::Anchors;
use crate::disk::space::head::ChunkPlace;
use crate::disk::space::segments::Segments;
use crate::disk::space::stretch::{self, Flaw, PagedLeaf, Stretch};
use crate::event::{DiskFault, IoId, ReadRange};
use crate::group::Recovered;
use crate::log::recovery::{EndedRead, LogRead, RetriedReads, Row, Rows};
use crate::maintenance::checkpoint::Sweep;
use crate::map::{BlockMap, DiskRun, LeafId, Misfit};

/// The limit on page reads in flight.
const READS_MAX: usize = 16;
/// Up to this size, the maps' pages take about half a second to read and count.
const QUICK_BYTES_MAX: usize = 256 << 20;

/// The content of a loaded checkpoint.
pub(crate) struct Loaded {
    /// The checkpoint's generation; 0 if the disk has none yet.
    pub(crate) generation: u64,
    /// The checkpoint's location; `None` if the disk has none yet.
    pub(crate) place: Option<CheckpointPlace>,
    /// The checkpoint's table, without the leaves.
    pub(crate) table: Table,
    /// The checkpoint's directory, and the index segments that it refers to.
    pub(crate) sweep: Sweep,
    /// The use of each segment according to the checkpoint; empty if that cannot be relied on.
    pub(crate) uses: Vec<Option<SegmentUse>>,
    /// The disk's number of segments at the checkpoint, if that has block counts. The disk may have been expanded
    /// since.
    pub(crate) segment_count: usize,
    /// The chunks of the table, last first.
    pub(crate) chunks: Vec<ChunkPlace>,
    /// The replicas. The leaves of their maps that were read first are in memory, as many as fit.
    pub(crate) groups: BTreeMap<GroupId, Recovered>,
    /// The page cache, which accounts for the memory of those leaves.
    pub(crate) pager: Pager,
    /// The number of live blocks that the maps have in each segment.
    pub(crate) segments: Segments,
    /// The replicas that have lost a page, each with a description of the disk's fault.
    pub(crate) lost: BTreeMap<GroupId, String>,
    /// The pages were read only because the checkpoint has no block counts.
    pub(crate) lacks_counts: bool,
    pub(crate) bytes_read: u64,
}

impl Loaded {
    /// The state of a disk without a checkpoint.
    fn new(geometry: Geometry, map_bytes_max: u64) -> Self {
        Self {
            generation: 0,
            place: None,
            table: Table::default(),
            sweep: Sweep::default(),
            uses: Vec::new(),
            segment_count: 0,
            chunks: Vec::new(),
            groups: BTreeMap::new(),
            pager: Pager::new(map_bytes_max),
            segments: Segments::new(geometry),
            lost: BTreeMap::new(),
            lacks_counts: false,
            bytes_read: 0,
        }
    }
}

/// How loading ended.
pub(crate) enum LoadOutcome {
    Loaded(Box<Loaded>),
    Refused(Refusal),
}

/// Why a read gave nothing to decode.
#[derive(Debug, thiserror::Error)]
enum ReadFailure {
    #[error("it ended after {0} of {1} bytes")]
    Short(usize, u32),
    #[error(transparent)]
    Disk(DiskFault),
}

/// Why a leaf that a checkpoint lists is invalid.
#[derive(Debug, thiserror::Error)]
enum BadLeaf {
    #[error("a page cannot be at byte {0}")]
    OutsideSegments(u64),
    #[error("a leaf of a group that the table does not have")]
    OfNoGroup,
    #[error(transparent)]
    Misfit(#[from] Misfit),
}

enum CheckpointRead {
    Anchor(usize),
    Chunk {
        block: u64,
    },
    /// The directory chunk of this number.
    Directory(usize),
    Pages(Stretch),
    /// A page that was invalid in a coalesced read, and is reread on its own.
    PageAlone(Stretch),
}

/// The content of one anchor location.
enum FoundAnchor {
    Anchor(Anchor),
    Damaged(String),
    Unreadable(String),
}

/// Loads the last checkpoint of one disk. The caller performs the reads that it requests, and passes their results
/// back.
pub(crate) struct Loading {
    disk: DiskId,
    geometry: Geometry,
    anchors: [Option<FoundAnchor>; 2],
    chosen: Option<Anchor>,
    /// The table's chunks, last first.
    chunks: Vec<Bytes>,
    directory: Option<DirectoryReader>,
    loaded: Loaded,
    stretches: VecDeque<Stretch>,
    /// Reads of single pages that were invalid in a coalesced read.
    flawed: VecDeque<Stretch>,
    reads: RetriedReads<CheckpointRead>,
    rows: Rows,
}

impl Loading {
    pub(crate) fn new(disk: DiskId, geometry: Geometry, map_bytes_max: u64) -> Self {
        Self {
            disk,
            geometry,
            anchors: [None, None],
            chosen: None,
            chunks: Vec::new(),
            directory: None,
            loaded: Loaded::new(geometry, map_bytes_max),
            stretches: VecDeque::new(),
            flawed: VecDeque::new(),
            reads: RetriedReads::new(),
            rows: Rows::none(),
        }
    }

    /// The rows of the decision table that were met.
    pub(crate) const fn rows(&self) -> Rows {
        self.rows
    }

    /// The writes that make the chosen anchor durable in both locations; `None` until one is chosen.
    pub(crate) fn anchors(&self) -> Option<Anchors> {
        let chosen = self.chosen?;
        let is_in_place = ANCHOR_OFFSETS.into_iter().zip(&self.anchors).any(|(offset, found)| {
            offset == chosen.offset() && matches!(found, Some(FoundAnchor::Anchor(anchor)) if *anchor == chosen)
        });
        Some(Anchors::found(chosen, is_in_place))
    }

    /// Appends the reads of both anchors to `out`.
    pub(crate) fn start(&mut self, io_ids: &mut impl FnMut() -> IoId, out: &mut Vec<LogRead>) {
        for (place, offset) in ANCHOR_OFFSETS.into_iter().enumerate() {
            let length = BLOCK_SIZE;
            let purpose = CheckpointRead::Anchor(place);
            self.reads.begin(ReadRange { offset, length }, purpose, io_ids, out);
        }
    }

    /// Handles a completed read. Returns the outcome once nothing is left to read.
    pub(crate) fn completed(
        &mut self,
        io: IoId,
        result: Result<Bytes, DiskFault>,
        io_ids: &mut impl FnMut() -> IoId,
        out: &mut Vec<LogRead>,
    ) -> Option<LoadOutcome> {
        let EndedRead { read, purpose, result } = self.reads.ended(io, result, io_ids, out)?;
        let result = match result {
            Ok(bytes) if bytes.len() == read.length as usize => Ok(bytes),
            Ok(bytes) => Err(ReadFailure::Short(bytes.len(), read.length)),
            Err(fault) => Err(ReadFailure::Disk(fault)),
        };
        self.loaded.bytes_read += u64::from(read.length);
        let taken = match purpose {
            CheckpointRead::Anchor(place) => self.anchor(place, result, io_ids, out),
            CheckpointRead::Chunk { block } => match result {
                Ok(bytes) => self.chunk(block, &bytes, io_ids, out),
                Err(failure) => Err(self.unreadable(read.offset, &failure)),
            },
            CheckpointRead::Directory(number) => match result {
                Ok(bytes) => self.entries(number, read.offset, &bytes),
                Err(failure) => Err(self.unreadable(read.offset, &failure)),
            },
            CheckpointRead::Pages(stretch) => self.pages(&stretch, &result, false),
            CheckpointRead::PageAlone(stretch) => self.pages(&stretch, &result, true),
        };
        if let Err(reason) = taken.and_then(|()| self.read_directory(io_ids, out)) {
            self.reads.clear();
            return Some(LoadOutcome::Refused(reason));
        }
        self.read_pages(io_ids, out);
        let is_done = self.reads.len() == 0 && self.chosen.is_some();
        is_done.then(|| {
            LoadOutcome::Loaded(Box::new(std::mem::replace(
                &mut self.loaded,
                Loaded::new(self.geometry, 0),
            )))
        })
    }

    fn anchor(
        &mut self,
        place: usize,
        result: Result<Bytes, ReadFailure>,
        io_ids: &mut impl FnMut() -> IoId,
        out: &mut Vec<LogRead>,
    ) -> Result<(), Refusal> {
        let offset = ANCHOR_OFFSETS[place];
        let found = match result {
            Err(failure) => FoundAnchor::Unreadable(failure.to_string()),
            Ok(bytes) => match Anchor::decode(&bytes[..ANCHOR_BYTES]) {
                Ok(anchor) if anchor.disk != self.disk => {
                    FoundAnchor::Damaged(format!("it is of disk {}", anchor.disk))
                }
                Ok(anchor) => FoundAnchor::Anchor(anchor),
                Err(error) if error.is_newer() => return Err(self.not_decoded(offset, error)),
                Err(error) => FoundAnchor::Damaged(error.to_string()),
            },
        };
        self.anchors[place] = Some(found);
        let [Some(first), Some(second)] = &self.anchors else {
            return Ok(());
        };
        let chosen = match (first, second) {
            (FoundAnchor::Anchor(first), FoundAnchor::Anchor(second)) => {
                if first.generation >= second.generation {
                    *first
                } else {
                    *second
                }
            }
            (FoundAnchor::Anchor(anchor), damaged) | (damaged, FoundAnchor::Anchor(anchor)) => {
                let (FoundAnchor::Damaged(words) | FoundAnchor::Unreadable(words)) = damaged else {
                    return Ok(());
                };
                tracing::warn!(disk = %self.disk, generation = anchor.generation, words, "one anchor is left");
                self.rows.insert(Row::OneAnchor);
                *anchor
            }
            (first, second) => {
                let is_unreadable = |found: &FoundAnchor| matches!(found, FoundAnchor::Unreadable(_));
                let may_come_back = is_unreadable(first) || is_unreadable(second);
                let [first, second] = [first, second].map(|found| match found {
                    FoundAnchor::Damaged(words) | FoundAnchor::Unreadable(words) => words.clone(),
                    FoundAnchor::Anchor(_) => String::new(),
                });
                return Err(self.no_anchor(&first, &second, may_come_back));
            }
        };
        self.chosen = Some(chosen);
        self.loaded.generation = chosen.generation;
        self.loaded.place = chosen.checkpoint;
        if let Some(checkpoint) = chosen.checkpoint {
            self.rows.insert(Row::Checkpoint);
            let (block, blocks): (u64, u32) = (checkpoint.table.block, checkpoint.table.blocks);
            self.read_chunk(block, blocks, CheckpointRead::Chunk { block }, io_ids, out)?;
        }
        Ok(())
    }

    /// Refuses a disk on which neither anchor is valid. `may_come_back` says that one was only unreadable, so a retry
    /// may succeed.
    fn no_anchor(&mut self, first: &str, second: &str, may_come_back: bool) -> Refusal {
        let disk = self.disk;
        let places = format!(
            "at byte {}: {first}; at byte {}: {second}",
            ANCHOR_OFFSETS[0], ANCHOR_OFFSETS[1]
        );
        if may_come_back {
            self.rows.insert(Row::CheckpointUnreadable);
            Refusal::AnchorsUnreadable { disk, places }
        } else {
            self.rows.insert(Row::CheckpointDamaged);
            Refusal::AnchorsDamaged { disk, places }
        }
    }

    fn unreadable(&mut self, offset: u64, failure: &ReadFailure) -> Refusal {
        self.rows.insert(Row::CheckpointUnreadable);
        let (disk, words): (DiskId, String) = (self.disk, failure.to_string());
        Refusal::CheckpointUnreadable { disk, offset, words }
    }

    fn damaged(&mut self, offset: u64, damage: impl Display) -> Refusal {
        self.rows.insert(Row::CheckpointDamaged);
        let (disk, words): (DiskId, String) = (self.disk, damage.to_string());
        Refusal::CheckpointDamaged { disk, offset, words }
    }

    fn not_decoded(&mut self, offset: u64, error: FormatError) -> Refusal {
        if !error.is_newer() {
            return self.damaged(offset, error);
        }
        self.rows.insert(Row::NewerBuild);
        let disk = self.disk;
        Refusal::NewerBuild { disk, offset, error }
    }

    fn read_chunk(
        &mut self,
        block: u64,
        blocks: u32,
        purpose: CheckpointRead,
        io_ids: &mut impl FnMut() -> IoId,
        out: &mut Vec<LogRead>,
    ) -> Result<(), Refusal> {
        let offset = block.saturating_mul(BLOCK_BYTES);
        let length = blocks.saturating_mul(BLOCK_SIZE);
        let end = offset.saturating_add(u64::from(length));
        if blocks == 0
            || blocks > CHUNK_BLOCKS_MAX
            || offset < self.geometry.segments_start
            || end > self.geometry.end()
        {
            return Err(self.damaged(offset, format!("a chunk of {blocks} blocks cannot be there")));
        }
        self.reads.begin(ReadRange { offset, length }, purpose, io_ids, out);
        Ok(())
    }

    fn chunk(
        &mut self,
        block: u64,
        bytes: &Bytes,
        io_ids: &mut impl FnMut() -> IoId,
        out: &mut Vec<LogRead>,
    ) -> Result<(), Refusal> {
        let offset = block * BLOCK_BYTES;
        let (info, body) = chunk::decode(bytes).map_err(|error| self.not_decoded(offset, error))?;
        let is_ours = info.disk == self.disk
            && info.block == block
            && info.kind == ChunkKind::Table
            && info.generation == self.loaded.generation;
        if !is_ours {
            return Err(self.damaged(offset, "what is there is of something else"));
        }
        self.chunks.push(body);
        let blocks = chunk::chunk_blocks(self.chunks.last().map_or(0, Bytes::len));
        self.loaded.chunks.push(ChunkPlace { block, blocks });
        let wanted = self.loaded.place.map_or(0, |place| place.table.chunks) as usize;
        match (info.previous_block, self.chunks.len()) {
            (0, have) if have == wanted => self.table(offset),
            (0, have) => Err(self.damaged(offset, format!("the table has {have} chunks of {wanted}"))),
            (_, have) if have >= wanted => Err(self.damaged(offset, "the table has more chunks than the anchor says")),
            (block, _) => self.read_chunk(
                block,
                info.previous_blocks,
                CheckpointRead::Chunk { block },
                io_ids,
                out,
            ),
        }
    }

    /// Decodes the table, after all its chunks were read.
    fn table(&mut self, offset: u64) -> Result<(), Refusal> {
        let mut bytes = BytesMut::with_capacity(self.chunks.iter().map(Bytes::len).sum());
        for chunk in self.chunks.drain(..).rev() {
            bytes.extend_from_slice(&chunk);
        }
        let mut table = Table::decode(&bytes.freeze()).map_err(|error| self.not_decoded(offset, error))?;
        for group in &table.groups {
            self.loaded.groups.insert(
                group.group,
                Recovered::from_table(group, table.catching_up(group.group)),
            );
        }
        for leaf in std::mem::take(&mut table.leaves) {
            let put: Result<(), BadLeaf> =
                self.loaded
                    .put_leaf(&self.geometry, leaf.key, leaf.page.into(), self.loaded.generation);
            put.map_err(|bad| self.damaged(offset, bad))?;
        }
        self.directory = table.directory.take().map(DirectoryReader::new);
        self.loaded.table = table;
        match self.directory {
            Some(_) => Ok(()),
            None => self.count(),
        }
    }

    /// Starts the next reads of directory chunks. After the last chunk, continues with the block counts.
    fn read_directory(&mut self, io_ids: &mut impl FnMut() -> IoId, out: &mut Vec<LogRead>) -> Result<(), Refusal> {
        while let Some((number, chunk)) = self.directory.as_mut().and_then(DirectoryReader::next_wanted) {
            self.read_chunk(
                chunk.block,
                chunk.blocks,
                CheckpointRead::Directory(number),
                io_ids,
                out,
            )?;
            self.loaded
                .sweep
                .note_listed(self.loaded.segments.segment_of(chunk.block), chunk.generation);
        }
        let Some(reader) = self.directory.take_if(|reader| reader.is_done()) else {
            return Ok(());
        };
        for (group, found) in &mut self.loaded.groups {
            reader
                .directory
                .since
                .get(group)
                .into_iter()
                .for_each(|since| found.map.set_since(*since));
        }
        self.loaded.sweep.directory = Some(reader.directory);
        self.count()
    }

    /// Decodes a chunk of the directory that was read, and adds its leaves to the maps.
    fn entries(&mut self, number: usize, offset: u64, bytes: &Bytes) -> Result<(), Refusal> {
        let Some(reader) = &mut self.directory else {
            return Ok(());
        };
        let entries: Vec<Entry> = match reader.directory.entries(&reader.directory.chunks[number], bytes) {
            Ok(entries) => entries,
            Err(error) => return Err(self.not_decoded(offset, error)),
        };
        let put = |key: LeafKey, stored: StoredLeaf, generation: u64| {
            self.loaded.put_leaf(&self.geometry, key, stored, generation)
        };
        reader
            .arrived(number, entries, put)
            .map_err(|bad| self.damaged(offset, bad))
    }

    /// Establishes the block counts, once all leaves are listed: takes them from the table, or plans to read the pages.
    fn count(&mut self) -> Result<(), Refusal> {
        let (has_both_anchors, loaded): (bool, &mut Loaded) = (self.has_both_anchors(), &mut self.loaded);
        loaded
            .groups
            .values_mut()
            .for_each(|group| loaded.pager.weigh(&mut group.map));
        let patch_slots_max: usize = loaded.pager.patch_slots_max();
        loaded
            .groups
            .values_mut()
            .for_each(|group| group.map.allow_patches(patch_slots_max));
        let bytes: usize = loaded.pager.index().clean_bytes;
        let is_small: bool = bytes <= QUICK_BYTES_MAX && loaded.pager.would_hold(bytes);
        // The disk may have grown since.
        let is_usable = |counts: &Counts| counts.live_blocks.len() <= self.geometry.segment_count as usize;
        let mut counts: Option<Counts> = loaded.table.counts.take().filter(is_usable);
        loaded.lacks_counts = !is_small && counts.is_none();
        loaded.segment_count = counts.as_ref().map_or(0, |counts| counts.live_blocks.len());
        if let Some(counts) = counts.as_mut().filter(|_| has_both_anchors) {
            loaded.uses = std::mem::take(&mut counts.uses);
            if !is_small {
                let offset: u64 = loaded.place.map_or(0, |place| place.table.block * BLOCK_BYTES);
                return loaded.put_counts(counts).map_err(|bad| self.damaged(offset, bad));
            }
        }
        if loaded.lacks_counts {
            tracing::info!(disk = %self.disk, bytes, "the last checkpoint has no block counts, so this start reads all block maps");
        }
        let leaves = loaded
            .groups
            .iter()
            .flat_map(|(group, found)| PagedLeaf::all_of(*group, &found.map));
        self.stretches = stretch::plan(leaves.collect());
        Ok(())
    }

    fn has_both_anchors(&self) -> bool {
        self.anchors
            .iter()
            .all(|found| matches!(found, Some(FoundAnchor::Anchor(_))))
    }

    fn read_pages(&mut self, io_ids: &mut impl FnMut() -> IoId, out: &mut Vec<LogRead>) {
        while self.reads.len() < READS_MAX {
            let is_alone: bool = !self.flawed.is_empty();
            let Some(stretch) = self.flawed.pop_front().or_else(|| self.stretches.pop_front()) else {
                return;
            };
            if stretch
                .leaves
                .iter()
                .all(|leaf| self.loaded.lost.contains_key(&leaf.key.group))
            {
                stretch.leaves.iter().for_each(|leaf| self.loaded.leave_out(leaf.key));
                continue;
            }
            let range = ReadRange {
                offset: stretch.offset,
                length: stretch.length,
            };
            let purpose: CheckpointRead = if is_alone {
                CheckpointRead::PageAlone(stretch)
            } else {
                CheckpointRead::Pages(stretch)
            };
            self.reads.begin(range, purpose, io_ids, out);
        }
    }

    fn pages(&mut self, stretch: &Stretch, read: &Result<Bytes, ReadFailure>, is_alone: bool) -> Result<(), Refusal> {
        let has_both_anchors: bool = self.has_both_anchors();
        for leaf in &stretch.leaves {
            let offset = leaf.page.block * BLOCK_BYTES + u64::from(leaf.page.at);
            let what: String = match read.as_ref().map(|bytes| stretch.page(leaf, bytes)) {
                Ok(Ok(page)) => {
                    let put = self.loaded.put(&page, leaf);
                    put.map_err(|bad| self.damaged(offset, bad))?;
                    continue;
                }
                _ if !is_alone => {
                    self.flawed.extend(stretch::plan(vec![leaf.clone()]));
                    continue;
                }
                Ok(Err(Flaw::Format(error))) if error.is_newer() => return Err(self.not_decoded(offset, error)),
                Ok(Err(_)) if has_both_anchors => format!("has lost what was at byte {offset}"),
                Err(failure) if has_both_anchors => format!("cannot be read at byte {offset}: {failure}"),
                Ok(Err(Flaw::Format(error))) => return Err(self.damaged(offset, error)),
                Ok(Err(Flaw::Foreign(words))) => return Err(self.damaged(offset, words)),
                Err(failure) => return Err(self.unreadable(offset, failure)),
            };
            self.loaded.lost.entry(leaf.key.group).or_insert(what);
            self.loaded.leave_out(leaf.key);
        }
        Ok(())
    }
}

impl Loaded {
    /// Adds a leaf that the checkpoint `generation` has listed, unless a later checkpoint has listed it too.
    fn put_leaf(
        &mut self,
        geometry: &Geometry,
        key: LeafKey,
        stored: StoredLeaf,
        generation: u64,
    ) -> Result<(), BadLeaf> {
        let page: PagePlace = stored.page;
        let bytes: std::ops::Range<u64> = stretch::bytes_of(&page);
        let segment: Option<u32> = geometry.segment_of(bytes.start).filter(|_| bytes.end <= geometry.end());
        let segment: u32 = segment.ok_or(BadLeaf::OutsideSegments(bytes.start))?;
        if map_of(&mut self.groups, key.group)?.put_evicted(key, stored)? {
            self.sweep.note_listed(segment, generation);
            self.sweep.note_pages(segment, page.bytes.into());
        }
        Ok(())
    }

    /// Counts the blocks that a leaf refers to, and keeps the leaf in memory if it fits.
    fn put(&mut self, page: &LeafPage, leaf: &PagedLeaf) -> Result<(), BadLeaf> {
        let map: &mut BlockMap = map_of(&mut self.groups, leaf.key.group)?;
        map.count_runs(leaf.key, &leaf.patch.runs(page))?;
        leaf.counted(page).for_each(|run| self.segments.born(run));
        if !self.pager.is_full() && map.load(page) {
            self.pager.queue(leaf.key);
        }
        map.take_garbage().into_iter().for_each(|run| self.segments.gone(run));
        self.pager.weigh(map);
        Ok(())
    }

    /// Removes an uncounted leaf of a lost replica. Otherwise discarding the map would free blocks that were never
    /// counted.
    fn leave_out(&mut self, key: LeafKey) {
        if let Some(found) = self.groups.get_mut(&key.group) {
            found.map.remove_evicted(LeafId::of_page(key));
            self.pager.weigh(&mut found.map);
        }
    }

    /// Takes the block counts from the table, instead of counting the pages.
    fn put_counts(&mut self, counts: &Counts) -> Result<(), BadLeaf> {
        for count in &counts.slots {
            map_of(&mut self.groups, count.group)?.put_count(count.owner, count.interval, count.slots)?;
        }
        for (segment, live) in (0..).zip(&counts.live_blocks) {
            self.segments
                .born(DiskRun::new(self.segments.blocks_of(segment).start, (*live).into()));
        }
        Ok(())
    }
}

fn map_of(groups: &mut BTreeMap<GroupId, Recovered>, group: GroupId) -> Result<&mut BlockMap, BadLeaf> {
    let map: Option<&mut BlockMap> = groups.get_mut(&group).map(|found| &mut found.map);
    map.ok_or(BadLeaf::OfNoGroup)
}
