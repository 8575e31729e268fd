//! The ledger: a disk's two space accounts, from which all admission and reclaiming follow. `docs/internals/collection.md` has the argument
//! for progress.
//!
//! # Capacity
//! *Held* blocks are the live ones, the growth that state transfers have reserved, and the charge for the block maps beyond their
//! allowance, less the surplus that transfers lend because they can give it back (`group::catch_up::space`). They are asked for it at
//! the end of the overdraft, and nothing more is lent until it is back. Nothing that grows is admitted beyond the
//! capacity. A disk that holds more is *in debt*: it admits no growth, and still serves reads, overwrites, trims and deletions.
//!
//! # Free segments
//! Each consumer leaves what those before it need:
//! 1. The log's last segment, for records without payload.
//! 2. The next checkpoint, at its worst size. Only a checkpoint frees segments, so it must always fit.
//! 3. Garbage collection and the meta group, in the rest of the reserve. The reserve grows if the checkpoint outgrows its part.
//! 4. Payload, in the *burst pool*: what reclaiming keeps free beyond the reserve. Writes that wait ([`Waiters`]) raise that number.
//!
//! Nothing of the ledger is stored: recovery counts live blocks and maps, and leaders repeat their offers and demands.

use std::collections::BTreeMap;

use cairn_api::ids::GroupId;
use cairn_api::units::BLOCK_BYTES;
use cairn_format::entry::ENTRY_BLOCKS_MAX;

use super::tails::Tails;
use super::waiters::{Demand, Waiters};
use super::writers::Writers;
use crate::capacity::{
    HEADS, LOG_SEGMENTS_MIN, RESERVE_SEGMENTS_MIN, capacity_blocks, margin_blocks, needed_segments, promised_blocks,
    reserve_segments, spare_segments, witness_share_blocks,
};
use crate::config::CoreConfig;
use crate::disk::{DiskContext, Room};
use crate::time::Timestamp;

/// The bytes of block maps that each block of capacity includes at no charge: enough for data written block by block.
const ALLOWANCE_BYTES: u64 = 21;
/// Each byte of the maps beyond the allowance is charged this many times: four for index segments that are a quarter
/// full, and one for its next copy.
pub(crate) const INDEX_CHARGE: u64 = 5;
/// A replica that its quorum needs may exceed the capacity by this fraction (1/n): half of the space left for garbage.
const OVERDRAFT_PART: u64 = 32;
/// The burst pool takes at most this fraction (1/n) of the segments that neither live data nor the reserve needs.
const POOL_PART: usize = 3;
/// The headroom of a disk's only writing volume: this fraction (1/n) of the capacity, and at most 1 GiB.
const HEADROOM_PART: u64 = 32;
const HEADROOM_BLOCKS_MAX: u64 = 1 << 18;
/// The headroom of each volume when many write (4 MiB).
const SHARED_HEADROOM_BLOCKS: u64 = 4 * ENTRY_BLOCKS_MAX as u64;

/// The difference between the capacity that a state transfer is charged and the blocks that its map has.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Booking {
    /// Blocks that are charged, but not received yet.
    pub(crate) reserved_blocks: u64,
    /// Blocks that are live only until the transfer ends.
    pub(crate) surplus_blocks: u64,
    /// The part of the surplus that is not charged, because it can be given back earlier.
    pub(crate) lent_blocks: u64,
}

/// The limits that follow from the disk's geometry, and the reservations against them.
#[derive(Debug)]
pub(crate) struct Ledger {
    capacity_blocks: u64,
    margin_blocks: u64,
    promised_blocks: u64,
    allowance_bytes: u64,
    reserve: usize,
    needed: usize,
    /// The low-water mark of free segments. It follows the amount of live data, within `low_range`.
    low: usize,
    low_range: (usize, usize),
    /// By how many segments the reserve may grow at the expense of the burst pool.
    spare: usize,
    /// Free segments that the checkpoint in progress, or else the next one, may take.
    checkpoint: usize,
    /// The free segments that a checkpoint would take if it could not use the open index segment.
    checkpoint_max: usize,
    /// By how many segments the reserve has grown for checkpoints.
    extra: usize,
    /// The booking of each state transfer, and the sum of all.
    transfers: BTreeMap<GroupId, Booking>,
    booked: Booking,
    /// When the last step of merging a deleted snapshot ran.
    merged: Option<Timestamp>,
    writers: Writers,
    waiters: Waiters,
    pub(crate) tails: Tails,
    /// The number of volumes that have a replica or a witness on the disk.
    pub(crate) volumes: usize,
}

impl Ledger {
    pub(crate) fn new(config: &CoreConfig) -> Self {
        let geometry = &config.geometry;
        let low: usize = config.limits.space.free_segments_low(geometry);
        Self {
            capacity_blocks: capacity_blocks(geometry),
            margin_blocks: margin_blocks(geometry),
            promised_blocks: promised_blocks(geometry).max(1),
            allowance_bytes: (capacity_blocks(geometry) * ALLOWANCE_BYTES).max(geometry.segment_size / 4),
            reserve: reserve_segments(geometry),
            needed: needed_segments(geometry),
            low,
            low_range: (config.limits.space.free_segments_low_min(geometry), low),
            spare: spare_segments(geometry),
            checkpoint: 0,
            checkpoint_max: 0,
            extra: 0,
            transfers: BTreeMap::new(),
            booked: Booking::default(),
            merged: None,
            writers: Writers::default(),
            waiters: Waiters::default(),
            tails: Tails::default(),
            volumes: 0,
        }
    }

    /// The free segments that garbage collection must leave.
    pub(crate) const fn collection_floor(&self) -> usize {
        LOG_SEGMENTS_MIN + self.checkpoint
    }

    /// The free segments that writes with payload must leave.
    pub(crate) const fn reserve(&self) -> usize {
        self.reserve + self.extra
    }

    /// The free segments that the meta group and copies of uncommitted entries must leave.
    fn inner_reserve(&self) -> usize {
        (LOG_SEGMENTS_MIN + self.checkpoint_max).max(self.reserve / 2)
    }

    /// With no more free segments than this, writers wait or are about to.
    pub(crate) fn needed(&self) -> usize {
        self.needed + self.extra + self.demanded()
    }

    /// With fewer free segments than this, garbage collection runs.
    pub(crate) fn low(&self) -> usize {
        self.low + self.extra.saturating_sub(self.spare) + self.demanded()
    }

    fn demanded(&self) -> usize {
        match self.waiters.blocks() + self.tails.excess_blocks() {
            0 => 0,
            blocks => u32::try_from(blocks.div_ceil(self.promised_blocks)).unwrap_or(u32::MAX) as usize,
        }
    }

    /// The blocks of capacity that maps of this size are charged.
    const fn charge(&self, index_bytes: u64) -> u64 {
        (index_bytes.saturating_sub(self.allowance_bytes) * INDEX_CHARGE).div_ceil(BLOCK_BYTES)
    }

    /// Replaces the booking of a group's state transfer.
    pub(crate) fn book_transfer(&mut self, group: GroupId, booking: Booking) {
        let before: Booking = self.transfers.remove(&group).unwrap_or_default();
        if booking != Booking::default() {
            self.transfers.insert(group, booking);
        }
        self.booked.reserved_blocks = self.booked.reserved_blocks + booking.reserved_blocks - before.reserved_blocks;
        self.booked.surplus_blocks = self.booked.surplus_blocks + booking.surplus_blocks - before.surplus_blocks;
        self.booked.lent_blocks = self.booked.lent_blocks + booking.lent_blocks - before.lent_blocks;
    }

    pub(crate) const fn has_surplus(&self) -> bool {
        self.booked.surplus_blocks > 0
    }

    fn headroom_blocks(&self) -> u64 {
        (self.capacity_blocks / HEADROOM_PART).clamp(ENTRY_BLOCKS_MAX.into(), HEADROOM_BLOCKS_MAX)
    }

    fn limit_blocks(&self, may_overdraw: bool) -> u64 {
        self.capacity_blocks + u64::from(may_overdraw) * self.capacity_blocks / OVERDRAFT_PART
    }

    pub(super) const fn transfer_blocks(&self) -> u64 {
        self.booked.reserved_blocks
    }

    pub(crate) const fn writers(&self) -> &Writers {
        &self.writers
    }

    pub(crate) fn note_write(&mut self, group: GroupId, bytes: u64, now: Timestamp) {
        self.writers.wrote(group, bytes, now);
    }

    pub(crate) fn note_demand(&mut self, group: GroupId, demand: Demand, now: Timestamp) {
        self.waiters.set(group, demand, now);
    }

    pub(crate) const fn note_merge(&mut self, now: Timestamp) {
        self.merged = Some(now);
    }

    pub(crate) fn tick(&mut self, now: Timestamp) {
        self.writers.tick(now);
        self.waiters.tick(now);
    }
}

impl DiskContext {
    /// Recomputes the limits after the disk was expanded. All reservations stay.
    pub(crate) fn renew_limits(&mut self) {
        let (new, ledger): (Ledger, &mut Ledger) = (Ledger::new(&self.config), &mut self.ledger);
        (ledger.capacity_blocks, ledger.margin_blocks) = (new.capacity_blocks, new.margin_blocks);
        (ledger.allowance_bytes, ledger.reserve) = (new.allowance_bytes, new.reserve);
        (ledger.needed, ledger.low_range, ledger.spare) = (new.needed, new.low_range, new.spare);
        self.fit_pool();
        self.fund_checkpoint(self.ledger.checkpoint, self.ledger.checkpoint_max);
    }

    /// Shrinks the burst pool of a disk that fills up. A free segment holds no garbage, and the less garbage there is, the more garbage
    /// collection must move.
    pub(crate) fn fit_pool(&mut self) {
        let unfilled: usize = self.unfilled_segments().saturating_sub(self.ledger.needed);
        let (least, most): (usize, usize) = self.ledger.low_range;
        self.ledger.low = (self.ledger.needed + unfilled / POOL_PART).clamp(least, most);
        let ledger: &mut Ledger = &mut self.ledger;
        let inner: usize = ledger.reserve().saturating_sub(ledger.inner_reserve());
        let [inner, pool]: [u64; 2] =
            [inner, ledger.low.saturating_sub(ledger.needed)].map(|segments| segments as u64 * ledger.promised_blocks);
        ledger.tails.set_limits(inner, ledger.margin_blocks, pool);
    }

    /// The segments that could be free or all garbage, if the live blocks and the maps were packed.
    pub(crate) fn unfilled_segments(&self) -> usize {
        let blocks: u64 = self.live_blocks() + self.pager.index().bytes() / BLOCK_BYTES;
        let filled: u64 = blocks.div_ceil(self.config.geometry.segment_blocks());
        (self.segments.count() as usize)
            .saturating_sub(usize::try_from(filled).unwrap_or(usize::MAX).saturating_add(HEADS))
    }

    /// Reserves `segments` for the checkpoint in progress, or else the next one. It would take `segments_max` if it
    /// could not use the open index segment.
    pub(crate) fn fund_checkpoint(&mut self, segments: usize, segments_max: usize) {
        let ledger: &mut Ledger = &mut self.ledger;
        (ledger.checkpoint, ledger.checkpoint_max) = (segments, segments_max);
        // The smallest reserve has one segment for checkpoints.
        ledger.extra = (RESERVE_SEGMENTS_MIN - 1 + segments_max).saturating_sub(ledger.reserve);
        self.log.set_floors(ledger.reserve(), ledger.inner_reserve());
    }

    /// Whether enough segments are free for the log, any checkpoint and garbage collection, so that the disk can do
    /// without one.
    pub(crate) fn can_spare_segment(&self) -> bool {
        self.log.free_segments_count() > LOG_SEGMENTS_MIN + self.ledger.checkpoint_max
    }

    /// The segments that are not free yet, but will be without garbage collection: at the latest after the next checkpoint.
    pub(crate) fn dying_segments(&self) -> usize {
        let is_empty = |segment: &&u32| self.segments.live_in(**segment) == 0;
        let open: usize = self.checkpoint_needs.cold_segments().iter().filter(is_empty).count();
        self.segments.emptied_count() + self.segments.dead_count() - open
    }

    /// The number of segments that are free, or will be without garbage collection.
    pub(crate) fn available_segments(&self) -> usize {
        self.log.free_segments_count() + self.dying_segments()
    }

    /// Whether writers wait for free segments, or are about to.
    pub(crate) fn is_pressed(&self) -> bool {
        self.log.free_segments_count() <= self.ledger.needed()
    }

    /// Whether a write waits for this disk, and not only for another one.
    pub(crate) fn is_first_waiter_blocked(&self) -> bool {
        self.ledger.waiters.first_blocks() > self.grantable_blocks()
    }

    /// The free blocks that leaders may be granted.
    fn grantable_blocks(&self) -> u64 {
        let kept: u64 = self.ledger.margin_blocks + self.ledger.tails.excess_blocks();
        self.log.free_blocks().saturating_sub(kept)
    }

    /// The blocks that a map or an entry refers to. Unlike the segments' counts, this excludes displaced blocks
    /// (`map::patch`).
    pub(crate) const fn live_blocks(&self) -> u64 {
        self.segments.live_blocks() - self.pager.index().displaced_blocks as u64
    }

    /// The blocks that count against the disk's capacity.
    const fn held_blocks(&self) -> u64 {
        self.live_blocks() + self.charged_blocks() + self.ledger.booked.reserved_blocks - self.ledger.booked.lent_blocks
    }

    /// The blocks that transfers have lent and were asked for, but have not given back yet.
    fn recalled_blocks(&self) -> u64 {
        match self.ledger.booked.lent_blocks {
            lent @ 1.. if self.is_beyond_capacity(true) => lent,
            _ => 0,
        }
    }

    /// The blocks of capacity that the maps are charged.
    pub(super) const fn charged_blocks(&self) -> u64 {
        self.ledger.charge(self.pager.index().bytes())
    }

    /// How many more blocks the maps would be charged if they grew by `bytes`.
    pub(crate) const fn charge_for(&self, bytes: u64) -> u64 {
        self.ledger.charge(self.pager.index().bytes() + bytes) - self.charged_blocks()
    }

    /// By how many blocks the group's replica may grow to catch up.
    pub(crate) fn catch_up_capacity(&self, group: GroupId, may_overdraw: bool) -> u64 {
        let reserved: u64 = self
            .ledger
            .transfers
            .get(&group)
            .map_or(0, |booking| booking.reserved_blocks);
        (self.ledger.limit_blocks(may_overdraw) + reserved).saturating_sub(self.held_blocks())
    }

    /// Whether the stored blocks, including the surplus of transfers, exceed the capacity, plus the overdraft if
    /// `may_overdraw`.
    pub(crate) fn is_beyond_capacity(&self, may_overdraw: bool) -> bool {
        self.live_blocks() + self.charged_blocks() > self.ledger.limit_blocks(may_overdraw)
    }

    /// Whether blocks of deleted snapshots or discarded maps are being freed.
    pub(crate) fn is_freeing(&self) -> bool {
        !self.discarded.is_empty()
            || self
                .ledger
                .merged
                .is_some_and(|at| self.now.since(at) <= self.config.timing.tick)
    }

    /// The disk's free space. The meta group may use half of the reserve, because deleting a volume to free space needs
    /// it.
    pub(crate) fn room(&self, is_meta: bool) -> Room {
        Room {
            free_blocks: if is_meta {
                self.log.free_blocks_in_reserve()
            } else {
                self.log.free_blocks().saturating_sub(self.ledger.tails.kept_blocks())
            },
            room_blocks: self.ledger.capacity_blocks.saturating_sub(
                self.held_blocks()
                    + self.recalled_blocks()
                    + self.log.waiting_blocks()
                    + self.ledger.tails.charged_blocks(),
            ),
        }
    }

    /// Whether the disk is so full that recovery points must be dropped: a single writer's share would be less than its
    /// headroom, or the current shares are so small that writes will soon wait.
    pub(crate) fn is_about_to_fill(&self) -> bool {
        let (headroom, shares): (u64, u64) = (self.ledger.headroom_blocks(), self.ledger.writers.shares());
        let needed: u64 = (2 * headroom).max(shares * headroom.min(SHARED_HEADROOM_BLOCKS));
        self.room(false).room_blocks < needed + self.ledger.margin_blocks
    }

    /// By how many blocks a witness that has `held_blocks` may grow.
    pub(crate) fn witness_share(&self, held_blocks: u64) -> u64 {
        let free: u64 = self.room(false).room_blocks.saturating_sub(self.ledger.margin_blocks);
        witness_share_blocks(free, held_blocks, self.ledger.volumes)
    }

    /// The space that a volume's leader may use: its waiting demand if that is granted, plus a share of what no waiter
    /// needs.
    pub(crate) fn credit(&self, group: GroupId) -> Room {
        let Ledger {
            writers,
            waiters,
            margin_blocks,
            ..
        } = &self.ledger;
        let space: Room = self.room(false);
        let free: u64 = self.grantable_blocks();
        Room {
            free_blocks: waiters.granted(group, free) + writers.share_of_free(free.saturating_sub(waiters.blocks())),
            room_blocks: space.room_blocks.saturating_sub(*margin_blocks) / writers.shares(),
        }
    }
}
