//! Proposals: appends entries to a leader's log, and remembers who waits for each.

use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use cairn_api::ids::{Epoch, LogIndex, ReplicaId, Term};
use cairn_api::units::BLOCK_BYTES;
use cairn_format::entry::{EntryHeader, EntryId};
use cairn_format::member::MEMBERS_MAX;
use cairn_format::peer::GatewayResult;

use super::Group;
use crate::disk::{DiskContext, Origin};
use crate::event::{CommandError, GroupSpec, Stage};
use crate::pace::throttle::Kind;
use crate::ring::Ring;
use crate::time::Timestamp;

/// The epoch and block range of a client's write that was proposed.
#[derive(Clone)]
pub(super) struct ClientWrite {
    pub(super) epoch: Epoch,
    pub(super) blocks: Range<u64>,
}

impl ClientWrite {
    pub(super) fn of(header: &EntryHeader) -> Option<Self> {
        let (epoch, first, count): (Epoch, u64, u64) = match header {
            EntryHeader::Write { epoch, lba, block_crcs } => (*epoch, lba.0, block_crcs.len() as u64),
            EntryHeader::Zero { epoch, lba, blocks, .. } => (*epoch, lba.0, *blocks),
            _ => return None,
        };
        let blocks: Range<u64> = first..first + count;
        Some(Self { epoch, blocks })
    }
}

/// A proposal that has not been applied yet.
pub(super) struct Proposal {
    pub(super) term: u64,
    pub(super) origin: Origin,
    pub(super) since: Timestamp,
    pub(super) bytes: u64,
    pub(super) write: Option<ClientWrite>,
}

/// A leader's proposals whose requests await a reply, by log index.
#[derive(Default)]
pub(super) struct Proposals {
    waiting: Ring<Proposal>,
    /// The replication time of entries up to here has been reported.
    measured_to: u64,
}

impl Proposal {
    pub(super) fn measure_commit(&self, context: &mut DiskContext, spec: &GroupSpec) {
        context.measured(Stage::Commit, self.since);
        if self.bytes > 0 && !spec.is_external() {
            context.throttle.served(Kind::Commit, self.since, context.now);
        }
    }
}

impl Proposals {
    pub(super) const fn begin_leading(&mut self, last_index: u64) {
        self.measured_to = last_index;
    }

    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn get(&self, index: u64) -> Option<&Proposal> {
        self.waiting.get(index)
    }

    pub(super) fn range(&self, indices: RangeInclusive<u64>) -> impl Iterator<Item = &Proposal> {
        self.waiting.range(indices)
    }

    /// Removes the proposal at `index`, which the caller answers.
    pub(super) fn take(&mut self, index: u64) -> Option<Proposal> {
        self.waiting.remove(index)
    }
}

impl Group {
    /// Whether this replica can take proposals now; if not, the origin is told.
    pub(super) fn may_propose(&self, context: &mut DiskContext, origin: Origin) -> bool {
        if !self.is_leader() {
            self.refuse_not_leading(context, origin);
            return false;
        }
        if self.is_transferring() || self.serves_nobody() || context.latency.are_writes_hung(context.now) {
            context.reply(self.spec.group, origin, GatewayResult::Retry);
            return false;
        }
        true
    }

    /// Fails a write that will commit with lost blocks, so that its gateway, which still has the data, writes it again.
    pub(super) fn withhold_acknowledgement(&mut self, context: &mut DiskContext, index: LogIndex) {
        if self.proposals.get(index.get()).is_some_and(|own| own.write.is_some())
            && let Some(proposal) = self.proposals.take(index.get())
        {
            context.reply(
                self.spec.group,
                proposal.origin,
                GatewayResult::NotLeader { leader: None },
            );
        }
    }

    pub(super) fn propose(&mut self, context: &mut DiskContext, origin: Origin, header: &EntryHeader, payload: Bytes) {
        let bytes: u64 = payload.len() as u64;
        if self.append(context, header, payload) {
            self.note_proposal(context, origin, bytes, ClientWrite::of(header));
        } else {
            context.reply(self.spec.group, origin, GatewayResult::Retry);
        }
    }

    /// Proposes an entry without registering a waiter for it. Returns whether raft-rs accepted it.
    pub(super) fn append(&mut self, context: &mut DiskContext, header: &EntryHeader, payload: Bytes) -> bool {
        if let Err(error) = self.node.propose(Vec::new(), header.encode().into()) {
            tracing::debug!(group = %self.spec.group, %error, "proposal dropped");
            return false;
        }
        if !payload.is_empty() {
            let entry: EntryId = self.last_proposed();
            self.follower_space
                .proposed(entry.index.get(), payload.len() as u64 / BLOCK_BYTES);
            self.catch_up.written(context, payload.len() as u64);
            if self.members.applied().voters.len() > 1 {
                let blocks: u64 = self.uncommitted.tail().blocks + payload.len() as u64 / BLOCK_BYTES;
                self.uncommitted.count(context, blocks);
            }
            self.stage(context, entry, payload);
        }
        true
    }

    /// Remembers who waits for the entry that raft-rs has just appended.
    pub(super) fn note_proposal(
        &mut self,
        context: &DiskContext,
        origin: Origin,
        bytes: u64,
        write: Option<ClientWrite>,
    ) -> EntryId {
        let entry = self.last_proposed();
        self.proposals.waiting.insert(
            entry.index.get(),
            Proposal {
                term: entry.term.get(),
                origin,
                since: context.now,
                bytes,
                write,
            },
        );
        entry
    }

    /// The entry that raft-rs has just appended.
    pub(super) fn last_proposed(&self) -> EntryId {
        EntryId {
            index: LogIndex(self.node.raft.raft_log.last_index()),
            term: Term(self.term()),
        }
    }

    /// Reports the replication latency of the proposals that a quorum has just acknowledged.
    pub(super) fn measure_replication(&mut self, context: &mut DiskContext, from: ReplicaId, index: u64) {
        if index <= self.proposals.measured_to {
            return;
        }
        let mut all: [u64; MEMBERS_MAX] = [0; MEMBERS_MAX];
        let mut count: usize = 0;
        for (place, voter) in all.iter_mut().zip(self.other_voters()) {
            *place = self.matched(voter).max(if voter == from { index } else { 0 });
            count += 1;
        }
        let matched: &mut [u64] = &mut all[..count];
        matched.sort_unstable_by(|a, b| b.cmp(a));
        let others_needed = matched.len().div_ceil(2);
        let Some(covered) = others_needed
            .checked_sub(1)
            .and_then(|place| matched.get(place))
            .copied()
        else {
            return;
        };
        if covered > self.proposals.measured_to {
            for proposal in self.proposals.range(self.proposals.measured_to + 1..=covered) {
                context.measured(Stage::Replication, proposal.since);
            }
            self.proposals.measured_to = covered;
        }
    }

    /// Answers all pending proposals after leadership is lost, since their outcome is unknown. Gateways resend them
    /// under a new epoch, so an old copy that still commits is either fenced or comes first.
    pub(super) fn abandon_proposals(&mut self, context: &mut DiskContext) {
        self.members.abandon_swap();
        for proposal in std::mem::take(&mut self.proposals.waiting).into_values() {
            match proposal.origin {
                Origin::Command(id) => context.end_command(id, Err(CommandError::Uncertain)),
                origin => self.refuse_not_leading(context, origin),
            }
        }
    }

    /// The seeded bug `AcksBeforeMajority`: acknowledges writes that only the leader has.
    pub(super) fn acknowledge_unsafely(&mut self, context: &mut DiskContext, entries: RangeInclusive<u64>) {
        let is_payload = |proposal: &&Proposal| proposal.bytes > 0 && !matches!(proposal.origin, Origin::Command(_));
        for proposal in self.proposals.range(entries).filter(is_payload) {
            context.reply(self.spec.group, proposal.origin, GatewayResult::Done);
        }
    }

    /// Answers a request or command with `NotLeader`, naming the leader if it is known.
    pub(super) fn refuse_not_leading(&self, context: &mut DiskContext, origin: Origin) {
        if let Origin::Command(id) = origin {
            let leader = self.leader_member().cloned();
            context.end_command(id, Err(CommandError::NotLeader { leader }));
        } else {
            context.reply(
                self.spec.group,
                origin,
                GatewayResult::NotLeader { leader: self.leader() },
            );
        }
    }
}
