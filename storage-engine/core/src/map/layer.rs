//! The layers of a block map: the leaves of the head or of one snapshot's delta, and an index of which deltas have each
//! leaf.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use cairn_api::ids::GroupId;
use cairn_format::listing::StoredLeaf;
use cairn_format::page::LeafKey;

use super::absent::Absent;
use super::leaf::{Leaf, Piece};
use super::leaves::{Dismantled, Leaves};
use super::paging::Marks;
use super::runs::Span;
use super::space::Counts;
use super::volume::{leaves_of, slots_of};

/// The layer of a block map that a slot belongs to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Owner {
    /// The live volume.
    Head,
    /// The blocks that the snapshot at this Raft index keeps, because the volume has overwritten them since.
    Delta(u64),
}

/// Identifies a leaf of a block map.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct LeafId {
    /// The layer that the leaf belongs to.
    pub owner: Owner,
    /// The first volume block that the leaf covers, divided by [`super::LEAF_SLOTS`].
    pub number: u64,
}

impl LeafId {
    /// The lowest leaf id, in the order of owners and numbers.
    pub(crate) const FIRST: Self = Self::head(0);

    /// A leaf of the live volume.
    pub(crate) const fn head(number: u64) -> Self {
        let owner = Owner::Head;
        Self { owner, number }
    }

    /// A leaf of the delta of the snapshot `at`.
    pub(super) const fn delta(at: u64, number: u64) -> Self {
        let owner = Owner::Delta(at);
        Self { owner, number }
    }

    /// The id of the next leaf of the same owner.
    pub(crate) const fn next(self) -> Self {
        let number = self.number + 1;
        Self { number, ..self }
    }

    /// The leaf that a page's key names.
    pub(crate) const fn of_page(key: LeafKey) -> Self {
        match key.owner {
            0 => Self::head(key.leaf),
            at => Self::delta(at, key.leaf),
        }
    }

    /// The key that identifies this leaf's page on the disk.
    pub(crate) const fn page_key(self, group: GroupId) -> LeafKey {
        LeafKey {
            group,
            owner: match self.owner {
                Owner::Head => 0,
                Owner::Delta(at) => at,
            },
            leaf: self.number,
        }
    }
}

/// The leaves of one owner, and how many slots with data they hold.
#[derive(Default)]
pub(super) struct Layer {
    pub(super) leaves: Leaves,
    pub(super) counts: Counts,
}

impl Layer {
    /// The pieces of the existing leaves in a range, including their holes.
    pub(super) fn spans<'a>(
        &'a self,
        owner: Owner,
        range: Range<u64>,
        absent: &'a Absent,
    ) -> impl Iterator<Item = Span<'a>> {
        // Only the leaves of the range: a read of one block must not walk more.
        let leaves = self.leaves.look_at(owner, leaves_of(&range), absent);
        leaves.flat_map(move |(number, leaf)| {
            let pieces = leaf.pieces(slots_of(number, &range));
            pieces.map(move |piece| Span::new(number, piece))
        })
    }
}

/// The deltas by their snapshots' indices.
#[derive(Default)]
pub(super) struct Deltas {
    pub(super) layers: BTreeMap<u64, Layer>,
    /// An index of (leaf number, snapshot index) for all leaves, evicted or not. It finds the deltas that have a leaf
    /// without visiting the others.
    holders: BTreeSet<(u64, u64)>,
}

impl Deltas {
    pub(super) fn add(&mut self, at: u64) {
        self.layers.insert(at, Layer::default());
    }

    /// The deltas that have a leaf of this number, from that of the snapshot `at` to newer ones, in order.
    pub(super) fn holders(&self, number: u64, at: u64) -> impl DoubleEndedIterator<Item = u64> {
        let holders = self.holders.range((number, at)..=(number, u64::MAX));
        holders.map(|(_, at)| *at)
    }

    /// The leaves of this number in the delta of the snapshot `at` and in newer ones, in order, for reading.
    pub(super) fn look_at<'a>(
        &'a self,
        number: u64,
        at: u64,
        absent: &'a Absent,
    ) -> impl DoubleEndedIterator<Item = (u64, &'a Leaf)> {
        self.holders(number, at).filter_map(move |at| {
            let layer = self.layers.get(&at)?;
            Some((at, layer.leaves.look(Owner::Delta(at), number, absent)?))
        })
    }

    /// The first leaf number in `from..end` that the delta of `at` or a newer one has.
    pub(super) fn next_leaf(&self, at: u64, from: u64, end: u64) -> Option<u64> {
        let mut next = (from, at);
        loop {
            let (number, found) = *self.holders.range(next..(end.max(from), 0)).next()?;
            if found >= at {
                return Some(number);
            }
            next = (number, at);
        }
    }

    /// Inserts a piece into a delta, which must have no slots there. `interval` is the snapshot interval of the piece's
    /// birth.
    pub(super) fn put(&mut self, at: u64, number: u64, piece: &Piece<'_>, interval: u64, marks: &mut Marks) {
        self.holders.insert((number, at));
        let layer = self.layers.entry(at).or_default();
        layer
            .leaves
            .change(LeafId::delta(at, number), piece.range(), marks, |leaf| {
                leaf.fill(piece.range(), piece.content, piece.birth);
            });
        layer.counts.add(interval, piece.data_slots());
    }

    pub(super) fn has_leaf(&self, at: u64, number: u64) -> bool {
        self.holders.contains(&(number, at))
    }

    /// Inserts a whole leaf that the delta does not have. The caller adds its slots to the returned counts.
    pub(super) fn put_leaf(&mut self, at: u64, number: u64, leaf: Leaf, marks: &mut Marks) -> &mut Counts {
        self.holders.insert((number, at));
        let layer = self.layers.entry(at).or_default();
        layer.leaves.put(LeafId::delta(at, number), leaf, marks);
        &mut layer.counts
    }

    /// As [`Leaves::put_evicted`].
    pub(super) fn put_evicted(&mut self, at: u64, number: u64, stored: StoredLeaf, marks: &mut Marks) -> bool {
        self.holders.insert((number, at));
        let layer = self.layers.entry(at).or_default();
        layer.leaves.put_evicted(number, stored, marks)
    }

    /// Removes the first leaf of a delta. The caller updates the slot counts.
    pub(super) fn pop_leaf(&mut self, at: u64, marks: &mut Marks) -> Option<(u64, Leaf)> {
        let number: u64 = self.layers.get(&at)?.leaves.numbers(0..u64::MAX).next()?;
        Some((number, self.take_leaf(at, number, marks)?))
    }

    /// Removes the leaf `number` of a delta. The caller updates the slot counts.
    pub(super) fn take_leaf(&mut self, at: u64, number: u64, marks: &mut Marks) -> Option<Leaf> {
        self.holders.remove(&(number, at));
        self.layers.get_mut(&at)?.leaves.take(LeafId::delta(at, number), marks)
    }

    /// As [`Leaves::dismantle`].
    pub(super) fn dismantle(&mut self) -> Option<Dismantled> {
        self.holders.pop_first();
        while let Some(mut layer) = self.layers.first_entry() {
            let owner: Owner = Owner::Delta(*layer.key());
            if let Some(leaf) = layer.get_mut().leaves.dismantle(owner) {
                return Some(leaf);
            }
            layer.remove();
        }
        None
    }

    /// The memory of the directories and the index of all deltas' leaves.
    pub(super) fn directory_bytes(&self) -> usize {
        let layers = self.layers.values().map(|layer| layer.leaves.directory_bytes());
        layers.sum::<usize>() + self.holders.len() * size_of::<(u64, u64)>()
    }
}
