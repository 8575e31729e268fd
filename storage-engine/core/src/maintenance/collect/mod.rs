//! Garbage collection (the segment cleaner of a log-structured store): moves live blocks out of segments so that those can be reused.
//!
//! It runs when free segments fall below a low-water mark. `docs/internals/collection.md` has the reasons for its pool and its zones.
//!
//! # Choosing a victim
//! One segment is cleaned at a time. Candidates are the filled segments before the log's beginning
//! in the last durable checkpoint, if at least 1/16 of the segment is garbage (1/32 while a write
//! waits). The victim has the highest (1 - u) × age / (1 + u), where u is its live fraction. This
//! is the cost-benefit policy of Rosenblum and Ousterhout, "The Design and Implementation of a
//! Log-Structured File System" (1991), section 3.6. Age is the number of log frames since the
//! segment was filled. Former segments of the log count fourfold. Under long writes, segments that overwrites are
//! already emptying are taken last.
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
//!    If the repair finds it lost, its placeholder is moved the next time (`docs/internals/repair.md`), unless it is unreadable
//!    ([`unfinished`]). If the sector does not take the repair, the repair's bytes are moved.
//! 2. It is written durably to the cold head ([`heads`]) of its address zone ([`zones`]).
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
//! duration, which shrinks with the [`headroom`]. So it backs off on a disk that client load makes
//! slow. No pause exceeds 250 ms ([`PAUSE_TIME_MAX`]), or one hung operation would stop collection
//! while writers use up the free segments. Once the pauses have ended, it reads ahead, and writes
//! to several heads at once.
//!
//! Reads are long, because each successive one costs the disk's full latency. Live blocks are taken from the range in which they were
//! found, nearby ones are coalesced into one read, and scattered ones are read concurrently. Blocks that wait to be written are copied
//! out, so that a few of them do not pin large buffers.

mod backpressure;
mod batches;
mod chunk;
mod headroom;
mod heads;
mod leaves;
mod order;
mod unfinished;
mod victim;
mod zones;

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use cairn_api::ids::GroupId;
use cairn_api::units::BLOCK_BYTES;

use crate::disk::space::live::LiveBlocks;
use crate::disk::space::segments::Role;
use crate::disk::{CollectionRead, DiskContext, ReadPurpose};
use crate::event::{CollectionReport, DiskFault, IoId, Report};
use crate::group::REPLY_SPACE_BLOCKS;
use crate::log::LogWrite;
use crate::map::DiskRun;
use crate::time::Timestamp;
use backpressure::Backpressure;
use batches::gathered_blocks_max;
use headroom::Headroom;
use heads::{ColdHeads, Target};
use leaves::Groups;
use unfinished::{Obstacle, Unfinished};
use victim::{Damage, Mode, Victim};
use zones::Zones;

/// Chunks in flight at full speed, unless a database would wait behind them.
pub const COLLECTION_WRITES_MAX: usize = 4;
/// The pause after a search that found no victim, for each `SEARCH_SEGMENTS` segments of the disk.
const SEARCH_PAUSE: Duration = Duration::from_millis(1);
const SEARCH_SEGMENTS: u32 = 4096;
/// A segment with less garbage than this fraction (1/n) is not worth collecting: 64 MiB would yield only 4 MiB.
const GAIN_PART: u64 = 16;
/// The minimum fraction (1/n) of garbage while a write waits. It is lower because index segments take up to a third of
/// the sixteenth that the capacity leaves for garbage.
const GAIN_PART_BLOCKED: u64 = 32;
/// The longest pause during defragmentation, as a multiple of an operation's duration. It is short because clients'
/// fragmented reads load the disk more than defragmentation does.
const ORDER_PAUSE_MAX: f64 = 2.0;
/// The upper bound on any pause. An operation that hung does not predict the later load, which may use up the free
/// segments.
const PAUSE_TIME_MAX: Duration = Duration::from_millis(250);

/// Reads of the victim that were begun together.
struct Reading {
    since: Timestamp,
    left: usize,
}

/// The garbage collector of one disk.
pub(crate) struct Collector {
    zones: Zones,
    /// No head is busy unless there is a victim.
    heads: ColdHeads,
    victim: Option<Victim>,
    reading: Option<Reading>,
    next: Timestamp,
    /// The earliest time to search for a victim again, after a search has found none.
    next_search: Timestamp,
    unfinished: Unfinished,
    backpressure: Backpressure,
    serial: u64,
}

impl Collector {
    pub(crate) fn new(now: Timestamp) -> Self {
        Self {
            zones: Zones::default(),
            heads: ColdHeads::new(),
            victim: None,
            reading: None,
            next: now,
            next_search: now,
            unfinished: Unfinished::default(),
            backpressure: Backpressure::default(),
            serial: 0,
        }
    }

    /// When the collector's current pause ends.
    pub(crate) const fn resumes(&self) -> Timestamp {
        self.next
    }

    /// When payload that is held back may go to the log.
    pub(crate) const fn log_resumes(&self) -> Timestamp {
        self.backpressure.resumes()
    }

    /// Composes the log's next frames. Writers are throttled only while a segment is being collected.
    pub(crate) fn compose_log(&mut self, context: &mut DiskContext, writes: &mut Vec<LogWrite>) {
        let gained: Option<f64> = self.victim.as_ref().and_then(|victim| victim.gained(context));
        let limit: Option<f64> = gained.and_then(|gained| {
            let share: f64 = Headroom::of(context).share_of_last_part()?;
            Some(self.backpressure.limit(share, gained))
        });
        self.backpressure.compose(context, limit, writes);
    }

    /// Forgets the blocks of a group that was dropped from the disk, none of which is live any more.
    pub(crate) fn forget(&mut self, context: &mut DiskContext, group: GroupId) {
        if let Some(live) = context.segments.bitmap_mut() {
            live.forget(group);
        }
        if let Some(victim) = &mut self.victim {
            victim.forget(group);
        }
    }

    /// Forgets the blocks of a segment that is about to be reused. They may have become garbage while they were being
    /// moved, and the segment's next content must not be taken for them.
    pub(crate) fn forget_blocks(&mut self, reused: &Range<u64>) {
        self.heads.forget_blocks(reused);
        if let Some(victim) = &mut self.victim {
            victim.forget_blocks(reused);
        }
    }

    /// Starts the collection work that is due. It continues until I/O is in flight, since nothing else might wake the
    /// core.
    #[inline]
    pub(crate) fn step(&mut self, context: &mut DiskContext, groups: &mut Groups) {
        // This runs in every turn, and usually has nothing to do.
        if self.victim.is_some()
            || context.log.free_segments_count() < context.ledger.low()
            || context.defrag.first().is_some()
            || context.ledger.has_surplus()
        {
            self.work(context, groups);
        }
    }

    fn work(&mut self, context: &mut DiskContext, groups: &mut Groups) {
        self.place(context, groups);
        while context.now >= self.next && context.log.is_open() && self.step_on(context, groups) {}
        let is_working: bool = context.now >= self.next && self.victim.is_some() && !self.is_ordering();
        self.backpressure.note_work(context.now, is_working);
    }

    /// Takes one step of collection. Returns whether another may follow at once.
    fn step_on(&mut self, context: &mut DiskContext, groups: &mut Groups) -> bool {
        if self.victim.is_none() {
            self.choose(context, groups);
        }
        let Some(victim) = &mut self.victim else {
            self.abandon_starved_transfers(context, groups);
            return false;
        };
        let is_writing: bool = self.heads.busy_count() > 0;
        if (is_writing || self.reading.is_some()) && !Headroom::of(context).is_hurried() {
            return false;
        }
        if self.reading.is_some() {
            return self.write(context, groups, false);
        }
        if !victim.sift(context, groups) {
            return false;
        }
        victim.take_wanted(context, groups, &self.zones);
        if victim.has_unsifted() {
            return true;
        }
        let (gathered, is_read): (u64, bool) = (victim.batches.blocks(), !victim.has_reads(context));
        // A search of the maps finds blocks one by one, and writing a chunk for each would cost as much space as it
        // frees.
        let is_flushing: bool = is_read && !victim.is_searching();
        if self.write(context, groups, is_flushing) {
            return true;
        }
        let is_held: bool = context.now < self.next || (gathered > 0 && context.pager.holds_back());
        if is_held
            || gathered >= gathered_blocks_max(context)
            || (is_read && is_writing)
            || (is_flushing && gathered > 0)
        {
            return false;
        }
        self.advance(context, groups)
    }

    /// Starts the victim's next reads, searches the maps for its remaining live blocks, or ends it.
    fn advance(&mut self, context: &mut DiskContext, groups: &Groups) -> bool {
        let Some(victim) = &mut self.victim else { return false };
        let runs: Vec<DiskRun> = victim.next_reads(context);
        if !runs.is_empty() {
            self.zones.step(context, groups);
            self.read_all(context, &runs);
        } else if victim.is_over() {
            self.end(context);
        } else {
            let has_searched: bool = victim.search_maps(context, groups);
            if has_searched && victim.is_within_a_map() {
                self.next = context.now.after(SEARCH_PAUSE);
            }
            return has_searched;
        }
        true
    }

    /// Called when collection cannot continue. If segments have run out and no checkpoint would free any, makes state
    /// transfers release the blocks that they hold beyond the capacity.
    fn abandon_starved_transfers(&self, context: &mut DiskContext, groups: &mut Groups) {
        if !context.ledger.has_surplus() {
            return;
        }
        let is_starved: bool = context.log.free_segments_count() <= context.ledger.reserve() + 1
            || context.log.free_blocks() < REPLY_SPACE_BLOCKS
            || context.is_first_waiter_blocked();
        if is_starved && context.dying_segments() == usize::from(context.discards.is_in_flight()) {
            groups
                .values_mut()
                .for_each(|group| _ = group.transfers().yield_space(context, false));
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
        self.reading = Some(Reading {
            since: context.now,
            left: runs.len(),
        });
    }

    /// Chooses a victim: the best segment if few are free, or else a part of a volume to defragment.
    fn choose(&mut self, context: &mut DiskContext, groups: &Groups) {
        if context.available_segments() >= context.ledger.low() {
            let capacity = |context: &DiskContext, group: GroupId, lba: u64| {
                let target: Option<Target> = self.heads.target(context, self.zones.of(group, lba), 1);
                target.map_or(0, |target| target.blocks_max)
            };
            self.victim = order::next(context, groups, capacity).map(Victim::fragments);
            return;
        }
        let now: Timestamp = context.now;
        if now < self.next_search || Headroom::of(context).is_spent_freely() {
            return;
        }
        update_bitmap(context);
        self.victim = self.best_victim(context);
        if self.victim.is_some() {
            self.zones.update(context, groups);
            self.heads.close(context, |head| head >= self.zones.count());
        } else if context.is_pressed() && self.heads.merge(context) {
            self.zones.merge(context);
        } else {
            self.next_search = now.after(SEARCH_PAUSE * context.segments.count().div_ceil(SEARCH_SEGMENTS));
        }
    }

    fn best_victim(&mut self, context: &mut DiskContext) -> Option<Victim> {
        let (segments, now) = (&context.segments, context.now);
        let blocks: u64 = context.config.geometry.segment_blocks();
        let gain_part: u64 = if context.is_first_waiter_blocked() {
            GAIN_PART_BLOCKED
        } else {
            GAIN_PART
        };
        let best = |live_max: u64, is_excluded: &dyn Fn(u32) -> bool| {
            let live_max: u64 = live_max.min(blocks - blocks / gain_part);
            segments.best_victim(live_max, context.log.next_sequence(), |segment| {
                self.heads.is_open(segment) || is_excluded(segment) || context.is_poor_victim(segment)
            })
        };
        self.unfinished.update(context);
        let is_short: bool = self.unfinished.has_damaged()
            && (context.available_segments() < context.ledger.reserve()
                || (context.is_first_waiter_blocked() && best(blocks, &|own| self.unfinished.has(own)).is_none()));
        let is_skipped = |segment: u32| self.unfinished.is_skipped(segment, now);
        let chosen: Option<u32> = if is_short {
            best(self.fitting_blocks(context), &is_skipped).or_else(|| self.unfinished.due_retry(context))
        } else if context.ledger.writers().is_streaming() {
            best(blocks, &|own| is_skipped(own) || segments.is_draining(own)).or_else(|| best(blocks, &is_skipped))
        } else {
            best(blocks, &is_skipped)
        };
        let segment: u32 = chosen?;
        let mode: Mode = if is_short { Mode::Trial } else { Mode::Usual };
        let victim: Victim = Victim::segment(&context.segments, segment, mode);
        Some(victim.probed(self.unfinished.begin(context, segment)))
    }

    /// The most live blocks that a victim may have, so that collection has space for them and their chunk headers.
    fn fitting_blocks(&self, context: &DiskContext) -> u64 {
        let blocks: u64 = context.config.geometry.segment_blocks();
        let floor: usize = context.ledger.collection_floor();
        let spare: u64 = context.available_segments().saturating_sub(floor) as u64;
        (self.heads.left(&context.segments) + spare * blocks).saturating_sub(blocks / GAIN_PART_BLOCKED)
    }

    /// Handles a completed read of a part of the victim.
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
        let Some(Reading { since, left }) = &mut self.reading else {
            return;
        };
        let since = *since;
        *left -= 1;
        if *left == 0 {
            self.reading = None;
            self.pause(context, since);
        }
        if let Some(victim) = &mut self.victim {
            victim.was_read(context, groups, block, result);
        }
    }

    /// Starts the write of the largest batch that is due and whose head is not busy, and returns whether it did. With `is_flushing`,
    /// all are due.
    fn write(&mut self, context: &mut DiskContext, groups: &mut Groups, is_flushing: bool) -> bool {
        let Some(victim) = &mut self.victim else { return false };
        let writes_max: usize = if context.ledger.writers().has_database() {
            1
        } else {
            COLLECTION_WRITES_MAX
        };
        // Moves can dirty leaves faster than a checkpoint writes them, which would exceed the memory limit and starve clients.
        if self.heads.busy_count() >= writes_max || context.pager.holds_back() {
            return false;
        }
        let largest: u64 = victim.batches.zones.iter().map(|batch| batch.blocks).max().unwrap_or(0);
        let is_crowded: bool = victim.batches.blocks() >= gathered_blocks_max(context);
        let batches = victim.batches.zones.iter_mut().enumerate();
        let due = batches
            .filter(|(_, batch)| batch.blocks > 0)
            .filter_map(|(zone, batch)| {
                let target: Target = self.heads.target(context, zone, batch.piece_blocks_max)?;
                (is_flushing || batch.blocks >= target.blocks_max || (is_crowded && batch.blocks == largest))
                    .then_some((batch, target))
            });
        let Some((batch, target)) = due.max_by_key(|(batch, _)| batch.blocks) else {
            return false;
        };
        let Err(items) = self.heads.write(context, target, batch.take(target.blocks_max)) else {
            return true;
        };
        batch.put_back(items);
        // Only the segments that the log and a checkpoint need are free. A checkpoint may free those without live
        // blocks.
        context.checkpoint_needs.request();
        self.next = context.now.after(context.config.timing.tick);
        self.abandon_starved_transfers(context, groups);
        false
    }

    /// Handles a successful write. Returns whether it was garbage collection's.
    pub(crate) fn written(&mut self, context: &mut DiskContext, groups: &mut Groups, io: IoId) -> bool {
        let Some(since) = self.heads.written(io) else {
            return false;
        };
        self.pause(context, since);
        self.place(context, groups);
        true
    }

    /// Updates the maps for blocks whose copies are durable and whose leaves are in memory.
    fn place(&mut self, context: &mut DiskContext, groups: &mut Groups) {
        let moved: u64 = self.heads.place(context, groups);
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

    /// Whether the current victim is being defragmented, rather than collected.
    fn is_ordering(&self) -> bool {
        self.victim.as_ref().is_some_and(|victim| victim.segment.is_none())
    }

    /// Ends the current victim, after all of it was examined.
    fn end(&mut self, context: &mut DiskContext) {
        let Some(Victim {
            segment: Some(segment),
            garbage_bytes,
            mode,
            damage,
            has_failed,
            has_missed,
            ..
        }) = self.victim.take()
        else {
            return;
        };
        let live: u64 = context.segments.live_in(segment).into();
        // A read error on which no repair has ruled, such as a probe's, does not change whether the segment is pinned.
        if damage != Damage::Found || !has_failed {
            context.segments.set_pinned(segment, damage == Damage::Pinning);
        }
        let has_passed: bool = mode == Mode::Trial && damage == Damage::None;
        if has_passed
            && (1..=self.fitting_blocks(context)).contains(&live)
            && matches!(context.segments.role(segment), Role::Data | Role::Cold)
        {
            self.victim = Some(Victim::segment(&context.segments, segment, Mode::AfterTrial));
            return;
        }
        self.backpressure.note_gain(if live == 0 { garbage_bytes } else { 0.0 });
        if live > 0 {
            let obstacle: Obstacle = match damage != Damage::None || has_passed {
                true => Obstacle::Damage,
                false if context.discarded.has_only_leaks() => Obstacle::Leak,
                false => Obstacle::Other,
            };
            return self.unfinished.note(context, segment, obstacle, has_missed);
        }
        context.report(Report::Collected(CollectionReport {
            segments: 1,
            ..CollectionReport::default()
        }));
    }

    /// Delays the next operation. The pause grows with the free space, and with the duration of the last operation.
    fn pause(&mut self, context: &DiskContext, since: Timestamp) {
        let took = context.now.since(since);
        let pause = Headroom::of(context).pause();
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
