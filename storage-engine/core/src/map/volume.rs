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

/// What a volume shows where it has nothing of its own.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BaseState {
    /// What lies below it, if it is a clone that is not whole yet.
    pub base: Option<Base>,
    /// Up to which block it is filled, or was when it became whole; 0 for a volume that is no clone.
    pub filled_blocks: u64,
}

/// Where the blocks of a volume are. See the module's documentation.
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

    /// A fault for testing the tests.
    pub(crate) const fn set_seeded(&mut self, seeded: Seeded) {
        self.seeded = seeded;
    }

    /// The volume's size.
    pub const fn size_blocks(&self) -> u64 {
        self.size_blocks
    }

    /// Makes the volume larger; what is new is holes, without a base below. Snapshots keep their sizes.
    ///
    /// # Panics
    /// If it would become smaller: blocks beyond the end would be reached by nobody and freed by nobody.
    pub fn grow(&mut self, size_blocks: u64) {
        assert!(
            size_blocks >= self.size_blocks,
            "a volume of {} blocks does not shrink to {size_blocks}",
            self.size_blocks
        );
        self.size_blocks = size_blocks;
    }

    /// What shows where there is nothing, if the volume is a clone that is not whole yet.
    pub const fn base(&self) -> Option<Base> {
        self.base
    }

    /// Up to which block it is filled, or was when it became whole; 0 for a volume that is no clone.
    pub const fn filled_blocks(&self) -> u64 {
        self.filled_blocks
    }

    /// Puts the map over a base, of which nothing shows below `filled_blocks`; or over none.
    pub const fn set_base(&mut self, base: Option<Base>, filled_blocks: u64) {
        (self.base, self.filled_blocks) = (base, filled_blocks);
    }

    /// The blocks through which the base shows where there is nothing; an empty range without a base.
    pub fn base_range(&self) -> Range<u64> {
        let end = self.base.map_or(self.filled_blocks, |base| base.blocks);
        self.filled_blocks..end.max(self.filled_blocks)
    }

    /// Notes that the data of the blocks from `lba` on is on the disk from `first` on, with these checksums; the entry
    /// `birth` wrote it.
    ///
    /// # Panics
    /// If the range is empty or leaves the volume: whoever proposes an entry checks that before.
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

    /// Makes the blocks read as zeros: allocated ones, or holes. Without allocation it costs what it drops, not what it
    /// covers.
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

    /// Changes slots of one leaf of the head, making it if it is not there and dropping it if nothing is left.
    pub(super) fn fill(&mut self, number: u64, slots: Range<usize>, content: Content<'_>, birth: u64) {
        self.replace(number, slots, content, birth, self.heir());
    }

    /// The same, with the snapshot that gets what is replaced.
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

    /// A whole leaf is no longer the head's, if there is one.
    fn retire_leaf(&mut self, number: u64) {
        let Some(leaf) = self.head.leaves.take(LeafId::head(number), &mut self.marks) else {
            return;
        };
        let heir = self.heir();
        let (deltas, marks) = (&mut self.deltas, &mut self.marks);
        retire_leaf(&self.chain, deltas, marks, &mut self.head.counts, number, leaf, heir);
    }

    /// Whose delta gets what the head replaces.
    fn heir(&self) -> Option<Heir> {
        let newest = self.chain.newest().filter(|_| !mutated!(self.seeded, OldSlotDropped))?;
        Some(Heir {
            at: newest,
            born_by: newest,
        })
    }

    /// The leaf of the volume as it is, for who only looks.
    pub(super) fn head_leaf(&self, number: u64) -> Option<&Leaf> {
        self.head.leaves.look(Owner::Head, number, &self.absent)
    }

    /// The leaves of a number in the deltas of the snapshot `at` and newer ones, and last the head's, for who only looks.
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

    /// What there is at an address, in the head and in every delta: where a block of these data may be.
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

    /// The runs of all that one owner has in a range, whoever shows it.
    pub fn runs_of(&self, owner: Owner, lba: Lba, blocks: u64) -> impl Iterator<Item = MapRun<'_>> {
        let range = lba.0..lba.0 + blocks;
        let layers = self.layer(owner).into_iter();
        Runs::new(
            range.clone(),
            layers.flat_map(move |layer| layer.spans(owner, range.clone(), &self.absent)),
        )
    }

    /// What one leaf has.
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

    /// Whoever has slots: the head, and each delta.
    pub fn owners(&self) -> impl Iterator<Item = Owner> {
        let deltas = self.deltas.layers.keys().map(|at| Owner::Delta(*at));
        std::iter::once(Owner::Head).chain(deltas)
    }

    /// Blocks of the volume as it is that hold data.
    pub const fn allocated_blocks(&self) -> u64 {
        self.head.counts.total()
    }

    /// The numbers of the head's leaves from this one on, here or evicted, and how many it has in all.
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

    /// Bytes of memory that the map takes: its leaves, as far as they are here, and where all of them are.
    pub fn memory_bytes(&self) -> usize {
        self.leaves_bytes() + self.head.leaves.directory_bytes() + self.deltas.directory_bytes()
    }
}

/// The snapshot whose delta gets the slots that another place gives up.
#[derive(Clone, Copy)]
pub(super) struct Heir {
    /// Its index.
    pub(super) at: u64,
    /// It gets those that were born by then: the same time, unless a fault is seeded.
    pub(super) born_by: u64,
}

/// Slots leave the place where they were counted: into the delta of the heir, if they were born by its time. Else nobody can see
/// them any more: this is the one place where a block becomes garbage.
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

/// As [`retire`], for all slots of a leaf: moved as it is if it can be.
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
