//! Writes one checkpoint, in stages of bounded steps: no turn takes time in proportion to the maps.
//!
//! 1. *Survey* finds the end of the slice ([`super::sweep`]), and sums its pages by segment. A slice may be all leaves.
//! 2. *Select* makes its leaves pending whose pages are in sparse segments.
//! 3. *Pages* writes the pending leaves, one chunk at a time.
//! 4. *Restated* and *Slice* list leaves in the directory. Index segments that nothing refers to are then known to be unused.
//! 5. *Table* encodes and writes the table, one chunk at a time.
//! 6. *Anchor* makes it the disk's checkpoint.
//! 7. *Mirror* writes the anchor to the other location too, if recovery would not read all segment headers. It could
//!    then not notice that the disk had lost the anchor's write, and had reused segments since.
//!
//! A step is followed by its write, or else by a pause.

mod list;
mod pages;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use cairn_api::ids::GroupId;
use cairn_api::units::BLOCK_BYTES;
use cairn_format::anchor::{ANCHOR_OFFSETS, Anchor, CheckpointPlace, LogBeginning, TablePlace};
use cairn_format::chunk::{self, ChunkInfo, ChunkKind, chunk_blocks};
use cairn_format::listing::{Encoder, StoredLeaf};
use cairn_format::page::LeafKey;
use cairn_format::table::Table;

use super::reservation::{BODY_BYTES_MAX, CheckpointReservation};
use super::sweep::{Listing, Sweep};
use super::walk::{Cursor, FrozenMaps};
use crate::capacity::LOG_SEGMENTS_MIN;
use crate::disk::DiskContext;
use crate::disk::space::head::{AppendPlace, ChunkPlace, Head};
use crate::event::IoId;
use crate::group::Group;
use crate::map::{BlockMap, LeafId};
use crate::time::Timestamp;

/// The pause after a step that writes nothing: about as long as such a step takes.
const STEP_PAUSE: Duration = Duration::from_micros(250);

type Groups = BTreeMap<GroupId, Group>;

/// The index segments, to which checkpoints are written, with their space reservation.
pub(super) struct Index {
    pub(super) head: Head,
    pub(super) reservation: CheckpointReservation,
    pub(super) sweep: Sweep,
    /// The last chunk found no free segment.
    pub(super) is_starved: bool,
}

impl Index {
    fn place(&mut self, context: &mut DiskContext, body_bytes: usize) -> Option<AppendPlace> {
        let place: Option<AppendPlace> = self.head.place(
            chunk_blocks(body_bytes),
            LOG_SEGMENTS_MIN,
            &mut context.log,
            &mut context.segments,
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
    Restated,
    Slice,
    Table,
    Anchor,
    Mirror,
}

/// The decisions that are made when a checkpoint begins.
pub(super) struct Plan {
    pub(super) generation: u64,
    pub(super) begins: LogBeginning,
    pub(super) listing: Listing,
    /// Whether the anchor is written to both locations. It is if this checkpoint or the previous one has a directory,
    /// if this one contains a state transfer or replaces a corrupt one, or if the segments that it frees are discarded.
    pub(super) mirrors: bool,
}

/// A checkpoint in progress.
pub(super) struct Writer {
    pub(super) plan: Plan,
    /// The table without its leaves, which stay in the maps until they are encoded.
    pub(super) table: Table,
    /// The segments to free: those without live blocks when the checkpoint began and, from the table stage on, index
    /// segments that only older checkpoints use.
    pub(super) unused: BTreeSet<u32>,
    /// Pages and bytes written so far.
    pub(super) pages: u64,
    pub(super) bytes: u64,
    /// The earliest time for the next step.
    pub(super) next: Timestamp,
    /// For each segment, whether it was free or dead when the checkpoint began.
    is_free: Vec<bool>,
    /// The segments in `is_free` that were still dead, so that the log could not take them yet.
    dead: BTreeSet<u32>,
    /// How many more leaves may join the slice, the range of leaves that this checkpoint lists.
    slice_left: usize,
    /// The key before which the finished slice ends.
    until: Option<LeafKey>,
    sparse: BTreeSet<u32>,
    entries: Encoder,
    /// How many leaves, or with a directory how many segments, are not encoded in the table yet.
    unlisted: usize,
    /// The part of the table that is encoded, but not written yet.
    unwritten: BytesMut,
    /// The chunks of the table so far.
    pub(super) chunks: Vec<ChunkPlace>,
    stage: Stage,
    cursor: Cursor,
    /// The write in flight, and the pages in it.
    io: Option<IoId>,
    in_flight: Vec<(LeafKey, StoredLeaf)>,
}

impl Writer {
    /// Starts writing a checkpoint, after all maps were frozen.
    pub(super) fn new(context: &DiskContext, plan: Plan, table: Table, unused: BTreeSet<u32>) -> Self {
        let mut is_free: Vec<bool> = vec![false; context.segments.count() as usize];
        // A dead segment only waits for its last readers.
        for segment in context.log.free_segments().chain(context.segments.dead()) {
            is_free[segment as usize] = true;
        }
        let mut writer = Self {
            slice_left: match plan.listing {
                Listing::Slice(_, leaves) => leaves,
                Listing::InTable | Listing::Whole => usize::MAX,
            },
            plan,
            table,
            unused,
            pages: 0,
            bytes: 0,
            next: context.now,
            is_free,
            dead: context.segments.dead().collect(),
            until: None,
            sparse: BTreeSet::new(),
            entries: Encoder::new(BODY_BYTES_MAX),
            unlisted: context.pager.index().leaves,
            unwritten: BytesMut::new(),
            chunks: Vec::new(),
            stage: Stage::Survey,
            cursor: Cursor::START,
            io: None,
            in_flight: Vec::new(),
        };
        writer.enter(Stage::Survey);
        writer
    }

    fn enter(&mut self, stage: Stage) {
        self.stage = stage;
        self.cursor = match (stage, self.plan.listing) {
            (Stage::Survey | Stage::Select | Stage::Slice, Listing::Slice(from, _)) => {
                Cursor::at(&self.table.groups, from)
            }
            _ => Cursor::START,
        };
    }

    /// Runs the checkpoint's stages until one has to wait.
    pub(super) fn step(&mut self, context: &mut DiskContext, groups: &mut Groups, index: &mut Index) {
        while self.io.is_none() && context.now >= self.next {
            let (is_done, next): (bool, Stage) = match self.stage {
                Stage::Survey => (self.survey(context, groups, index), Stage::Select),
                Stage::Select => (self.sparse.is_empty() || self.select(context, groups), Stage::Pages),
                Stage::Pages => (self.write_pages(context, groups, index), Stage::Restated),
                Stage::Restated => (self.list_restated(context, groups, index), Stage::Slice),
                Stage::Slice => (self.list_slice(context, groups, index), Stage::Table),
                Stage::Table => (self.write_table(context, groups, index), Stage::Anchor),
                Stage::Anchor | Stage::Mirror => return self.write_anchor(context),
            };
            if !is_done {
                return;
            }
            self.enter(next);
        }
    }

    pub(super) fn is_waiting_for(&self, io: IoId) -> bool {
        self.io == Some(io)
    }

    /// Handles the checkpoint's completed write. Returns whether the checkpoint is durable.
    pub(super) fn written(&mut self, context: &mut DiskContext, groups: &mut Groups) -> bool {
        self.io = None;
        let mut maps: FrozenMaps<'_> = FrozenMaps::new(groups, &mut context.retired);
        for (key, stored) in self.in_flight.drain(..) {
            let is_present: bool = !maps.retired.has(key.group);
            let map: &mut BlockMap = maps.get(key.group);
            if map.set_page(LeafId::of_page(key), stored) && is_present {
                context.pager.queue(key);
            }
            if is_present {
                context.pager.weigh(map);
            }
        }
        if self.stage == Stage::Anchor && self.plan.mirrors {
            self.stage = Stage::Mirror;
            return false;
        }
        matches!(self.stage, Stage::Anchor | Stage::Mirror)
    }

    fn pause(&mut self, context: &DiskContext) -> bool {
        self.next = context.now.after(STEP_PAUSE);
        false
    }

    /// The last chunk of the table, or block 0 for none.
    fn last(&self) -> ChunkPlace {
        self.chunks
            .last()
            .copied()
            .unwrap_or(ChunkPlace { block: 0, blocks: 0 })
    }

    fn write_chunk(
        &mut self,
        context: &mut DiskContext,
        index: &mut Index,
        place: AppendPlace,
        kind: ChunkKind,
        body: &[u8],
    ) {
        let info = ChunkInfo {
            disk: context.config.disk,
            block: place.block,
            epoch: place.epoch,
            kind,
            generation: self.plan.generation,
            previous_block: self.last().block,
            previous_blocks: self.last().blocks,
        };
        let chunk: Bytes = chunk::encode(&info, body);
        index.reservation.spend(body.len());
        self.bytes += chunk.len() as u64;
        let offset: u64 = (place.block - u64::from(place.header.is_some())) * BLOCK_BYTES;
        self.write(context, offset, place.header.into_iter().chain([chunk]).collect());
    }

    fn write_anchor(&mut self, context: &mut DiskContext) {
        if !context.log.is_durable(self.table.durable_upto()) {
            return;
        }
        let table = TablePlace {
            block: self.last().block,
            blocks: self.last().blocks,
            chunks: u32::try_from(self.chunks.len()).unwrap_or(u32::MAX),
        };
        let anchor = Anchor {
            disk: context.config.disk,
            generation: self.plan.generation,
            checkpoint: Some(CheckpointPlace {
                begins: self.plan.begins,
                table,
            }),
        };
        let is_other = |offset: &u64| self.stage == Stage::Mirror && *offset != anchor.offset();
        let offset: u64 = ANCHOR_OFFSETS.into_iter().find(is_other).unwrap_or(anchor.offset());
        self.write(context, offset, vec![anchor.encode()]);
    }

    fn write(&mut self, context: &mut DiskContext, offset: u64, buffers: Vec<Bytes>) {
        let io: IoId = context.io.write(offset, buffers);
        self.io = Some(io);
    }
}
