//! Space accounting for a volume and its snapshots: always exact, and updated incrementally.
//!
//! The head and each delta count their data slots by the interval between snapshots in which they were born. An interval is named after
//! the snapshot that ends it. A deleted snapshot still ends an interval until it is merged away; then its interval joins the next. So
//! creating a snapshot renames the head's last count, changing a slot costs one search among the snapshots, and the space that deleting
//! a snapshot would free is a sum of its counts.

use std::collections::BTreeMap;

use cairn_api::ids::{GroupId, LogIndex, SnapshotId};
use cairn_api::units::Lba;
use cairn_format::counts::SlotCount;

use super::BlockMap;
use super::chain::NOW;
use super::layer::{LeafId, Owner};

/// Counts data slots by the interval between snapshots in which they were written.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Counts {
    intervals: BTreeMap<u64, u64>,
    total: u64,
}

impl Counts {
    pub(super) fn add(&mut self, interval: u64, slots: u64) {
        if slots > 0 {
            *self.intervals.entry(interval).or_default() += slots;
            self.total += slots;
        }
    }

    /// # Panics
    /// If the interval has fewer than `slots`: every slot that is removed was counted when it was added.
    pub(super) fn sub(&mut self, interval: u64, slots: u64) {
        if slots == 0 {
            return;
        }
        let count = self.intervals.entry(interval).or_default();
        assert!(*count >= slots, "{slots} slots of interval {interval} go, {count} came");
        *count -= slots;
        if *count == 0 {
            self.intervals.remove(&interval);
        }
        self.total -= slots;
    }

    /// Merges the count of the interval `from` into the interval `to`.
    pub(super) fn join(&mut self, from: u64, to: u64) {
        if let Some(count) = self.intervals.remove(&from) {
            *self.intervals.entry(to).or_default() += count;
        }
    }

    pub(super) const fn total(&self) -> u64 {
        self.total
    }

    /// The number of data slots that were written after the snapshot `at`.
    pub(super) fn born_after(&self, at: u64) -> u64 {
        self.intervals.range(at + 1..).map(|(_, count)| count).sum()
    }
}

/// The disk space of a volume and its snapshots, in blocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HeadSpace {
    /// Blocks of the live volume that contain data.
    pub allocated: u64,
    /// The part of `allocated` that a snapshot shows too.
    pub shared: u64,
    /// Blocks with data that the volume has replaced and snapshots keep.
    pub snapshots: u64,
    /// Blocks of deleted snapshots that are not merged yet, and blocks kept for a state transfer to a lagging replica.
    /// Each will be inherited by an older snapshot, or become garbage.
    pub merging: u64,
}

impl HeadSpace {
    /// All blocks that the volume and its snapshots use on the disk.
    pub const fn stored(&self) -> u64 {
        self.allocated + self.snapshots + self.merging
    }

    /// Blocks of the live volume that no snapshot shares.
    pub const fn exclusive(&self) -> u64 {
        self.allocated - self.shared
    }
}

/// A snapshot and its disk space.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SnapshotSpace {
    /// The snapshot's id.
    pub id: SnapshotId,
    /// The Raft index of the entry that created the snapshot.
    pub at: LogIndex,
    /// The volume's size when the snapshot was taken, in blocks.
    pub size_blocks: u64,
    /// Blocks that the volume has overwritten since, and that no newer snapshot shows. Deletion frees them, or passes
    /// them to an older snapshot.
    pub kept: u64,
    /// The part of `kept` that no older snapshot shows either, which deletion frees.
    pub exclusive: u64,
    /// Whether data was written or trimmed since. `kept` does not tell: a newer snapshot, also a deleted one, may keep those blocks.
    pub is_outdated: bool,
}

impl BlockMap {
    /// The disk space of the live volume and all its snapshots.
    pub fn space(&self) -> HeadSpace {
        let newest = self.chain.users().next_back();
        let born_since = match newest {
            Some((newest, _)) => self.head.counts.born_after(newest),
            None => self.head.counts.total(),
        };
        let all: u64 = self.deltas.layers.values().map(|layer| layer.counts.total()).sum();
        let living = self.chain.users().filter_map(|(at, _)| self.deltas.layers.get(&at));
        let snapshots = living.map(|layer| layer.counts.total()).sum();
        HeadSpace {
            allocated: self.head.counts.total(),
            shared: self.head.counts.total() - born_since,
            snapshots,
            merging: all - snapshots,
        }
    }

    /// How many blocks of a range would become garbage if they were overwritten: those with data that no user's
    /// snapshot shows.
    pub fn replaceable_blocks(&self, lba: Lba, blocks: u64) -> u64 {
        let newest: Option<u64> = self.chain.users().next_back().map(|(at, _)| at);
        let spans = self.head.spans(Owner::Head, lba.0..lba.0 + blocks, &self.absent);
        let alone = spans.filter(|span| newest.is_none_or(|at| span.piece.birth > at));
        alone.map(|span| span.piece.data_slots()).sum()
    }

    /// Every snapshot of a user that is not deleted, oldest first.
    pub fn snapshots(&self) -> impl Iterator<Item = SnapshotSpace> {
        let mut older = 0;
        self.chain.users().map(move |(at, link)| {
            let counts = self.deltas.layers.get(&at).map(|layer| &layer.counts);
            let older = std::mem::replace(&mut older, at);
            SnapshotSpace {
                id: link.id,
                at: LogIndex(at),
                size_blocks: link.size_blocks,
                kept: counts.map_or(0, Counts::total),
                exclusive: counts.map_or(0, |counts| counts.born_after(older)),
                is_outdated: !self.is_unchanged_since(LogIndex(at)),
            }
        })
    }

    /// How many snapshots of users there are that are not deleted.
    pub fn snapshot_count(&self) -> usize {
        self.chain.users_count()
    }

    /// The number of users' snapshots that are not recovery points.
    pub(crate) fn named_snapshot_count(&self) -> usize {
        self.snapshot_count() - self.points().count()
    }

    /// The map's slot counts, in the form that a checkpoint stores.
    pub(crate) fn slot_counts(&self, group: GroupId) -> impl Iterator<Item = SlotCount> {
        self.layers().flat_map(move |(owner, layer)| {
            let owner: u64 = LeafId { owner, number: 0 }.page_key(group).owner;
            layer.counts.intervals.iter().map(move |(&interval, &slots)| SlotCount {
                group,
                owner,
                interval,
                slots,
            })
        })
    }

    /// Ends the head's current interval at a new snapshot of index `at`.
    pub(super) fn close_interval(&mut self, at: u64) {
        self.head.counts.join(NOW, at);
    }
}
