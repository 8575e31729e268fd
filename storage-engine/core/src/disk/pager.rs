//! The page cache of the block maps, with second-chance (CLOCK) eviction.
//!
//! The leaves of all maps on a disk share `Limits::map_bytes_max`. Beyond that, leaves that were
//! not used recently are evicted, from a queue of all leaves that have a page on the disk. An
//! evicted leaf keeps only its directory entry (`map::leaves`): up to 128 bytes per 2 MiB of a
//! volume, and its patch. Those count against the limit, but never take more than half of it from
//! the leaves. The bitmap of live blocks (`space::live`) may take another three eighths.
//!
//! # A miss is retried
//! A core never blocks. An operation that finds leaves evicted requests them here, and is retried in each turn until it succeeds. Each
//! attempt touches all leaves that it needs, which marks them as used, *before* anything is evicted. One pass over the queue evicts no
//! leaf that was marked since the previous pass. So a leaf that an operation waits for stays once it is loaded, however small the
//! limit, and every operation makes progress. The leaves needed at one time may exceed the limit.
//!
//! # Admission
//! Once the cache is full, a small read loads its leaf only if that was missed lately too. Otherwise it looks up its blocks in the page
//! as it was read (`map::locate`). So random reads over a large map neither decode pages nor evict the leaves in use. What
//! lookups remember of pages (`lookups`) takes a third of the leaves' memory at most, and is dropped if that shrinks by a third.
//!
//! # Dirty leaves
//! A dirty leaf cannot be evicted until a checkpoint has written it. A checkpoint is requested when
//! dirty leaves take half of the memory that is left for leaves, or when large maps have more than
//! [`CHANGED_LEAVES_MAX`] changed leaves. If dirty leaves take all of that memory, entries that
//! change a map are not applied until it is done: memory stays bounded, and writers wait for the
//! disk. This cannot deadlock, because a checkpoint needs no entry to be applied.
//!
//! # Large maps
//! Maps are *large* if rewriting them at each checkpoint would cost too much. They then get patches (`map::patch`) and incremental
//! checkpoints, and the table becomes one of version 3. Smaller ones keep a form that earlier releases can open.
//!
//! # Unreadable pages
//! A failed read of a page is retried, because disks have transient errors. If the page stays unreadable or corrupt, part of the map is
//! lost, and its replica stops (`machine::lost_replica`). Recovery decides the same way (`recovery::checkpoint`).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use cairn_api::ids::GroupId;
use cairn_api::units::BLOCK_BYTES;
use cairn_format::page::LeafKey;
use cairn_format::table::PagePlace;

use super::page_read::PageRead;
use crate::disk::lookups::{KnownParts, Lookup};
use crate::disk::recent_misses::RecentMisses;
use crate::disk::{DiskContext, ReadPurpose};
use crate::event::{DiskFault, ReadRange};
use crate::map::locate::PageAt;
use crate::map::{
    BlockMap, DIRECTORY_BYTES, Eviction, IndexSize, LeafId, Missing, Weight, WeightChange, patch_slots_max,
};

/// The limit on page reads in flight: enough to keep a disk busy. All may complete in one turn.
const READS_MAX: usize = 128;
/// A page is read this many times before its replica is declared lost. Disks have transient read errors, and the kernel
/// has already retried for long before it reports one.
const TRIES_MAX: u32 = 32;
/// The eviction queue is not purged of stale entries while it is shorter than this.
const QUEUE_MIN: usize = 4096;
/// Leaves that are visited, or considered for eviction, in one turn.
const STEP_LEAVES_MAX: usize = 8192;
const STEP_LEAVES_MIN: usize = 2;
/// Dirty leaves may always use this much memory: two leaves of the largest size.
const CHANGED_BYTES_MIN: usize = 16 << 10;
/// A cache of this size keeps loaded leaves for a while: it holds eight times the leaves that are read at once.
const AMPLE_BYTES: usize = 16 << 20;
/// Maps are large beyond this, or beyond half of the limit. It is about 13 GiB of volumes that were written at random.
const LARGE_BYTES: usize = 64 << 20;
/// The memory of one patched slot, including its share of allocation overhead.
const PATCH_SLOT_MEMORY: usize = 28;
/// Large maps get a checkpoint when this many leaves have changed. Recovery reads up to 300 MiB of pages to replay
/// those changes.
const CHANGED_LEAVES_MAX: usize = 24_576;

/// Why a map lookup has no result.
#[derive(Debug)]
pub(crate) enum LookupError<E> {
    /// These leaves of the group's map are evicted. The lookup can be retried once they are loaded.
    Evicted(GroupId, Missing),
    /// The lookup is refused, with this reply for the requester.
    Refused(E),
}

/// The outcome of a page read.
pub(crate) enum Arrival {
    /// The leaf is loaded, or this page is not needed any more.
    Done,
    /// The read failed, and must be retried.
    Again(PageRead),
    /// The page is unreadable or corrupt: a description of the fault, and the group whose map it belongs to.
    Lost(String, GroupId),
}

#[derive(Debug)]
pub(crate) struct Pager {
    bytes_max: usize,
    weight: Weight,
    /// The part of `bytes_max` that the bitmap of live blocks uses.
    bitmap_bytes: usize,
    /// Leaves that have a page, in the order in which they are considered for eviction. Some entries are stale.
    queue: VecDeque<LeafKey>,
    reading: BTreeSet<LeafKey>,
    misses: RecentMisses,
    parts: KnownParts,
    /// Groups that wait for leaves to load, or for a checkpoint to write dirty leaves.
    waiting: BTreeSet<GroupId>,
    /// Pages that were read to load a leaf, or for a lookup.
    pages_read: u64,
}

impl Pager {
    /// `bytes_max` is 0 for no limit.
    pub(crate) fn new(bytes_max: u64) -> Self {
        let limit = usize::try_from(bytes_max).ok().filter(|max| *max > 0);
        Self {
            bytes_max: limit.unwrap_or(usize::MAX),
            weight: Weight::default(),
            bitmap_bytes: 0,
            queue: VecDeque::new(),
            reading: BTreeSet::new(),
            misses: RecentMisses::default(),
            parts: KnownParts::default(),
            waiting: BTreeSet::new(),
            pages_read: 0,
        }
    }

    /// Changes the memory limit. The pager must have had one: without a limit it keeps no eviction queue.
    pub(crate) fn set_bytes_max(&mut self, bytes_max: u64) {
        self.bytes_max = usize::try_from(bytes_max).unwrap_or(usize::MAX);
    }

    /// The memory of all loaded leaves and of the lookup table.
    pub(crate) const fn bytes(&self) -> usize {
        self.weight.bytes + self.parts.bytes()
    }

    /// The size of all maps in a checkpoint.
    pub(crate) const fn index(&self) -> IndexSize {
        self.weight.index
    }

    /// Whether loading another leaf would require an eviction.
    pub(crate) fn is_full(&self) -> bool {
        self.weight.bytes >= self.leaves_bytes_max()
    }

    fn leaves_bytes_max(&self) -> usize {
        self.cache_bytes_max().saturating_sub(self.parts.bytes())
    }

    /// The memory limit, less the leaf directory and the bitmap of live blocks.
    fn cache_bytes_max(&self) -> usize {
        let IndexSize {
            leaves, patch_slots, ..
        } = self.weight.index;
        self.bytes_max
            - (leaves * DIRECTORY_BYTES + patch_slots * PATCH_SLOT_MEMORY).min(self.bytes_max / 2)
            - self.bitmap_bytes.min(self.bitmap_bytes_max())
    }

    const fn bitmap_bytes_max(&self) -> usize {
        self.bytes_max / 8 * 3
    }

    /// Reserves `bytes` for a bitmap of live blocks (`space::live`) if the maps exceed the memory limit and the bitmap
    /// fits. Returns whether it did.
    pub(crate) fn afford_bitmap(&mut self, bytes: usize) -> bool {
        let is_paging: bool = self.weight.evicted > 0 && !self.would_hold(self.weight.index.clean_bytes);
        let is_worth_it: bool = is_paging || (self.bitmap_bytes > 0 && self.is_large());
        self.bitmap_bytes = bytes * usize::from(is_worth_it && bytes <= self.bitmap_bytes_max().max(CHANGED_BYTES_MIN));
        self.bitmap_bytes > 0
    }

    pub(crate) fn is_large(&self) -> bool {
        self.weight.index.bytes() > LARGE_BYTES.min(self.bytes_max / 2) as u64
    }

    /// The most slots that a patch should get.
    pub(crate) fn patch_slots_max(&self) -> usize {
        if self.is_large() {
            patch_slots_max(self.bytes_max, self.weight.index.leaves)
        } else {
            0
        }
    }

    /// An upper bound on the leaves that have changed since the last checkpoint began.
    pub(crate) const fn changed_leaves(&self) -> usize {
        self.weight.changed
    }

    /// Whether `bytes` of pages would fit in the memory limit.
    pub(crate) const fn would_hold(&self, bytes: usize) -> bool {
        bytes <= self.bytes_max
    }

    /// How many leaves a walk over the directory visits in one turn: no more than fit in the memory limit.
    pub(crate) fn step_leaves(&self) -> usize {
        (self.bytes_max / DIRECTORY_BYTES).clamp(STEP_LEAVES_MIN, STEP_LEAVES_MAX)
    }

    /// Updates the pager's totals after a map may have changed its size.
    pub(crate) fn weigh(&mut self, map: &mut BlockMap) {
        let WeightChange { before, now } = map.weigh();
        self.weight.bytes = self.weight.bytes + now.bytes - before.bytes;
        self.weight.clean = self.weight.clean + now.clean - before.clean;
        self.weight.evicted = self.weight.evicted + now.evicted - before.evicted;
        self.weight.changed = self.weight.changed + now.changed - before.changed;
        self.weight.index.replace(before.index, now.index);
    }

    /// Removes a discarded map from the pager's totals.
    pub(crate) fn forget(&mut self, group: GroupId, map: &mut BlockMap) {
        self.weigh(map);
        let last = map.weigh().now;
        self.weight.bytes -= last.bytes;
        self.weight.clean -= last.clean;
        self.weight.evicted -= last.evicted;
        self.weight.changed -= last.changed;
        self.weight.index.replace(last.index, IndexSize::default());
        self.reading.retain(|key| key.group != group);
        // Purging this many stale entries later would cost a map lookup for every other entry of the queue.
        if last.index.leaves - last.evicted >= QUEUE_MIN {
            self.queue.retain(|key| key.group != group);
        }
    }

    /// Forgets the page reads in flight, whose results will be dropped. Leaves that are still needed are requested
    /// again.
    pub(crate) fn forget_reads(&mut self) {
        self.reading.clear();
    }

    /// Makes a loaded leaf that has a page a candidate for eviction.
    pub(crate) fn queue(&mut self, key: LeafKey) {
        self.queue.push_back(key);
    }

    const fn changed_bytes(&self) -> usize {
        self.weight.bytes - self.weight.clean
    }

    /// Whether enough leaves have changed to warrant a checkpoint.
    pub(crate) fn wants_checkpoint(&self) -> bool {
        self.changed_bytes() > (self.leaves_bytes_max() / 2).max(CHANGED_BYTES_MIN / 2)
            || (self.weight.changed > CHANGED_LEAVES_MAX && self.is_large())
    }

    /// Whether dirty leaves use so much memory that no more should change until a checkpoint has written them.
    pub(crate) fn holds_back(&self) -> bool {
        self.changed_bytes() > self.leaves_bytes_max().max(CHANGED_BYTES_MIN)
    }

    /// Schedules the group to be driven again in the next turn.
    pub(crate) fn wait(&mut self, group: GroupId) {
        self.waiting.insert(group);
    }

    pub(crate) fn is_any_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// The groups that have waited since the last turn.
    pub(crate) fn take_waiting(&mut self) -> BTreeSet<GroupId> {
        std::mem::take(&mut self.waiting)
    }

    /// Whether all these leaves are being read, and the cache is large enough to keep the leaves requested with them.
    pub(crate) fn is_amply_reading(&self, group: GroupId, missing: &Missing) -> bool {
        self.leaves_bytes_max() >= AMPLE_BYTES
            && missing.iter().all(|leaf| self.reading.contains(&leaf.page_key(group)))
    }

    /// Handles a small read's miss of this leaf. Returns what to read for a lookup that bypasses the cache, or `None`
    /// if the leaf should be loaded.
    pub(crate) fn bypass(&mut self, key: LeafKey, place: PagePlace, slots: &Range<usize>) -> Option<Lookup> {
        let is_admitted: bool = self.weight.bytes + CHANGED_BYTES_MIN <= self.leaves_bytes_max()
            || self.reading.contains(&key)
            || self.misses.repeats(key, self.bytes_max);
        (!is_admitted).then(|| {
            self.parts.grow(self.weight.index.leaves, self.cache_bytes_max() / 3);
            self.parts.lookup(PageRead::new(key, place), slots)
        })
    }

    /// The page reads to start now for missing leaves. Leaves beyond the limit on reads must be requested again.
    pub(crate) fn begin(&mut self, group: GroupId, map: &BlockMap, missing: Missing) -> Vec<PageRead> {
        let mut reads = Vec::new();
        for leaf in missing {
            if self.reading.len() >= READS_MAX {
                break;
            }
            let key = leaf.page_key(group);
            if let Some(place) = map.evicted(leaf)
                && self.reading.insert(key)
            {
                reads.push(PageRead::new(key, place));
            }
        }
        reads
    }

    /// Loads all leaves of a map synchronously, for consistency checks. `read` takes a byte offset and a length.
    pub(crate) fn load_all(&mut self, group: GroupId, map: &mut BlockMap, read: &mut dyn FnMut(u64, u32) -> Bytes) {
        for leaf in map.evicted_from(LeafId::FIRST, usize::MAX) {
            let key = leaf.page_key(group);
            let page = map.evicted(leaf).and_then(|place| {
                let page = PageRead::new(key, place);
                let ReadRange { offset, length } = page.range();
                page.decode(&read(offset, length))
            });
            if page.is_some_and(|page| map.load_leaf(leaf, page)) {
                self.queue(key);
            }
        }
        self.weigh(map);
    }

    /// Handles a completed page read: loads the leaf, or asks for a retry.
    pub(crate) fn arrived(&mut self, map: &mut BlockMap, read: PageRead, result: Result<Bytes, DiskFault>) -> Arrival {
        // The page may have moved meanwhile, or its map been replaced. An operation that needs the leaf requests it
        // again.
        let is_awaited = map.evicted(LeafId::of_page(read.key)) == Some(read.place);
        let page = result.map(|bytes| read.decode(&bytes));
        if is_awaited && !matches!(page, Ok(Some(_))) {
            let tried = read.tried + 1;
            if tried < TRIES_MAX {
                return Arrival::Again(PageRead { tried, ..read });
            }
            let offset = read.place.block * BLOCK_BYTES + u64::from(read.place.at);
            let what = match page {
                Err(fault) => format!("cannot be read at byte {offset}: {fault}"),
                Ok(_) => format!("has lost what was at byte {offset}"),
            };
            return Arrival::Lost(what, read.key.group);
        }
        self.reading.remove(&read.key);
        self.pages_read += 1;
        if let Ok(Some(page)) = page
            && is_awaited
            && map.load_leaf(LeafId::of_page(read.key), page)
        {
            self.queue(read.key);
        }
        self.weigh(map);
        Arrival::Done
    }

    /// Evicts leaves while the memory limit is exceeded, as far as possible. `map_of` returns a group's map.
    pub(crate) fn evict_excess<G>(
        &mut self,
        groups: &mut BTreeMap<GroupId, G>,
        map_of: impl Fn(&mut G) -> &mut BlockMap,
    ) {
        if self.bytes_max == usize::MAX {
            return self.queue.clear();
        }
        if self.parts.bytes() > 0 && (self.weight.evicted == 0 || self.parts.bytes() > self.cache_bytes_max() / 2) {
            self.parts = KnownParts::default();
        }
        if self.queue.len() >= 2 * (self.weight.index.leaves - self.weight.evicted) + QUEUE_MIN {
            self.tidy(groups, &map_of);
        }
        let mut considered: usize = self.queue.len().min(STEP_LEAVES_MAX);
        while considered > 0 && self.weight.bytes > self.leaves_bytes_max() {
            considered -= 1;
            let Some(key) = self.queue.pop_front() else {
                return;
            };
            let Some(map) = groups.get_mut(&key.group).map(&map_of) else {
                continue;
            };
            if map.evict(LeafId::of_page(key)) == Eviction::Used {
                self.queue.push_back(key);
            }
            self.weigh(map);
        }
    }

    /// Verifies and opens the page, or the part of it, that a lookup has read.
    pub(crate) fn open_lookup<'a>(&mut self, lookup: Lookup, bytes: &'a [u8]) -> Option<PageAt<'a>> {
        self.parts.open(lookup, bytes)
    }

    pub(crate) const fn note_page_read(&mut self) {
        self.pages_read += 1;
    }

    pub(crate) const fn pages_read(&self) -> u64 {
        self.pages_read
    }

    /// Drops stale and duplicate entries from the eviction queue, where they would pile up if memory never ran short.
    /// This runs only when they are half of the queue, so its amortized cost is small.
    fn tidy<G>(&mut self, groups: &mut BTreeMap<GroupId, G>, map_of: impl Fn(&mut G) -> &mut BlockMap) {
        let mut is_due = |key: &LeafKey, is_queued: bool| {
            let map = groups.get_mut(&key.group).map(&map_of);
            map.is_some_and(|map| map.set_queued(LeafId::of_page(*key), is_queued))
        };
        // Only a leaf's first entry is kept, because visiting it clears the leaf's flag.
        self.queue.retain(|key| is_due(key, false));
        self.queue.iter().for_each(|key| {
            is_due(key, true);
        });
    }
}

impl DiskContext {
    /// Starts page reads for missing leaves of a group's map, up to the limit on reads in flight.
    pub(crate) fn load(&mut self, group: GroupId, map: &BlockMap, missing: Missing) {
        for page in self.pager.begin(group, map, missing) {
            let ReadRange { offset, length } = page.range();
            self.read(offset, length, ReadPurpose::Page(page));
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_api::ids::LogIndex;
    use cairn_api::units::Lba;

    use super::*;
    use crate::map::DiskBlock;

    const GROUP: GroupId = GroupId(2);

    /// Volumes that are written and trimmed for years must not make the queue longer and longer.
    #[test]
    fn the_queue_holds_each_leaf_once_and_none_that_has_gone() {
        let mut map = BlockMap::new(1 << 20);
        let mut pager = Pager::new(1 << 30);
        let place = PagePlace {
            block: 300,
            at: 0,
            bytes: 52,
            crc: 0,
        };
        let mut maps = BTreeMap::new();
        for round in 1..=3 * QUEUE_MIN as u64 {
            map.zero(Lba(0), 1024, false, LogIndex(2 * round));
            map.write(Lba(0), DiskBlock(1000), &[1; 1024], LogIndex(2 * round + 1));
            map.freeze(round);
            for leaf in [0, 1].map(LeafId::head) {
                map.page_encoded(leaf);
                assert!(map.set_page(leaf, place.into()), "a new leaf is to be queued");
                pager.queue(leaf.page_key(GROUP));
            }
            map.thaw();
            map.take_garbage();
            maps.insert(GROUP, map);
            pager.evict_excess(&mut maps, |map| map);
            map = maps.remove(&GROUP).unwrap();
            assert!(pager.queue.len() <= QUEUE_MIN + 4, "{} are queued", pager.queue.len());
        }
        maps.insert(GROUP, map);
        pager.tidy(&mut maps, |map| map);
        assert_eq!(pager.queue, [0, 1].map(|number| LeafId::head(number).page_key(GROUP)));
    }
}
