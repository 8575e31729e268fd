//! The map of a witness, and how a data replica merges it into its own (`docs/internals/witness.md`).
//!
//! A witness has only the slots that were born after its *mirrored entry*, up to which the data replicas have the whole log. So its map
//! is like a clone's, over the volume at that entry: where it has no slot, nothing has changed, and a trim leaves a tombstone. Snapshots
//! work as always. While the data replicas keep up, the map is empty.
//!
//! # Obsolete slots
//! When the mirrored entry advances, the slots born by then are obsolete. They are never sent, because a receiver has applied that
//! entry. So it does not matter that elided entries do not replace them, and they can be freed in the background. Freeing one cannot
//! expose another in its place: all that a search finds after it are younger than its snapshot (rule 2 of [`super`]).
//!
//! Blocks filled from a base have birth 0. A receiver says how far it is filled, and they are freed once the last fill is mirrored. A
//! witness does not see mirrored writes, so it may keep such a block for a newer time than a data replica does, but never for an older one.
//!
//! # Merging the changes
//! A data replica that has applied `have` is sent the slots born after that, of the volume and of all snapshots. It begins an ordinary
//! [transfer](super::transfer), and then replays them at each address in the order of their births, as their entries would have. Each
//! moves its predecessor to the newest snapshot that is older than itself. Versions that were not sent are visible at no time, so they
//! would have been garbage. Filled blocks come last, because [`super::fill`] gives the same result at any time while trims leave
//! tombstones. The only difference to a replica that has applied the entries is a tombstone for a hole, below the fill position.
//!
//! A replica that has discarded its own state in the middle of a transfer has no single `have`. But each of the transfer's prefixes is
//! the volume at one index, with all snapshots that outlive it, so the changes since that index are merged there in the same way. Such a
//! map has forgotten its fill position, so nothing may have been filled since.

use std::ops::Range;

use cairn_api::ids::LogIndex;
use cairn_format::entry::EntryId;
use cairn_format::transfer::{END, Prefix};
use cairn_format::volume_state::VolumeState;

use super::leaf::{Content, LEAF_SLOTS, Piece};
use super::restage::{LEAF_COST, part_of};
use super::transfer::known_after;
use super::volume::{Heir, slots_of};
use super::{BlockMap, DiskRun, Mismatch, Missing, StagedRow};

/// Tracks which part of the log a witness need not store, because the data replicas have it.
pub(super) struct Mirror {
    entry: EntryId,
    /// An upper bound on the Raft index of the flattening entries whose blocks the map has.
    filled_at: LogIndex,
    /// The mirrored index when the last pass to free obsolete slots began.
    freed: LogIndex,
    /// The next leaf number of that pass, while it runs.
    next_leaf: Option<u64>,
}

impl BlockMap {
    /// Whether this is the map of a witness.
    pub const fn is_witness(&self) -> bool {
        self.witness.is_some()
    }

    /// For a witness, the last entry that the data replicas are known to have. The witness keeps only later changes.
    pub fn mirrored(&self) -> Option<EntryId> {
        self.witness.as_ref().map(|mirror| mirror.entry)
    }

    /// For a witness, the size of its map in a checkpoint, which grows with trims too. Otherwise 0.
    pub(crate) fn witness_index_bytes(&self) -> u64 {
        self.witness.as_ref().map_or(0, |_| self.marks.index.bytes())
    }

    /// Makes this the map of a witness that has applied the log up to `applied`, and whose data replicas have it up to
    /// `entry`.
    pub(crate) fn set_mirrored(&mut self, entry: EntryId, applied: LogIndex) {
        self.witness = Some(Box::new(Mirror {
            entry,
            filled_at: applied,
            freed: LogIndex(0),
            next_leaf: None,
        }));
    }

    /// Records that the data replicas have the log up to `entry`, which this witness has applied.
    pub(crate) fn raise_mirrored(&mut self, entry: EntryId) {
        if let Some(mirror) = &mut self.witness {
            mirror.entry = mirror.entry.max(entry);
        }
    }

    /// Records that the entry at `index` has copied blocks from a base.
    pub(crate) fn note_fill(&mut self, index: LogIndex) {
        if let Some(mirror) = &mut self.witness {
            mirror.filled_at = index;
        }
    }

    /// Installs a state that the data replicas have on a witness that has applied `have`. All its slots become
    /// obsolete.
    pub(crate) fn install_mirrored(&mut self, have: LogIndex, state: &VolumeState) {
        self.begin_transfer(have, state, 0);
        self.skip_to(END);
        self.install_transfer(state);
        self.set_mirrored(state.last(), state.index);
    }

    /// Whether a witness may have slots to free, because the data replicas have them.
    pub(crate) fn is_freeing_mirrored(&self) -> bool {
        self.witness.as_ref().is_some_and(|mirror| {
            mirror.next_leaf.is_some() || (mirror.freed < mirror.entry.index && self.next_leaf(0).is_some())
        })
    }

    /// Visits about `slots_max` slots, and frees the obsolete ones. Returns the evicted leaves that it needs to
    /// continue.
    pub(crate) fn free_mirrored(&mut self, slots_max: u64) -> Missing {
        let Some(mirror) = &mut self.witness else {
            return Missing::new();
        };
        if mirror.next_leaf.is_none() {
            mirror.freed = mirror.entry.index;
        }
        let (mirrored, filled_at): (u64, u64) = (mirror.entry.index.get(), mirror.filled_at.get());
        let (mut next, mut missing): (Option<u64>, Missing) = (mirror.next_leaf.or(Some(0)), Missing::new());
        let mut cost: u64 = 0;
        while cost < slots_max
            && let Some(from) = next
        {
            next = self.next_leaf(from);
            let Some(number) = next else { break };
            missing = self.evicted_ahead(number, |_| true);
            if !missing.is_empty() {
                break;
            }
            cost += self.free_born(number, |birth| if birth == 0 { filled_at } else { birth } <= mirrored);
            next = Some(number + 1);
        }
        self.witness.iter_mut().for_each(|mirror| mirror.next_leaf = next);
        missing
    }

    /// Whether a witness's changes up to `state` can be merged into the map. They cannot if it has part of another
    /// transfer.
    pub(crate) fn may_stage_changes(&self, state: &VolumeState) -> bool {
        self.transfer().is_none_or(|transfer| {
            let mut earlier = transfer.earlier.iter();
            transfer.target() == Some(state.last())
                && earlier.all(|prefix| prefix.mark == transfer.have || prefix.end <= transfer.staged.end)
        })
    }

    /// Whether a witness's changes from `mirrored` up to `state` complete a map whose own state was discarded.
    pub(crate) fn may_complete(&self, mirrored: LogIndex, state: &VolumeState) -> bool {
        let Some(transfer) = self.transfer().filter(|transfer| transfer.rollback.is_none()) else {
            return false;
        };
        let (from, prefixes): (u64, [Prefix; 3]) = match transfer.target() == Some(state.last()) {
            true => (transfer.staged.end, transfer.earlier),
            false => (0, known_after(transfer)),
        };
        // With three different prefixes, a fourth may have been forgotten.
        let is_exact: bool = [prefixes, transfer.earlier]
            .iter()
            .any(|own| own[0] == own[1] || own[1] == own[2]);
        let is_newest: bool = transfer.staged.mark == transfer.birth_max && transfer.birth_max <= state.index;
        let is_covered = |prefix: &Prefix| {
            prefix.end <= from || (prefix.mark >= mirrored && prefix.filled_blocks == state.filled_blocks)
        };
        is_exact && is_newest && prefixes.iter().all(is_covered) && self.may_stage(transfer.have, state)
    }

    /// As [`Self::stage_leaf`], but `rows` are only what has changed since the replica's own state.
    pub(crate) fn stage_changes(
        &mut self,
        number: u64,
        end: u64,
        rows: &[StagedRow],
        mut born: impl FnMut(DiskRun),
    ) -> Result<u64, Mismatch> {
        let have: u64 = self.transfer().ok_or(Mismatch)?.have.get();
        let mut pieces: Vec<Piece<'_>> = rows.iter().map(|row| row.piece(number)).collect();
        let is_sound = |piece: &Piece<'_>| match piece.content {
            Content::Data { .. } => piece.birth == 0 || piece.birth > have,
            Content::Zero | Content::Trimmed => piece.birth > have,
            Content::Hole => false,
        };
        if !pieces.iter().all(is_sound) {
            return Err(Mismatch);
        }
        pieces.sort_by_key(|piece| (piece.birth == 0, piece.birth));
        let mut blocks: u64 = 0;
        for piece in &pieces {
            self.stage_change(number, piece, |run| {
                blocks += run.count;
                born(run);
            });
        }
        self.skip_to(end.min((number + 1) * LEAF_SLOTS));
        self.transfer
            .iter_mut()
            .for_each(|transfer| transfer.staged_blocks += blocks);
        Ok(LEAF_COST + 2 * pieces.len() as u64)
    }

    fn stage_change(&mut self, number: u64, piece: &Piece<'_>, born: impl FnOnce(DiskRun)) {
        let (slots, base): (Range<usize>, Range<usize>) = (piece.range(), slots_of(number, &self.base_range()));
        let over_base: Range<usize> = base.start.clamp(slots.start, slots.end)..base.end.clamp(slots.start, slots.end);
        let heir: Option<Heir> = self.chain.older(piece.birth).map(|at| Heir { at, born_by: at });
        match piece.content {
            Content::Data { .. } if piece.birth == 0 => {
                let part: Content<'_> = part_of(piece.content, over_base.start - slots.start, over_base.len());
                if let Content::Data {
                    block,
                    crcs: crcs @ [_, ..],
                } = part
                {
                    born(DiskRun::new(block.0, crcs.len() as u64));
                    self.fill_leaf(number, over_base, block, crcs);
                }
            }
            Content::Data { block, crcs } => {
                born(DiskRun::new(block.0, crcs.len() as u64));
                self.replace(number, slots, piece.content, piece.birth, heir);
            }
            Content::Zero => self.replace(number, slots, Content::Zero, piece.birth, heir),
            Content::Trimmed | Content::Hole => {
                for (slots, content) in [
                    (slots.start..over_base.start, Content::Hole),
                    (over_base.clone(), Content::Trimmed),
                    (over_base.end..slots.end, Content::Hole),
                ] {
                    if !slots.is_empty() && (!matches!(content, Content::Hole) || self.head.leaves.has(number)) {
                        self.replace(number, slots, content, piece.birth, heir);
                    }
                }
            }
        }
    }
}
