//! Witnesses: voters that store an entry's payload only while a data replica lacks it (`docs/internals/witness.md`).
//!
//! To Raft a witness is an ordinary member, so commits, votes and leases need no new proof. What is new is one invariant:
//!
//! **An entry that a voting witness has elided, or freed, is committed, and durable on two data voters.** The only exception is a group
//! with a single data voter, which does not get a second one before that has those entries.
//!
//! So every acknowledged write has two copies. If one node is lost, a data voter is left that has everything up to the witness's
//! *mirrored entry*, and one of the two has the rest. [`lead`] keeps the invariant while the members stay, and [`members`] while they
//! change. [`watch`] decides when the witness gets payload, which is only a matter of speed.
//!
//! This file is the witness's own side. It never serves a client. It campaigns after it has refused a vote because its log is
//! longer, which means that it may have writes that the candidate lacks. Otherwise it does so only after long without a leader: the
//! data voter that is left may not know yet that this witness votes. As the leader it sends those, from its log or as
//! [changes](crate::map), and transfers leadership as soon as a data voter is close.

mod lead;
mod members;
mod watch;

use std::time::Duration;

use cairn_api::ids::{LogIndex, ReplicaId, Term};
use cairn_format::entry::{ENTRY_BLOCKS_MAX, EntryHeader, EntryId};
use cairn_format::member::MemberChange;
use cairn_format::peer::{RaftKind, RaftMessage};
use raft::ProgressState;

pub(super) use self::lead::witness_blocks;
use self::members::wanted_voters;
use self::watch::{Observer, Watch};
use super::{BASE, BASE_ENTRY, Group};
use crate::disk::DiskContext;
use crate::map::{BlockMap, Missing};
use crate::mutation::mutated;
use crate::time::Timestamp;

/// A witness that lags by at most this many entries counts as caught up. One that lags more gets a state transfer.
pub(super) const WITNESS_LAG_MAX: u64 = 4096;
/// Election timeouts for which a witness may campaign after it has refused a candidate with a shorter log.
const NEEDED_TIMEOUTS: u32 = 3;
/// Election timeouts without a leader that a witness otherwise lets pass before it campaigns.
const SKIPPED_TIMEOUTS: u32 = 3;
/// How long a data replica keeps asking to be demoted. Its leader repeats the offer that causes this every second.
const ASKS_FOR: Duration = Duration::from_secs(3);

/// What a member of a group with a witness keeps in memory.
#[derive(Default)]
pub(super) struct Witnessing {
    /// On a leader: what the data replicas have, and what witnesses are sent.
    mirroring: Option<Box<lead::Mirroring>>,
    /// On a witness: the last entry that the leader says the data replicas have, until it is applied here.
    told: Option<EntryId>,
    /// On a data replica: the last entry whose payload the witness may lack, as of the last heartbeat.
    elided: Option<EntryId>,
    /// On a former leader: its term, and the last entry whose payload the witness could lack by its end.
    left_elided: Option<(u64, EntryId)>,
    /// On a witness: the time until which it may campaign, because it has entries that a candidate lacks.
    needed_until: Timestamp,
    /// On a witness: election timeouts since it last heard from a leader.
    timeouts: u32,
    /// On a data replica: the time until which it asks its leader to demote it.
    asks_until: Timestamp,
}

impl Witnessing {
    /// Whether the replica leads a group that has a witness.
    pub(super) const fn is_leading(&self) -> bool {
        self.mirroring.is_some()
    }

    pub(super) fn stop_leading(&mut self) {
        self.left_elided = self
            .mirroring
            .as_deref()
            .map(lead::Mirroring::legacy)
            .or(self.left_elided);
        (self.mirroring, self.needed_until, self.timeouts) = (None, Timestamp::default(), 0);
    }

    fn is_needed(&self, now: Timestamp) -> bool {
        now < self.needed_until
    }

    /// A witness's election timeout ends. Returns whether it leaves the campaign to the data voters.
    pub(super) fn skips_campaign(&mut self, now: Timestamp) -> bool {
        self.timeouts = self.timeouts.saturating_add(1);
        !self.is_needed(now) && self.timeouts <= SKIPPED_TIMEOUTS
    }

    /// On a data replica, the last entry whose payload the witness may lack, if the leader knows it.
    pub(super) fn elided(&self) -> Option<EntryId> {
        self.elided.filter(|elided| elided.index.get() > BASE)
    }

    pub(super) const fn hear_elided(&mut self, heartbeat: &RaftMessage) {
        self.elided = Some(heartbeat.mirrored());
    }

    /// Adds to a witness's acknowledgement the last entry whose payload it may lack.
    #[cold]
    pub(super) fn tell_elided(&self, map: &BlockMap, answer: &mut RaftMessage) {
        answer.set_mirrored(self.told.max(map.mirrored()).unwrap_or(BASE_ENTRY));
    }

    /// Starts asking the leader for demotion, because the replica must discard its state to have space to catch up.
    pub(super) fn ask_for_demotion(&mut self, now: Timestamp) {
        self.asks_until = now.after(ASKS_FOR);
    }

    /// Sets the flag in a heartbeat response by which this replica asks to be demoted.
    pub(super) fn tell_demotion(&self, now: Timestamp, answer: &mut RaftMessage) {
        answer.commit_term = Term((now < self.asks_until).into());
    }
}

impl Group {
    /// Whether the replica is a witness, or leads a group that has one. The others skip all of this module in their hot paths.
    #[inline]
    pub(super) const fn deals_with_witness(&self) -> bool {
        self.witnessing.is_leading() | self.map.is_witness()
    }

    /// Whether an append may be stored. A data replica refuses entries whose payload was stripped for a witness.
    #[inline]
    pub(super) fn may_store(&self, append: &RaftMessage) -> bool {
        self.map.is_witness() || !append.entries.iter().any(|entry| EntryHeader::is_elided(&entry.header))
    }

    /// On a witness, takes from a leader's message the last entry that the data replicas have.
    #[cold]
    pub(super) fn hear_mirrored(&mut self, context: &DiskContext, wire: &RaftMessage) {
        let mut told: EntryId = wire.mirrored();
        if mutated!(context.seeded, WitnessFreesAtCommit) {
            told.index = LogIndex(u64::MAX);
        }
        self.witnessing.timeouts = 0;
        self.witnessing.told = self.witnessing.told.max(Some(told));
    }

    /// Advances the index up to which a witness drops payload, after entries were applied or proposed.
    #[cold]
    pub(super) fn follow_mirrored(&mut self, context: &mut DiskContext) {
        self.watch_data_voters(context);
        if let Some(told) = self.witnessing.told {
            // Both entries are committed, so the data replicas have the earlier one too.
            let (index, term): (LogIndex, Term) = (LogIndex(self.applied.index()), Term(self.applied.term()));
            self.map.raise_mirrored(told.min(EntryId { index, term }));
            self.witnessing.told.take_if(|told| told.index <= index);
        }
    }

    /// On a witness, frees some blocks that the data replicas have. Returns `false` if it waits for evicted map leaves.
    pub(super) fn free_mirrored(&mut self, context: &mut DiskContext, slots_max: u64) -> bool {
        context.ledger.note_merge(context.now);
        let missing: Missing = self.map.free_mirrored(slots_max);
        let has_advanced: bool = missing.is_empty();
        context.load(self.spec.group, &self.map, missing);
        self.account(context);
        has_advanced
    }

    /// Checks a vote request. If a witness has a longer log than the candidate, it must lead briefly to pass it on.
    #[cold]
    pub(super) fn note_candidate(&mut self, context: &DiskContext, wire: &RaftMessage) {
        if !matches!(wire.kind, RaftKind::RequestPreVote | RaftKind::RequestVote) {
            return;
        }
        let raft = &mut self.node.raft;
        if raft.raft_log.is_up_to_date(wire.index.get(), wire.log_term.get()) {
            return;
        }
        let was_needed: bool = self.witnessing.is_needed(context.now);
        self.witnessing.needed_until = context
            .now
            .after(context.config.timing.election_timeout() * NEEDED_TIMEOUTS);
        // The witness has let its own election timeout pass already, so it campaigns on the next tick.
        if !was_needed && raft.leader_id == raft::INVALID_ID {
            raft.election_elapsed = raft.election_elapsed.max(raft.randomized_election_timeout());
        }
    }

    /// On a witness that leads, compacts the entries that have no payload, and transfers leadership as soon as it can.
    #[cold]
    pub(super) fn hand_over_from_witness(&mut self, context: &mut DiskContext) {
        let Some(mirrored) = self.map.mirrored().filter(|_| self.is_leader()) else {
            return;
        };
        self.node.mut_store().truncate_front(mirrored.index.get());
        let successor: Option<ReplicaId> = self.awaited_successor(context).or_else(|| self.successor(context));
        if let Some(successor) = successor.filter(|_| !self.is_transferring()) {
            self.transfer(context, successor);
        }
    }

    /// Advances the index that all data voters have acknowledged, and decides whether witnesses get payload.
    #[cold]
    pub(super) fn watch_data_voters(&mut self, context: &mut DiskContext) {
        if self.witnessing.is_leading() && self.is_leader() {
            self.advance_mirrored(context);
            self.decide_on_payload(context);
        }
    }

    fn decide_on_payload(&mut self, context: &mut DiskContext) {
        let Some(mirroring) = &mut self.witnessing.mirroring else {
            return;
        };
        let mut watches: Vec<Watch> = std::mem::take(&mut mirroring.watches);
        let observer = Observer {
            node: &self.node,
            members: &self.members,
            succession: &self.succession,
        };
        let (is_any_late, is_any_away): (bool, bool) = observer.observe(context, &mut watches);
        // Waiting for a slow data voter is better than sending payload to a full witness.
        let is_of_use = || {
            let is_full: bool = self
                .witnessing
                .witness_space(context, &self.members, &self.follower_space)
                .is_some_and(|room| room.room_blocks < ENTRY_BLOCKS_MAX.into());
            let mut voters = self.members.applied().data_voters();
            !is_full || !voters.all(|voter| self.is_live(context, voter.replica))
        };
        let sends_payload: bool = is_any_away
            || (is_any_late && is_of_use())
            || self.members.applied().data_voters().count() * 2 <= self.members.applied().voters.len()
            || self.map.is_witness()
            || mutated!(context.seeded, WitnessNeverGetsPayload);
        let Some(mirroring) = &mut self.witnessing.mirroring else {
            return;
        };
        mirroring.watches = watches;
        if !std::mem::replace(&mut mirroring.sends_payload, sends_payload) && sends_payload {
            let witnesses = self.members.applied().voters.iter().filter(|voter| voter.is_witness());
            for witness in Vec::from_iter(witnesses.map(|witness| witness.replica)) {
                self.repeat_probe(context, witness);
            }
        }
    }

    pub(super) fn advance_mirrored(&mut self, context: &DiskContext) {
        self.witnessing.advance_mirrored(
            context,
            &self.node,
            self.members.applied(),
            &self.map,
            self.applied.index(),
        );
    }

    /// The tick of a leader with a witness: proposes the promotion or demotion that is due ([`members`]).
    #[cold]
    pub(super) fn tick_mirroring(&mut self, context: &mut DiskContext) {
        self.witnessing.tick(context, &self.members, &self.follower_space);
        let asking: Option<ReplicaId> = self.witnessing.mirroring.as_mut().and_then(|own| own.asking.take());
        if !self.leads_with_all_applied() || self.is_transferring() || self.members.is_swapping() {
            return;
        }
        let (group, members) = (self.spec.group, self.members.applied());
        let is_live = |replica: ReplicaId| self.is_live(context, replica);
        let due: Option<MemberChange> = wanted_voters(context, members)
            .find(|learner| self.is_close(*learner) && self.check_caught_up(context, *learner).is_ok())
            .map(MemberChange::Promote)
            .or_else(|| {
                self.witnessing
                    .due_demotion(context, group, &self.node, members, asking, is_live)
            });
        if let Some(change) = due
            && self.propose_change(context, &change).is_ok()
            && let MemberChange::Demote(replica) = change
        {
            tracing::warn!(%group, %replica, "demoting a voter: the volume goes on with one copy");
        }
    }

    /// Adapts an append for a witness, by stripping payload or offering a state. Returns whether to send it.
    pub(super) fn adapt_append(
        &mut self,
        context: &mut DiskContext,
        wire: &mut RaftMessage,
        state: ProgressState,
    ) -> bool {
        let Some(withheld) = self.witnessing.first_withheld(self.members.applied(), wire.to) else {
            return true;
        };
        // Only a state transfer tells a new replica that it is a witness.
        let is_new: bool = wire.index.get() == BASE && self.spec.replica_last() < wire.to;
        let is_far: bool = wire.index.get() + WITNESS_LAG_MAX < self.applied.index();
        let is_offered: bool = (is_new || is_far) && self.offer_to_witness(context, wire.to);
        if is_offered || is_new {
            return false;
        }
        if state == ProgressState::Probe {
            // A new learner does not know that it is a witness, and would ignore elided entries instead of rejecting them.
            let knows: bool = self.members.applied().is_voter(wire.to) || self.matched(wire.to) > 0;
            wire.entries.retain(|entry| knows && entry.index.get() < withheld);
        }
        self.witnessing.elide(context, wire);
        true
    }
}
