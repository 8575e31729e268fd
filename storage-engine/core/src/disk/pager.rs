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
//! lost, and its replica stops (`machine::lost`). Recovery decides the same way (`recovery::checkpoint`).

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

/// Pages that are read at once: enough to keep a disk busy. All may arrive in one turn.
const READS_MAX: usize = 128;
/// A page that cannot be read is tried so many times before its replica is given up: disks misread now and then, and kernels have
/// tried for long before they report an error.
const TRIES_MAX: u32 = 32;
/// The queue is not looked through for leaves that have gone before it is so long.
const QUEUE_MIN: usize = 4096;
/// Leaves that are visited, or considered for eviction, in one turn.
const STEP_LEAVES_MAX: usize = 8192;
const STEP_LEAVES_MIN: usize = 2;
/// Leaves that have changed may always take so much: two of the largest.
const CHANGED_BYTES_MIN: usize = 16 << 10;
/// Eight times the leaves that are read at once.
const AMPLE_BYTES: usize = 16 << 20;
/// Maps are large beyond this, or beyond half of the limit. It is about 13 GiB of volumes that were written at random.
const LARGE_BYTES: usize = 64 << 20;
/// The memory of a patched slot, with its part of an allocation.
const PATCH_SLOT_MEMORY: usize = 28;
/// Large maps get a checkpoint when so many leaves have changed. A start reads up to 300 MiB of pages to replay that.
const CHANGED_LEAVES_MAX: usize = 24_576;

/// Why something cannot be done now.
#[derive(Debug)]
pub(crate) enum Unseen<E> {
    /// These leaves of the group's map are evicted: once they are here it can.
    Evicted(GroupId, Missing),
    /// What to tell who asked.
    Refused(E),
}

/// What came of a page that was read.
pub(crate) enum Arrival {
    /// The leaf is here, or is not wanted there any more.
    Done,
    /// It must be read again.
    Again(PageRead),
    /// It cannot be read: what is wrong with the disk, and whose map it is.
    Lost(String, GroupId),
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Pager {
    bytes_max: usize,
    weight: Weight,
    /// What the bitmap of live blocks takes of the limit.
    bitmap_bytes: usize,
    /// Leaves that have a page, those first that are considered next; and some that have gone.
    queue: VecDeque<LeafKey>,
    reading: BTreeSet<LeafKey>,
    misses: RecentMisses,
    parts: KnownParts,
    /// Groups that wait for leaves, or until more may change.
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

    /// Replaces one limit with another. A pager without a limit keeps no queue, so it could not evict what it has loaded.
    pub(crate) fn set_bytes_max(&mut self, bytes_max: u64) {
        self.bytes_max = usize::try_from(bytes_max).unwrap_or(usize::MAX);
    }

    /// Bytes of all leaves in memory, and of what lookups remember.
    pub(crate) const fn bytes(&self) -> usize {
        self.weight.bytes + self.parts.bytes()
    }

    /// What all maps take in a checkpoint.
    pub(crate) const fn index(&self) -> IndexSize {
        self.weight.index
    }

    /// Whether there is no room for another leaf without evicting one.
    pub(crate) fn is_full(&self) -> bool {
        self.weight.bytes >= self.leaves_bytes_max()
    }

    fn leaves_bytes_max(&self) -> usize {
        self.cache_bytes_max().saturating_sub(self.parts.bytes())
    }

    /// What the directory and the bitmap leave of the limit.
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

    /// Whether the maps exceed the limit, and a bitmap of live blocks (`space::live`) of this size fits in it. If so, that is set aside.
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

    /// Leaves that have changed since the last checkpoint began, at most.
    pub(crate) const fn changed_leaves(&self) -> usize {
        self.weight.changed
    }

    /// Whether pages of so many bytes would fit in memory.
    pub(crate) const fn would_hold(&self, bytes: usize) -> bool {
        bytes <= self.bytes_max
    }

    /// The leaves that a walk over the directory visits in one turn: no more than the limit has room for.
    pub(crate) fn step_leaves(&self) -> usize {
        (self.bytes_max / DIRECTORY_BYTES).clamp(STEP_LEAVES_MIN, STEP_LEAVES_MAX)
    }

    /// A map may have another weight than when it was last weighed.
    pub(crate) fn weigh(&mut self, map: &mut BlockMap) {
        let WeightChange { before, now } = map.weigh();
        self.weight.bytes = self.weight.bytes + now.bytes - before.bytes;
        self.weight.clean = self.weight.clean + now.clean - before.clean;
        self.weight.evicted = self.weight.evicted + now.evicted - before.evicted;
        self.weight.changed = self.weight.changed + now.changed - before.changed;
        self.weight.index.replace(before.index, now.index);
    }

    /// The map is given up.
    pub(crate) fn forget(&mut self, group: GroupId, map: &mut BlockMap) {
        self.weigh(map);
        let last = map.weigh().now;
        self.weight.bytes -= last.bytes;
        self.weight.clean -= last.clean;
        self.weight.evicted -= last.evicted;
        self.weight.changed -= last.changed;
        self.weight.index.replace(last.index, IndexSize::default());
        self.reading.retain(|key| key.group != group);
        // Tidying so many away would take a look into the maps for each of the others.
        if last.index.leaves - last.evicted >= QUEUE_MIN {
            self.queue.retain(|key| key.group != group);
        }
    }

    /// Nobody waits for what is being read any more, and will take it: whoever needs those leaves asks anew.
    pub(crate) fn forget_reads(&mut self) {
        self.reading.clear();
    }

    /// A leaf has a page, and is in memory.
    pub(crate) fn queue(&mut self, key: LeafKey) {
        self.queue.push_back(key);
    }

    const fn changed_bytes(&self) -> usize {
        self.weight.bytes - self.weight.clean
    }

    /// Whether so much has changed that a checkpoint should be made for it.
    pub(crate) fn wants_checkpoint(&self) -> bool {
        self.changed_bytes() > (self.leaves_bytes_max() / 2).max(CHANGED_BYTES_MIN / 2)
            || (self.weight.changed > CHANGED_LEAVES_MAX && self.is_large())
    }

    /// Whether no more leaves should change until a checkpoint has written those that have.
    pub(crate) fn holds_back(&self) -> bool {
        self.changed_bytes() > self.leaves_bytes_max().max(CHANGED_BYTES_MIN)
    }

    /// The group is to be driven in the next turn again.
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

    /// Whether all these leaves are on their way, and memory is so ample that what was asked for with them will stay for a while.
    pub(crate) fn is_amply_reading(&self, group: GroupId, missing: &Missing) -> bool {
        self.leaves_bytes_max() >= AMPLE_BYTES
            && missing.iter().all(|leaf| self.reading.contains(&leaf.page_key(group)))
    }

    /// A small read has missed this leaf. Returns what to read for a lookup, unless the leaf should be loaded.
    pub(crate) fn bypass(&mut self, key: LeafKey, place: PagePlace, slots: &Range<usize>) -> Option<Lookup> {
        let is_admitted: bool = self.weight.bytes + CHANGED_BYTES_MIN <= self.leaves_bytes_max()
            || self.reading.contains(&key)
            || self.misses.repeats(key, self.bytes_max);
        (!is_admitted).then(|| {
            self.parts.grow(self.weight.index.leaves, self.cache_bytes_max() / 3);
            self.parts.lookup(PageRead::new(key, place), slots)
        })
    }

    /// What to read now for what is missing; the rest is asked for again.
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

    /// Brings all leaves of a map at once, for checks; `read` gives so many bytes of the disk from a place on.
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

    /// A page has come from the disk.
    pub(crate) fn arrived(&mut self, map: &mut BlockMap, read: PageRead, result: Result<Bytes, DiskFault>) -> Arrival {
        // Written elsewhere meanwhile, or of a map that another has replaced: whoever needs the leaf asks again.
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

    /// Evicts what exceeds the limit, as far as it can go. `map_of` gives the map of a holder.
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

    /// Drops what stands in the queue for leaves that have gone, or twice: they would pile up where memory never gets short. It is done
    /// only when they are half of the queue, so that it costs next to nothing.
    fn tidy<G>(&mut self, groups: &mut BTreeMap<GroupId, G>, map_of: impl Fn(&mut G) -> &mut BlockMap) {
        let mut is_due = |key: &LeafKey, is_queued: bool| {
            let map = groups.get_mut(&key.group).map(&map_of);
            map.is_some_and(|map| map.set_queued(LeafId::of_page(*key), is_queued))
        };
        // The first of several is kept: the leaf is not queued any more when the next one comes.
        self.queue.retain(|key| is_due(key, false));
        self.queue.iter().for_each(|key| {
            is_due(key, true);
        });
    }
}

impl DiskContext {
    /// Reads what is missing of a group's map, as much at once as may be.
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
