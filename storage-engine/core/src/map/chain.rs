//! The snapshots of a volume in the order in which they were made, with those that are still being merged away.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use cairn_api::history::Point;
use cairn_api::ids::SnapshotId;
use cairn_format::transfer::PRIVATE_SNAPSHOT;

/// The reserved id of the snapshot that a leader keeps for a state transfer, its *mark* ([`super::state`]), and of a
/// receiver's private snapshots ([`super::transfer`]).
pub(super) const MARK: SnapshotId = PRIVATE_SNAPSHOT;

/// Stands for the live volume wherever a snapshot's Raft index is expected.
pub(super) const NOW: u64 = u64::MAX;

/// One snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Link {
    pub(super) id: SnapshotId,
    /// The volume's size when the snapshot was taken.
    pub(super) size_blocks: u64,
    pub(super) is_deleted: bool,
}

impl Link {
    /// Whether this is a user's snapshot or recovery point, and is not deleted.
    pub(super) fn is_users(&self) -> bool {
        !self.is_deleted && self.id != MARK
    }
}

/// A volume's snapshots, by the Raft index of the entry that created each.
#[derive(Default)]
pub(super) struct Chain {
    links: BTreeMap<u64, Link>,
    /// The indices of the snapshots that are not deleted.
    living: BTreeSet<u64>,
    by_id: BTreeMap<SnapshotId, u64>,
    /// The highest id that was ever made or deleted.
    id_last: SnapshotId,
}

impl Chain {
    pub(super) fn add(&mut self, at: u64, id: SnapshotId, size_blocks: u64) {
        let link = Link {
            id,
            size_blocks,
            is_deleted: false,
        };
        // A recovery point that is kept as a snapshot changes its id.
        if let Some(former) = self.links.insert(at, link)
            && self.by_id.get(&former.id) == Some(&at)
        {
            self.by_id.remove(&former.id);
        }
        self.living.insert(at);
        self.by_id.insert(id, at);
        self.spend(id);
    }

    /// Adds an internal snapshot, which cannot be found by id.
    pub(super) fn add_private(&mut self, at: u64, size_blocks: u64) {
        self.add(at, MARK, size_blocks);
        self.by_id.remove(&MARK);
    }

    /// Makes all snapshots internal and frees their ids, as if no user had ever created one.
    pub(super) fn make_all_private(&mut self) {
        self.links.values_mut().for_each(|link| link.id = MARK);
        (self.by_id, self.id_last) = (BTreeMap::new(), SnapshotId(0));
    }

    /// Whether the snapshot of this index is not deleted; `None` if there is none.
    pub(super) fn is_living(&self, at: u64) -> Option<bool> {
        self.links.get(&at).map(|link| !link.is_deleted)
    }

    /// Marks a snapshot as deleted. Returns its index.
    pub(super) fn delete(&mut self, id: SnapshotId) -> Option<u64> {
        self.spend(id);
        let at: u64 = *self.by_id.get(&id)?;
        self.delete_at(at);
        Some(at)
    }

    /// Marks the snapshot of this index as deleted.
    pub(super) fn delete_at(&mut self, at: u64) {
        self.living.remove(&at);
        if let Some(link) = self.links.get_mut(&at) {
            link.is_deleted = true;
            self.by_id.remove(&link.id);
        }
    }

    /// Removes a deleted snapshot whose delta is completely merged.
    pub(super) fn remove(&mut self, at: u64) {
        self.links.remove(&at);
    }

    pub(super) fn find(&self, id: SnapshotId) -> Option<(u64, Link)> {
        let at = *self.by_id.get(&id)?;
        Some((at, *self.links.get(&at)?))
    }

    /// Prevents later snapshots with this id or a lower one. Ignores the ids of internal snapshots and recovery points.
    pub(super) fn spend(&mut self, id: SnapshotId) {
        if id != MARK && Point::of(id).is_none() {
            self.id_last = self.id_last.max(id);
        }
    }

    pub(super) const fn id_last(&self) -> SnapshotId {
        self.id_last
    }

    /// Whether there is no snapshot, not even a deleted one that is still being merged.
    pub(super) fn is_empty(&self) -> bool {
        self.links.is_empty()
    }

    pub(super) fn newest(&self) -> Option<u64> {
        self.living.last().copied()
    }

    /// The newest snapshot at or before the index `at` that is not deleted.
    pub(super) fn living_from(&self, at: u64) -> Option<u64> {
        self.living.range(..=at).next_back().copied()
    }

    /// The newest snapshot before the index `at` that is not deleted.
    pub(super) fn older(&self, at: u64) -> Option<u64> {
        self.living.range(..at).next_back().copied()
    }

    /// The users' snapshots that are not deleted, oldest first. Internal snapshots are excluded.
    pub(super) fn users(&self) -> impl DoubleEndedIterator<Item = (u64, Link)> {
        self.living().filter(|(_, link)| link.is_users())
    }

    /// The indices of the users' snapshots in `range` that are not deleted.
    pub(super) fn users_in(&self, range: RangeInclusive<u64>) -> impl DoubleEndedIterator<Item = u64> {
        let is_users = |at: &u64| self.links.get(at).is_some_and(Link::is_users);
        self.living.range(range).copied().filter(is_users)
    }

    /// The index of the first snapshot at or after `birth`, deleted ones included, or [`NOW`]. It names the interval
    /// between snapshots that contains `birth`.
    pub(super) fn interval(&self, birth: u64) -> u64 {
        self.links.range(birth..).next().map_or(NOW, |(at, _)| *at)
    }

    /// The oldest deleted snapshot that is not completely merged yet.
    pub(super) fn oldest_deleted(&self) -> Option<u64> {
        if self.links.len() == self.living.len() {
            return None;
        }
        self.links.iter().find(|(_, link)| link.is_deleted).map(|(at, _)| *at)
    }

    /// The snapshots that are not deleted, oldest first.
    pub(super) fn living(&self) -> impl DoubleEndedIterator<Item = (u64, Link)> {
        self.living.iter().filter_map(|at| Some((*at, *self.links.get(at)?)))
    }

    /// All snapshots, oldest first, including deleted ones that are still being merged.
    pub(super) fn all(&self) -> impl Iterator<Item = (u64, Link)> {
        self.links.iter().map(|(at, link)| (*at, *link))
    }

    /// The number of users' snapshots that are not deleted.
    pub(super) fn users_count(&self) -> usize {
        self.by_id.len() - usize::from(self.by_id.contains_key(&MARK))
    }

    /// The recovery points, ordered by time.
    pub(super) fn points(&self) -> impl Iterator<Item = Point> {
        let first = Point { unix_s: 0, tag: 0 };
        self.by_id.range(first.id()..).filter_map(|(id, _)| Point::of(*id))
    }
}
