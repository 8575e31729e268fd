//! Renewal: a replica discards its own state to make space for an offered one.
//!
//! It happens when the disk cannot store both, typically because the volume was rewritten while the replica was offline. The replica
//! restarts empty, under the same id. If a transfer is running, that goes on, and keeps the blocks that both states have
//! (`map::transfer`). Otherwise the replica receives the full state.
//!
//! # Why no acknowledged write is lost
//! The state is offered at an index `s` that the leader knows to be committed. This replica's log lacks the entry at `s`, or
//! `Group::offered` would decline. A committed entry never leaves the log of a replica that acknowledged it, so this replica did not
//! acknowledge `s`. The quorum that did excludes it, and has everything up to `s`. Nor did it acknowledge a committed entry after `s`,
//! or its log would match the committed log through `s`. So no quorum depends on this disk.
//!
//! # Beside a witness
//! That quorum may include a witness, which relies on the data replicas for everything mirrored. A data replica that offers a state has
//! all of it on its disk. A witness does not, so nobody discards anything for a witness's offer.
//!
//! The replica stays a voter. A demotion would protect no block, and the volume would then stop for good with its witness: neither a
//! demotion nor a promotion commits without that. As a voter, the replica makes a quorum with the leader as soon as it has the state.
//!
//! The leader may be lost half way. So the replica renews in place where it can, which drops only versions that later entries have
//! replaced. Each address then has the volume as of the offered state or as of the replica's own. The witness has all changes since
//! either, and completes the map (`map::witness`). For that it must have applied the offered state's last entry, so the replica's
//! answers to candidates say that this is committed. Until a data replica leads again, the replica keeps what it has.
//!
//! Otherwise the volume waits for the leader's disk, and a salvage refuses the half-replaced replica, which shows no state that ever
//! existed. That is so without the witness, for a clone, and if the replica had to start empty.
//!
//! # Why elections stay safe
//! - The replica keeps its term and vote, so it still votes once per term.
//! - It votes only for a candidate whose log is at least as up to date as `s`, the *floor*. Every legitimate leader's is. Without this
//!   rule, a replica that was removed long ago could win an election in an obsolete configuration.
//! - It does not campaign until it has reached the floor.
//!
//! If the leader fails meanwhile, another replica that has `s` can be elected with this replica's vote. It offers its own state, which
//! may be from before `s`. With any such state the replica is an ordinary lagging follower: it has the membership of that index, and
//! every committed entry that it ever acknowledged is in the log of every possible leader.
//!
//! # On disk
//! Renewal is one record: the one that creates a group, with the floor in place of the entry that precedes the log. Checkpoints store
//! the floor until a state is installed. A start from an earlier checkpoint discards the whole map at that record.

use cairn_api::ids::{LogIndex, ReplicaId};
use cairn_format::entry::EntryId;
use cairn_format::member::{Member, has_witness};
use cairn_format::peer::{CatchUpOffer, RaftKind, RaftMessage};
use cairn_format::volume_state::VolumeState;
use raft::eraftpb::HardState;
use raft::{Raft, RaftLog, StateRole};

use super::super::witness::Witnessing;
use super::super::{BASE, BASE_ENTRY, GroupLog, Recovered};
use super::{CatchUp, Transfers};
use crate::disk::DiskContext;
use crate::event::GroupSpec;
use crate::map::BlockMap;
use crate::mutation::mutated;

impl Recovered {
    /// An empty replica that keeps only this one's id, term and vote. `floor` is the last entry of the offered state
    /// for which it discards its own.
    pub(crate) fn renewed(self, floor: EntryId) -> Self {
        let mut hard_state: HardState = self.log.hard_state().clone();
        hard_state.set_commit(BASE);
        Self {
            log: GroupLog::beginning_behind(BASE_ENTRY, hard_state),
            floor: Some(floor),
            ..Self::empty(self.spec, self.replica)
        }
    }

    /// What remains of a replica that discards its state in favour of the offered `state`.
    pub(super) fn left_of(spec: GroupSpec, raft: &Raft<GroupLog>, mut map: BlockMap, state: &VolumeState) -> Self {
        let mut found = Self::empty(spec, ReplicaId(raft.id));
        let mut hard_state = HardState::default();
        hard_state.set_term(raft.term);
        hard_state.set_vote(raft.vote);
        found.log.set_hard_state(hard_state);
        let mut renewed: Self = found.renewed(state.last());
        if map.transfer().is_some() {
            map.disown(LogIndex(BASE), &renewed.map, state);
            renewed.map = map;
        }
        renewed
    }
}

impl Transfers<'_> {
    /// Whether the replica must discard its own state for the offered one: an earlier transfer was abandoned because
    /// both did not fit, and this one would be too.
    pub(super) fn is_to_renew(&self, context: &DiskContext, offer: &CatchUpOffer) -> bool {
        let room: u64 = context.catch_up_capacity(self.spec.group, self.admission.may_overdraw());
        let own = self.map.space().stored();
        let is_hopeless = offer.blocks > room && own > 0;
        let fits = offer.blocks <= room + own;
        // A witness can complete only what is renewed in place, and a disk within its capacity can begin that.
        let tries_in_place: bool = has_witness(&offer.state.voters) && !context.is_beyond_capacity(false);
        let is_due: bool = self.catch_up.is_crowded_out && is_hopeless && fits && !tries_in_place;
        let is_hasty: bool = mutated!(context.seeded, RenewsBesideWitness)
            && offer.mirrored.is_some()
            && self.admission.is_lacking()
            && own > 0;
        (is_due && !mutated!(context.seeded, NeverRenewed)) || is_hasty
    }
}

/// Whether the sender of the offer has all the data that this replica would discard.
pub(super) fn may_renew(witnessing: &mut Witnessing, context: &DiskContext, offer: &CatchUpOffer) -> bool {
    if offer.mirrored.is_some() {
        return mutated!(context.seeded, RenewsBesideWitness);
    }
    let awaits_demotion: bool = awaits_demotion(context, offer);
    if awaits_demotion {
        witnessing.ask_for_demotion(context.now);
    }
    !awaits_demotion
}

/// Whether the replica acts like one of release 0.1.0, which discards nothing while it votes beside a witness.
fn awaits_demotion(context: &DiskContext, offer: &CatchUpOffer) -> bool {
    let voters: &[Member] = &offer.state.voters;
    mutated!(context.seeded, RenewalAwaitsDemotion)
        && has_witness(voters)
        && voters.iter().any(|voter| voter.replica == offer.to)
}

impl CatchUp {
    /// Lifts the restrictions on a replica that had discarded its state, once it has applied up to its `floor`.
    pub(in crate::group) fn note_floor(&mut self, context: &mut DiskContext, applied: u64) {
        context
            .checkpoint_needs
            .request_if(self.floor.take_if(|floor| floor.index.get() <= applied).is_some());
    }

    /// Whether a candidate's log is recent enough for the vote of a replica that may have discarded its own state.
    pub(in crate::group) fn is_above_floor(&self, wire: &RaftMessage) -> bool {
        self.floor
            .is_none_or(|floor| (wire.log_term, wire.index) >= (floor.term, floor.index))
    }

    /// Tells a candidate that the state for which the replica has discarded its own is committed. raft-rs takes that
    /// from any answer, if its log has the entry.
    #[cold]
    pub(in crate::group) fn tell_floor(&self, map: &BlockMap, answer: &mut RaftMessage) {
        if let Some(floor) = self.floor {
            let EntryId { index, term }: EntryId = map.transfer_target().map_or(floor, |target| target.max(floor));
            (answer.commit, answer.commit_term) = (index, term);
        }
    }

    /// Lowers a heartbeat's commit index, which assumes that the follower still has what it once acknowledged. One that
    /// has discarded its state does not. And during a state transfer, applying those entries would roll the transfer
    /// back.
    pub(in crate::group) fn hold_commit_back(&self, log: &RaftLog<GroupLog>, map: &BlockMap, wire: &mut RaftMessage) {
        if wire.kind == RaftKind::Heartbeat && map.transfer_target().is_some() {
            wire.commit = wire.commit.min(LogIndex(log.committed));
        } else if wire.kind == RaftKind::Heartbeat && self.floor.is_some() {
            wire.commit = wire.commit.min(LogIndex(log.last_index()));
        }
    }

    /// Whether the next tick would start a campaign of a replica that has discarded its state, which must not campaign.
    pub(in crate::group) fn may_not_campaign(&self, raft: &Raft<GroupLog>) -> bool {
        self.floor.is_some()
            && raft.state != StateRole::Leader
            && raft.election_elapsed + 1 >= raft.randomized_election_timeout()
    }
}
