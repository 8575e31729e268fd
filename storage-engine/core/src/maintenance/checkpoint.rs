//! Checkpoints: a consistent copy of the state of all replicas on a disk, written copy-on-write while they keep running.
//!
//! A checkpoint lets the log before it be truncated, empty segments be reused, and dirty map leaves be evicted.
//!
//! # It contains the state at one moment, T
//! At T, the groups' state is copied into the table, all leaves are listed, and those changed since their last page are marked. A
//! marked leaf is copied aside before it changes or is removed (`map::paging`). So pages and table both show the state at T, as if they
//! had been written atomically.
//!
//! # Recovery needs nothing before the log's new beginning
//! The new beginning is the start of a segment, and the state at T covers everything before it. Each group's next entry to apply is
//! after it, or not yet written. Hard states, group creations and group drops are part of the state as soon as they are pushed. A hard
//! state in the checkpoint may be ahead of the records after the beginning, so replay only ever raises it. Recording a term or vote
//! early is harmless: until it is durable in the log, it binds nobody. Recording a commit index early is not, because the committed
//! entries may be in unwritten frames. So the checkpoint records only applied entries as committed.
//!
//! # Nothing is freed before the anchor is durable
//! Pages, table and anchor are written in that order, each durable before the next. Until the anchor is durable, the previous
//! checkpoint and its log stay intact. Only then are Raft logs truncated, and the segments freed that had no live blocks at T. Blocks
//! that became garbage later may still be in the pages of T.
//!
//! # It vouches for the log up to T
//! If a segment's header is lost, recovery looks for its frames in the segments that the checkpoint lists as free. A segment that the
//! log had started by T is not among them. So the anchor waits until every frame composed by T is durable, and a log that ends earlier
//! has lost data.
//!
//! # When it happens
//! A checkpoint starts on request, when the log exceeds its maximum length, when the pager has too many dirty leaves, or to free space.
//! Under random writes it rewrites nearly all pages, however little the log has grown. So one that is meant to free space is deferred
//! until it frees more segments than writers have left. That is at least half of what garbage collection keeps free, and less as
//! writers come closer to stalling.
//!
//! Blocks that are still in the log cannot be defragmented ([`crate::maintenance::collect`]), and those of a volume that is only read
//! would stay there forever. So they also trigger a checkpoint, but rarely. The log first moves to a new segment, and everything before
//! that is truncated, unless another replica still lacks it.
//!
//! A damaged header in the log would make the next start refuse the disk, although the running core has all that it said. So the log
//! moves to a new segment if need be, and a checkpoint cuts it past the damage as soon as no replica needs that part any more.
//!
//! # It is never aborted
//! An aborted checkpoint would keep the segments that it has filled, and free none. So if a replica is dropped or installs a received
//! state after T, the checkpoint keeps the old map ([`RetiredMaps`]) and writes its pages all the same. The record of that event
//! follows T in the log, so recovery finds what it would find had the event come just after the checkpoint.
//!
//! # State transfers
//! A state that is still being received is not part of a checkpoint. The log is retained from that transfer's first record, and
//! recovery replays it.

mod funds;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use cairn_api::ids::{GroupId, ReplicaId};
use cairn_api::units::BLOCK_BYTES;
use cairn_format::anchor::{Anchor, CheckpointPlace, LogBeginning, TablePlace};
use cairn_format::chunk::{self, CHUNK_HEAD_BYTES, ChunkInfo, ChunkKind, chunk_blocks};
use cairn_format::segment::HeadKind;
use cairn_format::table::{LeafPlace, PagePlace, Table};

use crate::capacity::LOG_SEGMENTS_MIN;
use crate::disk::Shared;
use crate::disk::space::head::{AppendPlace, ChunkPlace, Head};
use crate::disk::space::retired::RetiredMaps;
use crate::disk::space::segments::Role;
use crate::event::{CheckpointReport, Effect, IoId, Report};
use crate::group::Group;
use crate::map::{BlockMap, LeafId, Missing};
use crate::mutation::mutated;
use crate::time::Timestamp;
use funds::{BODY_BYTES_MAX, Funds};

/// An index segment of whose bytes less than one in so many is used is emptied by the next checkpoint.
const SPARSE_PART: u64 = 4;
/// Leaves that are to be in memory before their pages are written: more than a chunk has of those that are hardly filled.
const PAGES_AHEAD: usize = 128;
/// The shortest time between checkpoints that free nothing, in segments of the log.
const PAUSE_SEGMENTS: u64 = 1;
/// The shortest time between checkpoints that are made only to put volumes in order: one writes up to 12 KiB for each block that was written
/// since the last.
const ORDER_PAUSE: Duration = Duration::from_secs(60);
/// How long after the last checkpoint a blocked write causes another, although that is not known to free anything.
const INDEX_PAUSE: Duration = Duration::from_secs(1);

/// What is being written.
enum Stage {
    Pages,
    Table { body: Bytes, at: usize },
    Anchor,
}

/// A checkpoint under way.
struct PendingCheckpoint {
    generation: u64,
    begins: LogBeginning,
    table: Table,
    /// Places in the table's leaves whose pages are not written yet.
    pending: VecDeque<usize>,
    /// Segments that had nothing alive at T; with those of the index that only older checkpoints use, once all pages are written.
    unused: BTreeSet<u32>,
    /// Segments that were free at T.
    free: BTreeSet<u32>,
    stage: Stage,
    /// The chunks of the table, as far as they are written.
    chunks: Vec<ChunkPlace>,
    /// The write under way.
    io: Option<IoId>,
    /// Pages and bytes that it wrote.
    pages: u64,
    bytes: u64,
}

impl PendingCheckpoint {
    /// The last chunk of the table; one of no blocks before the first.
    fn last_chunk(&self) -> ChunkPlace {
        let none = ChunkPlace { block: 0, blocks: 0 };
        self.chunks.last().copied().unwrap_or(none)
    }
}

/// The checkpoints of one disk.
pub(crate) struct Checkpoints {
    /// Of the last one.
    generation: u64,
    /// Where the table of the last one is.
    chunks: Vec<ChunkPlace>,
    head: Head,
    under: Option<PendingCheckpoint>,
    /// The log's window was so long when the last one was begun, in segments ever begun.
    begun_at: u64,
    is_wanted: bool,
    funds: Funds,
    /// The last chunk found no free segment.
    is_starved: bool,
    next_for_index: Timestamp,
    /// Not before then is there another to put volumes in order.
    next_for_order: Timestamp,
    /// The next one to put volumes in order waits until so many segments were begun.
    order_waits_for: Option<u64>,
}

/// The groups of the disk, and the numbers under which others were dropped.
pub(crate) struct Replicas<'a> {
    pub(crate) groups: &'a mut BTreeMap<GroupId, Group>,
    pub(crate) dropped: &'a BTreeMap<GroupId, ReplicaId>,
}

impl Checkpoints {
    /// Checkpoints that go on behind the one that recovery began at.
    pub(crate) const fn new(generation: u64, chunks: Vec<ChunkPlace>) -> Self {
        Self {
            generation,
            chunks,
            head: Head::new(HeadKind::Index),
            under: None,
            begun_at: 0,
            is_wanted: false,
            funds: Funds::NEW,
            is_starved: false,
            next_for_index: Timestamp::from_nanos(0),
            next_for_order: Timestamp::from_nanos(0),
            order_waits_for: None,
        }
    }

    /// The index goes on behind what recovery knows to be used.
    pub(crate) fn go_on_in(&mut self, segment: u32, epoch: u64, next_block: u64) {
        self.head.go_on_in(segment, epoch, next_block);
    }

    /// Somebody asks for one.
    pub(crate) const fn ask(&mut self) {
        self.is_wanted = true;
    }

    /// Begins a checkpoint if one is due and `may_begin`, and continues the one in progress.
    pub(crate) fn step(&mut self, shared: &mut Shared, replicas: &mut Replicas<'_>, may_begin: bool) {
        if may_begin
            && self.under.is_none()
            && shared.log.is_open()
            && (is_due_for_damage(shared, replicas.groups)
                || self.is_due(shared, replicas.groups)
                || self.is_due_for_order(shared, replicas.groups))
        {
            self.begin(shared, replicas);
        }
        if self.under.as_ref().is_some_and(|under| under.io.is_none()) {
            self.write(shared, replicas.groups);
        }
        self.funds.set_aside(shared, &self.head);
    }

    pub(crate) const fn is_starved(&self) -> bool {
        self.is_starved
    }

    fn is_due(&self, shared: &Shared, groups: &BTreeMap<GroupId, Group>) -> bool {
        let window_max = shared.config.limits.space.window_segments_max(&shared.config.geometry);
        let window = shared.log.window_len();
        let is_pausing = shared.log.segments_begun() < self.begun_at + PAUSE_SEGMENTS;
        if self.is_wanted
            || shared.wants_checkpoint
            || shared.pager.wants_checkpoint()
            || (window > window_max && !is_pausing)
        {
            return true;
        }
        let free = shared.log.free_segments_count();
        if free > shared.ledger.low() {
            return false;
        }
        let beyond = free.saturating_sub(shared.ledger.needed());
        if shared.segments.without_life_count() > beyond && self.lifeless(shared).len() > beyond {
            return true;
        }
        // Cutting the log frees nothing at once: it makes more segments that may be emptied.
        let cuts_any = || choose_beginning(shared, groups).is_some_and(|beginning| beginning.ordinal > 0);
        // Garbage in index segments is counted nowhere, and only a checkpoint collects it.
        let is_last_resort = || shared.now >= self.next_for_index && shared.is_first_waiter_blocked();
        beyond == 0 && ((window > 2 && cuts_any()) || is_last_resort())
    }

    /// Whether blocks would leave the log that are to be put in order. Sees to it that they will.
    fn is_due_for_order(&mut self, shared: &mut Shared, groups: &BTreeMap<GroupId, Group>) -> bool {
        if !shared.disorder.is_held_by_log {
            return false;
        }
        let log = &mut shared.log;
        if let Some(begun) = self.order_waits_for {
            let is_there = log.segments_begun() >= begun && log.beginning(log.window_len() - 1).is_some();
            if !is_there {
                return false;
            }
            self.order_waits_for = None;
            let frees_any = choose_beginning(shared, groups).is_some_and(|beginning| beginning.ordinal > 0);
            shared.disorder.is_held_by_log = frees_any;
            return frees_any;
        }
        if shared.now >= self.next_for_order && log.free_segments_count() > shared.ledger.low() {
            self.next_for_order = shared.now.after(ORDER_PAUSE);
            self.order_waits_for = Some(log.segments_begun() + 1);
            log.end_segment();
        }
        false
    }

    /// The moment T.
    fn begin(&mut self, shared: &mut Shared, replicas: &mut Replicas<'_>) {
        let Some(Beginning { ordinal, begins }) = choose_beginning(shared, replicas.groups) else {
            return;
        };
        (self.is_wanted, shared.wants_checkpoint) = (false, false);
        shared.disorder.is_held_by_log = false;
        self.begun_at = shared.log.segments_begun();
        let log = &shared.log;
        let is_before = |offset: u64| log.ordinal(offset).is_none_or(|found| found < ordinal);
        let mut table = Table {
            next_sequence: log.next_sequence(),
            vouches: true,
            dropped: replicas
                .dropped
                .iter()
                .map(|(group, replica)| (*group, *replica))
                .collect(),
            ..Table::default()
        };
        let mut pending = VecDeque::new();
        let sparse: Vec<(u64, u32)> = self.sparse(shared, replicas.groups);
        let sparse: BTreeSet<u32> = self.funds.begin(shared, &self.head, sparse);
        let geometry = shared.config.geometry;
        let is_sparse = |page: PagePlace| {
            let segment = geometry.segment_of(page.block * BLOCK_BYTES);
            segment.is_some_and(|segment| sparse.contains(&segment))
        };
        for (number, group) in replicas.groups.iter_mut() {
            table.groups.push(group.to_table(is_before));
            for (leaf, page) in group.map_mut().begin_checkpoint(is_sparse) {
                let key = leaf.page_key(*number);
                if page.is_none() {
                    pending.push_back(table.leaves.len());
                }
                let page = page.unwrap_or(PagePlace {
                    block: 0,
                    at: 0,
                    bytes: 0,
                    crc: 0,
                });
                table.leaves.push(LeafPlace { key, page });
            }
        }
        debug_assert_eq!(
            table.leaves.len(),
            shared.pager.index().leaves,
            "the ledger knows every leaf"
        );
        let mut unused: BTreeSet<u32> = self.lifeless(shared).into_iter().collect();
        let pages = pending.len() as u64;
        let mut free: BTreeSet<u32> = shared.log.free_segments().collect();
        // What waits for its last readers has been given up before.
        free.extend(shared.segments.of_role(|role| matches!(role, Role::Dead(_))));
        if mutated!(shared.seeded, FreedBeforeDurable) {
            free.extend(&unused);
            std::mem::take(&mut unused)
                .into_iter()
                .for_each(|segment| shared.retire_segment(segment));
        }
        shared.retired.begin();
        self.under = Some(PendingCheckpoint {
            generation: self.generation + 1,
            begins,
            table,
            pending,
            unused,
            free,
            stage: Stage::Pages,
            chunks: Vec::new(),
            io: None,
            pages,
            bytes: 0,
        });
    }

    /// The index segments that are worth emptying: the bytes still used in each, and its number.
    fn sparse(&self, shared: &Shared, groups: &BTreeMap<GroupId, Group>) -> Vec<(u64, u32)> {
        let geometry = shared.config.geometry;
        let mut used: BTreeMap<u32, u64> = BTreeMap::new();
        for page in groups.values().flat_map(|group| group.map().pages()) {
            if let Some(segment) = geometry.segment_of(page.block * BLOCK_BYTES) {
                *used.entry(segment).or_default() += u64::from(page.bytes);
            }
        }
        let is_sparse = |(segment, bytes): (u32, u64)| {
            let is_head = self.head.segment() == Some(segment);
            (!is_head && bytes < geometry.segment_size / SPARSE_PART).then_some((bytes, segment))
        };
        used.into_iter().filter_map(is_sparse).collect()
    }

    /// The segments that nothing durable will name when this checkpoint is durable, those of the index aside: they hold the
    /// checkpoint before.
    fn lifeless(&self, shared: &Shared) -> Vec<u32> {
        let cold = shared.cold_segment;
        let lifeless = shared.segments.without_life().into_iter();
        lifeless.filter(|segment| Some(*segment) != cold).collect()
    }

    fn write(&mut self, shared: &mut Shared, groups: &mut BTreeMap<GroupId, Group>) {
        let Some(under) = &mut self.under else { return };
        if matches!(under.stage, Stage::Pages) {
            if under.pending.is_empty() {
                under
                    .unused
                    .extend(unused_index(shared, &under.table, self.head.segment()));
                under.table.free = ranges(under.free.union(&under.unused).copied());
                let body = under.table.encode();
                self.funds.table_encoded(body.len(), under.table.leaves.len());
                under.stage = Stage::Table { body, at: 0 };
            } else {
                return self.write_pages(shared, groups);
            }
        }
        if let Stage::Table { body, at } = &under.stage {
            if *at < body.len() {
                let end = body.len().min(at + BODY_BYTES_MAX);
                let piece = body.slice(*at..end);
                return self.write_table(shared, &piece, end);
            }
            if shared.log.is_durable(under.table.durable_upto()) {
                under.stage = Stage::Anchor;
                self.write_anchor(shared);
            }
        }
    }

    fn write_pages(&mut self, shared: &mut Shared, groups: &mut BTreeMap<GroupId, Group>) {
        let Some(under) = &mut self.under else { return };
        if !load_pending(shared, groups, under) {
            return;
        }
        // The place is taken before the pages are: what was taken from a map must be written.
        let place: Option<AppendPlace> = self.head.place(
            chunk_blocks(BODY_BYTES_MAX),
            LOG_SEGMENTS_MIN,
            &mut shared.log,
            &mut shared.segments,
        );
        self.is_starved = place.is_none();
        let Some(mut place) = place else { return };
        let mut body = BytesMut::with_capacity(BODY_BYTES_MAX);
        let mut page = BytesMut::new();
        while let Some(leaf) = under.pending.front().copied() {
            let key = under.table.leaves[leaf].key;
            page.clear();
            let is_retired: bool = shared.retired.has(key.group);
            let present: Option<&mut BlockMap> = groups.get_mut(&key.group).map(Group::map_mut);
            let Some(map) = shared.retired.get_mut(key.group).or(present) else {
                break;
            };
            if let Some(old) = map.evicted(LeafId::of_page(key)) {
                if !is_retired {
                    break;
                }
                // The leaf is unchanged, and was only to leave a sparse segment.
                under.table.leaves[leaf].page = old;
                under.pending.pop_front();
                continue;
            }
            let crc = map.encode_page(key, &mut page);
            if body.len() + page.len() > BODY_BYTES_MAX {
                break;
            }
            under.pending.pop_front();
            map.page_encoded(key);
            let at = (CHUNK_HEAD_BYTES + body.len()) as u64;
            #[allow(
                clippy::cast_possible_truncation,
                reason = "below 4,096, and pages of at most 12 KiB"
            )]
            let page_place = PagePlace {
                block: place.block + at / BLOCK_BYTES,
                at: (at % BLOCK_BYTES) as u16,
                bytes: page.len() as u16,
                crc,
            };
            under.table.leaves[leaf].page = page_place;
            body.extend_from_slice(&page);
        }
        self.funds.spend(body.len());
        let blocks = chunk_blocks(body.len());
        under.bytes += u64::from(blocks) * BLOCK_BYTES;
        self.head.give_back(place.block + u64::from(blocks));
        let header = place.header.take();
        let info = ChunkInfo {
            disk: shared.config.disk,
            block: place.block,
            epoch: place.epoch,
            kind: ChunkKind::Pages,
            generation: under.generation,
            previous_block: 0,
            previous_blocks: 0,
        };
        let chunk = chunk::encode(&info, &body);
        under.io = Some(write(shared, place.block, header, chunk));
    }

    fn write_table(&mut self, shared: &mut Shared, piece: &Bytes, end: usize) {
        let Some(under) = &mut self.under else { return };
        let blocks = chunk_blocks(piece.len());
        let place: Option<AppendPlace> =
            self.head
                .place(blocks, LOG_SEGMENTS_MIN, &mut shared.log, &mut shared.segments);
        self.is_starved = place.is_none();
        let Some(place) = place else { return };
        self.funds.spend(piece.len());
        let previous = under.last_chunk();
        let info = ChunkInfo {
            disk: shared.config.disk,
            block: place.block,
            epoch: place.epoch,
            kind: ChunkKind::Table,
            generation: under.generation,
            previous_block: previous.block,
            previous_blocks: previous.blocks,
        };
        under.bytes += u64::from(blocks) * BLOCK_BYTES;
        let block = place.block;
        under.chunks.push(ChunkPlace { block, blocks });
        if let Stage::Table { at, .. } = &mut under.stage {
            *at = end;
        }
        let chunk = chunk::encode(&info, piece);
        under.io = Some(write(shared, place.block, place.header, chunk));
    }

    #[allow(clippy::cast_possible_truncation, reason = "a table of fewer than 2^32 chunks")]
    fn write_anchor(&mut self, shared: &mut Shared) {
        let Some(under) = &mut self.under else { return };
        let last = under.last_chunk();
        let anchor = Anchor {
            disk: shared.config.disk,
            generation: under.generation,
            checkpoint: Some(CheckpointPlace {
                begins: under.begins,
                table: TablePlace {
                    block: last.block,
                    blocks: last.blocks,
                    chunks: under.chunks.len() as u32,
                },
            }),
        };
        let io = shared.io.next();
        shared.effects.push(Effect::Write {
            io,
            offset: anchor.offset(),
            buffers: vec![anchor.encode()],
        });
        under.io = Some(io);
    }

    /// A write has ended well. Says whether it was one of a checkpoint.
    pub(crate) fn written(&mut self, shared: &mut Shared, replicas: &mut Replicas<'_>, io: IoId) -> bool {
        let Some(under) = self.under.as_mut().filter(|under| under.io == Some(io)) else {
            return false;
        };
        under.io = None;
        if matches!(under.stage, Stage::Anchor)
            && let Some(under) = self.under.take()
        {
            self.install(shared, replicas, under);
        }
        true
    }

    /// The checkpoint is durable: what only the one before named may go.
    fn install(&mut self, shared: &mut Shared, replicas: &mut Replicas<'_>, under: PendingCheckpoint) {
        self.generation = under.generation;
        self.next_for_index = shared.now.after(INDEX_PAUSE);
        let cut = shared.log.begin_at(under.begins);
        let sequence = shared.log.next_sequence();
        shared.segments.cut_off(&cut, sequence);
        if shared
            .damaged_frame
            .take_if(|first| !shared.log.has_frame(*first))
            .is_some()
        {
            tracing::info!(disk = %shared.config.disk, "the log is cut past its damaged header");
        }
        let retired: RetiredMaps = std::mem::take(&mut shared.retired);
        for group in under.table.groups.iter().filter(|group| !retired.has(group.group)) {
            if let Some(present) = replicas.groups.get_mut(&group.group) {
                present.count_kept(shared, group.begins_behind.index.get());
                present.cut_log(group.begins_behind.index.get());
            }
        }
        for leaf in under.table.leaves.iter().filter(|leaf| !retired.has(leaf.key.group)) {
            if let Some(group) = replicas.groups.get_mut(&leaf.key.group)
                && group.map_mut().set_page(leaf.key, leaf.page)
            {
                shared.pager.queue(leaf.key);
            }
        }
        for group in replicas.groups.values_mut() {
            shared.pager.weigh(group.map_mut());
        }
        self.chunks = under.chunks;
        // A map that was discarded after the table was made still has its old pages read. The next checkpoint frees their segments.
        for segment in under
            .unused
            .difference(&shared.discarded.segments(&shared.config.geometry))
        {
            shared.retire_segment(*segment);
        }
        let report = CheckpointReport {
            generation: self.generation,
            pages: under.pages,
            bytes: under.bytes,
            segments_freed: under.unused.len() as u64,
        };
        shared.report(Report::Checkpointed(report));
    }
}

/// Whether a checkpoint would cut a damaged header off the log. Sees to it that one will.
fn is_due_for_damage(shared: &mut Shared, groups: &BTreeMap<GroupId, Group>) -> bool {
    let Some(damaged) = shared.damaged_frame.map(|first| shared.log.ordinal_of(first)) else {
        return false;
    };
    if damaged + 1 == shared.log.window_len() && shared.log.free_segments_count() >= shared.ledger.reserve() {
        shared.log.end_segment();
    }
    choose_beginning(shared, groups).is_some_and(|beginning| beginning.ordinal > damaged)
}

/// Where a log may begin.
struct Beginning {
    /// The segment's place among those that the log is in.
    ordinal: usize,
    begins: LogBeginning,
}

/// The start of the segment at which the log may begin once the state as it is now is durable.
fn choose_beginning(shared: &Shared, groups: &BTreeMap<GroupId, Group>) -> Option<Beginning> {
    let log = &shared.log;
    // A start looks in the log for the record that a replica begins with. A checkpoint that was durable before that would take away
    // what the replica was until then, or what it promised.
    if !groups.values().all(|group| log.is_durable(group.created_sequence)) {
        return None;
    }
    let geometry = &shared.config.geometry;
    // Writers wait, or are about to: nothing is kept for who is behind.
    let is_pressing: bool = shared.is_pressed();
    let is_for_order = shared.disorder.is_held_by_log && !is_pressing && shared.damaged_frame.is_none();
    let kept = match (is_pressing, is_for_order) {
        (true, _) => 1,
        (false, true) => 0,
        (false, false) => shared.config.limits.space.window_segments_kept(geometry),
    };
    let past_damage: Option<usize> = shared.damaged_frame.map(|first| log.ordinal_of(first) + 1);
    let latest = log.window_len().saturating_sub(1 + kept).max(past_damage.unwrap_or(0));
    let needed = groups
        .values()
        .filter_map(|group| group.oldest_frame_needed(!is_pressing && past_damage.is_none()));
    let lacked = groups
        .values()
        .filter(|_| is_for_order)
        .filter_map(Group::oldest_frame_lacked);
    let oldest = needed
        .chain(lacked)
        .map(|offset| log.ordinal(offset).unwrap_or(0))
        .fold(latest, usize::min);
    let staging = groups.values().filter_map(Group::staging_since);
    let oldest = staging
        .map(|sequence| log.ordinal_of(sequence))
        .fold(oldest, usize::min);
    (0..=oldest).rev().find_map(|ordinal| {
        let begins = log.beginning(ordinal)?;
        Some(Beginning { ordinal, begins })
    })
}

/// Whether the leaves are here whose pages are written next: those that are evicted are written anew from sparse segments. Asks for them.
fn load_pending(shared: &mut Shared, groups: &BTreeMap<GroupId, Group>, under: &PendingCheckpoint) -> bool {
    let mut missing: BTreeMap<GroupId, Missing> = BTreeMap::new();
    for place in under.pending.iter().take(PAGES_AHEAD) {
        let key = under.table.leaves[*place].key;
        let leaf = LeafId::of_page(key);
        let group = groups.get(&key.group).filter(|_| !shared.retired.has(key.group));
        if group.is_some_and(|group| group.map().evicted(leaf).is_some()) {
            missing.entry(key.group).or_default().push(leaf);
        }
    }
    let is_all_here = missing.is_empty();
    for (number, missing) in missing {
        if let Some(group) = groups.get(&number) {
            shared.load(number, group.map(), missing);
        }
    }
    is_all_here
}

/// The segments of the index in which only older checkpoints have anything, once all pages of this one are written: its table
/// goes on in the head's segment, and in free ones.
fn unused_index(shared: &Shared, table: &Table, head: Option<u32>) -> BTreeSet<u32> {
    let geometry = shared.config.geometry;
    let leaves = table.leaves.iter();
    let used: BTreeSet<u32> = leaves
        .filter_map(|leaf| geometry.segment_of(leaf.page.block * BLOCK_BYTES))
        .chain(head)
        .chain(shared.discarded.segments(&geometry))
        .collect();
    let index = shared.segments.of_role(|role| role == Role::Index);
    index.filter(|segment| !used.contains(segment)).collect()
}

fn write(shared: &mut Shared, block: u64, header: Option<Bytes>, chunk: Bytes) -> IoId {
    let io = shared.io.next();
    let (offset, buffers) = match header {
        Some(header) => ((block - 1) * BLOCK_BYTES, vec![header, chunk]),
        None => (block * BLOCK_BYTES, vec![chunk]),
    };
    shared.effects.push(Effect::Write { io, offset, buffers });
    io
}

/// Rising numbers as ranges: the first, and how many.
fn ranges(numbers: impl Iterator<Item = u32>) -> Vec<(u32, u32)> {
    let mut ranges: Vec<(u32, u32)> = Vec::new();
    for number in numbers {
        match ranges.last_mut() {
            Some((first, count)) if *first + *count == number => *count += 1,
            _ => ranges.push((number, 1)),
        }
    }
    ranges
}
