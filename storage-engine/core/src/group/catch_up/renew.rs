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
//! This replica and the witness are the second copy of the volume, and the leader may be lost half way. So the replica renews in place,
//! which drops only versions that later entries have replaced. Each address then has the volume as of the offered state or as of the
//! replica's own. The witness has all changes since either, and completes the map (`map::witness`). That takes:
//!
//! - The replica has applied all that the witness has elided, since its log is discarded too. The leader tells it how far that is.
//! - The volume reads through no base, because the map forgets how far it was flattened.
//! - A checkpoint has the transfer, so that a restart finds the map in place.
//! - The witness applies the offered state's last entry. So the replica's answers to candidates say that this is committed.
//! - The transfer is not rolled back, even if it runs out of space again.
//!
//! If that cannot be had, the replica keeps its state and reports the space that it lacks. It discards more only if the user has accepted
//! one copy: the volume may go on alone, or the witness's disk was removed ([`Discard`]). The volume then depends on the leader's disk,
//! and a salvage refuses the half-replaced replica, which shows no state that ever existed.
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
//! the floor until a state is installed. A start from an earlier checkpoint keeps the map at that record if it has a transfer.

use cairn_api::ids::{LogIndex, ReplicaId};
use cairn_format::entry::EntryId;
use cairn_format::member::{Member, has_witness};
use cairn_format::peer::{CatchUpOffer, RaftKind, RaftMessage};
use cairn_format::volume_state::VolumeState;
use raft::eraftpb::HardState;
use raft::{Raft, RaftLog, StateRole};

use super::super::witness::Witnessing;
use super::super::{BASE, BASE_ENTRY, Group, GroupLog, Recovered};
use super::{CatchUp, Transfers};
use crate::disk::DiskContext;
use crate::event::GroupSpec;
use crate::map::BlockMap;
use crate::mutation::mutated;

/// How much of its own state a replica may discard for a data replica's.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Discard {
    Nothing,
    /// Only the versions that the witness can replace.
    #[default]
    InPlace,
    Everything,
}

impl Recovered {
    /// An empty replica that keeps this one's id, term and vote. `floor` is the last entry of the offered state for which
    /// it discards its own. A transfer goes on in the same map. Otherwise the map is returned, to be freed.
    pub(crate) fn renewed(self, floor: EntryId) -> (Self, Option<BlockMap>) {
        let mut hard_state: HardState = self.log.hard_state().clone();
        hard_state.set_commit(BASE);
        let mut renewed = Self {
            log: GroupLog::beginning_behind(BASE_ENTRY, hard_state),
            floor: Some(floor),
            ..Self::empty(self.spec, self.replica)
        };
        let mut map: BlockMap = self.map;
        if map.transfer_target().is_none() {
            return (renewed, Some(map));
        }
        map.disown(LogIndex(BASE), &renewed.map);
        renewed.map = map;
        (renewed, None)
    }

    /// What remains of a replica that discards its state in favour of the offered `state`.
    pub(super) fn left_of(spec: GroupSpec, raft: &Raft<GroupLog>, mut map: BlockMap, state: &VolumeState) -> Self {
        map.delete_others(0, &state.snapshots);
        let mut found = Self {
            map,
            ..Self::empty(spec, ReplicaId(raft.id))
        };
        let mut hard_state = HardState::default();
        hard_state.set_term(raft.term);
        hard_state.set_vote(raft.vote);
        found.log.set_hard_state(hard_state);
        found.renewed(state.last()).0
    }
}

impl Group {
    /// How much the replica may discard for a data replica's offer of this state.
    pub(super) fn may_discard(&mut self, context: &mut DiskContext, state: &VolumeState) -> Discard {
        let (witnesses, data): (Vec<&Member>, Vec<&Member>) = state.voters.iter().partition(|own| own.is_witness());
        let is_second_copy: bool = data.len() == 2
            && data.iter().any(|voter| voter.replica == self.replica)
            && witnesses
                .iter()
                .any(|witness| !context.directives.is_removed(witness.disk));
        if !is_second_copy || context.directives.may_go_alone(self.spec.group) {
            return Discard::Everything;
        }
        let elided: Option<EntryId> = self.witnessing.elided();
        if let Some(elided) = elided.filter(|_| !self.is_staging()) {
            self.apply_through(context, elided);
        }
        let needed: u64 = self.node.raft.raft_log.last_index();
        let needed: u64 = elided.map_or(needed, |elided| needed.min(elided.index.get()));
        match self.applied.index() >= needed && self.map.base().is_none() {
            true => Discard::InPlace,
            false => Discard::Nothing,
        }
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
        let is_allowed: bool = self.catch_up.discard == Discard::Everything && !tries_in_place;
        let is_due: bool = self.catch_up.is_crowded_out && is_hopeless && fits && is_allowed;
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
    /// Whether the running transfer has what is left of the replica's own state, which the witness relies on.
    pub(super) fn is_irreplaceable(&self) -> bool {
        self.floor.is_some() && self.discard != Discard::Everything
    }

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
