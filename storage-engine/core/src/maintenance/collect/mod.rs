//! Garbage collection (the segment cleaner of a log-structured store): moves live blocks out of segments so that those can be reused.
//!
//! It runs when free segments fall below a low-water mark.
//!
//! # Choosing a victim
//! One segment is cleaned at a time. Candidates are the filled segments before the log's beginning
//! in the last durable checkpoint, if at least 1/16 of the segment is garbage (1/32 while a write
//! waits). The victim has the highest (1 - u) × age / (1 + u), where u is its live fraction. This
//! is the cost-benefit policy of Rosenblum and Ousterhout, "The Design and Implementation of a
//! Log-Structured File System" (1991), section 3.6. Age is the number of log frames since the
//! segment was filled.
//!
//! The victim is read sequentially. Its frames, or its chunks if it is cold, list its blocks, and those that a map still refers to are
//! live. If corrupt headers leave some of its live count unexplained, the maps are searched for the rest.
//!
//! Where the maps exceed their memory, most blocks need no leaf: a bitmap says which are live (`disk::space::live`), their frames and
//! chunks have their checksums, and a move is a patch (`map::relocate`). A block that cannot be a patch waits for its leaves in step 3
//! below, without delaying the others.
//!
//! # Moving a block
//! 1. The block is read and verified against its checksum. If that fails, it is repaired, and the segment is left for later.
//!    If the repair finds it lost, its placeholder is moved the next time (RFC 0017, [`unfinished`]). If the sector does not take the
//!    repair, the repair's bytes are.
//! 2. It is written durably to the cold head.
//! 3. If the map still has the old location, a *moved* record is appended to the log, and the map gets the new location.
//!
//! After a crash before the record is durable, the map has the old location. That is intact, because a segment is reused only after a
//! durable checkpoint that began when it had no live blocks. After a later crash, recovery finds the record.
//!
//! **A moved record commutes with the entries around it during replay.** The old location is before the beginning of a checkpoint that
//! was durable when the block moved. The entry that wrote it is therefore contained in that checkpoint and all later ones, and no
//! replayed entry can put the old location into the map. If the slot still has it when the record is replayed, the slot is updated. If
//! an entry replaces the slot, before or after the record, the record leaves no trace.
//!
//! # Defragmentation
//! Blocks that were written together need not be neighbours in their volume, so each batch of moved blocks is sorted by volume address.
//! While no segment needs cleaning, parts of volumes that clients read in many fragments are rewritten ([`order`]). That takes the same
//! steps, with blocks from many segments and shorter pauses. Blocks still in the log are not moved, as the argument above requires.
//!
//! # During a state transfer
//! Received blocks are in the replica's map like any others. The log is not cut past one that is not in the map yet, so the argument
//! above holds for them too. If segments run out and no victim is left, transfers give back what they hold beyond the capacity.
//!
//! # Pacing
//! One write or a few reads are in flight at a time. Then collection pauses for a multiple of their
//! duration: from eight times when it has just started, down to zero once a quarter of the
//! [`headroom`] is used, well before writers wait for space. So it backs off on a disk that client
//! load makes slow. No pause exceeds 250 ms ([`PAUSE_TIME_MAX`]), or one hung operation would stop
//! collection while writers use up the free segments.
//!
//! Reads are long, because each successive one costs the disk's full latency. Live blocks are taken from the range in which they were
//! found, nearby ones are coalesced into one read, and scattered ones are read concurrently. Blocks that wait to be written are copied
//! out, so that a few of them do not pin large buffers.

mod control;
mod headroom;
mod leaves;
mod order;
mod unfinished;
mod victim;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use cairn_api::ids::{GroupId, LogIndex};
use cairn_api::units::BLOCK_BYTES;
use cairn_format::chunk::{self, ChunkInfo, ChunkKind, chunk_blocks};
use cairn_format::frame::MovedRun;
use cairn_format::moved::{self, MOVED_BLOCKS_MAX, MovedBlocks, Stamp};
use cairn_format::segment::HeadKind;

use crate::disk::space::head::Head;
use crate::disk::space::live::LiveBlocks;
use crate::disk::{CollectionRead, DiskContext, ReadPurpose};
use crate::event::{CollectionReport, DiskFault, IoId, Report};
use crate::group::{Moving, REPLY_ROOM_BLOCKS};
use crate::log::Record;
use crate::map::DiskRun;
use crate::time::Timestamp;
use control::{Control, Readable};
use headroom::Headroom;
use leaves::{Groups, is_awaited, load_for};
use unfinished::{Choice, Obstacle, Unfinished};
use victim::Victim;

/// Blocks that the names of a full batch take.
const NAMES_BLOCKS_MAX: u64 = 2;
/// What is left of the cold segment is not filled up for less than so many blocks.
const BATCH_BLOCKS_MIN: u64 = 8;
/// The pause after a search that found no victim, for each so many segments that it went through.
const LOOK_AGAIN: Duration = Duration::from_millis(1);
const LOOK_SEGMENTS: u32 = 4096;
/// A victim with less garbage than this part, as a divisor, is not worth the writing: of 64 MiB, 4 would be gained.
const GAIN_PART: u64 = 16;
/// The same while a write waits: index segments take up to a third of the sixteenth that the capacity leaves for garbage.
const GAIN_PART_BLOCKED: u64 = 32;
/// The longest pause while something is put in order, as a multiple of what an operation took. Whoever reads it in pieces meanwhile asks more
/// of the disk than this does.
const ORDER_PAUSE_MAX: f64 = 2.0;
/// No pause is longer. An operation that hung says nothing about the load after it, which may use up the free segments.
const PAUSE_TIME_MAX: Duration = Duration::from_millis(250);

enum CollectionStep {
    /// For the next operation, at this time.
    Ready,
    /// For so many stretches of the victim.
    Reading { since: Timestamp, left: usize },
    /// For a chunk on its way to the cold head.
    Writing {
        io: IoId,
        since: Timestamp,
        /// Each with its new place.
        blocks: VecDeque<(Moving, u64)>,
    },
    /// For leaves that name blocks whose copies are durable: each with its new place.
    Placing(VecDeque<(Moving, u64)>),
}

/// The collection of one disk.
pub(crate) struct Collector {
    head: Head,
    victim: Option<Victim>,
    step: CollectionStep,
    next: Timestamp,
    /// No victim was found: not before then is there another look.
    look_again: Timestamp,
    unfinished: Unfinished,
    serial: u64,
}

impl Collector {
    pub(crate) fn new(now: Timestamp) -> Self {
        Self {
            head: Head::new(HeadKind::Cold),
            victim: None,
            step: CollectionStep::Ready,
            next: now,
            look_again: now,
            unfinished: Unfinished::default(),
            serial: 0,
        }
    }

    /// When there is something to do next.
    pub(crate) fn next_deadline(&self) -> Option<Timestamp> {
        matches!(self.step, CollectionStep::Ready).then_some(self.next)
    }

    /// A group is dropped from the disk: nothing of it is alive any more.
    pub(crate) fn forget(&mut self, context: &mut DiskContext, group: GroupId) {
        if let Some(live) = context.segments.bitmap_mut() {
            live.forget(group);
        }
        if let Some(victim) = &mut self.victim {
            victim.forget(group);
        }
    }

    /// A segment is about to be reused. Its last blocks may have died while they were being moved, and what is written there next must
    /// not be taken for them.
    pub(crate) fn forget_blocks(&mut self, reused: &Range<u64>) {
        if let CollectionStep::Writing { blocks, .. } | CollectionStep::Placing(blocks) = &mut self.step {
            blocks.retain(|(moving, _)| !reused.contains(&moving.from));
        }
        if let Some(victim) = &mut self.victim {
            victim.forget_blocks(reused);
        }
    }

    /// Begins what is due: goes on until something is under way, since nothing else might wake the core up.
    pub(crate) fn step(&mut self, context: &mut DiskContext, groups: &mut Groups) {
        self.place(context, groups);
        while matches!(self.step, CollectionStep::Ready) && context.now >= self.next && self.step_on(context, groups) {}
    }

    /// Does one thing; says whether there may be more to do at once.
    fn step_on(&mut self, context: &mut DiskContext, groups: &mut Groups) -> bool {
        if !context.log.is_open() {
            return false;
        }
        if self.victim.is_none() {
            self.choose(context, groups);
        }
        if self.victim.is_none() {
            self.abandon_starved_transfers(context, groups);
            return false;
        }
        let batch_max = self.batch_max(context);
        let Some(victim) = &mut self.victim else { return false };
        if victim.batch.is_empty() {
            victim.batch_max = batch_max;
        }
        if !victim.sift(context, groups) {
            return false;
        }
        victim.take_wanted(context, groups);
        if victim.has_unsifted() {
            return true;
        }
        if victim.is_batch_full() || (victim.is_over() && !victim.batch.is_empty()) {
            // Moves can dirty leaves faster than a checkpoint writes them, which would exceed the memory limit and starve clients.
            if context.pager.holds_back() {
                return false;
            }
            self.write(context, groups);
        } else if victim.is_over() {
            self.end(context);
        } else {
            let runs = victim.next_reads(context);
            if runs.is_empty() {
                let has_searched: bool = victim.search_maps(context, groups);
                if has_searched && victim.is_within_a_map() {
                    self.next = context.now.after(LOOK_AGAIN);
                }
                return has_searched;
            }
            self.read_all(context, &runs);
        }
        true
    }

    /// Collection cannot go on. If segments have run out and no checkpoint would free any, only the surplus of transfers is left.
    fn abandon_starved_transfers(&self, context: &mut DiskContext, groups: &mut Groups) {
        if !context.ledger.has_surplus() {
            return;
        }
        let is_starved: bool = context.log.free_segments_count() <= context.ledger.reserve() + 1
            || context.log.free_blocks() < REPLY_ROOM_BLOCKS
            || context.is_first_waiter_blocked();
        let is_head_empty: bool = self
            .head
            .segment()
            .is_some_and(|head| context.segments.live_in(head) == 0);
        if is_starved
            && context.segments.without_life_count() + context.segments.dead_count() == usize::from(is_head_empty)
        {
            groups
                .values_mut()
                .for_each(|group| _ = group.yield_space(context, false));
        }
    }

    fn read_all(&mut self, context: &mut DiskContext, runs: &[DiskRun]) {
        self.serial += 1;
        for run in runs {
            let purpose = ReadPurpose::Collect(CollectionRead {
                serial: self.serial,
                block: run.block,
            });
            #[allow(clippy::cast_possible_truncation, reason = "at most 1 MiB")]
            let length = (run.count * BLOCK_BYTES) as u32;
            context.read(run.block * BLOCK_BYTES, length, purpose);
        }
        self.step = CollectionStep::Reading {
            since: context.now,
            left: runs.len(),
        };
    }

    /// So many blocks go on together.
    fn batch_max(&self, context: &DiskContext) -> u64 {
        let left = self.head.left(&context.segments).saturating_sub(NAMES_BLOCKS_MAX);
        let all = MOVED_BLOCKS_MAX as u64;
        if left < BATCH_BLOCKS_MIN { all } else { left.min(all) }
    }

    /// Chooses a victim: a segment that is worth it if free ones are few, else what is to be put in order.
    fn choose(&mut self, context: &mut DiskContext, groups: &Groups) {
        let low: usize = context.ledger.low();
        let dying = context.segments.without_life_count() + context.segments.dead_count();
        let now = context.now;
        if context.log.free_segments_count() + dying >= low {
            let blocks_max = self.batch_max(context);
            self.victim = order::next(context, groups, blocks_max).map(Victim::in_pieces);
            return;
        }
        if now < self.look_again {
            return;
        }
        update_bitmap(context);
        let segments = &context.segments;
        let blocks: u64 = context.config.geometry.segment_blocks();
        let gain_part: u64 = if context.is_first_waiter_blocked() {
            GAIN_PART_BLOCKED
        } else {
            GAIN_PART
        };
        let best = |live_max: u64, is_excluded: &dyn Fn(u32) -> bool| {
            let live_max: u64 = live_max.min(blocks - blocks / gain_part);
            segments.best_victim(live_max, context.log.next_sequence(), |segment| {
                self.head.segment() == Some(segment) || is_excluded(segment) || context.is_poor_victim(segment)
            })
        };
        let available: usize = context.log.free_segments_count() + dying;
        let is_short: bool = self.unfinished.has_damaged()
            && (available < context.ledger.reserve()
                || (context.is_first_waiter_blocked() && best(blocks, &|own| self.unfinished.has(own)).is_none()));
        let choice: Choice = self.unfinished.choose(context, is_short);
        let is_left_alone = |segment: u32| self.unfinished.is_left_alone(segment, now);
        let next: Option<u32> = match choice {
            Choice::Any => best(blocks, &is_left_alone),
            Choice::Retry(retry) => Some(retry),
            Choice::Fitting(retry) => {
                let spare: u64 = available.saturating_sub(context.ledger.collection_floor()) as u64;
                let room: u64 = self.head.left(segments) + spare * blocks;
                best(room.saturating_sub(blocks / GAIN_PART), &is_left_alone).or(retry)
            }
            Choice::Wait => None,
        };
        self.victim = next.map(|segment| {
            let victim: Victim = Victim::segment(
                segment,
                context.segments.role(segment),
                context.segments.blocks_of(segment),
            );
            match self.unfinished.begin_retry(segment, now, is_short) {
                Some(patience) => victim.retried(patience, Control::new(context, segment)),
                None => victim,
            }
        });
        if self.victim.is_none() {
            self.look_again = now.after(LOOK_AGAIN * context.segments.count().div_ceil(LOOK_SEGMENTS));
        }
    }

    /// A stretch of the victim, or some blocks of it, has come from the disk.
    pub(crate) fn read(
        &mut self,
        context: &mut DiskContext,
        groups: &mut Groups,
        read: CollectionRead,
        result: Result<Bytes, DiskFault>,
    ) {
        let CollectionRead { serial, block } = read;
        if serial != self.serial {
            return;
        }
        let CollectionStep::Reading { since, left } = &mut self.step else {
            return;
        };
        let since = *since;
        *left -= 1;
        if *left == 0 {
            self.step = CollectionStep::Ready;
            self.pause(context, since);
        }
        if let Some(victim) = &mut self.victim {
            victim.was_read(context, groups, block, result);
        }
    }

    /// Writes what is gathered to the cold head.
    fn write(&mut self, context: &mut DiskContext, groups: &mut Groups) {
        let Some(victim) = &mut self.victim else { return };
        victim.batch.sort_by_key(|(moving, _)| (moving.group, moving.lba));
        let names = names_of(victim.batch.iter().map(|(moving, _)| moving));
        let stamped = victim.batch.iter().filter(|_| context.pager.is_large());
        let stamps: Vec<Stamp> = stamped.flat_map(|(moving, _)| moving.stamps()).collect();
        let body = moved::encode_stamped(&names, &stamps);
        let header_blocks = chunk_blocks(body.len());
        #[allow(clippy::cast_possible_truncation, reason = "at most 256")]
        let blocks = header_blocks + victim.batch_blocks() as u32;
        let Some(place) = self.head.place(
            blocks,
            context.ledger.collection_floor(),
            &mut context.log,
            &mut context.segments,
        ) else {
            // Nothing is free but what the log and a checkpoint need, which may free what is dead.
            context.checkpoint_needs.request();
            self.next = context.now.after(context.config.timing.tick);
            return self.abandon_starved_transfers(context, groups);
        };
        context.checkpoint_needs.set_cold_segment(self.head.segment());
        let info = ChunkInfo {
            disk: context.config.disk,
            block: place.block,
            epoch: place.epoch,
            kind: ChunkKind::Moved,
            generation: 0,
            previous_block: 0,
            previous_blocks: 0,
        };
        let mut offset = place.block * BLOCK_BYTES;
        let mut buffers = Vec::with_capacity(2 + victim.batch.len());
        if let Some(header) = place.header {
            offset -= BLOCK_BYTES;
            buffers.push(header);
        }
        buffers.push(chunk::encode(&info, &body));
        let mut moving: VecDeque<(Moving, u64)> = VecDeque::with_capacity(victim.batch.len());
        let mut next: u64 = place.block + u64::from(header_blocks);
        for (block, data) in victim.batch.drain(..) {
            let new: u64 = next;
            next += block.blocks();
            moving.push_back((block, new));
            buffers.push(data);
        }
        let io: IoId = context.io.write(offset, buffers);
        self.step = CollectionStep::Writing {
            io,
            since: context.now,
            blocks: moving,
        };
    }

    /// A write has ended well. Says whether it was collection's.
    pub(crate) fn written(&mut self, context: &mut DiskContext, groups: &mut Groups, io: IoId) -> bool {
        if !matches!(self.step, CollectionStep::Writing { io: ours, .. } if ours == io) {
            return false;
        }
        let CollectionStep::Writing { since, blocks, .. } = std::mem::replace(&mut self.step, CollectionStep::Ready)
        else {
            return false;
        };
        self.pause(context, since);
        self.step = CollectionStep::Placing(blocks);
        self.place(context, groups);
        true
    }

    /// Changes the maps for blocks whose copies are durable, as far as their leaves are here.
    fn place(&mut self, context: &mut DiskContext, groups: &mut Groups) {
        let CollectionStep::Placing(blocks) = &mut self.step else {
            return;
        };
        if blocks
            .front()
            .is_some_and(|(first, _)| is_awaited(context, groups, &first.named()))
        {
            return;
        }
        let mut runs: BTreeMap<GroupId, Vec<MovedRun>> = BTreeMap::new();
        let mut moved = 0;
        blocks.retain(|(moving, new)| {
            let (new, count) = (*new, moving.blocks());
            let is_moved = match groups.get_mut(&moving.group) {
                // It was repaired while its placeholder was written, or may be soon.
                Some(_) if moving.is_lost && !context.stays_lost(moving.from) => Ok(false),
                Some(group) => group.relocate(&moving.named(), new, context.segments.bitmap()),
                None => Ok(false),
            };
            match is_moved {
                Ok(false) => {}
                Ok(true) => {
                    context.segments.gone(DiskRun::new(moving.from, count));
                    context.segments.born(DiskRun::new(new, count));
                    moved += count;
                    if moving.is_lost {
                        context.lost.insert(moving.group, moving.lba, moving.birth, LogIndex(0));
                    }
                    note_moved(runs.entry(moving.group).or_default(), moving, new);
                }
                Err(_) => load_for(context, groups, &moving.named()),
            }
            is_moved.is_err()
        });
        if blocks.is_empty() {
            self.step = CollectionStep::Ready;
        }
        for (group, runs) in runs {
            if let Some(state) = groups.get_mut(&group) {
                context.pager.weigh(state.map_mut());
            }
            context.log.push(Record::Moved { group, runs });
        }
        if moved > 0 {
            let is_ordering = self.is_ordering();
            let report = CollectionReport {
                segments: 0,
                blocks: moved,
                blocks_ordered: if is_ordering { moved } else { 0 },
            };
            context.report(Report::Collected(report));
        }
    }

    /// Whether what is moved is moved to put it in order.
    fn is_ordering(&self) -> bool {
        self.victim.as_ref().is_some_and(|victim| victim.segment.is_none())
    }

    /// Nothing of the victim is left to be looked at.
    fn end(&mut self, context: &mut DiskContext) {
        let Some(Victim {
            segment: Some(segment),
            is_damaged,
            has_failed,
            control,
            ..
        }) = self.victim.take()
        else {
            return;
        };
        if context.segments.live_in(segment) > 0 {
            let obstacle: Obstacle = match is_damaged {
                true => Obstacle::Damage,
                false if context.discarded.has_only_leaks() => Obstacle::Leak,
                false => Obstacle::Other,
            };
            let readable: Option<Readable> = control.as_ref().and_then(Control::result).filter(|_| has_failed);
            return self.unfinished.note(context, segment, obstacle, readable);
        }
        context.report(Report::Collected(CollectionReport {
            segments: 1,
            ..CollectionReport::default()
        }));
    }

    /// The next operation waits, the longer the more is free, or soon will be, and the slower the disk was.
    fn pause(&mut self, context: &DiskContext, since: Timestamp) {
        let dying = context.segments.without_life_count() + context.segments.dead_count();
        let took = context.now.since(since);
        let pause = Headroom::of(context).pause(dying);
        let pause_max = if self.is_ordering() { ORDER_PAUSE_MAX } else { pause };
        self.next = context
            .now
            .after(took.mul_f64(pause.min(pause_max)).min(PAUSE_TIME_MAX));
    }
}

/// Creates or drops the bitmap of live blocks. None is created while a discarded map is counted: one that recovery has replaced may share
/// blocks with its successor.
fn update_bitmap(context: &mut DiskContext) {
    let disk_blocks: u64 = context.config.geometry.end() / BLOCK_BYTES;
    if !context.pager.afford_bitmap(LiveBlocks::bytes_for(disk_blocks)) {
        context.segments.drop_bitmap();
    } else if context.discarded.is_settled() {
        context.segments.settle_bitmap(disk_blocks);
    }
}

/// Adds moved blocks to the runs of their group.
fn note_moved(runs: &mut Vec<MovedRun>, moving: &Moving, new: u64) {
    #[allow(clippy::cast_possible_truncation, reason = "at most 256")]
    let run = MovedRun {
        lba: moving.lba,
        from: moving.from,
        to: new,
        blocks: moving.blocks() as u32,
    };
    match runs.last_mut() {
        Some(last) if is_followed(last, &run) => last.blocks += 1,
        _ => runs.push(run),
    }
}

/// Whether blocks go on where a run ends, in the volume and at both places.
fn is_followed(run: &MovedRun, next: &MovedRun) -> bool {
    let blocks = u64::from(run.blocks);
    next.blocks == 1 && (run.lba + blocks, run.from + blocks, run.to + blocks) == (next.lba, next.from, next.to)
}

/// Names blocks in their order, as runs.
fn names_of<'a>(blocks: impl Iterator<Item = &'a Moving>) -> Vec<MovedBlocks> {
    let mut names: Vec<MovedBlocks> = Vec::new();
    for moving in blocks {
        let is_next = |last: &MovedBlocks| {
            moving.blocks() == 1 && last.group == moving.group && last.lba + u64::from(last.blocks) == moving.lba
        };
        match names.last_mut() {
            Some(last) if is_next(last) => last.blocks += 1,
            #[allow(clippy::cast_possible_truncation, reason = "at most 256")]
            _ => names.push(MovedBlocks {
                group: moving.group,
                lba: moving.lba,
                blocks: moving.blocks() as u32,
            }),
        }
    }
    names
}
