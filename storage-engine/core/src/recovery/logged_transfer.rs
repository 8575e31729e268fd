//! Replays a state transfer that is entirely in the log, between a `StageBegin` and a `StageDone` record.
//!
//! Of the transfers that this release writes, only the meta group's is of that kind, and it has no blocks. A volume's
//! is stored by checkpoints (`group::catch_up`), but the log of an earlier release may contain it.

use std::collections::VecDeque;

use cairn_api::ids::{LogIndex, Term};
use cairn_api::units::Lba;
use cairn_format::portion::{Portion, Row, RowContent};
use cairn_format::volume_state::VolumeState;

use crate::map::{BaseState, BlockMap, Content, DiskBlock, LEAF_SLOTS, LocatedBlock, Misfit, Owner, StagedMap};

/// How many abandoned transfers are remembered. Leaders seldom change, and each transfer costs the memory of its slots.
const EARLIER_MAX: usize = 4;

/// Why a staged state cannot be installed.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum StagingFlaw {
    #[error("the state of entry {0} was staged, not of {1}")]
    OtherState(LogIndex, LogIndex),
    #[error("what entry {0} wrote to block {1} is not here")]
    NotKept(LogIndex, Lba),
    #[error(transparent)]
    Misfit(#[from] Misfit),
}

/// The part of a state transfer that was replayed so far.
pub(super) struct Staging {
    pub(super) mark: LogIndex,
    pub(super) term: Term,
    /// The index that the replica's own map had applied when the transfer began.
    pub(super) have: LogIndex,
    map: StagedMap,
    /// What abandoned transfers have staged since the last installation. Data that they have need not be sent again.
    earlier: VecDeque<StagedMap>,
    flaw: Option<StagingFlaw>,
}

impl Staging {
    pub(super) fn new(mark: LogIndex, term: Term, have: LogIndex) -> Self {
        Self {
            mark,
            term,
            have,
            map: StagedMap::default(),
            earlier: VecDeque::new(),
            flaw: None,
        }
    }

    /// Remembers `before`, an abandoned transfer whose data this one may refer to.
    pub(super) fn following(mut self, before: Option<Self>) -> Self {
        if let Some(before) = before {
            self.earlier = before.earlier;
            self.earlier.push_back(before.map);
            if self.earlier.len() > EARLIER_MAX {
                self.earlier.pop_front();
            }
        }
        self
    }

    /// Locates the data of a row that was not sent, in the replica's own map or in an abandoned transfer.
    fn find(&self, own: &BlockMap, row: &Row) -> Option<Vec<LocatedBlock>> {
        let blocks = u64::from(row.slots);
        let staged = || {
            self.earlier
                .iter()
                .rev()
                .find_map(|map| map.find(row.lba, blocks, row.birth))
        };
        own.find(row.lba, blocks, row.birth).or_else(staged)
    }

    /// Whether the data of all rows that a portion marks as kept can be found. `own` is the replica's map.
    pub(super) fn is_kept(&self, own: &BlockMap, portion: &Portion) -> bool {
        let kept = |row: &Row| row.content == RowContent::Kept;
        let is_there = |row: &Row| self.find(own, row).is_some();
        // All rows are looked up, so that the caller learns of all evicted leaves at once.
        let there = portion.rows.iter().filter(|row| kept(row)).map(is_there);
        there.filter(|is_there| !is_there).count() == 0
    }

    /// Stages a portion whose data is on the disk from `payload_block` on.
    pub(super) fn take(&mut self, portion: &Portion, payload_block: u64, own: &BlockMap) {
        let owner = match portion.owner {
            LogIndex(0) => Owner::Head,
            LogIndex(at) => Owner::Delta(at),
        };
        let mut block = DiskBlock(payload_block);
        for row in &portion.rows {
            match &row.content {
                RowContent::Data(crcs) => {
                    self.put_data(owner, row.lba, block, crcs, row.birth);
                    block = block.advance(crcs.len() as u64);
                }
                RowContent::Kept => match self.find(own, row) {
                    Some(found) => self.keep(owner, &found, row.birth),
                    None => _ = self.flaw.get_or_insert(StagingFlaw::NotKept(row.birth, row.lba)),
                },
                RowContent::Zero => self.put(owner, row.lba, u64::from(row.slots), Content::Zero, row.birth),
                RowContent::Trimmed => self.put(owner, row.lba, u64::from(row.slots), Content::Trimmed, row.birth),
            }
        }
    }

    /// Stages data that the replica already has, in runs that are contiguous on the disk.
    fn keep(&mut self, owner: Owner, found: &[LocatedBlock], birth: LogIndex) {
        for together in found.chunk_by(|before, after| before.block.advance(1) == after.block) {
            let crcs: Vec<u32> = together.iter().map(|found| found.crc).collect();
            if let Some(first) = together.first() {
                self.put_data(owner, first.lba, first.block, &crcs, birth);
            }
        }
    }

    fn put_data(&mut self, owner: Owner, lba: Lba, block: DiskBlock, crcs: &[u32], birth: LogIndex) {
        let mut done = 0;
        for (lba, slots) in in_leaves(lba, crcs.len() as u64) {
            #[allow(clippy::cast_possible_truncation, reason = "at most as many as there are checksums")]
            let end = done + slots as usize;
            let content = Content::Data {
                block: block.advance(done as u64),
                crcs: &crcs[done..end],
            };
            self.map.put(owner, lba, slots, content, birth);
            done = end;
        }
    }

    fn put(&mut self, owner: Owner, lba: Lba, slots: u64, content: Content<'_>, birth: LogIndex) {
        for (lba, slots) in in_leaves(lba, slots) {
            self.map.put(owner, lba, slots, content, birth);
        }
    }

    /// Follows a block of the replica's own map that garbage collection has moved, since the transfer may refer to it.
    pub(super) fn relocate(&mut self, lba: Lba, old: DiskBlock, new: DiskBlock) {
        for map in self.earlier.iter_mut().chain([&mut self.map]) {
            map.relocate(lba, old, new);
        }
    }

    /// Builds the map of the transferred state. Fails if the staged state is not `state`, or is inconsistent.
    pub(super) fn finish(self, state: &VolumeState) -> Result<BlockMap, StagingFlaw> {
        if (self.mark, self.term) != (state.index, state.term) {
            return Err(StagingFlaw::OtherState(self.mark, state.index));
        }
        if let Some(flaw) = self.flaw {
            return Err(flaw);
        }
        let base = BaseState {
            base: state.base,
            filled_blocks: state.filled_blocks,
        };
        Ok(self
            .map
            .into_map(state.size_blocks, base, state.snapshot_last, &state.snapshots)?)
    }
}

/// Cuts a range at the leaves' borders.
fn in_leaves(lba: Lba, slots: u64) -> impl Iterator<Item = (Lba, u64)> {
    let end = lba.0 + slots;
    let mut next = lba.0;
    std::iter::from_fn(move || {
        let start = next;
        next = ((start / LEAF_SLOTS + 1) * LEAF_SLOTS).min(end);
        (start < end).then(|| (Lba(start), next - start))
    })
}
