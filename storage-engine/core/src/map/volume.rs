//! [`BlockMap`] and its operations on the current volume: write, zero, expand and look up.

use std::ops::Range;

use cairn_api::ids::LogIndex;
use cairn_api::units::Lba;
use cairn_format::base::Base;
use cairn_format::transfer::Transfer;

use super::absent::Absent;
use super::chain::Chain;
use super::layer::{Deltas, Layer, LeafId, Owner};
use super::leaf::{Content, LEAF_SLOTS, Leaf, Piece};
use super::paging::Marks;
use super::runs::Runs;
use super::space::Counts;
use super::witness::Mirror;
use super::{DiskBlock, MapRun, Slot, patch};
use crate::mutation::{Seeded, mutated};

/// A clone's base snapshot, and the progress of flattening.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BaseState {
    /// The base snapshot, if the volume is a clone that is not flattened yet.
    pub base: Option<Base>,
    /// The address up to which the base was copied; 0 for a volume that never was a clone.
    pub filled_blocks: u64,
}

/// Maps the blocks of a volume and its snapshots to disk addresses and checksums.
pub struct BlockMap {
    pub(super) size_blocks: u64,
    base: Option<Base>,
    filled_blocks: u64,
    pub(super) seeded: Seeded,
    pub(super) head: Layer,
    pub(super) chain: Chain,
    pub(super) deltas: Deltas,
    pub(super) marks: Marks,
    pub(super) absent: Absent,
    pub(super) transfer: Option<Box<Transfer>>,
    pub(super) witness: Option<Box<Mirror>>,
}

impl BlockMap {
    /// The map of an empty volume.
    pub fn new(size_blocks: u64) -> Self {
        Self {
            size_blocks,
            base: None,
            filled_blocks: 0,
            seeded: Seeded::default(),
            head: Layer::default(),
            chain: Chain::default(),
            deltas: Deltas::default(),
            marks: Marks::default(),
            absent: Absent::default(),
            transfer: None,
            witness: None,
        }
    }

    /// Injects a fault for mutation testing.
    pub(crate) const fn set_seeded(&mut self, seeded: Seeded) {
        self.seeded = seeded;
    }

    /// The volume's size.
    pub const fn size_blocks(&self) -> u64 {
        self.size_blocks
    }

    /// Expands the volume. The new blocks are holes that show no base. Snapshots keep their sizes.
    ///
    /// # Panics
    /// If the volume would shrink: blocks beyond its end could be neither read nor freed.
    pub fn grow(&mut self, size_blocks: u64) {
        assert!(
            size_blocks >= self.size_blocks,
            "a volume of {} blocks does not shrink to {size_blocks}",
            self.size_blocks
        );
        self.size_blocks = size_blocks;
    }

    /// The base snapshot that unmapped blocks read from, if the volume is a clone that is not flattened yet.
    pub const fn base(&self) -> Option<Base> {
        self.base
    }

    /// The address up to which the base was copied; 0 for a volume that never was a clone.
    pub const fn filled_blocks(&self) -> u64 {
        self.filled_blocks
    }

    /// Sets or removes the base snapshot, which is not visible below the address `filled_blocks`.
    pub const fn set_base(&mut self, base: Option<Base>, filled_blocks: u64) {
        (self.base, self.filled_blocks) = (base, filled_blocks);
    }

    /// The addresses at which unmapped blocks read from the base; an empty range without a base.
    pub fn base_range(&self) -> Range<u64> {
        let end = self.base.map_or(self.filled_blocks, |base| base.blocks);
        self.filled_blocks..end.max(self.filled_blocks)
    }

    /// Maps the blocks from `lba` on to the disk blocks from `first` on, with these checksums. `birth` is the Raft
    /// index of the write.
    ///
    /// # Panics
    /// If the range is empty or beyond the volume. The leader checks that before it proposes an entry.
    pub fn write(&mut self, lba: Lba, first: DiskBlock, crcs: &[u32], birth: LogIndex) {
        let blocks = crcs.len() as u64;
        check(lba, blocks, self.size_blocks);
        let mut done = 0;
        for (leaf, slots) in leaf_ranges(lba.0..lba.0 + blocks) {
            let end = done + slots.len();
            let (block, crcs): (DiskBlock, &[u32]) = (first.advance(done as u64), &crcs[done..end]);
            if self.allows_blind(leaf, &slots) {
                let id: LeafId = LeafId::head(leaf);
                self.head.leaves.patch_evicted(id, &mut self.marks, |stored, marks| {
                    patch::record_blind(stored, slots.start, (block, crcs), birth.get(), marks);
                });
            } else {
                self.fill(leaf, slots, Content::Data { block, crcs }, birth.get());
            }
            done = end;
        }
    }

    /// Whether slots of a leaf of the head can be written although it is evicted ([`super::patch`]).
    pub(super) fn allows_blind(&self, number: u64, slots: &Range<usize>) -> bool {
        self.is_any_evicted()
            && self.chain.is_empty()
            && self
                .head
                .leaves
                .patchable(LeafId::head(number), slots, &self.marks)
                .is_some_and(|stored| patch::allows_blind(stored, slots))
    }

    /// Makes the blocks read as zeros: allocated zeros, or holes. Without `allocate`, the cost depends on the data that
    /// is dropped, not on the length of the range.
    ///
    /// # Panics
    /// As [`Self::write`].
    pub fn zero(&mut self, lba: Lba, blocks: u64, allocate: bool, birth: LogIndex) {
        check(lba, blocks, self.size_blocks);
        let end = lba.0 + blocks;
        if allocate {
            return self.zero_range(lba.0..end, Content::Zero, birth.get());
        }
        let shown = match self.base_range() {
            _ if self.is_witness() && !mutated!(self.seeded, WitnessForgetsTrims) => lba.0..end,
            _ if mutated!(self.seeded, TrimShowsBase) => lba.0..lba.0,
            base => base.start.clamp(lba.0, end)..base.end.clamp(lba.0, end),
        };
        self.zero_range(lba.0..shown.start, Content::Hole, birth.get());
        self.zero_range(shown.clone(), Content::Trimmed, birth.get());
        self.zero_range(shown.end..end, Content::Hole, birth.get());
    }

    fn zero_range(&mut self, range: Range<u64>, content: Content<'_>, birth: u64) {
        let whole = range.start.div_ceil(LEAF_SLOTS)..range.end / LEAF_SLOTS;
        if whole.is_empty() {
            return self.zero_slots(range, content, birth);
        }
        self.zero_slots(range.start..whole.start * LEAF_SLOTS, content, birth);
        self.zero_leaves(whole.clone(), content, birth);
        self.zero_slots(whole.end * LEAF_SLOTS..range.end, content, birth);
    }

    fn zero_slots(&mut self, range: Range<u64>, content: Content<'_>, birth: u64) {
        for (leaf, slots) in leaf_ranges(range) {
            if !matches!(content, Content::Hole) || self.head.leaves.has(leaf) {
                self.fill(leaf, slots, content, birth);
            }
        }
    }

    fn zero_leaves(&mut self, numbers: Range<u64>, content: Content<'_>, birth: u64) {
        if matches!(content, Content::Hole) {
            let there: Vec<u64> = self.head.leaves.numbers(numbers).collect();
            return there.into_iter().for_each(|number| self.retire_leaf(number));
        }
        for number in numbers {
            self.retire_leaf(number);
            self.head
                .leaves
                .put(LeafId::head(number), Leaf::all(content, birth), &mut self.marks);
        }
    }

    /// Changes slots of one leaf of the live volume. Creates the leaf if need be, and drops it if it becomes empty.
    pub(super) fn fill(&mut self, number: u64, slots: Range<usize>, content: Content<'_>, birth: u64) {
        self.replace(number, slots, content, birth, self.heir());
    }

    /// Like [`Self::fill`], but `heir` names the snapshot that inherits the replaced slots.
    #[inline]
    pub(super) fn replace(
        &mut self,
        number: u64,
        slots: Range<usize>,
        content: Content<'_>,
        birth: u64,
        heir: Option<Heir>,
    ) {
        if let Some(leaf) = self.head.leaves.here(number) {
            for piece in leaf.pieces(slots.clone()) {
                let counts = &mut self.head.counts;
                let (deltas, marks) = (&mut self.deltas, &mut self.marks);
                retire(&self.chain, deltas, marks, counts, number, &piece, heir);
            }
        }
        let id = LeafId::head(number);
        let born = matches!(content, Content::Data { .. }).then_some(slots.len() as u64);
        let is_empty = self.head.leaves.change(id, slots.clone(), &mut self.marks, |leaf| {
            leaf.fill(slots, content, birth);
            matches!(content, Content::Hole) && leaf.is_empty()
        });
        if is_empty {
            self.head.leaves.take(id, &mut self.marks);
        }
        self.head.counts.add(self.chain.interval(birth), born.unwrap_or(0));
    }

    /// Removes a leaf from the live volume, if it exists. Its slots move to the newest snapshot, or become garbage.
    fn retire_leaf(&mut self, number: u64) {
        let Some(leaf) = self.head.leaves.take(LeafId::head(number), &mut self.marks) else {
            return;
        };
        let heir = self.heir();
        let (deltas, marks) = (&mut self.deltas, &mut self.marks);
        retire_leaf(&self.chain, deltas, marks, &mut self.head.counts, number, leaf, heir);
    }

    /// The snapshot that inherits the slots that the live volume overwrites: the newest one.
    fn heir(&self) -> Option<Heir> {
        let newest = self.chain.newest().filter(|_| !mutated!(self.seeded, OldSlotDropped))?;
        Some(Heir {
            at: newest,
            born_by: newest,
        })
    }

    /// A leaf of the live volume, for reading.
    pub(super) fn head_leaf(&self, number: u64) -> Option<&Leaf> {
        self.head.leaves.look(Owner::Head, number, &self.absent)
    }

    /// The leaves of this number, for reading: in the delta of the snapshot `at`, in newer deltas, and last in the
    /// head.
    pub(super) fn leaves_at(&self, number: u64, at: u64) -> impl Iterator<Item = (Owner, &Leaf)> {
        let deltas = self.deltas.look_at(number, at, &self.absent);
        let head = self.head_leaf(number).into_iter().map(|leaf| (Owner::Head, leaf));
        deltas.map(|(at, leaf)| (Owner::Delta(at), leaf)).chain(head)
    }

    /// What the map knows of one block.
    pub fn slot(&self, lba: Lba) -> Slot {
        check(lba, 1, self.size_blocks);
        let (leaf, slot) = place(lba.0);
        let piece = self.head_leaf(leaf).and_then(|leaf| leaf.piece(slot));
        piece.map_or(Slot::Hole, |piece| slot_of(&piece))
    }

    /// The entry that filled the block's slot; `None` for a hole.
    pub fn birth(&self, lba: Lba) -> Option<LogIndex> {
        check(lba, 1, self.size_blocks);
        let (leaf, slot) = place(lba.0);
        let piece = self.head_leaf(leaf)?.piece(slot)?;
        Some(LogIndex(piece.birth))
    }

    /// The slots at an address in every delta and in the live volume.
    pub fn slots_at(&self, lba: Lba) -> impl Iterator<Item = Slot> {
        let (leaf, slot) = place(lba.0);
        self.leaves_at(leaf, 0)
            .filter_map(move |(_, leaf)| Some(slot_of(&leaf.piece(slot)?)))
    }

    /// The runs that make up a range, in order. See [`MapRun`].
    ///
    /// # Panics
    /// If the range leaves the volume.
    pub fn runs(&self, lba: Lba, blocks: u64) -> impl Iterator<Item = MapRun<'_>> {
        self.now().runs(lba, blocks)
    }

    /// The runs that one layer stores in a range, whichever snapshots show them.
    pub fn runs_of(&self, owner: Owner, lba: Lba, blocks: u64) -> impl Iterator<Item = MapRun<'_>> {
        let range = lba.0..lba.0 + blocks;
        let layers = self.layer(owner).into_iter();
        Runs::new(
            range.clone(),
            layers.flat_map(move |layer| layer.spans(owner, range.clone(), &self.absent)),
        )
    }

    /// The mapped pieces of one leaf.
    pub(crate) fn pieces_of(&self, LeafId { owner, number }: LeafId) -> impl Iterator<Item = Piece<'_>> {
        let leaf: Option<&Leaf> = self
            .layer(owner)
            .and_then(|layer| layer.leaves.look(owner, number, &self.absent));
        leaf.into_iter().flat_map(Leaf::filled)
    }

    pub(super) fn layer(&self, owner: Owner) -> Option<&Layer> {
        match owner {
            Owner::Head => Some(&self.head),
            Owner::Delta(at) => self.deltas.layers.get(&at),
        }
    }

    pub(super) fn layer_and_marks(&mut self, owner: Owner) -> (Option<&mut Layer>, &mut Marks) {
        let layer = match owner {
            Owner::Head => Some(&mut self.head),
            Owner::Delta(at) => self.deltas.layers.get_mut(&at),
        };
        (layer, &mut self.marks)
    }

    /// All layers, with their owners.
    pub(super) fn layers(&self) -> impl Iterator<Item = (Owner, &Layer)> {
        let deltas = self.deltas.layers.iter();
        std::iter::once((Owner::Head, &self.head)).chain(deltas.map(|(at, layer)| (Owner::Delta(*at), layer)))
    }

    /// The map's layers: the head, and each delta.
    pub fn owners(&self) -> impl Iterator<Item = Owner> {
        let deltas = self.deltas.layers.keys().map(|at| Owner::Delta(*at));
        std::iter::once(Owner::Head).chain(deltas)
    }

    /// The number of blocks of the live volume that contain data.
    pub const fn allocated_blocks(&self) -> u64 {
        self.head.counts.total()
    }

    /// The numbers of the head's leaves from `number` on, evicted or not, and the head's total number of leaves.
    pub(crate) fn head_leaves_from(&self, number: u64) -> (impl Iterator<Item = u64>, usize) {
        (self.head.leaves.numbers(number..u64::MAX), self.head.leaves.len())
    }

    /// Every leaf that is in memory.
    pub fn leaves(&self) -> impl Iterator<Item = (LeafId, &Leaf)> {
        self.layers().flat_map(|(owner, layer)| {
            let here = layer.leaves.all_here();
            here.map(move |(number, leaf)| (LeafId { owner, number }, leaf))
        })
    }

    /// The map's memory: its loaded leaves, and the directory of all leaves.
    pub fn memory_bytes(&self) -> usize {
        self.leaves_bytes() + self.head.leaves.directory_bytes() + self.deltas.directory_bytes()
    }
}

/// The snapshot whose delta inherits the slots that leave another layer.
#[derive(Clone, Copy)]
pub(super) struct Heir {
    /// The snapshot's Raft index.
    pub(super) at: u64,
    /// The snapshot inherits slots that were written by this index. It equals `at`, unless a test injects a fault.
    pub(super) born_by: u64,
}

/// Moves a piece out of the layer that `from` counts, into the heir's delta if it was written by the heir's index.
/// Otherwise no snapshot shows it, and its blocks become garbage.
pub(super) fn retire(
    chain: &Chain,
    deltas: &mut Deltas,
    marks: &mut Marks,
    from: &mut Counts,
    number: u64,
    piece: &Piece<'_>,
    heir: Option<Heir>,
) {
    if piece.is_hole() {
        return;
    }
    let interval = chain.interval(piece.birth);
    from.sub(interval, piece.data_slots());
    match heir.filter(|heir| piece.birth <= heir.born_by) {
        Some(heir) => deltas.put(heir.at, number, piece, interval, marks),
        None => marks.garbage(&piece.content),
    }
}

/// Like [`retire`] for all slots of a leaf. The leaf is moved as a unit if possible.
pub(super) fn retire_leaf(
    chain: &Chain,
    deltas: &mut Deltas,
    marks: &mut Marks,
    from: &mut Counts,
    number: u64,
    leaf: Leaf,
    heir: Option<Heir>,
) {
    let whole = heir.filter(|heir| !deltas.has_leaf(heir.at, number) && leaf.is_born_by(heir.born_by));
    let Some(Heir { at, .. }) = whole else {
        for piece in leaf.filled() {
            retire(chain, deltas, marks, from, number, &piece, heir);
        }
        return;
    };
    let moved: Vec<(u64, u64)> = leaf
        .filled()
        .map(|piece| (chain.interval(piece.birth), piece.data_slots()))
        .collect();
    let to = deltas.put_leaf(at, number, leaf, marks);
    for (interval, slots) in moved {
        from.sub(interval, slots);
        to.add(interval, slots);
    }
}

pub(super) fn slot_of(piece: &Piece<'_>) -> Slot {
    match piece.content {
        Content::Data { block, crcs } => Slot::Data { block, crc: crcs[0] },
        Content::Zero => Slot::Zero,
        Content::Trimmed => Slot::Trimmed,
        Content::Hole => Slot::Hole,
    }
}

/// # Panics
/// If a range is empty or leaves the volume.
pub(super) fn check(lba: Lba, blocks: u64, size_blocks: u64) {
    let fits = lba.0.checked_add(blocks).is_some_and(|end| end <= size_blocks);
    assert!(
        blocks > 0 && fits,
        "{lba} + {blocks} is not in a volume of {size_blocks} blocks"
    );
}

/// The numbers of the leaves that a range touches.
pub(super) const fn leaves_of(range: &Range<u64>) -> Range<u64> {
    range.start / LEAF_SLOTS..range.end.div_ceil(LEAF_SLOTS)
}

/// The slots of a leaf that lie in a range of the volume.
pub(super) fn slots_of(number: u64, range: &Range<u64>) -> Range<usize> {
    let origin = number * LEAF_SLOTS;
    let slot = |block: u64| slot_index(block.clamp(origin, origin + LEAF_SLOTS) - origin);
    slot(range.start)..slot(range.end)
}

/// Cuts a range of blocks at the leaves' borders: (leaf, slots in it).
pub(super) fn leaf_ranges(range: Range<u64>) -> impl Iterator<Item = (u64, Range<usize>)> {
    let numbers = if range.is_empty() { 0..0 } else { leaves_of(&range) };
    numbers.map(move |number| (number, slots_of(number, &range)))
}

/// The leaf of a block, and its slot there.
pub(super) fn place(block: u64) -> (u64, usize) {
    (block / LEAF_SLOTS, slot_index(block % LEAF_SLOTS))
}

#[allow(clippy::cast_possible_truncation, reason = "at most 512")]
fn slot_index(slot: u64) -> usize {
    assert!(slot <= LEAF_SLOTS, "slot {slot} is not in a leaf");
    slot as usize
}
