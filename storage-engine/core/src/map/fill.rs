//! Flattening a clone: copies (*fills*) the base's blocks into its map until it no longer needs the base.
//!
//! The leader reads the base in address order and proposes its blocks. An entry takes effect only if it begins at the *fill position*,
//! the address up to which the clone is filled. That position is therefore replicated state, and a duplicate or stale entry has no
//! effect on any replica. Below it the base is no longer visible, and the map is an ordinary one: a trim leaves a hole. The entry that
//! fills the last block also drops the base.
//!
//! # Where a block goes
//! A *time* is a snapshot that is not deleted, or the current volume. Where the base is visible, a slot of the head is only ever
//! replaced by another slot, never removed. So at each address, the times that show the base are the oldest ones, and all later times
//! show the clone's own data.
//!
//! The block goes where the **newest time that shows the base** looks first: into the head for the current volume, otherwise into that
//! snapshot's delta. Its birth is 0, before every entry.
//!
//! 1. *That place is empty.* A slot in a delta is visible in its snapshot (rule 1 of [`super`]), but this one shows the base.
//! 2. *All times that showed the base now show the block.* A search from an older delta finds no other slot first. Such a slot would be
//!    visible at that time or, if younger, at a time in between, and those all show the base. Birth 0 is not after any of them.
//! 3. *No other time shows it.* Newer times do not search that delta, and if the block is in the head, there is no newer time.
//! 4. *At one address, slots in newer deltas are still younger,* because 0 is the oldest birth. So rule 2 of [`super`] still holds, and
//!    deleted snapshots still merge correctly. A delta that is being merged away is not a time. Any slot that it still has at the
//!    address is younger than the block, and is found after it or not at all.
//! 5. *Every time shows the same on all replicas,* although they differ in how far deleted snapshots are merged, and a leader may have
//!    a mark, which is a time only there. A block in a mark's delta is treated like its other slots when the mark is dropped: it moves
//!    to the next older snapshot, or becomes garbage if there is none.
//!
//! If no time shows the base at an address, the entry's block is garbage at once. The leader omits such blocks.
//!
//! Snapshots are searched from the oldest, up to the first that has a slot. A later one may only seem to show the base: after a state
//! transfer, a snapshot that the leader has deleted lacks slots. A block put there would replace an older snapshot's data in the merge.
//!
//! # Birth 0 elsewhere
//! Two times that showed the base do not differ there ([`super::changed`]). Space accounting counts the block in the oldest interval.
//! In a state transfer, birth 0 does not tell whether the receiver has a block. It reports its fill position at the start of the
//! transfer instead, which is equivalent because the position only rises.

use std::ops::Range;

use cairn_api::units::Lba;

use super::chain::NOW;
use super::leaf::{Content, Piece};
use super::volume::leaf_ranges;
use super::{BlockMap, DiskBlock};
use crate::mutation::mutated;

/// The birth index of blocks that were copied from the base.
const BIRTH: u64 = 0;

impl BlockMap {
    /// Applies a flattening step at `lba`: `skip` blocks need no copy, and the next ones are on the disk from `first`
    /// on, with these checksums. Returns `false`, and changes nothing, unless the step begins at the fill position and
    /// fits the base.
    pub fn fill_from_base(&mut self, lba: Lba, skip: u64, first: DiskBlock, crcs: &[u32]) -> bool {
        let range = self.base_range();
        let start = lba.0.saturating_add(skip);
        let end = start.saturating_add(crcs.len() as u64);
        if lba.0 != range.start || end > range.end || range.is_empty() {
            return false;
        }
        let mut done = 0;
        for (leaf, slots) in leaf_ranges(start..end) {
            let next = done + slots.len();
            self.fill_leaf(leaf, slots, first.advance(done as u64), &crcs[done..next]);
            done = next;
        }
        let is_over = end == range.end || mutated!(self.seeded, BaseDroppedTooEarly);
        let base = self.base().filter(|_| !is_over);
        self.set_base(base, if is_over { range.end } else { end });
        true
    }

    /// The oldest view that a user can read. If it does not show the base at an address, no view does.
    pub(crate) fn oldest_time(&self) -> super::View<'_> {
        let oldest = self.chain.users().next();
        oldest.map_or_else(|| self.now(), |(at, link)| self.view_at(at, link.size_blocks))
    }

    /// Inserts blocks that were copied from the base into slots of one leaf.
    pub(super) fn fill_leaf(&mut self, number: u64, slots: Range<usize>, first: DiskBlock, crcs: &[u32]) {
        let origin: usize = slots.start;
        for (range, time) in self.newest_times_of_base(number, slots) {
            let offset: usize = range.start - origin;
            let content: Content<'_> = Content::Data {
                block: first.advance(offset as u64),
                crcs: &crcs[offset..offset + range.len()],
            };
            match time {
                Some(time) => self.put_filled(time, number, range, content),
                None if mutated!(self.seeded, FlattenOverwritesNewer) => self.put_filled(NOW, number, range, content),
                None => self.marks.garbage(&content),
            }
        }
    }

    /// Splits slots of a leaf into ranges, each with the newest snapshot (or [`NOW`]) that shows the base there, if any
    /// does.
    fn newest_times_of_base(&self, number: u64, slots: Range<usize>) -> Vec<(Range<usize>, Option<u64>)> {
        let mut found: Vec<(Range<usize>, Option<u64>)> = Vec::new();
        let mut open: Vec<Range<usize>> = Vec::new();
        for (range, is_own) in self.parts(NOW, number, slots) {
            if is_own {
                open.push(range);
            } else {
                found.push((range, Some(NOW)));
            }
        }
        let mut before: Option<u64> = None;
        for (time, _) in self.chain.living() {
            for (range, is_own) in std::mem::take(&mut open)
                .into_iter()
                .flat_map(|range| self.parts(time, number, range))
            {
                if is_own {
                    found.push((range, before));
                } else {
                    open.push(range);
                }
            }
            before = Some(time);
        }
        found.extend(open.into_iter().map(|range| (range, before)));
        found
    }

    /// Splits slots of a leaf into ranges that are mapped in the snapshot `time` (`true`), and ranges that are holes.
    fn parts(&self, time: u64, number: u64, range: Range<usize>) -> Vec<(Range<usize>, bool)> {
        let mut parts = Vec::new();
        let mut next = range.start;
        for piece in self.resolve(time, number, range.clone()) {
            if piece.start > next {
                parts.push((next..piece.start, false));
            }
            parts.push((piece.range(), true));
            next = piece.range().end;
        }
        if next < range.end {
            parts.push((next..range.end, false));
        }
        parts
    }

    fn put_filled(&mut self, time: u64, number: u64, range: Range<usize>, content: Content<'_>) {
        if time == NOW {
            return self.fill(number, range, content, BIRTH);
        }
        let piece = Piece {
            start: range.start,
            slots: range.len(),
            birth: BIRTH,
            content,
        };
        self.deltas
            .put(time, number, &piece, self.chain.interval(BIRTH), &mut self.marks);
    }
}
