//! One step of a [transfer](super::transfer): brings the leaves of one number to the leader's state, or back to the replica's own.
//!
//! At one address, a birth identifies a slot on all replicas. A slot belongs to the newest *time* that shows it, which is a snapshot
//! or the head. The times up to `have` must keep what they show, and the later ones must show the state. So for each slot:
//!
//! | the state has it | born | where it goes |
//! |---|---|---|
//! | at a time after `have` | | to that time |
//! | at an earlier time, or not at all | by `have` | it stays, or goes from a later time to `have` |
//! | not at all | after `have` | it is of another state, and becomes garbage |
//!
//! A block that the leader has filled from a base, and the replica has not, is born at 0 but is no part of the replica's own state.
//! It goes to the newest time that shows the base, as [`super::fill`] would put it, and becomes garbage if the state does not have it.

use std::collections::BTreeSet;
use std::ops::Range;

use cairn_api::ids::LogIndex;
use cairn_format::peer::SlotMask;
use cairn_format::portion::{Row, RowContent};

use super::chain::NOW;
use super::layer::{LeafId, Owner};
use super::leaf::{Content, LEAF_SLOTS, Leaf, Piece, SLOTS};
use super::volume::slots_of;
use super::{BlockMap, DiskBlock, DiskRun};
use crate::mutation::mutated;

/// Visiting the leaves of one number takes as long as restaging this many slots.
pub(super) const LEAF_COST: u64 = 32;

/// A row of a state transfer, whose data is already on this disk.
#[derive(Clone, Debug)]
pub(crate) struct StagedRow {
    /// The index of the row's snapshot, or 0 for the live volume.
    pub(crate) owner: LogIndex,
    pub(crate) row: Row,
    /// The disk address of the data that came with the row.
    pub(crate) block: DiskBlock,
}

/// Transferred rows are inconsistent with the map: it lacks data that was not sent, or one snapshot would have two
/// slots at an address.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Mismatch;

/// A run of slots from the replica's own map or from the transferred state. Data that was not sent appears as a hole.
#[derive(Clone, Copy)]
struct Cell<'a> {
    piece: Piece<'a>,
    time: u64,
    is_own: bool,
}

/// Moves a run of slots from one snapshot's layer to another's. `None` stands for outside the map.
struct Move {
    from: Option<u64>,
    to: Option<u64>,
    /// The slots without their checksums, which cannot be borrowed from a map that changes.
    piece: Piece<'static>,
    crcs: Range<usize>,
}

#[derive(Default)]
struct Moves {
    list: Vec<Move>,
    crcs: Vec<u32>,
}

impl Moves {
    fn add(&mut self, cell: &Cell<'_>, to: Option<u64>) {
        let (from, first): (Option<u64>, usize) = (cell.is_own.then_some(cell.time), self.crcs.len());
        if from != to {
            self.crcs.extend(cell.piece.content.crcs());
            self.list.push(Move {
                from,
                to,
                piece: with_crcs(cell.piece, &[]),
                crcs: first..self.crcs.len(),
            });
        }
    }
}

impl BlockMap {
    /// Stages the next addresses of a transfer, up to `end`, within the leaves of `number`, which must be in memory.
    /// `rows` and the `kept` slots of the head are all that the transferred state has there after `have`. Calls `born`
    /// with the blocks that the map gains, and returns the cost in slots.
    pub(crate) fn stage_leaf(
        &mut self,
        number: u64,
        end: u64,
        rows: &[StagedRow],
        kept: Option<&SlotMask>,
        born: impl FnMut(DiskRun),
    ) -> Result<u64, Mismatch> {
        let (have, from): (u64, u64) = self
            .transfer()
            .map(|own| (own.have.get(), own.staged.end))
            .ok_or(Mismatch)?;
        let mut cells: Vec<Cell<'_>> = rows.iter().map(|row| row.cell(number)).collect();
        if let Some(kept) = kept {
            self.add_kept(number, have, slots_of(number, &(from..end)), kept, &mut cells)?;
        }
        let has_data = |cell: &&Cell<'_>| !matches!(cell.piece.content, Content::Zero | Content::Trimmed);
        let blocks: usize = cells.iter().filter(has_data).map(|cell| cell.piece.slots).sum();
        cells.extend(self.cells(number, slots_of(number, &(from..end))));
        let (cells, mut moves): (Vec<Cell<'_>>, Moves) = (self.aligned(number, &cells), Moves::default());
        for column in cells.chunk_by(|one, other| one.piece.start == other.piece.start) {
            self.plan(number, have, column, &mut moves)?;
        }
        let cost: u64 = LEAF_COST + (cells.len() + moves.list.len()) as u64;
        self.make(number, &moves, born);
        self.skip_to(end.min((number + 1) * LEAF_SLOTS));
        self.transfer
            .iter_mut()
            .for_each(|transfer| transfer.staged_blocks += blocks as u64);
        Ok(cost)
    }

    /// Adds a cell of the transferred state for each run of `kept` slots. Each must be a slot of the replica's own
    /// head.
    fn add_kept<'a>(
        &'a self,
        number: u64,
        have: u64,
        slots: Range<usize>,
        kept: &SlotMask,
        cells: &mut Vec<Cell<'a>>,
    ) -> Result<(), Mismatch> {
        let mut found: usize = 0;
        for own in self
            .cells(number, slots)
            .filter(|cell| cell.time == NOW && self.is_of_own_state(number, have, cell))
        {
            let Range { mut start, end }: Range<usize> = own.piece.range();
            while start < end {
                let slots: usize = (start..end).take_while(|slot| kept.contains(*slot)).count();
                if slots > 0 {
                    let content: Content<'a> = part_of(own.piece.content, start - own.piece.start, slots);
                    cells.push(Cell {
                        piece: Piece {
                            start,
                            slots,
                            content,
                            ..own.piece
                        },
                        time: NOW,
                        is_own: false,
                    });
                }
                (found, start) = (found + slots, start + slots + 1);
            }
        }
        if found == kept.count() { Ok(()) } else { Err(Mismatch) }
    }

    /// Skips the leaves of `number`, in whose head the transferred state keeps every slot, if the directory confirms
    /// that they are unchanged. Returns the cost in slots.
    pub(crate) fn skip_unchanged(&mut self, number: u64) -> Option<u64> {
        if !self.is_unchanged(number, self.transfer()?.have, self.filled_blocks()) {
            return None;
        }
        self.skip_to((number + 1) * LEAF_SLOTS);
        self.transfer.as_mut()?.staged_blocks += LEAF_SLOTS;
        Some(LEAF_COST)
    }

    /// Undoes all that was staged in the leaves of `number`, which must be in memory. Returns the cost in slots.
    pub(super) fn unstage_leaf(&mut self, number: u64, have: u64) -> u64 {
        let cells: Vec<Cell<'_>> = self.aligned(number, &Vec::from_iter(self.cells(number, 0..SLOTS)));
        let mut moves = Moves::default();
        for cell in &cells {
            let time: u64 = if cell.time < have { cell.time } else { NOW };
            moves.add(cell, self.is_of_own_state(number, have, cell).then_some(time));
        }
        let cost: u64 = LEAF_COST + (cells.len() + moves.list.len()) as u64;
        self.make(number, &moves, |_| ());
        cost
    }

    /// Frees the slots of all layers whose birth index satisfies `is_freed`, in the leaves of `number`, which must be
    /// in memory. Returns the cost in slots.
    pub(super) fn free_born(&mut self, number: u64, is_freed: impl Fn(u64) -> bool) -> u64 {
        let (mut moves, mut cost): (Moves, u64) = (Moves::default(), LEAF_COST);
        for cell in self.cells(number, 0..SLOTS) {
            cost += 1;
            if is_freed(cell.piece.birth) {
                moves.add(&cell, None);
            }
        }
        self.make(number, &moves, |_| ());
        cost + moves.list.len() as u64
    }

    fn cells(&self, number: u64, slots: Range<usize>) -> impl Iterator<Item = Cell<'_>> {
        self.leaves_at(number, 0).flat_map(move |(owner, leaf)| {
            let time: u64 = match owner {
                Owner::Head => NOW,
                Owner::Delta(at) => at,
            };
            let pieces = leaf.pieces(slots.clone()).filter(|piece| !piece.is_hole());
            pieces.map(move |piece| Cell {
                piece,
                time,
                is_own: true,
            })
        })
    }

    /// Splits cells until any two cover the same slots or none in common, and none straddles the fill position. Sorts them by address
    /// and birth, with the map's before the state's.
    fn aligned<'a>(&self, number: u64, cells: &[Cell<'a>]) -> Vec<Cell<'a>> {
        let mut is_border: [bool; SLOTS + 1] = [false; SLOTS + 1];
        for slots in cells
            .iter()
            .map(|cell| cell.piece.range())
            .chain([slots_of(number, &self.base_range())])
        {
            (is_border[slots.start], is_border[slots.end]) = (true, true);
        }
        let mut parts: Vec<Cell<'a>> = Vec::with_capacity(cells.len());
        for cell in cells {
            let Range { mut start, end }: Range<usize> = cell.piece.range();
            for border in (start + 1..=end).filter(|slot| is_border[*slot]) {
                let content: Content<'a> = part_of(cell.piece.content, start - cell.piece.start, border - start);
                parts.push(Cell {
                    piece: Piece {
                        start,
                        slots: border - start,
                        content,
                        ..cell.piece
                    },
                    ..*cell
                });
                start = border;
            }
        }
        parts.sort_by_key(|cell| (cell.piece.start, cell.piece.birth, !cell.is_own));
        parts
    }

    fn is_of_own_state(&self, number: u64, have: u64, cell: &Cell<'_>) -> bool {
        match cell.piece.birth {
            0 => number * LEAF_SLOTS + (cell.piece.start as u64) < self.filled_blocks(),
            birth => birth <= have,
        }
    }

    /// Plans the moves for the cells that cover the same addresses, by the table in the module's documentation.
    fn plan(&self, number: u64, have: u64, column: &[Cell<'_>], moves: &mut Moves) -> Result<(), Mismatch> {
        let mut time_before: Option<u64> = None;
        for same in column.chunk_by(|one, other| one.piece.birth == other.piece.birth) {
            let to: Option<u64> = match same {
                [own, wanted] if own.is_own && !wanted.is_own => Some(own.time.min(have).max(wanted.time)),
                [own] if own.is_own && column.len() == 1 && mutated!(self.seeded, StateForgetsTrims) => Some(own.time),
                [own] if own.is_own => self.is_of_own_state(number, have, own).then_some(own.time.min(have)),
                [wanted] if wanted.piece.is_hole() && mutated!(self.seeded, KeepsWhatItHasNot) => None,
                [wanted] if wanted.piece.is_hole() => return Err(Mismatch),
                [filled] if filled.piece.birth == 0 && !self.is_of_own_state(number, have, filled) => {
                    let written: u64 = column.get(1).map_or(NOW, |next| next.piece.birth);
                    self.chain.living_from(have.min(written - 1)).max(Some(filled.time))
                }
                [wanted] => Some(wanted.time),
                _ => return Err(Mismatch),
            };
            if let Some(time) = to {
                // Rules 1 and 2 of the map: the lifetimes at one address do not overlap.
                let birth: u64 = same[0].piece.birth;
                if birth > time || time_before.replace(time) >= Some(birth) {
                    return Err(Mismatch);
                }
            }
            moves.add(&same[0], to);
        }
        Ok(())
    }

    /// Executes the moves. Removes all slots before it inserts any, because one may take the place of another.
    fn make(&mut self, number: u64, moves: &Moves, mut born: impl FnMut(DiskRun)) {
        let piece_of = |own: &Move| with_crcs(own.piece, &moves.crcs[own.crcs.clone()]);
        let mut left: BTreeSet<u64> = BTreeSet::new();
        for own in &moves.list {
            match (own.from, own.piece.content) {
                (Some(time), _) => {
                    self.take_out(leaf_of(time, number), &piece_of(own));
                    left.insert(time);
                }
                (None, Content::Data { block, .. }) => born(DiskRun::new(block.0, own.piece.data_slots())),
                (None, _) => {}
            }
        }
        for own in &moves.list {
            let piece: Piece<'_> = piece_of(own);
            match own.to {
                Some(NOW) => self.fill(number, piece.range(), piece.content, piece.birth),
                Some(at) => self
                    .deltas
                    .put(at, number, &piece, self.chain.interval(piece.birth), &mut self.marks),
                None => self.marks.garbage(&piece.content),
            }
        }
        for id in left.into_iter().map(|time| leaf_of(time, number)) {
            if self
                .layer(id.owner)
                .and_then(|layer| layer.leaves.here(number))
                .is_some_and(Leaf::is_empty)
            {
                match id.owner {
                    Owner::Head => self.head.leaves.take(id, &mut self.marks),
                    Owner::Delta(at) => self.deltas.take_leaf(at, number, &mut self.marks),
                };
            }
        }
    }

    fn take_out(&mut self, id: LeafId, piece: &Piece<'_>) {
        let interval: u64 = self.chain.interval(piece.birth);
        if let (Some(layer), marks) = self.layer_and_marks(id.owner) {
            layer.leaves.change(id, piece.range(), marks, |leaf| {
                leaf.fill(piece.range(), Content::Hole, 0);
            });
            layer.counts.sub(interval, piece.data_slots());
        }
    }
}

impl StagedRow {
    fn blocks(&self) -> Range<u64> {
        self.row.lba.0..self.row.lba.0 + u64::from(self.row.slots)
    }

    /// Whether a row lies within one leaf, as the rows of every release do.
    pub(crate) fn is_in_one_leaf(row: &Row) -> bool {
        row.lba.0 % LEAF_SLOTS + u64::from(row.slots) <= LEAF_SLOTS
    }

    /// The row's slots in the leaf `number`. Data that was not sent appears as a hole.
    pub(super) fn piece(&self, number: u64) -> Piece<'_> {
        self.cell(number).piece
    }

    fn cell(&self, number: u64) -> Cell<'_> {
        let content: Content<'_> = match &self.row.content {
            RowContent::Data(crcs) => Content::Data {
                block: self.block,
                crcs,
            },
            RowContent::Kept => Content::Hole,
            RowContent::Zero => Content::Zero,
            RowContent::Trimmed => Content::Trimmed,
        };
        let slots: Range<usize> = slots_of(number, &self.blocks());
        Cell {
            piece: Piece {
                start: slots.start,
                slots: slots.len(),
                birth: self.row.birth.get(),
                content,
            },
            time: if self.owner == LogIndex(0) {
                NOW
            } else {
                self.owner.get()
            },
            is_own: false,
        }
    }
}

const fn leaf_of(time: u64, number: u64) -> LeafId {
    if time == NOW {
        LeafId::head(number)
    } else {
        LeafId::delta(time, number)
    }
}

pub(super) fn part_of(content: Content<'_>, skipped: usize, slots: usize) -> Content<'_> {
    match content {
        Content::Data { block, crcs } => Content::Data {
            block: block.advance(skipped as u64),
            crcs: &crcs[skipped..][..slots],
        },
        other => other,
    }
}

const fn with_crcs<'a>(
    Piece {
        start,
        slots,
        birth,
        content,
    }: Piece<'_>,
    crcs: &'a [u32],
) -> Piece<'a> {
    let content: Content<'a> = match content {
        Content::Data { block, .. } => Content::Data { block, crcs },
        Content::Zero => Content::Zero,
        Content::Trimmed => Content::Trimmed,
        Content::Hole => Content::Hole,
    };
    Piece {
        start,
        slots,
        birth,
        content,
    }
}
