//! Applying committed entries: a change of the map, of the attachment, or a command to hand over.
//!
//! This is where epochs are enforced. Every replica applies the same entries in the same order, so every replica refuses
//! the same ones; what a leader checks before it proposes only spares the log an entry that would be refused here.

use std::ops::RangeInclusive;

use bytes::Bytes;
use cairn_api::block::BlockError;
use cairn_api::history::is_rewriting;
use cairn_api::ids::{Epoch, LogIndex, NodeId};
use cairn_format::entry::EntryHeader;
use cairn_format::member::MemberChange;
use cairn_format::peer::GatewayResult;
use raft::eraftpb::Entry;

use super::members::header_of;
use super::{Group, Proposal, history};
use crate::disk::{DiskContext, Origin};
use crate::event::Stage;
use crate::map::{BlockMap, DiskBlock, DiskRun, Missing, Touching};
use crate::membership::first_epoch;
use crate::mutation::{Seeded, mutated};
use crate::pace::throttle::Kind;
use crate::pace::trims::LONG_TRIM_BLOCKS;

/// What applying an entry came to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum ApplyOutcome {
    /// Took effect.
    Done,
    /// The attachment was taken.
    Attached(Epoch),
    /// Refused: made under an epoch that no longer rules.
    Fenced(Epoch),
    /// Refused: another attachment came first.
    AttachLost,
    /// For the external state machine.
    External,
    /// A change of the members, which the caller makes.
    Members(MemberChange),
    /// Has no effect on any replica.
    Void,
    /// The snapshot is there, made by this entry.
    Snapshot(LogIndex),
    /// Refused: the snapshot's number is spent.
    Spent,
}

/// Applies the entry at `index` to a volume's state; `payload_block` is where its payload lies on this disk.
pub(crate) fn apply_header(
    header: &EntryHeader,
    index: LogIndex,
    payload_block: u64,
    map: &mut BlockMap,
    (epoch, holder): (&mut Epoch, &mut NodeId),
    reservations: &mut Vec<u8>,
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
                if !is_rewriting(*holder) {
                    *holder = NodeId::NIL;
                }
            }
            ApplyOutcome::Members(*change)
        }
        EntryHeader::Resize { size_blocks } => {
            // Never smaller, and never a volume out of the meta group: one that was repeated, or overtaken by a larger one,
            // has no effect on any replica.
            let is_larger = *size_blocks > map.size_blocks() || mutated!(seeded, ResizesAsToldOnly);
            if is_larger && map.size_blocks() > 0 {
                map.grow(*size_blocks);
            }
            ApplyOutcome::Done
        }
        EntryHeader::SnapshotCreate { .. }
        | EntryHeader::SnapshotDelete { .. }
        | EntryHeader::Keep { .. }
        | EntryHeader::Revert { .. } => history::apply(header, index, map, (epoch, holder)),
        EntryHeader::Fill { lba, skip, block_crcs } => {
            if map.fill_from_base(*lba, *skip, DiskBlock(payload_block), block_crcs) {
                ApplyOutcome::Done
            } else {
                ApplyOutcome::Void
            }
        }
    }
}

/// The leaves that are evicted and must be here before the entry is applied.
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

impl Group {
    /// Applies what is committed, in order, up to an entry that has to wait: for leaves that are evicted, or until a checkpoint has
    /// written what has changed ([`crate::disk::pager`]). What waits is tried in each turn.
    pub(super) fn apply(&mut self, context: &mut DiskContext, mut committed: Vec<Entry>) {
        if committed.is_empty() && self.unapplied.is_empty() {
            return;
        }
        let is_disordered = mutated!(context.seeded, AppliedOutOfOrder);
        if is_disordered {
            committed.chunks_exact_mut(2).for_each(<[Entry]>::reverse);
        }
        self.unapplied.extend(committed);
        if self.map.transfer().is_some() && !self.unapplied.is_empty() {
            self.abandon_transfer(context);
            return context.pager.wait(self.spec.group);
        }
        let before = self.applied;
        while self
            .unapplied
            .front()
            .is_some_and(|entry| self.may_apply(context, entry))
        {
            let Some(entry) = self.unapplied.pop_front() else { break };
            assert!(
                entry.index == self.applied + 1 || is_disordered,
                "entries are applied in order: {} after {}",
                entry.index,
                self.applied
            );
            self.apply_entry(context, &entry);
            self.applied = self.applied.max(entry.index);
            self.applied_term = self.applied_term.max(entry.term);
        }
        if !self.unapplied.is_empty() {
            context.pager.wait(self.spec.group);
        }
        let applied = self.applied;
        if applied == before {
            return;
        }
        self.early_acks.applied(applied);
        self.account(context);
        self.note_floor(context);
        self.node.advance_apply_to(applied);
        self.continue_swap(context);
        if !self.is_external() {
            self.node
                .mut_store()
                .evict(applied, context.config.limits.headers_kept_max);
        }
    }

    /// Whether nothing keeps the entry from being applied; asks for what is evicted.
    fn may_apply(&self, context: &mut DiskContext, entry: &Entry) -> bool {
        let do_trims_pause: bool = context.now < context.trims.resumes;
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

    /// Asks for the leaves that an entry will need, while it is on its way to the disk and to the other replicas.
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
        let Some(proposal) = self.take_proposal(entry.index) else {
            return;
        };
        if proposal.term != entry.term {
            // Another leader's entry took the index: the proposal is gone for good.
            context.reply(
                self.spec.group,
                proposal.origin,
                GatewayResult::NotLeader { leader: self.leader() },
            );
            return;
        }
        self.measure_commit(context, &proposal);
        if matches!(outcome, ApplyOutcome::Attached(_)) && !self.holder.is_nil() {
            if let Some(cancelled) = self.revert() {
                return super::snapshot::reply(context, self.spec.group, proposal.origin, cancelled.target);
            }
            self.holder_at = Some(proposal.origin.unasked());
        }
        let result = match outcome {
            ApplyOutcome::Done if self.note_promotion(proposal.origin) => return,
            ApplyOutcome::Done => GatewayResult::Done,
            ApplyOutcome::Attached(epoch) => GatewayResult::Attached { epoch },
            ApplyOutcome::Fenced(epoch) => GatewayResult::Failed(BlockError::Fenced { current: epoch.get() }),
            ApplyOutcome::AttachLost | ApplyOutcome::Void | ApplyOutcome::Members(_) => GatewayResult::Retry,
            ApplyOutcome::Snapshot(at) => return super::snapshot::reply(context, self.spec.group, proposal.origin, at),
            ApplyOutcome::Spent => GatewayResult::Failed(super::snapshot::SPENT),
            ApplyOutcome::External => return self.external.expect_reply(entry.index, proposal.origin),
        };
        context.reply(self.spec.group, proposal.origin, result);
    }

    /// The proposal at `index`, which is about to be answered.
    pub(super) fn take_proposal(&mut self, index: u64) -> Option<Proposal> {
        let proposal: Proposal = self.proposals.remove(index)?;
        self.proposal_bytes = self.proposal_bytes.saturating_sub(proposal.bytes);
        Some(proposal)
    }

    pub(super) fn measure_commit(&self, context: &mut DiskContext, proposal: &Proposal) {
        context.measured(Stage::Commit, proposal.since);
        if proposal.bytes > 0 && !self.is_external() {
            context.throttle.served(Kind::Commit, proposal.since, context.now);
        }
    }

    fn apply_data(&mut self, context: &mut DiskContext, entry: &Entry) -> ApplyOutcome {
        let header = match EntryHeader::decode(header_of(entry)) {
            Ok(header) => header,
            // It was encoded by a leader of this version and its checksum held: there is no way to go on from here.
            Err(error) => unreachable_entry(self, entry.index, &error.to_string()),
        };
        let payload_block = if header.payload_blocks() == 0 {
            0
        } else {
            // raft-rs hands out what is committed *and* durable here; an entry that is durable has its place.
            let placed = self.node.store().get(entry.index).and_then(|kept| kept.location);
            match placed {
                Some(location) => location.payload_block,
                None => unreachable_entry(self, entry.index, "it is applied before its frame was written"),
            }
        };
        let (holder_before, allocated_before): (NodeId, u64) = (self.holder, self.map.allocated_blocks());
        let outcome = apply_header(
            &header,
            LogIndex(entry.index),
            payload_block,
            &mut self.map,
            (&mut self.epoch, &mut self.holder),
            &mut self.reservations,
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
                tracing::info!(group = %self.spec.group, %epoch, holder = %self.holder, "attached");
                // A renewal is no sign of life: a holder that hears no reply repeats it for ever.
                if self.holder != holder_before {
                    self.holder_heard = context.now;
                    self.tell_former_holder(context, holder_before, epoch);
                }
                outcome
            }
            ApplyOutcome::Members(change) => self.apply_members(context, entry.index, &change),
            ApplyOutcome::Snapshot(_) => {
                // After a restart without a quorum, nobody could tell this replica that the snapshot is committed.
                self.remember(context);
                outcome
            }
            outcome => outcome,
        }
    }

    /// Tells the gateway through which the volume was used that it was taken away, so that it can tell who was connected then from who
    /// comes later. If the word is lost, it finds out with its next write.
    fn tell_former_holder(&mut self, context: &mut DiskContext, former: NodeId, epoch: Epoch) {
        // A leader that has not heard of the holder yet knows where a node with a replica serves its clients.
        let member = || self.membership.all().find(|member| member.node == former);
        let at_member = || {
            member().map(|member| match member.disk {
                disk if disk == context.config.disk => Origin::Local(0),
                disk => Origin::Peer(disk, 0),
            })
        };
        let gateway = self.holder_at.or_else(at_member);
        self.holder_at = None;
        if let Some(gateway) = gateway
            && self.is_leader()
        {
            let fenced = BlockError::Fenced { current: epoch.get() };
            context.reply(self.spec.group, gateway, GatewayResult::Failed(fenced));
        }
    }

    /// This replica leads no more: whether its proposals are committed is decided elsewhere. Gateways take a new epoch
    /// and send again; what commits all the same is either fenced or was first.
    pub(super) fn abandon_proposals(&mut self, context: &mut DiskContext) {
        self.proposal_bytes = 0;
        self.swap = None;
        for proposal in std::mem::take(&mut self.proposals).into_values() {
            match proposal.origin {
                Origin::Command(id) => context.end_command(id, Err(crate::event::CommandError::Uncertain)),
                origin => {
                    context.reply(
                        self.spec.group,
                        origin,
                        GatewayResult::NotLeader { leader: self.leader() },
                    );
                }
            }
        }
    }

    /// The fault of [`mutated`]'s `AcksBeforeMajority`.
    pub(super) fn acknowledge_unsafely(&mut self, context: &mut DiskContext, entries: RangeInclusive<u64>) {
        let is_payload = |proposal: &&Proposal| proposal.bytes > 0 && !matches!(proposal.origin, Origin::Command(_));
        for proposal in self.proposals.range(entries).filter(is_payload) {
            context.reply(self.spec.group, proposal.origin, GatewayResult::Done);
        }
    }

    /// Ends what a request waits for when its proposal never reached the log.
    pub(super) fn refuse_not_leading(&self, context: &mut DiskContext, origin: Origin) {
        if let Origin::Command(id) = origin {
            let leader = self.leader_member().cloned();
            context.end_command(id, Err(crate::event::CommandError::NotLeader { leader }));
        } else {
            context.reply(
                self.spec.group,
                origin,
                GatewayResult::NotLeader { leader: self.leader() },
            );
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
