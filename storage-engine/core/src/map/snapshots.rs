//! Creates and deletes snapshots in a block map, and incrementally merges the deltas of deleted ones.

use cairn_api::history::Point;
use cairn_api::ids::{LogIndex, SnapshotId};

use super::BlockMap;
use super::chain::{MARK, NOW};
use super::leaf::LEAF_SLOTS;
use super::volume::{Heir, retire_leaf};
use crate::mutation::mutated;

impl BlockMap {
    /// Creates a snapshot of the volume as of the Raft index `at`, unless one with this id exists. Returns the
    /// snapshot's index. Returns `None` if this id or a higher one was created or deleted before, so that a late
    /// request does not bring back a deleted snapshot. The cost is independent of the volume's size and of the number
    /// of snapshots.
    pub fn create_snapshot(&mut self, id: SnapshotId, at: LogIndex) -> Option<LogIndex> {
        if let Some((at, _)) = self.chain.find(id) {
            return Some(LogIndex(at));
        }
        if self.is_spent(id) && id != MARK {
            return None;
        }
        self.chain.add(at.get(), id, self.size_blocks());
        self.deltas.add(at.get());
        self.close_interval(at.get());
        if mutated!(self.seeded, PointSpendsId) && Point::of(id).is_some() {
            self.chain.spend(self.chain.id_last().next());
        }
        Some(at)
    }

    /// Turns a recovery point into the snapshot `id`, and returns its index. `None` if the point is gone or the id is
    /// used up. The id is used up afterwards in any case.
    pub(crate) fn keep_point(&mut self, point: SnapshotId, id: SnapshotId) -> Option<LogIndex> {
        if let Some((at, link)) = self
            .chain
            .find(point)
            .filter(|_| !self.is_spent(id) && Point::of(point).is_some())
        {
            self.chain.add(at, id, link.size_blocks);
        }
        self.chain.spend(id);
        self.index_of(id)
    }

    /// The Raft index that created a snapshot, unless the snapshot is deleted.
    pub(crate) fn index_of(&self, id: SnapshotId) -> Option<LogIndex> {
        self.chain.find(id).map(|(at, _)| LogIndex(at))
    }

    /// The snapshot that an entry made, unless it is deleted.
    pub(crate) fn snapshot_at(&self, index: LogIndex) -> Option<SnapshotId> {
        self.chain
            .users()
            .find(|(at, _)| *at == index.get())
            .map(|(_, link)| link.id)
    }

    /// The recovery points, ordered by time.
    pub(crate) fn points(&self) -> impl Iterator<Item = Point> {
        self.chain.points()
    }

    /// Whether no data was written or trimmed since the snapshot of this index.
    pub(crate) fn is_unchanged_since(&self, LogIndex(at): LogIndex) -> bool {
        self.head.counts.born_after(at) == 0
            && self
                .deltas
                .layers
                .range(at..)
                .all(|(_, layer)| layer.counts.total() == 0)
    }

    /// Whether this id is used up, so that no snapshot can be created with it.
    pub const fn is_spent(&self, id: SnapshotId) -> bool {
        id.get() <= self.chain.id_last().get()
    }

    /// Deletes a snapshot and uses up its id. Returns whether it existed. [`Self::merge_step`] frees its blocks later.
    pub fn delete_snapshot(&mut self, id: SnapshotId) -> bool {
        self.chain.delete(id).is_some()
    }

    /// Whether a deleted snapshot is still to be merged away.
    pub fn is_merging(&self) -> bool {
        self.chain.oldest_deleted().is_some()
    }

    /// Merges up to `slots_max` slots of deleted snapshots into the snapshots that inherit them. Returns whether more
    /// remain. No snapshot's content changes.
    pub fn merge_step(&mut self, slots_max: u64) -> bool {
        let Some(at) = self.chain.oldest_deleted() else {
            return false;
        };
        let heir = match self.chain.older(at) {
            Some(_) if mutated!(self.seeded, MergeDropsAll) => None,
            heir => heir,
        };
        let heir = heir.map(|at| Heir {
            at,
            born_by: if mutated!(self.seeded, MergeKeepsAll) {
                NOW - 1
            } else {
                at
            },
        });
        let mut counts = match self.deltas.layers.get_mut(&at) {
            Some(layer) => std::mem::take(&mut layer.counts),
            None => Default::default(),
        };
        let mut slots = 0;
        let mut is_done = false;
        while slots < slots_max && !is_done {
            slots += LEAF_SLOTS;
            match self.deltas.pop_leaf(at, &mut self.marks) {
                Some((number, leaf)) => {
                    let (deltas, marks) = (&mut self.deltas, &mut self.marks);
                    retire_leaf(&self.chain, deltas, marks, &mut counts, number, leaf, heir);
                }
                None => is_done = true,
            }
        }
        if let Some(layer) = self.deltas.layers.get_mut(&at) {
            layer.counts = counts;
        }
        if is_done {
            self.forget(at);
        }
        self.is_merging()
    }

    /// Removes a deleted snapshot whose delta is empty. The interval that it ended joins the next one, in the counts of
    /// the head and of every newer delta. Older deltas have no slot that was born in it.
    pub(super) fn forget(&mut self, at: u64) {
        self.chain.remove(at);
        let into = self.chain.interval(at);
        self.head.counts.join(at, into);
        if let Some(layer) = self.deltas.layers.remove(&at) {
            assert!(
                layer.leaves.is_empty() && layer.counts.total() == 0,
                "the delta of {at} is merged away"
            );
        }
        for (_, layer) in self.deltas.layers.range_mut(at..) {
            assert!(into != NOW, "a newer delta's snapshot ends an interval");
            layer.counts.join(at, into);
        }
    }
}
