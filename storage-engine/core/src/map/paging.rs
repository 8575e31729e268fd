//! The map's side of paging: which leaves are in memory, and how a map is restored from a checkpoint ([`super::frozen`] writes one).
//!
//! Blocks that become garbage are recorded here too, for the segments' live counts.
//!
//! # Eviction
//! A clean leaf may be evicted, and the directory keeps the location of its page. A caller that wants to read it ([`BlockMap::look`])
//! or change it ([`BlockMap::evicted_for`]) is told which leaves are evicted, and retries when they are loaded. The pager decides how
//! much stays in memory (`crate::disk::pager`).

use std::ops::Range;

use cairn_api::ids::SnapshotId;
use cairn_format::listing::StoredLeaf;
use cairn_format::page::{LeafKey, LeafPage, PageRun, PageSlots};
use cairn_format::table::{PagePlace, TableSnapshot};

use super::absent::Missing;
use super::chain::MARK;
use super::frozen::Frozen;
use super::layer::{Layer, LeafId, Owner};
use super::leaf::{Content, LEAF_SLOTS, Leaf};
use super::leaves::{Dismantled, Eviction};
use super::volume::{BaseState, leaves_of, slots_of};
use super::{BlockMap, DiskBlock, DiskRun, IndexSize, Misfit};
use crate::mutation::mutated;

/// A map's bookkeeping: memory use, checkpoint state, and blocks that have become garbage.
#[derive(Default)]
pub(super) struct Marks {
    pub(super) frozen: Frozen,
    /// Blocks that no slot refers to any more, and that the segments still count as live.
    garbage: Vec<DiskRun>,
    /// The bytes of the leaves in memory, including the copies that a checkpoint keeps.
    bytes: usize,
    /// The part of `bytes` that could be evicted.
    pub(super) clean_bytes: usize,
    /// The number of evicted leaves.
    pub(super) evicted: usize,
    pub(super) index: IndexSize,
    /// The most slots that a patch may get.
    pub(super) patch_slots_max: usize,
    /// The weight that was last reported to the pager.
    told: Weight,
}

/// The memory and checkpoint space that the leaves of a map use.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Weight {
    /// The bytes of the leaves in memory.
    pub(crate) bytes: usize,
    /// The part of `bytes` that could be evicted.
    pub(crate) clean: usize,
    /// The number of evicted leaves.
    pub(crate) evicted: usize,
    /// The number of leaves that have changed since the last checkpoint began. Some count twice.
    pub(crate) changed: usize,
    pub(crate) index: IndexSize,
}

/// A map's weight at the last report, and its current weight.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WeightChange {
    pub(crate) before: Weight,
    pub(crate) now: Weight,
}

impl Marks {
    /// Accounts for a dirty leaf that was added to the map, or has just changed.
    pub(super) fn count_dirty(&mut self, leaf: &Leaf) {
        self.add_bytes(leaf.memory_bytes());
        self.index.leaves += 1;
        self.index.dirty_bytes += leaf.page_bytes_max();
    }

    /// Subtracts a dirty leaf that is removed from the map, or is about to change.
    pub(super) fn uncount_dirty(&mut self, leaf: &Leaf) {
        self.remove_bytes(leaf.memory_bytes());
        self.index.leaves -= 1;
        self.index.dirty_bytes -= leaf.page_bytes_max();
    }

    pub(super) const fn add_bytes(&mut self, bytes: usize) {
        self.bytes += bytes;
    }

    pub(super) const fn remove_bytes(&mut self, bytes: usize) {
        self.bytes -= bytes;
    }

    pub(super) fn count_clean(&mut self, leaf: &Leaf) {
        self.add_bytes(leaf.memory_bytes());
        self.clean_bytes += leaf.memory_bytes();
    }

    pub(super) fn uncount_clean(&mut self, leaf: &Leaf) {
        self.remove_bytes(leaf.memory_bytes());
        self.clean_bytes -= leaf.memory_bytes();
    }

    /// Changes the patch of a clean leaf that is not pending.
    pub(super) fn patch(
        &mut self,
        id: LeafId,
        stored: &mut StoredLeaf,
        change: impl FnOnce(&mut StoredLeaf, &mut Self),
    ) {
        self.frozen.before_patch(id, stored);
        self.index.remove(stored);
        change(stored, self);
        self.index.add(stored);
    }

    /// Frees the blocks that a leaf's patch has displaced, after loading its page has revealed their addresses.
    pub(super) fn settle(&mut self, id: LeafId, stored: &mut StoredLeaf, displaced: Vec<DiskRun>) {
        if self.frozen.pending.contains(&id) {
            self.frozen.released.extend(&displaced);
        } else {
            self.frozen.before_patch(id, stored);
        }
        self.index.displaced_blocks -= stored.patch.displaced_count();
        stored.patch.settle();
        self.garbage.extend(displaced);
    }

    pub(super) fn garbage_run(&mut self, run: DiskRun) {
        self.garbage.push(run);
    }

    pub(super) fn garbage(&mut self, content: &Content<'_>) {
        if let Content::Data { block, crcs } = content {
            self.garbage.push(DiskRun::new(block.0, crcs.len() as u64));
        }
    }
}

/// Which slots an operation is about to change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Touching {
    /// Slots of the live volume.
    Head,
    /// Slots of the live volume, by writing data. A blind write needs no leaf in memory.
    Write,
    /// Slots of the live volume and of any snapshot.
    All,
}

impl BlockMap {
    /// Restores a map from a checkpoint, with its size, base and snapshots, but without slots. [`Self::put_evicted`]
    /// adds the leaves.
    pub fn restored(size_blocks: u64, base: BaseState, snapshots: &[TableSnapshot], snapshot_last: SnapshotId) -> Self {
        let mut map = Self::new(size_blocks);
        map.set_base(base.base, base.filled_blocks);
        for snapshot in snapshots {
            map.chain
                .restore(snapshot.at, snapshot.id, snapshot.size_blocks, snapshot.is_deleted);
            map.deltas.add(snapshot.at);
        }
        map.chain.spend(snapshot_last);
        map
    }

    /// The snapshots in the form that [`Self::restored`] takes, including deleted ones that are still being merged.
    pub fn to_snapshots(&self) -> Vec<TableSnapshot> {
        let links = self.chain.all();
        links
            .map(|(at, link)| TableSnapshot {
                at,
                id: link.id,
                size_blocks: link.size_blocks,
                // A leader's internal snapshot for a state transfer does not survive a restart.
                is_deleted: link.is_deleted || (link.id == MARK && self.transfer.is_none()),
            })
            .collect()
    }

    /// Adds the runs of a checkpoint's leaf to the slot counts. Fails if they are inconsistent with this map.
    pub(crate) fn count_runs(&mut self, key: LeafKey, runs: &[PageRun<'_>]) -> Result<(), Misfit> {
        for run in runs {
            if let PageSlots::Data { block, crcs } = run.slots {
                if block > DiskBlock::MAX.0 - crcs.len() as u64 {
                    return Err(Misfit::OutsideDisk(DiskBlock(block)));
                }
                self.put_count(key.owner, run.birth, crcs.len() as u64)?;
            }
        }
        Ok(())
    }

    /// Takes a leaf of a checkpoint, which is evicted until [`Self::load`] has it. Its slots are not counted. Returns `false`, and
    /// changes nothing, if the map has that leaf already.
    pub(crate) fn put_evicted(&mut self, key: LeafKey, stored: StoredLeaf) -> Result<bool, Misfit> {
        let (LeafId { owner, number }, size): (LeafId, u64) = (LeafId::of_page(key), self.extent_blocks());
        if number >= size.div_ceil(LEAF_SLOTS) {
            return Err(Misfit::LeafOutsideVolume { number, size });
        }
        match owner {
            Owner::Head => Ok(self.head.leaves.put_evicted(number, stored, &mut self.marks)),
            Owner::Delta(at) if self.deltas.layers.contains_key(&at) => {
                Ok(self.deltas.put_evicted(at, number, stored, &mut self.marks))
            }
            Owner::Delta(at) => Err(Misfit::NoSnapshot(at)),
        }
    }

    /// Undoes [`Self::put_evicted`], in a map that is about to be discarded.
    pub(crate) fn remove_evicted(&mut self, leaf: LeafId) {
        if let (Some(layer), marks) = self.layer_and_marks(leaf.owner) {
            layer.leaves.remove_evicted(leaf.number, marks);
        }
    }

    /// Records that the checkpoints' directory has had this map since the checkpoint `generation`.
    pub(crate) const fn set_since(&mut self, generation: u64) {
        self.marks.frozen.since = Some(generation);
    }

    /// Sets the limit on the slots of one patch.
    pub(crate) const fn allow_patches(&mut self, slots_max: usize) {
        self.marks.patch_slots_max = slots_max;
    }

    /// Adds a checkpoint's count of data slots that were written in the same interval between snapshots as `birth`.
    pub(crate) fn put_count(&mut self, owner: u64, birth: u64, slots: u64) -> Result<(), Misfit> {
        let layer: &mut Layer = match owner {
            0 => &mut self.head,
            at => self.deltas.layers.get_mut(&at).ok_or(Misfit::NoSnapshot(at))?,
        };
        layer.counts.add(self.chain.interval(birth), slots);
        Ok(())
    }

    /// Loads an evicted leaf from its page. Returns whether the pager should queue it for eviction. Displaced blocks
    /// may become garbage.
    pub fn load(&mut self, page: &LeafPage) -> bool {
        self.load_leaf(LeafId::of_page(page.key), Leaf::of_page(page))
    }

    /// Like [`Self::load`], with the page already converted to a leaf.
    pub(crate) fn load_leaf(&mut self, id: LeafId, leaf: Leaf) -> bool {
        let (layer, marks) = self.layer_and_marks(id.owner);
        layer.is_some_and(|layer| layer.leaves.load(id, leaf, marks))
    }

    /// Evicts a leaf if it is clean and was not used recently.
    pub(crate) fn evict(&mut self, leaf: LeafId) -> Eviction {
        let (layer, marks) = self.layer_and_marks(leaf.owner);
        layer.map_or(Eviction::Not, |layer| layer.leaves.evict(leaf, marks))
    }

    /// Records whether a leaf is in the pager's eviction queue. Returns the previous value.
    pub(crate) fn set_queued(&mut self, leaf: LeafId, is_queued: bool) -> bool {
        let (layer, _) = self.layer_and_marks(leaf.owner);
        layer.is_some_and(|layer| layer.leaves.set_queued(leaf.number, is_queued))
    }

    /// The location of a leaf's page, if the leaf is evicted.
    pub fn evicted(&self, leaf: LeafId) -> Option<PagePlace> {
        self.layer(leaf.owner)?.leaves.evicted(leaf.number)
    }

    /// The location of a leaf's page, if the leaf is clean and in memory. No lookup reads that page meanwhile.
    pub(crate) fn cached(&self, leaf: LeafId) -> Option<PagePlace> {
        self.layer(leaf.owner)?.leaves.cached(leaf.number)
    }

    /// Has the next checkpoint write a new page for a leaf that is [`Self::cached`].
    pub(crate) fn replace_page(&mut self, leaf: LeafId) {
        if let (Some(layer), marks) = self.layer_and_marks(leaf.owner) {
            layer.leaves.make_dirty(leaf, marks);
        }
    }

    /// Whether any leaf is evicted.
    pub const fn is_any_evicted(&self) -> bool {
        self.marks.evicted > 0
    }

    /// Bytes of the leaves in memory.
    pub const fn leaves_bytes(&self) -> usize {
        self.marks.bytes
    }

    /// The map's weight now, and at the previous call.
    pub(crate) fn weigh(&mut self) -> WeightChange {
        let now = Weight {
            bytes: self.marks.bytes,
            clean: self.marks.clean_bytes,
            evicted: self.marks.evicted,
            changed: self.marks.frozen.dirty.len() + self.marks.frozen.changed.len(),
            index: self.marks.index,
        };
        let before = std::mem::replace(&mut self.marks.told, now);
        WeightChange { before, now }
    }

    /// The first existing leaf at or after `from`, in the order of owners and numbers.
    pub(crate) fn leaf_from(&self, from: LeafId) -> Option<LeafId> {
        let own = |LeafId { owner, number }| {
            let number = self.layer(owner)?.leaves.numbers(number..u64::MAX).next()?;
            Some(LeafId { owner, number })
        };
        let later = match from.owner {
            Owner::Head => 0,
            Owner::Delta(at) => at + 1,
        };
        let later = self.deltas.layers.range(later..).map(|(at, _)| LeafId::delta(*at, 0));
        own(from).or_else(|| later.into_iter().find_map(own))
    }

    /// Whether the current lookup has met so many evicted leaves that it should stop.
    pub(crate) fn has_enough_misses(&self) -> bool {
        self.absent.is_enough()
    }

    /// Runs a read-only lookup. Fails with the leaves to load if it meets evicted ones.
    pub fn look<'a, T>(&'a self, look: impl FnOnce(&'a Self) -> T) -> Result<T, Missing> {
        let (seen, missing) = self.absent.during(|| look(self));
        if missing.is_empty() || mutated!(self.seeded, MissingTakenForHole) {
            Ok(seen)
        } else {
            Err(missing)
        }
    }

    /// The evicted leaves that must be loaded before the blocks of a range change.
    pub(crate) fn evicted_for(&self, touching: Touching, range: Range<u64>) -> Missing {
        let mut missing = Missing::new();
        if !self.is_any_evicted() || range.is_empty() {
            return missing;
        }
        let numbers = leaves_of(&range);
        match touching {
            Touching::Head | Touching::Write => {
                let heir = self.chain.newest();
                let is_needed = |number: &u64| {
                    touching == Touching::Head || !self.allows_blind(*number, &slots_of(*number, &range))
                };
                for number in self.head.leaves.numbers(numbers).filter(is_needed) {
                    self.note_evicted(LeafId::head(number), &mut missing);
                    if let Some(at) = heir {
                        self.note_evicted(LeafId::delta(at, number), &mut missing);
                    }
                }
            }
            Touching::All => {
                for number in self.leaf_numbers(0, numbers) {
                    self.note_evicted(LeafId::head(number), &mut missing);
                    for at in self.deltas.holders(number, 0) {
                        self.note_evicted(LeafId::delta(at, number), &mut missing);
                    }
                }
            }
        }
        missing
    }

    /// The evicted leaves that must be loaded before the next `slots_max` slots of deleted snapshots are merged.
    pub(crate) fn evicted_for_merge(&self, slots_max: u64) -> Missing {
        let mut missing = Missing::new();
        let Some(at) = self.chain.oldest_deleted().filter(|_| self.is_any_evicted()) else {
            return missing;
        };
        let leaves = self.deltas.layers.get(&at).map(|layer| &layer.leaves);
        let numbers = leaves.into_iter().flat_map(|leaves| leaves.numbers(0..u64::MAX));
        let heir = self.chain.older(at);
        for (number, _) in numbers.zip(0..slots_max.div_ceil(LEAF_SLOTS)) {
            self.note_evicted(LeafId::delta(at, number), &mut missing);
            if let Some(heir) = heir {
                self.note_evicted(LeafId::delta(heir, number), &mut missing);
            }
        }
        missing
    }

    /// The evicted ones among the first `leaves` leaves from `from` on.
    pub(crate) fn evicted_from(&self, from: LeafId, leaves: usize) -> Missing {
        let next = |leaf: &LeafId| self.leaf_from(leaf.next());
        let leaves = std::iter::successors(self.leaf_from(from), next).take(leaves);
        leaves.filter(|leaf| self.evicted(*leaf).is_some()).collect()
    }

    fn note_evicted(&self, leaf: LeafId, missing: &mut Missing) {
        let layer = self.layer(leaf.owner);
        if layer.is_some_and(|layer| layer.leaves.is_evicted(leaf.number)) {
            missing.push(leaf);
        }
    }

    /// The locations of the pages of all clean leaves.
    pub fn pages(&self) -> impl Iterator<Item = PagePlace> {
        self.layers()
            .flat_map(|(_, layer)| layer.leaves.stored_from(0))
            .filter_map(|(_, stored)| Some(stored?.page))
    }

    /// The leaves that are evicted, with their stored forms.
    pub(crate) fn evicted_leaves(&self) -> impl Iterator<Item = (LeafId, &StoredLeaf)> {
        self.layers().flat_map(|(owner, layer)| {
            let evicted = layer.leaves.all_evicted();
            evicted.map(move |(number, stored)| (LeafId { owner, number }, stored))
        })
    }

    /// How many runs [`Self::take_garbage`] would give. The segments still count them.
    pub(super) const fn garbage_runs(&self) -> usize {
        self.marks.garbage.len()
    }

    /// Takes the blocks that have become garbage since the last call.
    pub fn take_garbage(&mut self) -> Vec<DiskRun> {
        std::mem::take(&mut self.marks.garbage)
    }

    /// The disk runs of all data that the leaves in memory refer to.
    pub fn data(&self) -> impl Iterator<Item = DiskRun> {
        self.leaves().flat_map(|(_, leaf)| leaf.data())
    }

    /// Removes one leaf of a discarded map. The map must not be used for anything else afterwards.
    pub(crate) fn dismantle(&mut self) -> Option<Dismantled> {
        self.head
            .leaves
            .dismantle(Owner::Head)
            .or_else(|| self.deltas.dismantle())
    }
}

impl super::chain::Chain {
    /// Adds a snapshot from a checkpoint.
    fn restore(&mut self, at: u64, id: SnapshotId, size_blocks: u64, is_deleted: bool) {
        match id {
            MARK => self.add_private(at, size_blocks),
            id => self.add(at, id, size_blocks),
        }
        if is_deleted {
            self.delete_at(at);
        }
    }
}
