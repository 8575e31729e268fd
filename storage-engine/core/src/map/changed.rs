//! Changed block tracking: the exact difference between two snapshots, computed from the map alone.
//!
//! A block has changed if a different slot is visible at its address: it was written, zeroed or trimmed in between, and that is still
//! visible. Slots at one address have distinct births, so comparing the births (or their absence) is enough. A hole that was written
//! and trimmed again in between has not changed. The result is the same on every replica, however far it has merged deleted snapshots.
//!
//! In a clone, a block that shows the base in both snapshots has not changed, even if it was filled in between. Filling affects all
//! snapshots that show the base at once ([`super::fill`]), so both have no slot, or both have the same one.
//!
//! # Unchanged leaves are not read
//! If no delta from the earlier snapshot up to the later one has a leaf, both find the same slot first at each of its addresses. If
//! that was born by the earlier one, both show it. The directory knows both facts without the leaf, once it has been read since the start.

use cairn_api::ids::LogIndex;
use cairn_api::units::Lba;

use super::chain::NOW;
use super::layer::Owner;
use super::leaf::{Content, LEAF_SLOTS, Piece, SLOTS};
use super::view::View;
use super::volume::{check, leaves_of, slots_of};
use crate::mutation::mutated;

/// Skipping this many unchanged leaves takes as long as comparing one.
const SKIPS_PER_LEAF: usize = 4;

/// The content of a changed block in the later snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChangeKind {
    /// The block contains data.
    Data,
    /// Zeros, allocated or not.
    Zero,
}

/// A run of consecutive changed blocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Change {
    /// The volume address of the first block.
    pub lba: Lba,
    /// The number of blocks.
    pub blocks: u64,
    /// The blocks' content in the later snapshot.
    pub kind: ChangeKind,
}

/// One page of the list of changed blocks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChangedRows {
    /// The changed runs, in address order.
    pub rows: Vec<Change>,
    /// The address at which the next page begins; `None` after the last.
    pub next: Option<Lba>,
}

/// A run of slots as a snapshot or the live volume shows it.
#[derive(Clone, Copy)]
struct Visible {
    end: usize,
    /// The Raft index that wrote the slots: 0 if they were copied from a base, `None` for a hole.
    birth: Option<u64>,
    kind: ChangeKind,
}

/// The direction of a difference: towards the later snapshot, or back to the earlier one for a revert.
#[derive(Clone, Copy)]
enum Towards {
    Later,
    /// Towards the earlier snapshot. Slots that were written after this index are already reverted.
    Earlier(LogIndex),
}

impl Towards {
    /// The content that the slots get in this direction; `None` if they need no change.
    fn kind(self, old: Visible, new: Visible) -> Option<ChangeKind> {
        match self {
            _ if new.birth == old.birth => None,
            Self::Later => Some(new.kind),
            Self::Earlier(begun) => (new.birth <= Some(begun.get())).then_some(old.kind),
        }
    }
}

impl<'a> View<'a> {
    /// The blocks in a range that changed between `from` and this view, as maximal runs in address order. `from` is an
    /// earlier view of the same map, or `None` for an empty volume.
    ///
    /// # Panics
    /// If the range leaves the volume.
    pub fn changed_since(self, from: Option<View<'a>>, lba: Lba, blocks: u64) -> impl Iterator<Item = Change> + 'a {
        self.difference(from, Towards::Later, lba, blocks)
    }

    fn difference(
        self,
        from: Option<Self>,
        towards: Towards,
        lba: Lba,
        blocks: u64,
    ) -> impl Iterator<Item = Change> + 'a {
        check(lba, blocks.max(1), self.size_blocks());
        let range = lba.0..lba.0 + blocks;
        let earliest = from.map_or(self.at, |from| from.at);
        let numbers = self
            .map()
            .leaf_numbers(earliest, leaves_of(&range))
            .filter(move |number| self.may_differ(from, *number));
        let mut changes = numbers.flat_map(move |number| {
            let slots = slots_of(number, &range);
            let map = self.map();
            let now: Vec<Piece<'_>> = map.resolve(self.at, number, slots.clone());
            let before: Vec<Piece<'_>> = from
                .map(|from| map.resolve(from.at, number, slots.clone()))
                .unwrap_or_default();
            let (mut now, mut before): (&[Piece<'_>], &[Piece<'_>]) = (&now, &before);
            let (mut rows, mut slot): (Vec<Change>, usize) = (Vec::new(), slots.start);
            while slot < slots.end {
                let [new, old]: [Visible; 2] = [&mut now, &mut before].map(|pieces| visible(pieces, slot));
                let end: usize = new.end.min(old.end).min(slots.end);
                if let Some(kind) = towards.kind(old, new)
                    && (new.birth.is_some() || !mutated!(map.seeded, ChangesMissTrims))
                {
                    rows.push(Change {
                        lba: Lba(number * LEAF_SLOTS + slot as u64),
                        blocks: (end - slot) as u64,
                        kind,
                    });
                }
                slot = end;
            }
            rows
        });
        let mut pending = None;
        std::iter::from_fn(move || {
            let mut row: Change = pending.take().or_else(|| changes.next())?;
            for next in changes.by_ref() {
                if next.lba.0 == row.lba.0 + row.blocks && next.kind == row.kind {
                    row.blocks += next.blocks;
                } else {
                    pending = Some(next);
                    break;
                }
            }
            Some(row)
        })
    }

    /// One page of [`Self::changed_since`] from `lba` to the end of the volume. It compares at most `leaves_max` leaves
    /// and returns at most `rows_max` runs. A run may be split between pages.
    ///
    /// # Panics
    /// If `lba` is beyond the volume, or a limit is 0.
    pub fn changes_from(self, from: Option<View<'a>>, lba: Lba, leaves_max: usize, rows_max: usize) -> ChangedRows {
        self.page(from, Towards::Later, lba, leaves_max, rows_max)
    }

    /// Like [`Self::changes_from`], for the blocks that a revert to `target` has to write. Omits blocks written after
    /// the index `begun`.
    pub(crate) fn changes_back(
        self,
        target: Self,
        begun: LogIndex,
        lba: Lba,
        leaves_max: usize,
        rows_max: usize,
    ) -> ChangedRows {
        self.page(Some(target), Towards::Earlier(begun), lba, leaves_max, rows_max)
    }

    fn page(self, from: Option<Self>, towards: Towards, lba: Lba, leaves_max: usize, rows_max: usize) -> ChangedRows {
        assert!(leaves_max > 0 && rows_max > 0, "a look at nothing would not get on");
        let size = self.size_blocks();
        assert!(lba.0 <= size, "{lba} is beyond a volume of {size} blocks");
        let earliest = from.map_or(self.at, |from| from.at);
        let mut left: usize = leaves_max.saturating_mul(SKIPS_PER_LEAF);
        let beyond: Option<u64> = self
            .map()
            .leaf_numbers(earliest, leaves_of(&(lba.0..size)))
            .find(|number| {
                let is_spent: bool = left == 0;
                left = left.saturating_sub(if self.may_differ(from, *number) {
                    SKIPS_PER_LEAF
                } else {
                    1
                });
                is_spent
            });
        let end: u64 = beyond.map_or(size, |number| number * LEAF_SLOTS);
        let mut rows = Vec::new();
        if lba.0 == size {
            return ChangedRows { rows, next: None };
        }
        for row in self.difference(from, towards, lba, end - lba.0) {
            if rows.len() == rows_max {
                let next = Some(row.lba);
                return ChangedRows { rows, next };
            }
            rows.push(row);
        }
        let next = (end < size).then_some(Lba(end));
        ChangedRows { rows, next }
    }

    /// `false` if the leaves of this number are known to have the same content in `from` and in this view.
    fn may_differ(self, from: Option<Self>, number: u64) -> bool {
        let Some(from) = from else { return true };
        let is_younger = |owner: Owner| {
            self.map()
                .layer(owner)
                .is_some_and(|layer| !layer.leaves.is_born_by(number, from.at))
        };
        is_younger(Owner::Head)
            || self
                .map()
                .deltas
                .holders(number, from.at)
                .any(|at| at < self.at || is_younger(Owner::Delta(at)))
    }

    /// Whether this view is no later than `other`, a view of the same map.
    pub const fn is_by(&self, other: &Self) -> bool {
        self.at <= other.at
    }
}

/// The run that the sorted `pieces` show from `slot` on. Drops the pieces before `slot`.
fn visible(pieces: &mut &[Piece<'_>], slot: usize) -> Visible {
    while let [first, rest @ ..] = pieces
        && first.range().end <= slot
    {
        *pieces = rest;
    }
    let Some(piece) = pieces.first().filter(|piece| piece.start <= slot) else {
        return Visible {
            end: pieces.first().map_or(SLOTS, |next| next.start),
            birth: None,
            kind: ChangeKind::Zero,
        };
    };
    let kind = match piece.content {
        Content::Data { .. } => ChangeKind::Data,
        Content::Zero | Content::Trimmed | Content::Hole => ChangeKind::Zero,
    };
    assert!(piece.birth < NOW, "a slot has a birth");
    Visible {
        end: piece.range().end,
        birth: Some(piece.birth),
        kind,
    }
}
