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

/// The score of a former segment of the log is multiplied by this. Its headers and a database's WAL have died early, so waiting gains
/// little, and its other blocks have yet to reach their zones.
const LOG_VICTIM_WEIGHT: u64 = 4;
/// Deaths are counted in periods, in each of which this part of the disk's blocks dies, as a divisor.
const PERIOD_PART: u64 = 256;
/// A segment is draining if it has lost this part of its live blocks within two periods: about three times what uniform writes take.
const DRAINED_PART: u32 = 32;

/// What a segment is used for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Role {
    /// Nothing: the log's writer may take it.
    Free,
    /// The log is in it.
    Log,
    /// The log was in it; live blocks may be left.
    Data,
    /// Blocks that collection has moved.
    Cold,
    /// Pages and tables of checkpoints.
    Index,
    /// Nothing any more, once all that was begun up to this operation has ended.
    Dead(IoId),
    /// Nothing, because the drive does not keep writes there (`disk::repair::clear`).
    Quarantined,
}

impl Role {
    /// Whether it is in use, and not by the log.
    pub(crate) const fn is_filled(self) -> bool {
        matches!(self, Self::Data | Self::Cold | Self::Index)
    }
}

#[derive(Clone, Copy, Debug)]
struct Segment {
    role: Role,
    epoch: u64,
    live_blocks: u32,
    /// The log's sequence when it was filled: how old it is. 0 if it has no header.
    filled: u64,
    /// The last period in which blocks died here, and how many did in that and in the one before.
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

    fn is_without_life(&self) -> bool {
        matches!(self.role, Role::Data | Role::Cold) && self.live_blocks == 0
    }
}

/// All segments of a disk.
#[derive(Debug)]
pub(crate) struct Segments {
    geometry: Geometry,
    segments: Vec<Segment>,
    live_blocks: u64,
    /// The present period, and the blocks that have died in it.
    period: u64,
    deaths: u64,
    /// Which are filled and hold nothing alive, and which are dead: asked for in every turn, on disks of any size.
    without_life: BTreeSet<u32>,
    dead: BTreeSet<u32>,
    quarantined: BTreeSet<u32>,
    /// Those in which garbage collection has last met the unreadable last copy of a block.
    pinned: BTreeSet<u32>,
    /// How many have the roles `Data`, `Cold` and `Index`.
    filled: [u32; 3],
    /// Which blocks are counted, as far as that is known.
    live: Option<LiveBlocks>,
}

impl Segments {
    /// Segments of which nothing is used.
    pub(crate) fn new(geometry: Geometry) -> Self {
        Self {
            geometry,
            segments: vec![Segment::UNUSED; geometry.segment_count as usize],
            live_blocks: 0,
            period: 0,
            deaths: 0,
            without_life: BTreeSet::new(),
            dead: BTreeSet::new(),
            quarantined: BTreeSet::new(),
            pinned: BTreeSet::new(),
            filled: [0; 3],
            live: None,
        }
    }

    /// The disk has more segments. They count as used until a checkpoint frees them, since a start looks for the log only in free ones.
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

    /// What a start would learn from the headers of the segments that are neither free nor in the log.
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

    /// A segment is used for this from now on, under its epoch.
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

    /// How many have the roles `Data`, `Cold` and `Index`.
    pub(super) const fn filled_counts(&self) -> [u32; 3] {
        self.filled
    }

    /// Changes a segment, and the counts with it.
    fn change(&mut self, segment: u32, change: impl FnOnce(&mut Segment)) {
        let known = &mut self.segments[segment as usize];
        let before: bool = known.is_without_life();
        change(known);
        if known.is_without_life() {
            self.without_life.insert(segment);
        } else if before {
            self.without_life.remove(&segment);
        }
    }

    /// The log is no longer in these segments.
    pub(crate) fn cut_off(&mut self, segments: &[SegmentEpoch], sequence: u64) {
        for used in segments {
            self.use_for(*used, Role::Data, sequence);
        }
    }

    /// Segments of a role, in order.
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

    /// Whether its blocks die much faster than those of the average segment.
    pub(crate) fn is_draining(&self, segment: u32) -> bool {
        let known: &Segment = &self.segments[segment as usize];
        let [now, before]: [u32; 2] = known.deaths_in(self.period);
        now.saturating_add(before) > known.live_blocks / DRAINED_PART
    }

    /// Those that hold blocks that may be alive and are not written any more, but hold none that is.
    pub(crate) fn without_life(&self) -> Vec<u32> {
        self.without_life.iter().copied().collect()
    }

    /// How many those are.
    pub(crate) fn without_life_count(&self) -> usize {
        self.without_life.len()
    }

    /// Nothing durable names the segment any more.
    pub(crate) fn died(&mut self, segment: u32, last_begun: IoId) {
        self.set_role(segment, Role::Dead(last_begun));
        self.dead.insert(segment);
    }

    /// Dead segments whose reads and write-backs from before their death have ended.
    pub(crate) fn quiet_dead(&self, oldest_under_way: Option<IoId>) -> Vec<u32> {
        let is_quiet = |role| matches!(role, Role::Dead(last) if oldest_under_way.is_none_or(|oldest| last < oldest));
        self.dead().filter(|segment| is_quiet(self.role(*segment))).collect()
    }

    /// Frees a dead segment that nobody uses any more. Returns the epoch under which it may be begun anew.
    pub(crate) fn free(&mut self, segment: u32) -> SegmentEpoch {
        self.set_role(segment, Role::Free);
        self.dead.remove(&segment);
        let epoch: u64 = self.epoch(segment) + 1;
        SegmentEpoch { segment, epoch }
    }

    /// A dead segment is not going to be freed.
    pub(crate) fn quarantine(&mut self, segment: u32) {
        self.set_role(segment, Role::Quarantined);
        self.forget_header(segment);
        self.dead.remove(&segment);
        self.quarantined.insert(segment);
    }

    /// The next checkpoint frees a quarantined segment after all.
    pub(crate) fn end_quarantine(&mut self, segment: u32) {
        self.set_role(segment, Role::Data);
        self.quarantined.remove(&segment);
    }

    /// Whether an unreadable last copy of a block keeps the segment from being collected.
    pub(crate) fn set_pinned(&mut self, segment: u32, is_pinned: bool) {
        if is_pinned {
            self.pinned.insert(segment);
        } else {
            self.pinned.remove(&segment);
        }
    }

    /// The blocks of garbage in such segments.
    pub(super) fn pinned_blocks(&self) -> u64 {
        let live = self.pinned.iter().map(|segment| u64::from(self.live_in(*segment)));
        live.filter(|live| *live > 0)
            .map(|live| self.geometry.segment_blocks() - live)
            .sum()
    }

    /// Its header is overwritten.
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

    /// How many are dead and not free yet.
    pub(crate) fn dead_count(&self) -> usize {
        self.dead.len()
    }

    pub(crate) fn dead(&self) -> impl Iterator<Item = u32> {
        self.dead.iter().copied()
    }

    /// The disk's blocks of a segment.
    pub(crate) fn blocks_of(&self, segment: u32) -> Range<u64> {
        self.geometry.segment_offset(segment) / BLOCK_BYTES..self.geometry.segment_end(segment) / BLOCK_BYTES
    }

    /// Blocks that lie together are alive from now on.
    pub(crate) fn born(&mut self, run: DiskRun) {
        let DiskRun { block, count } = run;
        let segment = self.segment_of(block);
        self.change(segment, |known| {
            known.live_blocks = u32::try_from(u64::from(known.live_blocks) + count).unwrap_or(u32::MAX);
        });
        self.live_blocks += count;
        self.live.iter_mut().for_each(|live| live.set(run));
    }

    /// Blocks that lie together are garbage from now on.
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

    /// Garbage collection has moved blocks, which is no death.
    pub(crate) fn moved(&mut self, from: DiskRun, to: u64) {
        self.uncount(from);
        self.born(DiskRun::new(to, from.count));
    }

    /// Returns their segment.
    ///
    /// # Panics
    /// If more die than were alive: a block would be used again while something names it.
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

    /// Settles the bitmap of live blocks, and creates it first if there is none.
    pub(crate) fn settle_bitmap(&mut self, disk_blocks: u64) {
        self.live.get_or_insert_with(|| LiveBlocks::new(disk_blocks)).settle();
    }

    pub(crate) fn drop_bitmap(&mut self) {
        self.live = None;
    }
}
