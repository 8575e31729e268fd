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
use cairn_api::holder::Holder;
use cairn_api::ids::{Epoch, GroupId};
use cairn_api::units::Lba;
use cairn_format::entry::{ENTRY_BLOCKS_MAX, EntryHeader};
use cairn_format::peer::{BlockPiece, GatewayResult};

use super::{Group, flatten};
use crate::disk::DiskContext;
use crate::disk::base::{self, Shown, ShownContent};
use crate::disk::pager::Unseen;
use crate::event::HistoryStatus;
use crate::map::{ChangedRows, Missing, View};
use crate::mutation::mutated;
use crate::time::Timestamp;

/// Leaves that one step compares.
const LEAVES_MAX: usize = 8;
/// So many entries, or blocks, are being read or wait to be proposed; as many again may be uncommitted.
const ENTRIES_MAX: usize = 64;
const BLOCKS_MAX: u64 = 4 * ENTRY_BLOCKS_MAX as u64;
/// After a read has failed, or while a disk is full.
const PAUSE: Duration = Duration::from_millis(500);

/// What a leader has in progress of reverts and recovery points.
#[derive(Default)]
pub(super) struct History {
    reverting: Option<Box<Reverting>>,
    /// The last entry by which it drops a point.
    points_dropped_at: u64,
    /// Until when it reports that it has dropped or skipped a point that the volume should have.
    pub(super) loses_points_until: Timestamp,
}

impl History {
    pub(super) const fn note_point_drop(&mut self, index: u64) {
        self.points_dropped_at = index;
    }

    pub(super) const fn is_dropping_points(&self, applied: u64) -> bool {
        applied < self.points_dropped_at
    }
}

/// What one leader has done under one epoch.
#[derive(Default)]
struct Reverting {
    attempt: (u64, Epoch),
    /// Everything before this block is proposed, ready or being read.
    next: u64,
    reading: usize,
    /// Of what is being read or ready.
    blocks: u64,
    ready: VecDeque<(EntryHeader, Bytes)>,
    /// The index and the blocks of each entry that may not be applied yet.
    proposed: VecDeque<(u64, u64)>,
    is_ending: bool,
    not_before: Timestamp,
    obstacle: Option<&'static str>,
}

/// Adjacent blocks of the target that are being read.
pub(super) struct WriteBack {
    attempt: (u64, Epoch),
    lba: Lba,
    crcs: Vec<u32>,
}

impl Group {
    fn attempt(&self) -> (u64, Epoch) {
        (self.term(), self.attachment.epoch())
    }

    fn progress(&self) -> Option<&Reverting> {
        self.history
            .reverting
            .as_deref()
            .filter(|state| state.attempt == self.attempt())
    }

    pub(super) fn history_status(&self, now: Timestamp) -> HistoryStatus {
        HistoryStatus {
            oldest_point_unix_s: self.map.points().next().map(|point| point.unix_s),
            latest_start: self
                .map
                .points()
                .filter(|point| point.tag != 0)
                .max_by_key(|point| self.map.index_of(point.id())),
            is_losing_points: self.is_leader() && now < self.history.loses_points_until,
            reverted_to: self.progress().map(|state| Lba(state.next)),
            obstacle: self.progress().and_then(|state| state.obstacle),
        }
    }

    pub(crate) fn is_to_revert(&self, context: &DiskContext) -> bool {
        self.attachment.revert().is_some()
            && self.leads_with_all_applied()
            && !self.is_transferring()
            && !context.directives.is_draining()
            && self
                .progress()
                .is_none_or(|state| !state.is_ending && context.now >= state.not_before)
    }

    /// Proposes what was read, and reads more. Returns `false` if it waits for leaves.
    pub(crate) fn revert_step(&mut self, context: &mut DiskContext) -> bool {
        let resumed: Option<Box<Reverting>> = self
            .history
            .reverting
            .take()
            .filter(|state| state.attempt == self.attempt());
        let mut state: Box<Reverting> = resumed.unwrap_or_else(|| {
            let is_successor = |revert: Revert| !self.node.raft.raft_log.match_term(revert.begun.get(), self.term());
            let skips: bool = mutated!(context.seeded, RevertSkipsAfterFailover)
                && self.attachment.revert().is_some_and(is_successor);
            Box::new(Reverting {
                attempt: self.attempt(),
                next: u64::from(skips) * self.map.size_blocks() / 2,
                ..Reverting::default()
            })
        });
        let result: Result<(), Missing> = self
            .propose_ready(context, &mut state)
            .and_then(|()| self.read_more(context, &mut state));
        if state.next == self.map.size_blocks() && state.reading == 0 && state.ready.is_empty() {
            state.is_ending = self.append(context, &self.attachment.pass_to(Holder::NOBODY), Bytes::new());
        }
        self.history.reverting = Some(state);
        result
            .map_err(|missing| context.load(self.spec.group, &self.map, missing))
            .is_ok()
    }

    fn propose_ready(&mut self, context: &mut DiskContext, state: &mut Reverting) -> Result<(), Missing> {
        state.proposed.retain(|(index, _)| *index > self.applied.index());
        let mut unapplied: u64 = state.proposed.iter().map(|(_, blocks)| blocks).sum();
        while let Some((header, payload)) = state.ready.front()
            && state.proposed.len() < ENTRIES_MAX
            && unapplied < BLOCKS_MAX
            && !context.is_log_full(self.spec.group)
        {
            let blocks: u64 = header.payload_blocks().into();
            let refusal: Option<GatewayResult> = match header {
                EntryHeader::Write { lba, .. } => self.refuse_for_room(context, *lba, blocks)?,
                _ => self.refuse_zeros(context, header),
            };
            if refusal == Some(GatewayResult::Failed(BlockError::NoSpace)) {
                (state.obstacle, state.not_before) = (Some("a disk of the volume is full"), context.now.after(PAUSE));
            }
            if refusal.is_some() || !self.append(context, header, payload.clone()) {
                break;
            }
            state.ready.pop_front();
            state.proposed.push_back((self.last_proposed().index.get(), blocks));
            (state.blocks, unapplied, state.obstacle) = (state.blocks - blocks, unapplied + blocks, None);
        }
        Ok(())
    }

    fn target(&self) -> Option<(Revert, View<'_>)> {
        let revert: Revert = self.attachment.revert()?;
        Some((revert, self.map.snapshot(self.map.snapshot_at(revert.target)?)?))
    }

    fn read_more(&mut self, context: &mut DiskContext, state: &mut Reverting) -> Result<(), Missing> {
        if state.reading + state.ready.len() > ENTRIES_MAX / 2 || state.blocks >= BLOCKS_MAX {
            return Ok(());
        }
        let Some((revert, target)) = self.target() else {
            unreachable!("a revert's target cannot be deleted")
        };
        let ChangedRows { rows, next } = self.map.look(|map| {
            map.now()
                .changes_back(target, revert.begun, Lba(state.next), LEAVES_MAX, ENTRIES_MAX)
        })?;
        let (mut found, mut budget): (Vec<Vec<Shown<'static>>>, u64) = (Vec::new(), BLOCKS_MAX);
        let mut end: u64 = next.map_or(self.map.size_blocks(), |next| next.0);
        for range in rows
            .iter()
            .flat_map(|row| entries_of(row.lba.0..row.lba.0 + row.blocks))
        {
            let Some(left) = budget.checked_sub(range.end - range.start) else {
                end = range.start;
                break;
            };
            budget = left;
            found.push(self.shown_by(target, range)?);
        }
        state.next = end;
        for row in found {
            self.write_back(context, state, row);
        }
        Ok(())
    }

    fn shown_by(&self, target: View<'_>, range: Range<u64>) -> Result<Vec<Shown<'static>>, Missing> {
        let (mut found, no_bases): (Vec<Shown<'static>>, BTreeMap<GroupId, Self>) = Default::default();
        let walked = base::walk(&no_bases, (self.spec.group, target), range, &mut |shown| {
            found.push(shown.into_owned());
            true
        });
        match walked {
            Ok(_) => Ok(found),
            Err(Unseen::Evicted(_, missing)) => Err(missing),
            Err(Unseen::Refused(_)) => unreachable!("a volume with a base is not reverted"),
        }
    }

    /// A row of a difference is all data or all zeros.
    fn write_back(&mut self, context: &mut DiskContext, state: &mut Reverting, row: Vec<Shown<'static>>) {
        let mut crcs: Vec<u32> = Vec::new();
        for shown in &row {
            match &shown.content {
                ShownContent::Data { crcs: own, .. } => crcs.extend_from_slice(own),
                zeros => {
                    let allocate: bool = matches!(zeros, ShownContent::Zeros(Allocation::Zero));
                    state.ready.push_back((
                        EntryHeader::Zero {
                            epoch: self.attachment.epoch(),
                            lba: shown.lba,
                            blocks: shown.blocks,
                            allocate,
                        },
                        Bytes::new(),
                    ));
                }
            }
        }
        if !crcs.is_empty() {
            assert_eq!(
                crcs.len() as u64,
                row.iter().map(|shown| shown.blocks).sum::<u64>(),
                "a row is of one kind"
            );
            state.reading += 1;
            state.blocks += crcs.len() as u64;
            self.gather_back(
                context,
                WriteBack {
                    attempt: state.attempt,
                    lba: row[0].lba,
                    crcs,
                },
                row,
            );
        }
    }

    /// Blocks of the target have been read.
    pub(super) fn revert_read(
        &mut self,
        context: &DiskContext,
        WriteBack { attempt, lba, crcs }: WriteBack,
        pieces: &[BlockPiece],
        has_failed: bool,
    ) {
        let Some(state) = self.history.reverting.as_mut().filter(|state| state.attempt == attempt) else {
            return;
        };
        state.reading -= 1;
        if has_failed {
            state.blocks -= crcs.len() as u64;
            (state.next, state.not_before) = (state.next.min(lba.0), context.now.after(PAUSE));
            state.obstacle = Some("no replica can read a block of the snapshot");
        } else {
            state.ready.push_back((
                EntryHeader::Write {
                    epoch: attempt.1,
                    lba,
                    block_crcs: crcs,
                },
                flatten::joined(pieces),
            ));
        }
    }
}

fn entries_of(Range { start, end }: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    (start..end)
        .step_by(ENTRY_BLOCKS_MAX as usize)
        .map(move |first| first..end.min(first + u64::from(ENTRY_BLOCKS_MAX)))
}
