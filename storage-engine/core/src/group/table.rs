//! Converts a replica's state to and from its form in a checkpoint's table.

use bytes::Bytes;
use cairn_api::ids::{LogIndex, ReplicaId, Term};
use cairn_format::entry::{BlockCrcs, EntryId};
use cairn_format::table::{KeptEntry, TableGroup, TableHardState};
use cairn_format::transfer::{CatchingUp, Transfer};
use raft::eraftpb::HardState;

use super::moving::{Named, StoredBlocks};
use super::storage::{GroupLog, Location, LogEntry};
use super::{BASE, BASE_ENTRY, Group, Recovered};
use crate::disk::DiskContext;
use crate::disk::space::live::LiveBlocks;
use crate::event::{CommandId, CommandReply, GroupSpec};
use crate::map::{BaseState, BlockMap, DiskRun, Missing};
use crate::membership::Membership;
use crate::mutation::mutated;

impl Group {
    /// The replica's record in a checkpoint. Its Raft log will start after the last entry in a frame for which
    /// `is_before` is true. The meta group's earlier entries are stored in the record instead.
    pub(crate) fn to_table(&self, is_before: impl Fn(u64) -> bool) -> TableGroup {
        let log = self.node.store();
        let begins = log.last_in(is_before).max(log.truncated());
        assert!(
            begins <= self.applied.index() || self.is_external(),
            "group {}: entry {begins} is not applied ({}) and would be cut off",
            self.spec.group,
            self.applied.index()
        );
        let term = log.term_at(begins).unwrap_or(BASE);
        let hard_state = log.hard_state();
        TableGroup {
            group: self.spec.group,
            created_blocks: self.spec.size_blocks,
            created_base: self.spec.base,
            created_members: self.spec.members.clone(),
            replica: self.replica,
            voters: self.members.applied().voters.clone(),
            learners: self.members.applied().learners.clone(),
            revision: self.members.applied().revision,
            replica_last: self.members.applied().replica_last,
            epoch: self.attachment.epoch(),
            holder: self.attachment.holder(),
            reservations: self.attachment.reservations().to_vec(),
            standing: self.attachment.standing(),
            applied: EntryId {
                index: LogIndex(self.applied.index()),
                term: Term(self.applied.term()),
            },
            hard_state: TableHardState {
                term: Term(hard_state.term),
                vote: ReplicaId(hard_state.vote),
                // Committed entries beyond the applied index may not be durable here yet.
                commit: LogIndex(self.applied.index()),
            },
            begins_after: EntryId {
                index: LogIndex(begins),
                term: Term(term),
            },
            size_blocks: self.map.size_blocks(),
            base: self.map.base(),
            filled_blocks: self.map.filled_blocks(),
            snapshots: self.map.to_snapshots(),
            snapshot_last: self.map.snapshot_last(),
            created_sequence: self.created_sequence,
            cut: log.cut().cloned(),
            mirrored: self.map.mirrored(),
            kept: if self.is_external() {
                self.kept_to(begins)
            } else {
                Vec::new()
            },
        }
    }

    fn kept_to(&self, last: u64) -> Vec<KeptEntry> {
        let log = self.node.store();
        let entries = (log.truncated() + 1..=last).filter_map(|index| Some((index, log.get(index)?)));
        entries
            .map(|(index, entry)| KeptEntry {
                index: LogIndex(index),
                term: Term(entry.term),
                payload_block: entry.location.map_or(0, |location| location.payload_block),
                header: entry.header.clone(),
            })
            .collect()
    }

    /// What a checkpoint stores about a replica that is receiving a state transfer, or has discarded its state for one.
    pub(crate) fn catching_up(&self) -> Option<CatchingUp> {
        let (floor, transfer): (Option<EntryId>, Option<Transfer>) =
            (self.catch_up.floor(), self.map.transfer().copied());
        (floor.is_some() || transfer.is_some()).then_some(CatchingUp {
            group: self.spec.group,
            floor,
            transfer,
        })
    }

    /// The oldest log frame that recovery needs for this replica's unapplied entries; `None` if none is written yet.
    pub(crate) fn oldest_frame_needed(&self) -> Option<u64> {
        self.node
            .store()
            .frame_behind(self.applied.index().max(self.node.store().truncated()))
    }

    /// On a leader, the oldest log frame with an entry that a follower still has to be sent from the log.
    pub(crate) fn oldest_frame_lacked(&self) -> Option<u64> {
        if !self.is_leader() {
            return None;
        }
        let store = self.node.store();
        let data = self.members.applied().all().filter(|member| !member.is_witness());
        let matched = data.map(|member| self.matched(member.replica));
        store.frame_behind(matched.filter(|matched| *matched >= store.truncated()).min()?)
    }

    /// Compacts a volume's Raft log up to `index`, so that the frames with those entries can be reused.
    pub(crate) fn cut_log(&mut self, index: u64) {
        if self.is_external() {
            return;
        }
        self.node.mut_store().truncate_front(index);
    }

    /// Serves [`crate::event::Command::CutLog`], which the next checkpoint makes durable ([`super::compaction`]).
    pub(crate) fn cut_commands(
        &mut self,
        context: &mut DiskContext,
        id: CommandId,
        behind: LogIndex,
        complete: LogIndex,
    ) {
        let log: &GroupLog = self.node.store();
        match log.plan_cut(&self.spec, self.applied.index(), behind, complete, context.seeded) {
            Ok(Some(cut)) => {
                self.uncount_kept(context, cut.index.get());
                self.node.mut_store().cut_at(cut);
                tracing::info!(group = %self.spec.group, %behind, "the log is cut");
            }
            Ok(None) => {}
            Err(refusal) => return context.refuse(id, refusal),
        }
        context.end_command(id, Ok(CommandReply::Done));
    }

    pub(crate) fn map_mut(&mut self) -> &mut BlockMap {
        &mut self.map
    }

    /// Starts counting the payloads of the meta group's entries up to `last` as live blocks, since the disk's log is
    /// truncated past them.
    pub(crate) fn count_kept(&mut self, context: &mut DiskContext, last: u64) {
        if !self.is_external() {
            return;
        }
        for run in payloads(self.node.store(), self.counted_to, last) {
            context.segments.born(run);
        }
        self.counted_to = self.counted_to.max(last);
        self.node.mut_store().leave_frames(last);
    }

    /// Counts the payloads of the meta group's entries up to `upto` as garbage, and requests a checkpoint.
    pub(super) fn uncount_kept(&mut self, context: &mut DiskContext, upto: u64) {
        if !self.is_external() {
            return;
        }
        for run in payloads(self.node.store(), BASE, self.counted_to.min(upto)) {
            context.segments.gone(run);
        }
        context.checkpoint_needs.request();
    }

    /// Updates the disk's space accounting after a change of the block map.
    pub(crate) fn account(&mut self, context: &mut DiskContext) {
        count_garbage(context, &mut self.map);
        if self.map.transfer().is_some() || self.catch_up.has_mark() || context.ledger.has_surplus() {
            self.transfers().settle_space(context);
        }
    }

    /// The payloads of the meta group's retained entries that count as live blocks.
    pub(crate) fn counted_payloads(&self) -> Vec<DiskRun> {
        payloads(self.node.store(), BASE, self.counted_to)
    }

    /// Releases all blocks of a replica that is dropped from this disk as garbage.
    pub(crate) fn discard(&mut self, context: &mut DiskContext) {
        context.checkpoint_needs.request_if(self.catching_up().is_some());
        for run in self.counted_payloads() {
            context.segments.gone(run);
        }
        context.discard_map_in_steps(self.spec.group, std::mem::replace(&mut self.map, BlockMap::new(0)));
        self.catch_up.book_transfer(context, self.spec.group, &self.map);
    }

    pub(crate) fn stored_blocks(&self) -> StoredBlocks<'_> {
        StoredBlocks {
            spec: &self.spec,
            map: &self.map,
            log: self.node.store(),
            counted_to: self.counted_to,
        }
    }

    /// The block, or the entry's payload, was copied to `new`. See [`Named::relocate`].
    pub(crate) fn relocate(&mut self, named: &Named, new: u64, live: Option<&LiveBlocks>) -> Result<bool, Missing> {
        if self.is_external() {
            return Ok(self.node.mut_store().relocate(named.lba, named.block, new));
        }
        named.relocate(&mut self.map, new, live)
    }
}

/// Tells the disk which blocks a map has released, and how much memory the map uses now.
#[inline]
pub(super) fn count_garbage(context: &mut DiskContext, map: &mut BlockMap) {
    for run in map.take_garbage() {
        context.segments.gone(run);
        if mutated!(context.seeded, ReplacedUncounted) {
            context.segments.gone(run);
        }
    }
    context.pager.weigh(map);
}

/// The disk extents of the payloads of the entries from `after + 1` to `last`.
fn payloads(log: &GroupLog, after: u64, last: u64) -> Vec<DiskRun> {
    let entries = (after.max(log.truncated()) + 1..=last).filter_map(|index| log.get(index));
    entries
        .filter_map(|entry| {
            let blocks = BlockCrcs::of_header(&entry.header).ok()?.count();
            let location = entry.location.filter(|_| blocks > 0)?;
            Some(DiskRun::new(location.payload_block, u64::from(blocks)))
        })
        .collect()
}

impl Recovered {
    /// The disk extents of the payloads of the meta group's entries that the checkpoint retains.
    pub(crate) fn kept(&self) -> impl Iterator<Item = DiskRun> {
        payloads(&self.log, BASE, self.kept_to()).into_iter()
    }

    /// The meta group's last entry that is retained in the checkpoint, before the start of the disk's log.
    pub(super) fn kept_to(&self) -> u64 {
        let is_external = self.spec.is_external();
        self.begins
            .filter(|_| is_external)
            .map_or(BASE, |begins| begins.index.get())
    }

    /// Rebuilds a replica from its record in a checkpoint, without the slots of its block map.
    pub(crate) fn from_table(table: &TableGroup, catching_up: Option<&CatchingUp>) -> Self {
        let mut hard_state = HardState::default();
        hard_state.set_term(table.hard_state.term.get());
        hard_state.set_vote(table.hard_state.vote.get());
        hard_state.set_commit(table.hard_state.commit.get());
        let begins = if table.created_blocks == 0 {
            BASE_ENTRY
        } else {
            table.begins_after
        };
        let mut log = GroupLog::beginning_behind(begins, hard_state);
        if let Some(cut) = &table.cut {
            log.restore_to(cut);
        }
        for entry in &table.kept {
            let location = Some(Location {
                frame_offset: 0,
                payload_block: entry.payload_block,
            });
            let kept = LogEntry {
                term: entry.term.get(),
                header: Bytes::copy_from_slice(&entry.header),
                payload: Bytes::new(),
                location,
            };
            log.append(entry.index.get(), kept);
        }
        let base = BaseState {
            base: table.base,
            filled_blocks: table.filled_blocks,
        };
        let mut map: BlockMap = BlockMap::restored(table.size_blocks, base, &table.snapshots, table.snapshot_last);
        map.restore_transfer(catching_up.and_then(|own| own.transfer));
        if let Some(mirrored) = table.mirrored {
            map.set_mirrored(mirrored, table.applied.index);
        }
        Self {
            spec: GroupSpec {
                group: table.group,
                size_blocks: table.created_blocks,
                base: table.created_base,
                members: table.created_members.clone(),
            },
            replica: table.replica,
            membership: Membership {
                revision: table.revision,
                voters: table.voters.clone(),
                learners: table.learners.clone(),
                replica_last: table.replica_last,
            },
            log,
            map,
            epoch: table.epoch,
            holder: table.holder,
            reservations: table.reservations.clone(),
            standing: table.standing,
            applied: table.applied.index.get(),
            applied_term: table.applied.term.get(),
            checkpointed: table.applied.index.get(),
            begins: Some(table.begins_after),
            created_sequence: table.created_sequence,
            floor: catching_up.and_then(|own| own.floor),
        }
    }
}
