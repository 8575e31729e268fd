//! Read-only views of a block map: resolves addresses in a snapshot or in the current volume.

use std::ops::Range;

use cairn_api::ids::{LogIndex, SnapshotId};
use cairn_api::units::Lba;

use super::chain::NOW;
use super::layer::Owner;
use super::leaf::{LEAF_SLOTS, Piece};
use super::runs::{Runs, Span};
use super::volume::{check, leaves_of, place, slot_of, slots_of};
use super::{BlockMap, MapRun, Slot};

/// How many leaf numbers one step of a walk over a map covers: 256 MiB of a full volume.
const STEP_NUMBERS: usize = 128;

/// A read-only view of a snapshot or of the live volume.
#[derive(Clone, Copy)]
pub struct View<'a> {
    map: &'a BlockMap,
    /// The snapshot's index, or [`NOW`].
    pub(super) at: u64,
    size_blocks: u64,
}

impl BlockMap {
    /// The volume as a snapshot shows it; `None` if there is no such snapshot, or it was deleted.
    pub fn snapshot(&self, id: SnapshotId) -> Option<View<'_>> {
        let (at, link) = self.chain.find(id)?;
        Some(self.view_at(at, link.size_blocks))
    }

    /// The volume as the snapshot of this index shows it.
    pub(super) const fn view_at(&self, at: u64, size_blocks: u64) -> View<'_> {
        View {
            map: self,
            at,
            size_blocks,
        }
    }

    /// The live volume, as of the last applied entry. It excludes what a state transfer has staged.
    pub fn now(&self) -> View<'_> {
        View {
            map: self,
            at: self.transfer().map_or(NOW, |transfer| transfer.have.get()),
            size_blocks: self.size_blocks(),
        }
    }

    /// The part of a range that one step of a walk over an owner's leaves covers.
    pub(crate) fn step_of(&self, owner: Owner, range: Range<u64>) -> Range<u64> {
        let beyond: Option<u64> = self
            .layer(owner)
            .and_then(|layer| layer.leaves.numbers(leaves_of(&range)).nth(STEP_NUMBERS));
        range.start..beyond.map_or(range.end, |number| number * LEAF_SLOTS)
    }

    /// How many leaves the head has in a range, up to `most`.
    pub(crate) fn head_leaves_in(&self, range: &Range<u64>, most: usize) -> usize {
        self.head.leaves.numbers(leaves_of(range)).take(most).count()
    }

    /// The mapped pieces of one leaf in the snapshot `at`, in order (rule 3 of [`super`]). For each address, that is
    /// the first slot found in the snapshot's delta, the newer deltas and the head, if it was written by `at`.
    pub(super) fn resolve(&self, at: u64, number: u64, slots: Range<usize>) -> Vec<Piece<'_>> {
        let mut found = Vec::new();
        let mut open = vec![slots];
        for (_, leaf) in self.leaves_at(number, at) {
            let mut still_open: Vec<Range<usize>> = Vec::new();
            for piece in open.into_iter().flat_map(|range| leaf.pieces(range)) {
                if !piece.is_hole() {
                    if piece.birth <= at {
                        found.push(piece);
                    }
                    continue;
                }
                match still_open.last_mut() {
                    Some(last) if last.end == piece.start => last.end = piece.range().end,
                    _ => still_open.push(piece.range()),
                }
            }
            open = still_open;
            if open.is_empty() {
                break;
            }
        }
        found.sort_unstable_by_key(|piece| piece.start);
        found
    }

    /// The numbers in a range of the leaves that the delta of `at`, a newer one or the head has.
    pub(super) fn leaf_numbers(&self, at: u64, range: Range<u64>) -> impl Iterator<Item = u64> {
        let Range { start, end } = range;
        let mut next = start;
        std::iter::from_fn(move || {
            if next >= end || self.absent.is_enough() {
                return None;
            }
            let head = self.head.leaves.numbers(next..end).next();
            let delta = self.deltas.next_leaf(at, next, end);
            let number = head.into_iter().chain(delta).min()?;
            next = number + 1;
            Some(number)
        })
    }
}

/// An iterator over the pieces of either kind of view. The live volume is read most, and needs no search of deltas.
enum Spans<H, P> {
    Head(H),
    Past(P),
}

impl<'a, H: Iterator<Item = Span<'a>>, P: Iterator<Item = Span<'a>>> Iterator for Spans<H, P> {
    type Item = Span<'a>;

    fn next(&mut self) -> Option<Span<'a>> {
        match self {
            Self::Head(head) => head.next(),
            Self::Past(past) => past.next(),
        }
    }
}

impl<'a> View<'a> {
    /// The volume's size in this view.
    pub const fn size_blocks(&self) -> u64 {
        self.size_blocks
    }

    /// The Raft index that created the snapshot; `None` for the live volume.
    pub fn at(&self) -> Option<LogIndex> {
        (self.at != NOW).then_some(LogIndex(self.at))
    }

    /// The mapped pieces in a range, in order, with their volume addresses. A view of the live volume also returns
    /// holes.
    pub(super) fn spans(self, range: Range<u64>) -> impl Iterator<Item = Span<'a>> {
        if self.at == NOW {
            Spans::Head(self.map.head.spans(Owner::Head, range, &self.map.absent))
        } else {
            Spans::Past(self.resolved(range))
        }
    }

    /// The part of a range that one step of a walk covers.
    pub(crate) fn step_of(self, range: Range<u64>) -> Range<u64> {
        let beyond: Option<u64> = self.map.leaf_numbers(self.at, leaves_of(&range)).nth(STEP_NUMBERS);
        range.start..beyond.map_or(range.end, |number| number * LEAF_SLOTS)
    }

    /// As [`Self::spans`], for callers outside the map.
    pub(crate) fn pieces(self, range: Range<u64>) -> impl Iterator<Item = (u64, Piece<'a>)> {
        self.spans(range).map(|span| (span.lba, span.piece))
    }

    fn resolved(self, range: Range<u64>) -> impl Iterator<Item = Span<'a>> {
        let numbers = self.map.leaf_numbers(self.at, leaves_of(&range));
        numbers.flat_map(move |number| {
            let found = self.map.resolve(self.at, number, slots_of(number, &range));
            found.into_iter().map(move |piece| Span::new(number, piece))
        })
    }

    /// As [`BlockMap::runs`].
    ///
    /// # Panics
    /// If the range is beyond the volume's size in this view.
    pub fn runs(self, lba: Lba, blocks: u64) -> impl Iterator<Item = MapRun<'a>> {
        check(lba, blocks.max(1), self.size_blocks);
        let range = lba.0..lba.0 + blocks;
        Runs::new(range.clone(), self.spans(range))
    }

    /// The slot of one block in this view.
    pub fn slot(self, lba: Lba) -> Slot {
        check(lba, 1, self.size_blocks);
        let (number, slot) = place(lba.0);
        let found = self.map.resolve(self.at, number, slot..slot + 1);
        found.first().map_or(Slot::Hole, slot_of)
    }

    /// The map that this is a view of.
    pub(crate) const fn map(&self) -> &'a BlockMap {
        self.map
    }
}
