//! What a leader sends to a witness: elided entries up to the mirrored index, and whole ones after it only while they are needed.
//!
//! # The mirrored index
//! It is the highest committed index that every data voter has acknowledged. For the leader that is what its own disk has, which may be
//! less than what is committed. It stands still while a witness votes beside a single data voter. While no witness votes, it is the
//! commit index: [`super::members`] then decides when one may.
//!
//! A new leader may never hear from the other data voter, and still has to bring a lagging witness up to date. But a quorum without
//! the witnesses consists of data voters, and includes two of them. So if all witnesses lack an entry that was committed when the leader
//! was elected, that entry is mirrored. A witness shows this by rejecting an append. For the same reason, the state that a lagging
//! witness is sent never needs any blocks.
//!
//! # Holding entries back
//! Entries that are not due are taken back like those that a window does not take ([`crate::group::window`]). Elided ones are released in
//! batches, so that the witness writes one frame for many.

use std::time::Duration;

use cairn_api::ids::{LogIndex, ReplicaId, Term};
use cairn_api::units::BLOCK_BYTES;
use cairn_format::entry::{EntryHeader, EntryId};
use cairn_format::member::{Member, has_witness};
use cairn_format::peer::{RaftKind, RaftMessage};
use raft::{RaftLog, RawNode, StateRole};

use super::Witnessing;
use super::watch::Watch;
use crate::disk::space::ledger::INDEX_CHARGE;
use crate::disk::{DiskContext, Room};
use crate::group::follower_space::FollowerSpace;
use crate::group::lease::Lease;
use crate::group::members::{Members, matched};
use crate::group::{BASE, BASE_ENTRY, GroupLog};
use crate::map::{BlockMap, IndexSize, LEAF_SLOTS};
use crate::membership::Membership;
use crate::mutation::mutated;
use crate::time::Timestamp;

/// Entries without payload are sent to a witness in batches: after this many ticks, or this many entries.
const BATCH_TICKS: u32 = 4;
const BATCH_ENTRIES: u64 = 512;
/// For this long after a write had to wait for it, the witness counts as full. Gateways retry more often.
const FULL_FOR: Duration = Duration::from_secs(2);
/// With less free capacity than this (8 MiB), a witness is nearly full.
const CROWDED_BLOCKS: u64 = 2048;

/// A leader's record of which entries the data replicas all have (are *mirrored*), and of what its witnesses are sent.
pub(super) struct Mirroring {
    term: u64,
    mirrored: EntryId,
    /// The last entry whose payload a witness has said that it may lack. An earlier leader may have told it that.
    elided: EntryId,
    /// When the index that all data voters have acknowledged last advanced.
    mirrored_at: Timestamp,
    /// The last entry that witnesses may be sent while they get no payload.
    released: u64,
    ticks: u32,
    pub(super) sends_payload: bool,
    pub(super) watches: Vec<Watch>,
    /// The commit index when this leader was elected. `lacking` lists the witnesses known to have lacked it.
    inherited: u64,
    inherited_term: u64,
    lacking: Vec<ReplicaId>,
    /// An upper bound of the entries that were committed under an earlier membership.
    pub(super) settled: u64,
    /// Until then payload counts as waiting for the witness's space.
    full_until: Timestamp,
    /// The same for payload that somebody waits for, unlike a copy in the background.
    awaited_until: Timestamp,
    /// A data voter that has asked to be demoted.
    pub(super) asking: Option<ReplicaId>,
    /// The followers whose last heartbeat response showed that they have no committed entry.
    pub(super) empty: Vec<ReplicaId>,
    /// The witness's greatest free capacity since it began to get payload.
    room_blocks_max: u64,
}

/// The blocks of a witness's capacity that an entry takes at most.
pub(in crate::group) fn witness_blocks(header: &EntryHeader) -> u64 {
    match header {
        EntryHeader::Zero { blocks, .. } => {
            (blocks.div_ceil(LEAF_SLOTS) * IndexSize::ZERO_LEAF_BYTES * INDEX_CHARGE).div_ceil(BLOCK_BYTES)
        }
        _ => header.payload_blocks().into(),
    }
}

impl Mirroring {
    /// The leader's term, and the last entry whose payload a witness may lack.
    pub(super) fn legacy(&self) -> (u64, EntryId) {
        (self.term, self.mirrored.max(self.elided))
    }

    /// The highest committed index that is known to be durable on two data voters, under the current membership.
    fn mirrored_now(
        &self,
        context: &DiskContext,
        node: &RawNode<GroupLog>,
        members: &Membership,
        map: &BlockMap,
        applied: u64,
    ) -> u64 {
        let committed: u64 = node.raft.raft_log.committed;
        if let Some(own) = map.mirrored() {
            return own.index.get();
        }
        if !members.has_voting_witness() {
            return committed;
        }
        let counts =
            |voter: &&Member| voter.replica.get() != node.raft.id || !mutated!(context.seeded, MirroredOmitsLeader);
        let matched = members
            .data_voters()
            .filter(counts)
            .map(|voter| matched(node, voter.replica));
        let acknowledged: u64 = match members.data_voters().count() {
            1 => 0,
            _ => matched.fold(committed, u64::min),
        };
        let mut witnesses = members.voters.iter().filter(|voter| voter.is_witness());
        let is_proven: bool =
            applied >= self.inherited && witnesses.all(|witness| self.lacking.contains(&witness.replica));
        acknowledged.max(self.inherited * u64::from(is_proven))
    }
}

impl Witnessing {
    /// For a witness, the first entry that it is not sent yet; `None` for any other member.
    #[inline]
    pub(in crate::group) fn first_withheld(&self, members: &Membership, to: ReplicaId) -> Option<u64> {
        let mirroring: &Mirroring = self.mirroring.as_deref()?;

        members
            .is_witness(to)
            .then(|| match mirroring.sends_payload && members.is_voter(to) {
                true => u64::MAX,
                false => mirroring.released + 1,
            })
    }

    /// Starts tracking what the data replicas have, after this replica is elected or a witness is added.
    pub(in crate::group) fn begin_mirroring(
        &mut self,
        context: &DiskContext,
        members: &Members,
        log: &RaftLog<GroupLog>,
    ) {
        let term: u64 = log.last_term();
        // No other leader has told the witness anything since the term before.
        let left: Option<(u64, EntryId)> = self.left_elided.filter(|(before, _)| before + 1 == term);
        self.mirroring = has_witness(members.applied().all()).then(|| {
            Box::new(Mirroring {
                term,
                mirrored: BASE_ENTRY,
                elided: left.map_or(BASE_ENTRY, |(_, elided)| elided),
                mirrored_at: context.now,
                released: BASE,
                ticks: 0,
                sends_payload: false,
                watches: Vec::new(),
                inherited: log.committed,
                inherited_term: log.commit_info().1,
                lacking: Vec::new(),
                settled: log.last_index(),
                full_until: Timestamp::default(),
                awaited_until: Timestamp::default(),
                asking: None,
                empty: Vec::new(),
                room_blocks_max: 0,
            })
        });
    }

    pub(super) fn advance_mirrored(
        &mut self,
        context: &DiskContext,
        node: &RawNode<GroupLog>,
        members: &Membership,
        map: &BlockMap,
        applied: u64,
    ) {
        let Some(mirroring) = self
            .mirroring
            .as_deref()
            .filter(|_| node.raft.state == StateRole::Leader)
        else {
            return;
        };
        let index: u64 = mirroring.mirrored_now(context, node, members, map, applied);
        if index > mirroring.mirrored.index.get()
            && let Some(term) = node.raft.raft_log.term(index).ok().filter(|term| *term > 0)
            && let Some(mirroring) = &mut self.mirroring
        {
            let (index, term): (LogIndex, Term) = (LogIndex(index), Term(term));
            (mirroring.mirrored, mirroring.mirrored_at) = (EntryId { index, term }, context.now);
            if index.get() >= mirroring.released + BATCH_ENTRIES {
                mirroring.released = index.get();
            }
        }
    }

    pub(in crate::group) fn is_mirrored(&self, index: u64) -> bool {
        let mirroring: Option<&Mirroring> = self.mirroring.as_deref();
        mirroring.is_some_and(|mirroring| index <= mirroring.mirrored.index.get())
    }

    /// Whether a witness has acknowledged the current index up to which it may drop payload.
    pub(in crate::group) fn knows_mirrored(&self, lease: &Lease, term: u64, witness: ReplicaId) -> bool {
        let mirroring: Option<&Mirroring> = self.mirroring.as_deref();
        mirroring.is_some_and(|mirroring| lease.last_answer(term, witness) > Some(mirroring.mirrored_at))
    }

    /// A leader's tick: tracks the witness's free space, and releases the next batch of entries without payload to it.
    pub(super) fn tick(&mut self, context: &DiskContext, members: &Members, space: &FollowerSpace) {
        let room: Option<Room> = self.witness_space(context, members, space);
        let Some(mirroring) = &mut self.mirroring else {
            return;
        };
        if let Some(room) = room {
            mirroring.room_blocks_max = room
                .room_blocks
                .max(mirroring.room_blocks_max * u64::from(mirroring.sends_payload));
        }
        mirroring.ticks += 1;
        if mirroring.ticks >= BATCH_TICKS && mirroring.released < mirroring.mirrored.index.get() {
            (mirroring.released, mirroring.ticks) = (mirroring.mirrored.index.get(), 0);
        }
    }

    /// Adds to an append or heartbeat the last entry that all data voters have, up to which a witness may drop payload. A data replica
    /// is also told what a witness has dropped under earlier leaders.
    #[inline]
    pub(in crate::group) fn tell_mirrored(&self, members: &Members, wire: &mut RaftMessage) {
        if let Some(Mirroring { mirrored, elided, .. }) = self.mirroring.as_deref() {
            let is_told_all: bool = wire.kind == RaftKind::Heartbeat && {
                let mut voters = members.applied().data_voters();
                voters.any(|voter| voter.replica == wire.to)
            };
            wire.set_mirrored(if is_told_all { *mirrored.max(elided) } else { *mirrored });
        }
    }

    /// Notes a response. Returns whether it first shows that its follower lacks entries committed before this term.
    #[cold]
    pub(in crate::group) fn note_answer(&mut self, term: u64, wire: &RaftMessage) -> bool {
        let Some(mirroring) = self.mirroring.as_mut().filter(|_| wire.term.get() == term) else {
            return false;
        };
        if wire.kind == RaftKind::HeartbeatResponse {
            mirroring.asking = (wire.commit_term.get() != 0).then_some(wire.from).or(mirroring.asking);
            mirroring.empty.retain(|replica| *replica != wire.from);
            mirroring.empty.extend((wire.commit.get() <= BASE).then_some(wire.from));
        } else if !wire.reject {
            mirroring.elided = mirroring.elided.max(wire.mirrored());
        }
        // The follower's log differs from the leader's after the hint, and has no later term than `log_term` before it.
        let lacks: bool = wire.kind == RaftKind::AppendResponse
            && wire.reject
            && (wire.reject_hint.get() < mirroring.inherited
                || (1..mirroring.inherited_term).contains(&wire.log_term.get()));
        if lacks && !mirroring.lacking.contains(&wire.from) {
            mirroring.lacking.push(wire.from);
            return true;
        }
        false
    }

    /// The least free space of any voting witness, less the writes in flight that it would have to store.
    pub(super) fn witness_space(
        &self,
        context: &DiskContext,
        members: &Members,
        space: &FollowerSpace,
    ) -> Option<Room> {
        let mirrored: u64 = self.mirroring.as_ref()?.mirrored.index.get();
        let since: Timestamp = context.now.before(context.config.timing.election_timeout());
        let witnesses = members.applied().voters.iter().filter(|voter| voter.is_witness());
        witnesses
            .filter_map(|witness| space.of_witness(witness.replica, mirrored, since))
            .min_by_key(|room| room.room_blocks)
    }

    /// The witness's free space, if it is being sent payload. Otherwise `None`, since its space limits nothing.
    #[inline]
    pub(in crate::group) fn needed_witness_space(
        &self,
        context: &DiskContext,
        members: &Members,
        space: &FollowerSpace,
    ) -> Option<Room> {
        self.mirroring.as_ref().filter(|own| own.sends_payload)?;
        self.witness_space(context, members, space)
    }

    /// Whether the witness is not needed, or can take `blocks`. With a `part`, the proposer may use only that fraction
    /// (1/n) of the space that the witness has had for the volume. The rest is for clients' writes.
    pub(in crate::group) fn has_space(
        &self,
        context: &DiskContext,
        members: &Members,
        space: &FollowerSpace,
        blocks: u64,
        part: Option<u64>,
    ) -> bool {
        let most: u64 = self.mirroring.as_ref().map_or(0, |own| own.room_blocks_max);
        let kept: u64 = part.map_or(0, |part| most - most / part);
        self.needed_witness_space(context, members, space)
            .is_none_or(|room| room.room_blocks >= blocks.max(kept))
    }

    /// If the witness is nearly full: the log index after which snapshots pin blocks on it. A new leader may not know
    /// that index, and uses the commit index at its election.
    pub(in crate::group) fn crowds_witness_after(
        &self,
        context: &DiskContext,
        members: &Members,
        space: &FollowerSpace,
    ) -> Option<LogIndex> {
        self.needed_witness_space(context, members, space)
            .filter(|room| room.room_blocks < CROWDED_BLOCKS)?;
        let mirroring: &Mirroring = self.mirroring.as_deref()?;
        Some(mirroring.mirrored.index.max(LogIndex(mirroring.inherited)))
    }

    /// Records that payload has to wait for space on the witness.
    pub(in crate::group) fn note_full(&mut self, now: Timestamp, is_awaited: bool) {
        if let Some(mirroring) = &mut self.mirroring {
            mirroring.full_until = now.after(FULL_FOR);
            if is_awaited {
                mirroring.awaited_until = mirroring.full_until;
            }
        }
    }

    /// Whether a client or a revert has recently waited for space on the witness.
    pub(in crate::group) fn keeps_clients_waiting(&self, now: Timestamp) -> bool {
        let mirroring: Option<&Mirroring> = self.mirroring.as_deref();
        mirroring.is_some_and(|mirroring| mirroring.sends_payload && now < mirroring.awaited_until)
    }

    /// Whether any payload has recently waited for space on the witness.
    pub(in crate::group) fn is_witness_full(&self, now: Timestamp) -> bool {
        let mirroring: Option<&Mirroring> = self.mirroring.as_deref();
        mirroring.is_some_and(|mirroring| mirroring.sends_payload && now < mirroring.full_until)
    }

    /// Strips the payload from those entries of an append to a witness that all data voters have.
    pub(super) fn elide(&self, context: &DiskContext, wire: &mut RaftMessage) {
        let is_elided =
            |index: LogIndex| self.is_mirrored(index.get()) || mutated!(context.seeded, WitnessNeverGetsPayload);
        for entry in wire.entries.iter_mut().take_while(|entry| is_elided(entry.index)) {
            if let Some(header) = EntryHeader::elide(&entry.header) {
                entry.header = header;
            }
        }
    }
}
