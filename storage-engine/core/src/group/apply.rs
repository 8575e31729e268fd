//! Applies committed entries: changes the block map or the attachment, or delivers a meta group command.
//!
//! This is where epochs are enforced. Every replica applies the same entries in the same order, so every replica refuses
//! the same ones; what a leader checks before it proposes only spares the log an entry that would be refused here.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use cairn_api::block::BlockError;
use cairn_api::holder::Holder;
use cairn_api::ids::{Epoch, LogIndex, Term};
use cairn_api::units::Lba;
use cairn_format::entry::{EntryHeader, EntryId};
use cairn_format::member::MemberChange;
use cairn_format::peer::GatewayResult;
use cairn_format::standing::Standing;
use raft::eraftpb::Entry;

use super::message::header_of;
use super::{Group, history};
use crate::disk::DiskContext;
use crate::map::{BlockMap, DiskBlock, DiskRun, Missing, Touching};
use crate::membership::first_epoch;
use crate::mutation::{Seeded, mutated};
use crate::pace::trims::LONG_TRIM_BLOCKS;

/// The result of applying one committed entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum ApplyOutcome {
    /// The entry took effect.
    Done,
    /// The attachment changed, and has this epoch.
    Attached(Epoch),
    /// The entry was rejected for a stale attachment epoch. This is the current one.
    Fenced(Epoch),
    /// The attach entry was rejected, because another one came first.
    AttachLost,
    /// The entry is a command for the external state machine.
    External,
    /// The entry is a membership change, which the caller has to make.
    Members(MemberChange),
    /// The entry is a witness's stub, whose payload the data replicas have. The caller raises the mirrored index.
    Elided,
    /// The entry has no effect, on any replica.
    Void,
    /// The snapshot exists, and was created at this log index.
    Snapshot(LogIndex),
    /// The entry was rejected, because its snapshot id has been used before.
    Spent,
}

/// A volume's table of persistent reservations, and its record of deletions and rewrites.
pub(crate) type Records<'a> = (&'a mut Vec<u8>, &'a mut Option<Standing>);

/// Applies the entry at `index` to a volume's state; `payload_block` is where its payload lies on this disk.
pub(crate) fn apply_header(
    header: &EntryHeader,
    index: LogIndex,
    payload_block: u64,
    map: &mut BlockMap,
    (epoch, holder): (&mut Epoch, &mut Holder),
    (reservations, standing): Records<'_>,
    seeded: Seeded,
) -> ApplyOutcome {
    if header.epoch().is_some_and(|own| own != *epoch) && !mutated!(seeded, EpochUnchecked) {
        return ApplyOutcome::Fenced(*epoch);
    }
    match header {
        EntryHeader::Reservations { table, .. } => {
            reservations.clone_from(table);
            ApplyOutcome::Done
        }
        EntryHeader::Write { lba, block_crcs, .. } => {
            let left_out = usize::from(block_crcs.len() > 1 && mutated!(seeded, LastBlockUnmapped));
            let mapped = &block_crcs[..block_crcs.len() - left_out];
            map.write(*lba, DiskBlock(payload_block), mapped, index);
            ApplyOutcome::Done
        }
        EntryHeader::Zero {
            lba, blocks, allocate, ..
        } => {
            let too_many = u64::from(lba.0 + blocks < map.size_blocks() && mutated!(seeded, TrimsOneBlockMore));
            map.zero(*lba, *blocks + too_many, *allocate, index);
            ApplyOutcome::Done
        }
        EntryHeader::Attach {
            epoch: next,
            holder: taker,
        } => {
            if *next != epoch.next() {
                return ApplyOutcome::AttachLost;
            }
            (*epoch, *holder) = (*next, *taker);
            ApplyOutcome::Attached(*next)
        }
        EntryHeader::Command { .. } => ApplyOutcome::External,
        EntryHeader::Members { change } => {
            if let MemberChange::Salvage(salvage) = change
                && first_epoch(salvage.generation) > *epoch
                && !mutated!(seeded, SalvageKeepsWriters)
            {
                *epoch = first_epoch(salvage.generation);
                if !holder.may_rewrite() {
                    *holder = Holder::NOBODY;
                }
            }
            ApplyOutcome::Members(*change)
        }
        EntryHeader::Resize { size_blocks } => apply_resize(*size_blocks, map, seeded),
        EntryHeader::SnapshotCreate { .. }
        | EntryHeader::SnapshotDelete { .. }
        | EntryHeader::Keep { .. }
        | EntryHeader::Revert { .. } => history::apply(header, index, map, (epoch, holder), standing),
        EntryHeader::Standing(bounds) => apply_standing(*bounds, standing),
        EntryHeader::Fill { lba, skip, block_crcs } => {
            map.note_fill(index);
            match map.fill_from_base(*lba, *skip, DiskBlock(payload_block), block_crcs) {
                true => ApplyOutcome::Done,
                false => ApplyOutcome::Void,
            }
        }
        EntryHeader::Elided { filled } => apply_elided(filled.as_ref(), map),
    }
}

/// Expands a volume. A repeated or overtaken resize has no effect, since volumes never shrink. Nor has one of the meta
/// group.
fn apply_resize(size_blocks: u64, map: &mut BlockMap, seeded: Seeded) -> ApplyOutcome {
    let is_larger: bool = size_blocks > map.size_blocks() || mutated!(seeded, ResizesAsToldOnly);
    if is_larger && map.size_blocks() > 0 {
        map.grow(size_blocks);
    }
    ApplyOutcome::Done
}

fn apply_standing(bounds: Standing, standing: &mut Option<Standing>) -> ApplyOutcome {
    *standing = Some(standing.unwrap_or_default().raised_to(bounds));
    ApplyOutcome::Done
}

fn apply_elided(filled: Option<&Range<u64>>, map: &mut BlockMap) -> ApplyOutcome {
    if let Some(filled) = filled {
        map.fill_from_base(Lba(filled.start), filled.end - filled.start, DiskBlock(0), &[]);
    }
    ApplyOutcome::Elided
}

/// The evicted map leaves that must be loaded before the entry can be applied.
pub(crate) fn evicted_for(header: &EntryHeader, map: &BlockMap) -> Missing {
    let (touching, first, blocks) = match header {
        EntryHeader::Write { lba, block_crcs, .. } => (Touching::Write, lba.0, block_crcs.len() as u64),
        EntryHeader::Zero { lba, blocks, .. } => (Touching::Head, lba.0, *blocks),
        EntryHeader::Fill { lba, skip, block_crcs } => {
            (Touching::All, lba.0.saturating_add(*skip), block_crcs.len() as u64)
        }
        _ => return Missing::new(),
    };
    map.evicted_for(touching, first..first.saturating_add(blocks))
}

/// A follower takes no more entries while this many wait for evicted map leaves. Its leader resends them.
const UNAPPLIED_MAX: usize = 8192;

/// How far the log is applied.
pub(super) struct Applied {
    index: u64,
    term: u64,
    /// Entries that are committed and durable here, but wait to be applied.
    backlog: VecDeque<Entry>,
}

impl Applied {
    pub(super) const fn new(index: u64, term: u64) -> Self {
        Self {
            index,
            term,
            backlog: VecDeque::new(),
        }
    }

    pub(super) const fn index(&self) -> u64 {
        self.index
    }

    pub(super) const fn term(&self) -> u64 {
        self.term
    }

    pub(super) fn has_backlog(&self) -> bool {
        !self.backlog.is_empty()
    }

    pub(super) fn is_backlog_full(&self) -> bool {
        self.backlog.len() >= UNAPPLIED_MAX
    }
}

impl Group {
    /// Applies committed entries in order, until one has to wait for evicted map leaves, or for a checkpoint to write
    /// dirty ones ([`crate::disk::pager`]). Waiting entries are retried on every poll.
    pub(super) fn apply(&mut self, context: &mut DiskContext, mut committed: Vec<Entry>) {
        if committed.is_empty() && self.applied.backlog.is_empty() {
            return;
        }
        let is_disordered = mutated!(context.seeded, AppliedOutOfOrder);
        if is_disordered {
            committed
                .as_chunks_mut::<2>()
                .0
                .iter_mut()
                .for_each(|pair| pair.reverse());
        }
        self.applied.backlog.extend(committed);
        if self.map.transfer().is_some() && !self.applied.backlog.is_empty() {
            self.transfers().abandon_transfer(context);
            return context.pager.wait(self.spec.group);
        }
        let before = self.applied.index;
        while self.may_pass_index(context)
            && self
                .applied
                .backlog
                .front()
                .is_some_and(|entry| self.may_apply(context, entry))
        {
            let Some(entry) = self.applied.backlog.pop_front() else {
                break;
            };
            assert!(
                entry.index == self.applied.index + 1 || is_disordered,
                "entries are applied in order: {} after {}",
                entry.index,
                self.applied.index
            );
            self.apply_entry(context, &entry);
            self.comparing.add_entry(entry.index, entry.term, header_of(&entry));
            self.applied.index = self.applied.index.max(entry.index);
            self.applied.term = self.applied.term.max(entry.term);
        }
        if !self.applied.backlog.is_empty() {
            context.pager.wait(self.spec.group);
        }
        let applied = self.applied.index;
        if applied == before {
            return;
        }
        self.early_acks.applied(applied);
        self.account(context);
        self.catch_up.note_floor(context, self.applied.index());
        self.node.advance_apply_to(applied);
        // A swap's removal can be proposed only here, once raft-rs knows that its promotion is applied.
        if let Some((id, remove)) = self.members.take_due_removal() {
            self.change_members(context, id, &MemberChange::Remove(remove));
        }
        if !self.is_external() {
            self.node
                .mut_store()
                .evict(applied, context.config.limits.headers_kept_max);
        }
    }

    /// Whether the entry can be applied now. Starts loading the evicted map leaves that it needs.
    fn may_apply(&self, context: &mut DiskContext, entry: &Entry) -> bool {
        let do_trims_pause: bool = context.now < context.trims.resumes();
        if !self.map.is_any_evicted() && !context.pager.holds_back() && !do_trims_pause {
            return true;
        }
        let Ok(header) = EntryHeader::decode(header_of(entry)) else {
            return true;
        };
        let changes_map = matches!(
            header,
            EntryHeader::Write { .. } | EntryHeader::Zero { .. } | EntryHeader::Fill { .. }
        );
        let missing = evicted_for(&header, &self.map);
        let is_all_here = missing.is_empty();
        context.load(self.spec.group, &self.map, missing);
        let is_paused: bool = do_trims_pause
            && matches!(
                header,
                EntryHeader::Zero {
                    blocks: LONG_TRIM_BLOCKS..,
                    ..
                }
            );
        is_all_here && !is_paused && !(changes_map && context.pager.holds_back())
    }

    /// Prefetches the map leaves that an entry will need, while it is being written and replicated.
    pub(super) fn load_ahead(&self, context: &mut DiskContext, header: &Bytes) {
        if self.map.is_any_evicted()
            && let Ok(header) = EntryHeader::decode(header)
        {
            context.load(self.spec.group, &self.map, evicted_for(&header, &self.map));
        }
    }

    fn apply_entry(&mut self, context: &mut DiskContext, entry: &Entry) {
        let outcome = if header_of(entry).is_empty() {
            ApplyOutcome::Done
        } else {
            self.apply_data(context, entry)
        };
        let Some(proposal) = self.proposals.take(entry.index) else {
            return;
        };
        if proposal.term != entry.term {
            // Another leader's entry has taken this index, so the proposal can never commit.
            context.reply(
                self.spec.group,
                proposal.origin,
                GatewayResult::NotLeader { leader: self.leader() },
            );
            return;
        }
        proposal.measure_commit(context, &self.spec);
        if matches!(outcome, ApplyOutcome::Attached(_)) && !self.attachment.holder().is_nobody() {
            if let Some(cancelled) = self.attachment.revert() {
                return super::snapshot::reply(context, self.spec.group, proposal.origin, cancelled.target);
            }
            self.attachment.locate_holder(proposal.origin);
        }
        let result = match outcome {
            ApplyOutcome::Done if self.members.note_promotion(proposal.origin) => return,
            ApplyOutcome::Done => GatewayResult::Done,
            ApplyOutcome::Attached(epoch) => GatewayResult::Attached { epoch },
            ApplyOutcome::Fenced(epoch) => GatewayResult::Failed(BlockError::Fenced { current: epoch.get() }),
            ApplyOutcome::AttachLost | ApplyOutcome::Void | ApplyOutcome::Elided | ApplyOutcome::Members(_) => {
                GatewayResult::Retry
            }
            ApplyOutcome::Snapshot(at) => return super::snapshot::reply(context, self.spec.group, proposal.origin, at),
            ApplyOutcome::Spent => GatewayResult::Failed(super::snapshot::SPENT),
            ApplyOutcome::External => return self.external.expect_reply(entry.index, proposal.origin),
        };
        context.reply(self.spec.group, proposal.origin, result);
    }

    fn apply_data(&mut self, context: &mut DiskContext, entry: &Entry) -> ApplyOutcome {
        let header = match EntryHeader::decode(header_of(entry)) {
            Ok(header) => header,
            // The checksum was valid, so a leader wrote this header. Skipping the entry would be a divergence.
            Err(error) => unreachable_entry(self, entry.index, &error.to_string()),
        };
        let payload_block = if header.payload_blocks() == 0 {
            0
        } else {
            // raft-rs delivers only entries that are committed *and* durable here, so their location is known.
            let placed = self.node.store().get(entry.index).and_then(|kept| kept.location);
            match placed {
                Some(location) => location.payload_block,
                None => unreachable_entry(self, entry.index, "it is applied before its frame was written"),
            }
        };
        let (holder_before, allocated_before): (Holder, u64) = (self.attachment.holder(), self.map.allocated_blocks());
        let (ownership, records) = self.attachment.replicated_mut();
        let outcome = apply_header(
            &header,
            LogIndex(entry.index),
            payload_block,
            &mut self.map,
            ownership,
            records,
            context.seeded,
        );
        if outcome == ApplyOutcome::Done && header.payload_blocks() > 0 {
            let blocks = u64::from(header.payload_blocks());
            context.segments.born(DiskRun::new(payload_block, blocks));
        }
        if matches!(header, EntryHeader::Zero { .. }) {
            context
                .trims
                .freed(context.now, allocated_before - self.map.allocated_blocks());
        }
        match outcome {
            ApplyOutcome::Attached(epoch) => {
                tracing::info!(group = %self.spec.group, %epoch, holder = %self.attachment.holder(), "attached");
                if let Some(gateway) = self.attachment.attached(context, self.members.applied(), holder_before)
                    && self.is_leader()
                {
                    let fenced = GatewayResult::Failed(self.attachment.fenced());
                    context.reply(self.spec.group, gateway, fenced);
                }
                outcome
            }
            ApplyOutcome::Members(change) => {
                if self.apply_members(context, entry.index, &change) {
                    ApplyOutcome::Done
                } else {
                    ApplyOutcome::Void
                }
            }
            ApplyOutcome::Elided => {
                let (index, term): (LogIndex, Term) = (LogIndex(entry.index), Term(entry.term));
                self.map.raise_mirrored(EntryId { index, term });
                outcome
            }
            ApplyOutcome::Snapshot(_) => {
                // Persist the commit index: after a restart without a quorum, nobody could confirm the snapshot.
                self.push_hard_state(context);
                outcome
            }
            outcome => outcome,
        }
    }
}

#[expect(
    clippy::panic,
    reason = "an invariant of the log is broken: going on would diverge from the other replicas"
)]
fn unreachable_entry(group: &Group, index: u64, why: &str) -> ! {
    panic!("group {} entry {index} cannot be applied: {why}", group.spec.group)
}
