//! The leader's part of a revert: it writes back the blocks that differ from the target, and then detaches the volume.
//!
//! The writes are ordinary entries under the revert's epoch, so a cancellation or a salvage fences them. No progress is stored. A slot
//! that was born after the revert began has the target's content, and so has one that the target shows too. A new leader compares the
//! maps again and skips both. The entry that detaches follows all writes of that leader in the same log.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use cairn_api::block::{Allocation, BlockError};
use cairn_api::history::Revert;
use cairn_api::ids::{Epoch, GroupId};
use cairn_api::units::Lba;
use cairn_format::entry::{ENTRY_BLOCKS_MAX, EntryHeader};
use cairn_format::peer::{BlockPiece, GatewayResult};

use super::admission::Denial;
use super::{Group, flatten};
use crate::disk::base::{self, Shown, ShownContent};
use crate::disk::pager::LookupError;
use crate::map::{BlockMap, ChangedRows, Missing, View};
use crate::time::Timestamp;

/// The most map leaves that one step of a revert compares with its target.
const LEAVES_MAX: usize = 8;
/// The most entries, and blocks, that a revert reads ahead of proposing them. As many again may be unapplied.
const ENTRIES_MAX: usize = 64;
const BLOCKS_MAX: u64 = 4 * ENTRY_BLOCKS_MAX as u64;
/// The pause of a revert after a read has failed, or while a disk is full.
const PAUSE: Duration = Duration::from_millis(500);

/// A leader's progress in one revert, within one term and attachment epoch.
#[derive(Default)]
pub(super) struct Reverting {
    /// The Raft term and the attachment epoch that this progress belongs to.
    attempt: (u64, Epoch),
    /// Everything before this block is proposed, ready or being read.
    next: u64,
    reading: usize,
    /// The data blocks that are being read, or wait to be proposed.
    blocks: u64,
    ready: VecDeque<(EntryHeader, Bytes)>,
    /// The index and the number of blocks of each proposed entry that may not be applied yet.
    proposed: VecDeque<(u64, u64)>,
    is_ending: bool,
    not_before: Timestamp,
    obstacle: Option<&'static str>,
}

/// Adjacent blocks of the revert's target snapshot that are being read, to be written back to the volume.
pub(super) struct WriteBack {
    attempt: (u64, Epoch),
    lba: Lba,
    crcs: Vec<u32>,
}

/// A range that a revert writes back, and the locations of its data in the target snapshot.
pub(super) type RowRead = (WriteBack, Vec<Shown<'static>>);

impl Reverting {
    pub(super) fn new(attempt: (u64, Epoch), next: u64) -> Self {
        Self {
            attempt,
            next,
            ..Self::default()
        }
    }

    pub(super) fn is_of(&self, attempt: (u64, Epoch)) -> bool {
        self.attempt == attempt
    }

    /// The block that the revert has reached, and why it is blocked, if it is.
    pub(super) const fn progress(&self) -> (Lba, Option<&'static str>) {
        (Lba(self.next), self.obstacle)
    }

    pub(super) fn is_due(&self, now: Timestamp) -> bool {
        !self.is_ending && now >= self.not_before
    }

    /// Once everything is written back, calls `detach`, which proposes the last entry and returns whether it could.
    pub(super) fn end_if_written(&mut self, size_blocks: u64, detach: impl FnOnce() -> bool) {
        if self.next == size_blocks && self.reading == 0 && self.ready.is_empty() {
            self.is_ending = detach();
        }
    }

    /// The next entry to propose, unless too many are not applied yet.
    pub(super) fn next_entry(&mut self, applied: u64) -> Option<&(EntryHeader, Bytes)> {
        self.proposed.retain(|(index, _)| *index > applied);
        let unapplied: u64 = self.proposed.iter().map(|(_, blocks)| blocks).sum();
        let has_space: bool = self.proposed.len() < ENTRIES_MAX && unapplied < BLOCKS_MAX;
        self.ready.front().filter(|_| has_space)
    }

    /// Records that the entry from [`Self::next_entry`] was proposed at `index`.
    pub(super) fn note_proposed(&mut self, index: u64) {
        if let Some((header, _)) = self.ready.pop_front() {
            let blocks: u64 = header.payload_blocks().into();
            self.proposed.push_back((index, blocks));
            (self.blocks, self.obstacle) = (self.blocks - blocks, None);
        }
    }

    /// Records that the entry from [`Self::next_entry`] was refused, and pauses if a disk is full. The error lists the
    /// map leaves to load.
    pub(super) fn note_denial(&mut self, now: Timestamp, denial: Denial) -> Result<(), Missing> {
        let obstacle: &str = match denial {
            Denial::Witness => "a replica is offline or behind, and the witness is full",
            Denial::Disk(GatewayResult::Failed(BlockError::NoSpace)) => "a disk of the volume is full",
            Denial::Disk(_) => return Ok(()),
            Denial::Evicted(missing) => return Err(missing),
        };
        (self.obstacle, self.not_before) = (Some(obstacle), now.after(PAUSE));
        Ok(())
    }

    /// Compares more of the volume with the target. Returns what has to be read for [`Self::take_read`].
    pub(super) fn compare_more(
        &mut self,
        group: GroupId,
        map: &BlockMap,
        revert: Revert,
    ) -> Result<Vec<RowRead>, Missing> {
        if self.reading + self.ready.len() > ENTRIES_MAX / 2 || self.blocks >= BLOCKS_MAX {
            return Ok(Vec::new());
        }
        let Some(target) = map.snapshot_at(revert.target).and_then(|id| map.snapshot(id)) else {
            unreachable!("a revert's target cannot be deleted")
        };
        let ChangedRows { rows, next } = map.look(|map| {
            map.now()
                .changes_back(target, revert.begun, Lba(self.next), LEAVES_MAX, ENTRIES_MAX)
        })?;
        let (mut found, mut budget): (Vec<Vec<Shown<'static>>>, u64) = (Vec::new(), BLOCKS_MAX);
        let mut end: u64 = next.map_or(map.size_blocks(), |next| next.0);
        for range in rows
            .iter()
            .flat_map(|row| entries_of(row.lba.0..row.lba.0 + row.blocks))
        {
            let Some(left) = budget.checked_sub(range.end - range.start) else {
                end = range.start;
                break;
            };
            budget = left;
            found.push(shown_by(group, target, range)?);
        }
        self.next = end;
        Ok(found.into_iter().filter_map(|row| self.write_back(row)).collect())
    }

    /// Queues a differing range. Zeros of the target are ready at once. For data, returns what to read.
    fn write_back(&mut self, row: Vec<Shown<'static>>) -> Option<RowRead> {
        let (attempt, mut crcs): ((u64, Epoch), Vec<u32>) = (self.attempt, Vec::new());
        for shown in &row {
            match &shown.content {
                ShownContent::Data { crcs: own, .. } => crcs.extend_from_slice(own),
                zeros => {
                    let header = EntryHeader::Zero {
                        epoch: attempt.1,
                        lba: shown.lba,
                        blocks: shown.blocks,
                        allocate: matches!(zeros, ShownContent::Zeros(Allocation::Zero)),
                    };
                    self.ready.push_back((header, Bytes::new()));
                }
            }
        }
        if crcs.is_empty() {
            return None;
        }
        let (lba, blocks): (Lba, u64) = (row[0].lba, row.iter().map(|shown| shown.blocks).sum());
        assert_eq!(crcs.len() as u64, blocks, "a row is of one kind");
        self.reading += 1;
        self.blocks += blocks;
        Some((WriteBack { attempt, lba, crcs }, row))
    }

    /// Queues the write of blocks that were read from the target snapshot, or schedules a retry if the read failed.
    pub(super) fn take_read(&mut self, now: Timestamp, write: WriteBack, pieces: &[BlockPiece], has_failed: bool) {
        let WriteBack { attempt, lba, crcs } = write;
        if attempt != self.attempt {
            return;
        }
        self.reading -= 1;
        if has_failed {
            self.blocks -= crcs.len() as u64;
            (self.next, self.not_before) = (self.next.min(lba.0), now.after(PAUSE));
            self.obstacle = Some("no replica can read a block of the snapshot");
        } else {
            let (epoch, block_crcs): (Epoch, Vec<u32>) = (attempt.1, crcs);
            let header = EntryHeader::Write { epoch, lba, block_crcs };
            self.ready.push_back((header, flatten::joined(pieces)));
        }
    }
}

fn shown_by(group: GroupId, target: View<'_>, range: Range<u64>) -> Result<Vec<Shown<'static>>, Missing> {
    let (mut found, no_bases): (Vec<Shown<'static>>, BTreeMap<GroupId, Group>) = Default::default();
    let walked = base::walk(&no_bases, (group, target), range, &mut |shown| {
        found.push(shown.into_owned());
        true
    });
    match walked {
        Ok(_) => Ok(found),
        Err(LookupError::Evicted(_, missing)) => Err(missing),
        Err(LookupError::Refused(_)) => unreachable!("a volume with a base is not reverted"),
    }
}

fn entries_of(Range { start, end }: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    (start..end)
        .step_by(ENTRY_BLOCKS_MAX as usize)
        .map(move |first| first..end.min(first + u64::from(ENTRY_BLOCKS_MAX)))
}
