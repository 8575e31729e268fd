//! State transfer in place: a replica merges a leader's state into its own map, and keeps its own state as a snapshot meanwhile.
//!
//! The leader's state at the index `s` descends from the replica's at `have`. Had the replica taken a snapshot at `have`, and then
//! applied the entries up to `s`, one map would have both. A transfer builds that map without the entries:
//!
//! 1. It adds *private* snapshots, which no client can name: one at `have`, and one for each later snapshot of the state.
//! 2. In address order, it puts each slot where those entries would have left it ([`super::restage`]). An address that it has not
//!    reached looks as if no entry had written there. So the rules of [`super`] hold at every step, and each snapshot up to `have`
//!    shows what it always did.
//! 3. Installation gives the state's snapshots their ids, and deletes all others. They are merged away like any deleted snapshot.
//!
//! Paging, checkpoints, garbage collection and scrubbing therefore need not know of transfers. A leaf that is the same in both
//! states does not even become dirty.
//!
//! # Another state
//! After a change of leader the transfer goes through the addresses again, and keeps the data that the new state also has. Slots are
//! counted by the interval between snapshots in which they were born, and a count cannot be split. So a state is not taken if it has a
//! snapshot that the map lacks, and that is older than what was staged. That needs a new leader which has applied less than the old one.
//!
//! # Rollback
//! The replica needs its own state back if it is to apply an entry after all. A rollback frees what was born after `have`, and returns
//! the other slots to the head. It visits only leaves that the transfer may have changed.
//!
//! # Without its own state
//! If the disk has no space for both states, the replica's own becomes the empty volume. All slots then count as staged, and those
//! that only its former snapshots show are freed. No snapshot is needed at `have`, because nothing was born by then.

use std::ops::Range;

use cairn_api::ids::LogIndex;
use cairn_format::entry::EntryId;
use cairn_format::transfer::{END, Prefix, Transfer};
use cairn_format::volume_state::{StateSnapshot, VolumeState};

use super::volume::leaves_of;
use super::{BlockMap, LEAF_SLOTS, Missing, Touching};

/// When a leaf is evicted, the leaves of this many following numbers are read ahead.
const AHEAD_NUMBERS: usize = 16;
/// Skipping a leaf takes as long as restaging this many slots.
const SKIP_COST: u64 = 4;

impl BlockMap {
    /// The last Raft entry of the state that is being transferred into the map.
    pub(crate) fn transfer_target(&self) -> Option<EntryId> {
        self.transfer().and_then(Transfer::target)
    }

    /// Whether a transfer is being rolled back to the replica's own state.
    pub(crate) fn is_rolling_back(&self) -> bool {
        self.transfer().is_some_and(|transfer| transfer.rollback.is_some())
    }

    /// The state transfer in progress. No entry may be applied meanwhile.
    pub(crate) fn transfer(&self) -> Option<&Transfer> {
        self.transfer.as_deref()
    }

    /// Sets the transfer in progress, such as one that a checkpoint has stored.
    pub(crate) fn restore_transfer(&mut self, transfer: Option<Transfer>) {
        self.transfer = transfer.map(Box::new);
    }

    /// An upper bound on the addresses of slots. A transferred state may be larger than the replica's own volume.
    pub(crate) fn extent_blocks(&self) -> u64 {
        self.transfer()
            .map_or(self.size_blocks(), |transfer| transfer.extent_blocks)
    }

    /// Whether the map, which has applied `have`, can represent each snapshot of a transferred state.
    pub(crate) fn may_stage(&self, have: LogIndex, state: &VolumeState) -> bool {
        let birth_max: LogIndex = self.transfer().map_or(have, |transfer| transfer.birth_max);
        state
            .snapshots
            .iter()
            .all(|snapshot| match self.chain.is_living(snapshot.at.get()) {
                Some(is_living) => is_living || snapshot.at > have,
                None => snapshot.at > have && snapshot.at >= birth_max,
            })
    }

    /// Begins to stage a state for which [`Self::may_stage`] holds, and abandons any other transfer.
    pub(crate) fn begin_transfer(&mut self, have: LogIndex, state: &VolumeState, held_blocks: u64) {
        self.delete_others(have.get() + 1, &state.snapshots);
        if self.transfer.is_none() {
            self.keep_privately(have.get(), self.size_blocks());
        }
        for snapshot in &state.snapshots {
            self.keep_privately(snapshot.at.get(), snapshot.size_blocks);
        }
        let before: Option<&Transfer> = self.transfer();
        let own = Prefix {
            end: END,
            mark: have,
            filled_blocks: self.filled_blocks(),
        };
        self.restore_transfer(Some(Transfer {
            have,
            term: state.term,
            staged: Prefix {
                end: 0,
                mark: state.index,
                filled_blocks: state.filled_blocks,
            },
            earlier: before.map_or([own; 3], known_after),
            staged_blocks: 0,
            birth_max: before.map_or(have, |before| before.birth_max).max(state.index),
            extent_blocks: self.extent_blocks().max(state.size_blocks),
            held_blocks,
            rollback: None,
        }));
    }

    /// Discards the replica's own state, and continues the transfer over the volume `empty` at the index `have`. Its space is freed
    /// with its snapshots.
    pub(crate) fn disown(&mut self, have: LogIndex, empty: &Self) {
        self.chain.make_all_private();
        self.size_blocks = empty.size_blocks;
        self.set_base(empty.base(), 0);
        self.transfer.iter_mut().for_each(|transfer| transfer.have = have);
    }

    /// Makes sure that a snapshot of this index exists and is not deleted.
    fn keep_privately(&mut self, at: u64, size_blocks: u64) {
        match self.chain.is_living(at) {
            Some(true) => return,
            Some(false) => {}
            None => {
                self.deltas.add(at);
                self.close_interval(at);
            }
        }
        self.chain.add_private(at, size_blocks);
    }

    /// Deletes the snapshots from an index on, except the `kept` ones.
    pub(crate) fn delete_others(&mut self, from: u64, kept: &[StateSnapshot]) {
        let is_other = |at: &u64| *at >= from && kept.binary_search_by_key(at, |own| own.at.get()).is_err();
        let others: Vec<u64> = self.chain.living().map(|(at, _)| at).filter(is_other).collect();
        others.into_iter().for_each(|at| self.chain.delete_at(at));
    }

    /// Removes the deleted snapshots from an index on, whose deltas are empty. Entries may yet create snapshots at those indices.
    fn forget_deleted(&mut self, from: u64) {
        let deleted = self.chain.all().filter(|(at, link)| *at >= from && link.is_deleted);
        let deleted: Vec<u64> = deleted.map(|(at, _)| at).collect();
        deleted.into_iter().rev().for_each(|at| self.forget(at));
    }

    /// Advances the transfer to the address `end`. Neither the transferred state nor the map has further slots before
    /// it.
    pub(crate) fn skip_to(&mut self, end: u64) {
        self.transfer.iter_mut().for_each(|transfer| transfer.staged.end = end);
    }

    /// Makes the staged state the map's own.
    ///
    /// # Panics
    /// If the transfer is not complete, or is of another state.
    pub(crate) fn install_transfer(&mut self, state: &VolumeState) {
        assert_eq!(
            self.transfer().and_then(Transfer::completed),
            Some(state.last()),
            "what is installed was staged"
        );
        self.transfer = None;
        self.forget_deleted(state.index.get() + 1);
        self.delete_others(0, &state.snapshots);
        for snapshot in &state.snapshots {
            self.chain.add(snapshot.at.get(), snapshot.id, snapshot.size_blocks);
        }
        self.chain.spend(state.snapshot_last);
        self.grow(state.size_blocks);
        self.set_base(state.base, state.filled_blocks);
    }

    /// Starts rolling back the transfer in progress, if there is one.
    pub(crate) fn begin_rollback(&mut self) {
        if let Some(transfer) = &mut self.transfer {
            transfer.rollback.get_or_insert(0);
        }
    }

    /// Rolls back about `slots_max` slots, and ends the transfer after the last. Returns the evicted leaves that it
    /// needs to continue.
    pub(crate) fn roll_back(&mut self, slots_max: u64) -> Missing {
        let mut cost: u64 = 0;
        while cost < slots_max
            && let Some(&Transfer {
                have: LogIndex(have),
                rollback: Some(from),
                ..
            }) = self.transfer()
        {
            let Some(number) = self.next_leaf(from) else {
                let first: u64 = have + u64::from(self.chain.users().any(|(at, _)| at == have));
                self.delete_others(first, &[]);
                self.forget_deleted(first);
                self.transfer = None;
                break;
            };
            cost += SKIP_COST;
            if self.may_be_staged(number, have) {
                let missing: Missing = self.evicted_ahead(number, |number| self.may_be_staged(number, have));
                if !missing.is_empty() {
                    return missing;
                }
                cost += self.unstage_leaf(number, have);
            }
            self.transfer
                .iter_mut()
                .for_each(|transfer| transfer.rollback = Some(number + 1));
        }
        Missing::new()
    }

    /// `false` if the directory shows that a transfer has changed no leaf of this number.
    fn may_be_staged(&self, number: u64, have: u64) -> bool {
        !self.head.leaves.is_born_by(number, have)
            || self.deltas.holders(number, have).next().is_some()
            || leaves_of(&self.base_range()).contains(&number)
    }

    /// The evicted leaves of this number. If there are any, also those of the next numbers that `is_needed` selects.
    pub(crate) fn evicted_ahead(&self, number: u64, is_needed: impl Fn(u64) -> bool) -> Missing {
        let evicted = |number: u64| {
            let blocks: Range<u64> = number * LEAF_SLOTS..(number + 1) * LEAF_SLOTS;
            self.evicted_for(Touching::All, blocks)
        };
        let mut missing: Missing = evicted(number);
        if !missing.is_empty() {
            let next = self.leaf_numbers(0, number + 1..u64::MAX).take(AHEAD_NUMBERS);
            missing.extend(next.filter(|number| is_needed(*number)).flat_map(evicted));
        }
        missing
    }
}

/// The address prefixes that a later transfer can skip: the one that this transfer has staged, and the two longest
/// earlier ones that extend beyond it.
pub(super) fn known_after(Transfer { staged, earlier, .. }: &Transfer) -> [Prefix; 3] {
    let [shortest, middle, longest]: [Prefix; 3] = *earlier;
    let middle: Prefix = if middle == longest { shortest } else { middle };
    [*staged, middle, longest].map(|prefix| if prefix.end > staged.end { prefix } else { *staged })
}
