//! Frees the blocks of discarded maps.
//!
//! A map is discarded when its replica is dropped, or starts again empty. The blocks of its leaves in memory become garbage
//! at once. Evicted leaves must be read first, in disk order. Until then their blocks count as live, so segments may be freed late, but
//! never early. The pages stay readable meanwhile, because no checkpoint frees their segments (`maintenance::checkpoint`). Such a
//! checkpoint stores no block counts, so recovery from it recounts live blocks, and has no discarded maps.
//!
//! Even the leaves in memory can be too many for one turn. So the large map of a dropped replica is queued, and
//! dismantled in steps once no checkpoint needs it. Meanwhile the index segments that existed when it was queued are
//! not freed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use cairn_api::ids::GroupId;
use cairn_format::listing::StoredLeaf;

use super::retired::RetiredMaps;
use super::segments::{Role, Segments};
use super::stretch::{self, PagedLeaf, Stretch};
use crate::disk::pager::Pager;
use crate::disk::{DiskContext, ReadPurpose};
use crate::event::DiskFault;
use crate::map::{BlockMap, Dismantled, Weight};
use crate::time::Timestamp;

/// The limit on page reads in flight.
const READS_MAX: usize = 4;
/// A page that is unreadable or corrupt is tried this many times. After that its blocks count as live until a restart.
const READ_TRIES: u32 = 8;
/// Freeing the blocks of a leaf in memory takes as long as visiting this many evicted leaves.
const RESIDENT_COST: usize = 32;
const STEP_PAUSE: Duration = Duration::from_micros(500);

/// Discarded maps whose pages must still be read, to learn which blocks to free.
#[derive(Default)]
pub(crate) struct DiscardedMaps {
    /// Maps that are being dismantled, and the groups whose maps the checkpoint in progress still needs.
    queued: VecDeque<(GroupId, BlockMap)>,
    awaited: Vec<GroupId>,
    next: Timestamp,
    /// The index segments that existed when a map was queued, and so may contain its pages.
    pinned: BTreeSet<u32>,
    stretches: VecDeque<(Stretch, u32)>,
    reading: BTreeMap<u64, (Stretch, u32)>,
    serial: u64,
    /// How many unread pages each segment contains.
    pages: BTreeMap<u32, usize>,
    /// A page could not be read, so its blocks still count as live.
    has_leaked: bool,
}

impl DiscardedMaps {
    /// Discards a map: its blocks become garbage, and its leaves stop counting against the memory limit.
    pub(crate) fn discard(&mut self, segments: &mut Segments, pager: &mut Pager, group: GroupId, map: &mut BlockMap) {
        let garbage = map.take_garbage().into_iter();
        garbage.chain(map.data()).for_each(|run| segments.gone(run));
        self.plan(segments, PagedLeaf::all_of(group, map).collect());
        pager.forget(group, map);
    }

    fn plan(&mut self, segments: &Segments, leaves: Vec<PagedLeaf>) {
        let stretches: VecDeque<Stretch> = stretch::plan(leaves);
        for leaf in stretches.iter().flat_map(|stretch| &stretch.leaves) {
            *self.pages.entry(segments.segment_of(leaf.page.block)).or_default() += 1;
        }
        self.stretches.extend(stretches.into_iter().map(|stretch| (stretch, 0)));
    }

    /// Whether the live counts are exact, because they include no block of a discarded map.
    pub(crate) fn is_settled(&self) -> bool {
        self.is_empty() && !self.has_leaked
    }

    /// Whether nothing is left to do.
    pub(crate) fn is_empty(&self) -> bool {
        self.stretches.is_empty() && self.reading.is_empty() && self.queued.is_empty() && self.awaited.is_empty()
    }

    /// Whether pages that are still to be read may be in a segment.
    pub(crate) fn has_pages_in(&self, segment: u32) -> bool {
        self.pages.contains_key(&segment) || self.pinned.contains(&segment)
    }

    fn queue(&mut self, segments: &Segments, group: GroupId, map: BlockMap) {
        self.pinned.extend(segments.of_role(|role| role == Role::Index));
        self.queued.push_back((group, map));
    }

    /// Queues the discarded maps that a checkpoint has kept, after that checkpoint has ended.
    pub(crate) fn take_over(&mut self, segments: &Segments, mut retired: RetiredMaps) {
        for group in std::mem::take(&mut self.awaited) {
            if let Some(map) = retired.take(group) {
                self.queue(segments, group, map);
            }
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<Timestamp> {
        (!self.queued.is_empty()).then_some(self.next)
    }

    /// Counts off one page of a segment that need not be read any more.
    fn done(&mut self, segment: u32) {
        let left: Option<usize> = self.pages.remove(&segment).filter(|pages| *pages > 1);
        self.pages.extend(left.map(|pages| (segment, pages - 1)));
    }

    /// Whether blocks of unreadable pages still count as live, although no work is left.
    pub(crate) fn has_only_leaks(&self) -> bool {
        self.has_leaked && self.is_empty()
    }
}

impl DiskContext {
    /// Discards a map and frees its blocks.
    pub(crate) fn discard_map(&mut self, group: GroupId, mut map: BlockMap) {
        self.discarded
            .discard(&mut self.segments, &mut self.pager, group, &mut map);
        self.retired.add(group, map);
    }

    /// As [`Self::discard_map`], but in steps if the map is large.
    pub(crate) fn discard_map_in_steps(&mut self, group: GroupId, mut map: BlockMap) {
        self.pager.weigh(&mut map);
        let Weight { index, evicted, .. } = map.weigh().now;
        if evicted + (index.leaves - evicted) * RESIDENT_COST <= self.pager.step_leaves() {
            return self.discard_map(group, map);
        }
        map.take_garbage().into_iter().for_each(|run| self.segments.gone(run));
        self.pager.forget(group, &mut map);
        match self.retired.add(group, map) {
            Some(map) => self.discarded.queue(&self.segments, group, map),
            None => self.discarded.awaited.push(group),
        }
    }

    /// Frees a bounded number of leaves of the first queued map.
    fn dismantle(&mut self) {
        let Some((group, map)) = self.discarded.queued.front_mut() else {
            return;
        };
        let (mut cost, mut evicted): (usize, Vec<PagedLeaf>) = (0, Vec::new());
        while cost < self.pager.step_leaves() {
            match map.dismantle() {
                Some(Dismantled::Here(leaf)) => {
                    leaf.data().for_each(|run| self.segments.gone(run));
                    cost += RESIDENT_COST;
                }
                Some(Dismantled::Evicted(leaf, StoredLeaf { page, patch, .. })) => {
                    evicted.push(PagedLeaf {
                        key: leaf.page_key(*group),
                        page,
                        patch,
                    });
                    cost += 1;
                }
                None => {
                    self.discarded.queued.pop_front();
                    break;
                }
            }
        }
        self.discarded.plan(&self.segments, evicted);
        if self.discarded.queued.is_empty() {
            self.discarded.pinned.clear();
        }
        self.discarded.next = self.now.after(STEP_PAUSE);
        self.checkpoint_needs.request_if(self.discarded.is_empty());
    }

    /// Continues dismantling discarded maps, and starts reads of their pages.
    pub(crate) fn read_discarded(&mut self) {
        if self.discarded.is_empty() {
            return;
        }
        if self.discarded.stretches.is_empty() && self.now >= self.discarded.next {
            self.dismantle();
        }
        while self.discarded.reading.len() < READS_MAX
            && let Some((stretch, tried)) = self.discarded.stretches.pop_front()
        {
            self.discarded.serial += 1;
            let serial = self.discarded.serial;
            self.read(stretch.offset, stretch.length, ReadPurpose::DiscardedPages { serial });
            self.discarded.reading.insert(serial, (stretch, tried));
        }
    }

    /// Handles a completed read of pages of a discarded map, and frees the blocks that they refer to.
    pub(crate) fn discarded_read(&mut self, serial: u64, result: Result<Bytes, DiskFault>) {
        let Some((mut stretch, tried)) = self.discarded.reading.remove(&serial) else {
            return;
        };
        let bytes = result.unwrap_or_default();
        let leaves = std::mem::take(&mut stretch.leaves);
        let mut lost: usize = 0;
        for leaf in leaves {
            match stretch.page(&leaf, &bytes) {
                Ok(page) => leaf.counted(&page).for_each(|run| self.segments.gone(run)),
                Err(_) if tried + 1 < READ_TRIES => {
                    stretch.leaves.push(leaf);
                    continue;
                }
                Err(_) => lost += 1,
            }
            self.discarded.done(self.segments.segment_of(leaf.page.block));
        }
        if !stretch.leaves.is_empty() {
            self.discarded.stretches.push_back((stretch, tried + 1));
        }
        if lost > 0 {
            self.discarded.has_leaked = true;
            let disk = self.config.disk;
            tracing::warn!(%disk, pages = lost, "pages of a discarded block map cannot be read: their blocks are freed by the next restart");
        }
        // A checkpoint with block counts spares the next recovery a recount. If pages were lost, it has none, and
        // forces one.
        self.checkpoint_needs.request_if(self.discarded.is_empty());
    }
}
