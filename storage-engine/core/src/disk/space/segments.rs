//! The segment usage table: each segment's role and its number of live blocks.
//!
//! # Invariants
//! - A block is counted in its segment if, and only if, a map or a retained entry refers to it. Every change of a map is reported here.
//! - A segment without live blocks is *not* free yet, because the last checkpoint or the log after it may still refer to it. It becomes
//!   free once a checkpoint is durable that was taken when the segment had no live blocks.
//! - Even then, reuse waits for every read and write-back that began while the segment was in use. Such a read could return the next
//!   user's bytes and look like corruption, and such a write-back would cause corruption.

use std::collections::BTreeSet;
use std::ops::Range;

use cairn_api::units::BLOCK_BYTES;
use cairn_format::counts::SegmentUse;
use cairn_format::segment::HeadKind;
use cairn_format::superblock::Geometry;

use super::live::LiveBlocks;
use crate::event::IoId;
use crate::log::SegmentEpoch;
use crate::map::DiskRun;

/// A former log segment's score as a victim is multiplied by this. Its frame headers and any database WAL became
/// garbage early, so waiting gains little, and its other blocks are not sorted into address zones yet.
const LOG_VICTIM_WEIGHT: u64 = 4;
/// Blocks that become garbage are counted in periods. A period ends when this fraction (1/n) of the disk has become
/// garbage.
const PERIOD_PART: u64 = 256;
/// A segment is draining if it has lost this fraction (1/n) of its live blocks within two periods: about three times
/// the rate under uniform writes.
const DRAINED_PART: u32 = 32;

/// What a segment is used for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Role {
    /// Unused. The log writer may take it.
    Free,
    /// Part of the log.
    Log,
    /// A former log segment, which may still have live blocks.
    Data,
    /// Contains blocks that garbage collection has moved.
    Cold,
    /// Contains pages and tables of checkpoints.
    Index,
    /// Unused, and free once all I/O up to this id has completed.
    Dead(IoId),
    /// Unused, because writes to it do not read back (`disk::repair::clear`).
    Quarantined,
}

impl Role {
    /// Whether the segment is in use, and is not part of the log.
    pub(crate) const fn is_filled(self) -> bool {
        matches!(self, Self::Data | Self::Cold | Self::Index)
    }
}

#[derive(Clone, Copy, Debug)]
struct Segment {
    role: Role,
    epoch: u64,
    live_blocks: u32,
    /// The log's frame sequence when the segment was filled, which gives its age. 0 if it has no header.
    filled: u64,
    /// The last period in which blocks became garbage here, and how many did in that period and the one before.
    period: u64,
    deaths: [u32; 2],
}

impl Segment {
    const UNUSED: Self = Self {
        role: Role::Free,
        epoch: 0,
        live_blocks: 0,
        filled: 0,
        period: 0,
        deaths: [0; 2],
    };

    const fn deaths_in(&self, period: u64) -> [u32; 2] {
        match period - self.period {
            0 => self.deaths,
            1 => [0, self.deaths[0]],
            _ => [0; 2],
        }
    }

    fn is_emptied(&self) -> bool {
        matches!(self.role, Role::Data | Role::Cold) && self.live_blocks == 0
    }
}

/// The usage table of all segments of a disk.
#[derive(Debug)]
pub(crate) struct Segments {
    geometry: Geometry,
    segments: Vec<Segment>,
    live_blocks: u64,
    /// The current period, and how many blocks have become garbage in it.
    period: u64,
    deaths: u64,
    /// The filled segments without live blocks, and the dead ones. They are indexed because every turn asks for them.
    emptied: BTreeSet<u32>,
    dead: BTreeSet<u32>,
    quarantined: BTreeSet<u32>,
    /// Segments in which garbage collection last met an unreadable block that has no other copy.
    pinned: BTreeSet<u32>,
    /// How many segments have the roles `Data`, `Cold` and `Index`.
    filled: [u32; 3],
    /// The bitmap of live blocks, while one is kept.
    live: Option<LiveBlocks>,
}

impl Segments {
    /// A table in which all segments are free.
    pub(crate) fn new(geometry: Geometry) -> Self {
        Self {
            geometry,
            segments: vec![Segment::UNUSED; geometry.segment_count as usize],
            live_blocks: 0,
            period: 0,
            deaths: 0,
            emptied: BTreeSet::new(),
            dead: BTreeSet::new(),
            quarantined: BTreeSet::new(),
            pinned: BTreeSet::new(),
            filled: [0; 3],
            live: None,
        }
    }

    /// Adds the segments of an expanded disk. They count as used until a checkpoint frees them, since recovery looks
    /// for the log only in segments that a checkpoint lists as free.
    pub(crate) fn grow(&mut self, geometry: Geometry) {
        let added: Range<u32> = self.count()..geometry.segment_count;
        self.geometry = geometry;
        self.segments.resize(geometry.segment_count as usize, Segment::UNUSED);
        added.for_each(|segment| self.set_role(segment, Role::Data));
        if let Some(live) = &mut self.live {
            live.grow(geometry.end() / BLOCK_BYTES);
        }
    }

    pub(crate) const fn count(&self) -> u32 {
        self.geometry.segment_count
    }

    pub(crate) fn role(&self, segment: u32) -> Role {
        self.segments[segment as usize].role
    }

    pub(crate) fn epoch(&self, segment: u32) -> u64 {
        self.segments[segment as usize].epoch
    }

    pub(crate) fn live_in(&self, segment: u32) -> u32 {
        self.segments[segment as usize].live_blocks
    }

    pub(crate) fn live_by_segment(&self) -> Vec<u32> {
        self.segments.iter().map(|known| known.live_blocks).collect()
    }

    /// What recovery would learn from the headers of the segments that are neither free nor in the log.
    pub(crate) fn uses(&self) -> Vec<Option<SegmentUse>> {
        let of = |known: &Segment| {
            let head: HeadKind = match known.role {
                Role::Data | Role::Quarantined => HeadKind::Hot,
                Role::Cold => HeadKind::Cold,
                Role::Index => HeadKind::Index,
                Role::Free | Role::Log | Role::Dead(_) => return None,
            };
            Some(SegmentUse {
                head,
                epoch: known.epoch,
                sequence: known.filled,
            })
        };
        self.segments.iter().map(of).collect()
    }

    /// Live blocks on the whole disk.
    pub(crate) const fn live_blocks(&self) -> u64 {
        self.live_blocks
    }

    /// Assigns a role and an epoch to a segment. `sequence` is the log's current frame sequence.
    pub(crate) fn use_for(&mut self, used: SegmentEpoch, role: Role, sequence: u64) {
        self.set_role(used.segment, role);
        self.change(used.segment, |known| {
            (known.epoch, known.filled) = (used.epoch, sequence);
        });
    }

    fn set_role(&mut self, segment: u32, role: Role) {
        let before: Role = self.role(segment);
        for (count, counted) in self.filled.iter_mut().zip([Role::Data, Role::Cold, Role::Index]) {
            *count = *count + u32::from(role == counted) - u32::from(before == counted);
        }
        self.pinned.remove(&segment);
        self.change(segment, |known| known.role = role);
    }

    /// How many segments have the roles `Data`, `Cold` and `Index`.
    pub(super) const fn filled_counts(&self) -> [u32; 3] {
        self.filled
    }

    /// Applies `change` to a segment, and updates the set of segments without live blocks.
    fn change(&mut self, segment: u32, change: impl FnOnce(&mut Segment)) {
        let known = &mut self.segments[segment as usize];
        let before: bool = known.is_emptied();
        change(known);
        if known.is_emptied() {
            self.emptied.insert(segment);
        } else if before {
            self.emptied.remove(&segment);
        }
    }

    /// Turns segments that were truncated from the log into data segments.
    pub(crate) fn cut_off(&mut self, segments: &[SegmentEpoch], sequence: u64) {
        for used in segments {
            self.use_for(*used, Role::Data, sequence);
        }
    }

    /// The segments whose role satisfies `wanted`, in ascending order.
    pub(crate) fn of_role(&self, wanted: impl Fn(Role) -> bool) -> impl Iterator<Item = u32> {
        (0..)
            .zip(&self.segments)
            .filter_map(move |(segment, known)| wanted(known.role).then_some(segment))
    }

    /// Of the filled segments with up to `live_max` live blocks, the one that is most worth collecting when the log is at `sequence`.
    pub(crate) fn best_victim(&self, live_max: u64, sequence: u64, is_excluded: impl Fn(u32) -> bool) -> Option<u32> {
        let blocks: u64 = self.geometry.segment_blocks();
        let (mut best, mut best_benefit, mut best_cost): (Option<u32>, u128, u128) = (None, 0, 1);
        for (segment, known) in (0..).zip(&self.segments) {
            let live: u64 = known.live_blocks.into();
            if (1..=live_max).contains(&live) && matches!(known.role, Role::Data | Role::Cold) {
                let weight: u64 = if known.role == Role::Data { LOG_VICTIM_WEIGHT } else { 1 };
                let benefit: u128 = ((blocks - live) * weight)
                    .saturating_mul(sequence.saturating_sub(known.filled).max(1))
                    .into();
                let cost: u128 = (blocks + live).into();
                if benefit * best_cost > best_benefit * cost && !is_excluded(segment) {
                    (best, best_benefit, best_cost) = (Some(segment), benefit, cost);
                }
            }
        }
        best
    }

    /// Whether the segment's blocks become garbage much faster than those of the average segment.
    pub(crate) fn is_draining(&self, segment: u32) -> bool {
        let known: &Segment = &self.segments[segment as usize];
        let [now, before]: [u32; 2] = known.deaths_in(self.period);
        now.saturating_add(before) > known.live_blocks / DRAINED_PART
    }

    /// The data and cold segments that have no live block.
    pub(crate) fn emptied(&self) -> Vec<u32> {
        self.emptied.iter().copied().collect()
    }

    /// The number of data and cold segments that have no live block.
    pub(crate) fn emptied_count(&self) -> usize {
        self.emptied.len()
    }

    /// Marks a segment dead, because nothing durable refers to it. `last_begun` is the id of the latest I/O.
    pub(crate) fn died(&mut self, segment: u32, last_begun: IoId) {
        self.set_role(segment, Role::Dead(last_begun));
        self.dead.insert(segment);
    }

    /// Dead segments whose reads and write-backs from before their death have ended.
    pub(crate) fn idle_dead(&self, oldest_under_way: Option<IoId>) -> Vec<u32> {
        let is_quiet = |role| matches!(role, Role::Dead(last) if oldest_under_way.is_none_or(|oldest| last < oldest));
        self.dead().filter(|segment| is_quiet(self.role(*segment))).collect()
    }

    /// Frees a dead segment that has no I/O in flight. Returns the epoch of its next use.
    pub(crate) fn free(&mut self, segment: u32) -> SegmentEpoch {
        self.set_role(segment, Role::Free);
        self.dead.remove(&segment);
        let epoch: u64 = self.epoch(segment) + 1;
        SegmentEpoch { segment, epoch }
    }

    /// Withholds a dead segment from reuse, because it has bad sectors.
    pub(crate) fn quarantine(&mut self, segment: u32) {
        self.set_role(segment, Role::Quarantined);
        self.forget_header(segment);
        self.dead.remove(&segment);
        self.quarantined.insert(segment);
    }

    /// Lets the next checkpoint free a quarantined segment.
    pub(crate) fn end_quarantine(&mut self, segment: u32) {
        self.set_role(segment, Role::Data);
        self.quarantined.remove(&segment);
    }

    /// Records whether an unreadable block without another copy keeps the segment from being collected.
    pub(crate) fn set_pinned(&mut self, segment: u32, is_pinned: bool) {
        if is_pinned {
            self.pinned.insert(segment);
        } else {
            self.pinned.remove(&segment);
        }
    }

    /// The garbage blocks in segments that unreadable blocks keep from being collected.
    pub(super) fn pinned_blocks(&self) -> u64 {
        let live = self.pinned.iter().map(|segment| u64::from(self.live_in(*segment)));
        live.filter(|live| *live > 0)
            .map(|live| self.geometry.segment_blocks() - live)
            .sum()
    }

    /// Records that the segment's header is overwritten with zeros.
    pub(crate) fn forget_header(&mut self, segment: u32) {
        self.change(segment, |known| known.filled = 0);
    }

    pub(crate) fn has_header(&self, segment: u32) -> bool {
        self.segments[segment as usize].filled != 0
    }

    pub(crate) fn has_quarantined(&self) -> bool {
        !self.quarantined.is_empty()
    }

    pub(crate) fn quarantined(&self) -> Vec<u32> {
        self.quarantined.iter().copied().collect()
    }

    pub(crate) fn is_dead(&self, segment: u32) -> bool {
        self.dead.contains(&segment)
    }

    /// How many segments are dead and not free yet.
    pub(crate) fn dead_count(&self) -> usize {
        self.dead.len()
    }

    pub(crate) fn dead(&self) -> impl Iterator<Item = u32> {
        self.dead.iter().copied()
    }

    /// The range of disk blocks that a segment covers.
    pub(crate) fn blocks_of(&self, segment: u32) -> Range<u64> {
        self.geometry.segment_offset(segment) / BLOCK_BYTES..self.geometry.segment_end(segment) / BLOCK_BYTES
    }

    /// Counts a run of blocks as live.
    pub(crate) fn born(&mut self, run: DiskRun) {
        let DiskRun { block, count } = run;
        let segment = self.segment_of(block);
        self.change(segment, |known| {
            known.live_blocks = u32::try_from(u64::from(known.live_blocks) + count).unwrap_or(u32::MAX);
        });
        self.live_blocks += count;
        self.live.iter_mut().for_each(|live| live.set(run));
    }

    /// Counts a run of live blocks as garbage.
    pub(crate) fn gone(&mut self, run: DiskRun) {
        let segment: u32 = self.uncount(run);
        let known: &mut Segment = &mut self.segments[segment as usize];
        (known.deaths, known.period) = (known.deaths_in(self.period), self.period);
        known.deaths[0] = known.deaths[0].saturating_add(u32::try_from(run.count).unwrap_or(u32::MAX));
        self.deaths += run.count;
        if self.deaths * PERIOD_PART >= self.geometry.end() / BLOCK_BYTES {
            (self.period, self.deaths) = (self.period + 1, 0);
        }
    }

    /// Accounts for blocks that garbage collection has moved. That does not count towards a segment's rate of garbage.
    pub(crate) fn moved(&mut self, from: DiskRun, to: u64) {
        self.uncount(from);
        self.born(DiskRun::new(to, from.count));
    }

    /// Subtracts a run from the live counts, and returns its segment.
    ///
    /// # Panics
    /// If the segment has fewer live blocks than the run: a block could be reused while a map refers to it.
    fn uncount(&mut self, run: DiskRun) -> u32 {
        let DiskRun { block, count } = run;
        let segment = self.segment_of(block);
        let live = self.live_in(segment);
        let left = u64::from(live)
            .checked_sub(count)
            .and_then(|left| u32::try_from(left).ok());
        assert!(
            left.is_some(),
            "{count} blocks from {block} on die of {live} that live in their segment"
        );
        self.change(segment, |known| known.live_blocks = left.unwrap_or_default());
        self.live_blocks -= count;
        self.live.iter_mut().for_each(|live| live.clear(run));
        segment
    }

    /// # Panics
    /// If the block lies in no segment.
    #[expect(clippy::expect_used, reason = "every block that a map names was written by this log")]
    pub(crate) fn segment_of(&self, block: u64) -> u32 {
        let segment = self.geometry.segment_of(block * BLOCK_BYTES);
        segment.expect("a block of a segment")
    }

    pub(crate) const fn bitmap(&self) -> Option<&LiveBlocks> {
        self.live.as_ref()
    }

    pub(crate) const fn bitmap_mut(&mut self) -> Option<&mut LiveBlocks> {
        self.live.as_mut()
    }

    /// Creates the bitmap of live blocks if there is none, and records that no discarded map is counted.
    pub(crate) fn settle_bitmap(&mut self, disk_blocks: u64) {
        self.live.get_or_insert_with(|| LiveBlocks::new(disk_blocks)).settle();
    }

    pub(crate) fn drop_bitmap(&mut self) {
        self.live = None;
    }
}
