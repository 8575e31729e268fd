//! Membership changes in a group with a witness: which are safe, and those that the leader makes automatically.
//!
//! # Keeping the invariant
//! Under one set of members, the mirrored index waits for all data voters. But a witness may have elided entries under earlier members:
//! as a learner, beside a single data voter, or before a data voter was promoted. Those entries were committed before the last change
//! took effect. So **a change after which a witness votes beside exactly two data voters needs both to have acknowledged everything
//! that was committed by then**. With three data voters no rule is needed, since two of them have each such entry.
//!
//! While a witness is being replaced, two vote, and a quorum needs both if a data voter fails. If one of them lags then, it is sent a
//! state without blocks that the other has acknowledged, although that may not be mirrored. The rule above keeps the other until it is.
//!
//! # One copy
//! A data voter is demoted if the witness is full and the volume may go on alone. One of release 0.1.0 also asks for it before it discards
//! its state; later ones keep their vote ([`crate::group::catch_up`]). Beside a single data voter, the witness has the second copy of every
//! new write. So a full one is demoted only if the volume may go on alone, however the other data voter came to be missing. Otherwise
//! writes wait. The leader promotes both again as soon as they have caught up, the data replica first. It never promotes a learner that is
//! still joining: the control plane may call that move off, and counts on it not to vote.

use cairn_api::ids::{GroupId, LogIndex, ReplicaId};
use cairn_format::member::{Member, MemberChange, has_witness};
use raft::{RaftLog, RawNode};

use super::Witnessing;
use crate::disk::DiskContext;
use crate::group::members::{ChangeRefusal, Members, matched};
use crate::group::{BASE, GroupLog};
use crate::membership::Membership;
use crate::mutation::mutated;

impl Witnessing {
    /// Refuses a change that would leave the witness beside a data voter which lacks payload that it has dropped.
    pub(in crate::group) fn check_mirrored(
        &self,
        context: &DiskContext,
        node: &RawNode<GroupLog>,
        members: &Membership,
        change: &MemberChange,
    ) -> Result<(), ChangeRefusal> {
        let Some(mirroring) = &self.mirroring else {
            return Ok(());
        };
        let mut after: Membership = members.clone();
        after.apply(LogIndex(0), change);
        if after.voters == members.voters
            || !after.has_voting_witness()
            || after.data_voters().count() != 2
            || mutated!(context.seeded, MirroredOmitsNewReplica)
        {
            return Ok(());
        }
        let mut progress = after
            .data_voters()
            .map(|voter| (voter.replica, matched(node, voter.replica)));
        match progress.find(|(_, matched)| *matched < mirroring.settled) {
            Some((replica, matched)) => Err(ChangeRefusal::NotMirrored(replica, matched, mirroring.settled)),
            None => Ok(()),
        }
    }

    /// Whether a voting witness may skip the entries up to `index`, because another has them, which must then stay.
    pub(in crate::group) fn is_left_to_other_witness(
        &mut self,
        node: &RawNode<GroupLog>,
        members: &Membership,
        witness: ReplicaId,
        index: u64,
    ) -> bool {
        let mut others = members
            .voters
            .iter()
            .filter(|own| own.is_witness() && own.replica != witness);
        let is_left: bool = members.is_voter(witness) && others.any(|own| matched(node, own.replica) >= index);
        if let Some(mirroring) = self.mirroring.as_mut().filter(|_| is_left) {
            mirroring.settled = mirroring.settled.max(index);
        }
        is_left
    }

    /// Records the commit index at a membership change, before raft-rs counts quorums by the new members.
    pub(in crate::group) fn settle(&mut self, context: &DiskContext, members: &Members, log: &RaftLog<GroupLog>) {
        match &mut self.mirroring {
            Some(own) if has_witness(members.applied().all()) => own.settled = own.settled.max(log.committed),
            _ => self.begin_mirroring(context, members, log),
        }
    }

    /// The data voters that have nothing of the volume, because they have discarded it for a state transfer.
    pub(in crate::group) fn emptied(&self, node: &RawNode<GroupLog>, members: &Membership) -> Vec<ReplicaId> {
        let needs_state = |replica: &ReplicaId| matched(node, *replica).max(BASE) < node.store().truncated();
        let is_empty = |replica: &ReplicaId| self.mirroring.as_ref().is_some_and(|own| own.empty.contains(replica));
        let voters = members.data_voters().map(|voter| voter.replica);
        voters.filter(is_empty).filter(needs_state).collect()
    }

    /// The demotion that is due, if any. `asking` is a data voter that has asked for its own.
    pub(super) fn due_demotion(
        &self,
        context: &DiskContext,
        group: GroupId,
        node: &RawNode<GroupLog>,
        members: &Membership,
        asking: Option<ReplicaId>,
        is_live: impl Fn(ReplicaId) -> bool,
    ) -> Option<MemberChange> {
        let leader = ReplicaId(node.raft.id);
        let goes_alone: bool = self.is_witness_full(context.now) && context.directives.may_go_alone(group);
        if !goes_alone && asking.is_none() {
            return None;
        }
        let witness: &Member = members.voters.iter().find(|voter| voter.is_witness())?;
        let others = members.data_voters().map(|voter| voter.replica);
        let last: Option<ReplicaId> = others
            .filter(|voter| *voter != leader)
            .min_by_key(|voter| matched(node, *voter));
        let demoted: ReplicaId = match last {
            None => goes_alone.then_some(witness.replica)?,
            // Demote the follower only if it lags or is down: the late disk may be the leader's own.
            Some(last) if goes_alone => {
                Some(last).filter(|last| matched(node, *last) < matched(node, leader) || !is_live(*last))?
            }
            Some(_) => asking.filter(|asking| members.is_voter(*asking))?,
        };
        Some(MemberChange::Demote(demoted))
    }
}

/// The learners that are to vote again once they have caught up.
pub(super) fn wanted_voters(context: &DiskContext, members: &Membership) -> impl Iterator<Item = ReplicaId> {
    let is_wanted = |learner: &&Member| match members.data_voters().count() {
        1 => !learner.is_witness(),
        2 if learner.is_witness() => !members.has_voting_witness(),
        2 => members.voters.len() < 4,
        _ => false,
    };
    let wanted = members.learners.iter().filter(is_wanted).map(|learner| learner.replica);
    wanted.filter(|learner| context.directives.has_joined(*learner))
}
