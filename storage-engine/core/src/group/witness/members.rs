//! Changes of the members in a group with a witness: which are safe, and those that the leader makes by itself.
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
//! A data voter is demoted if the witness is full and the volume may go on alone, or if that voter asks for it because it has to
//! discard its state. Beside a single data voter, the witness has the second copy of every new write. So a full one is demoted only if the
//! volume may go on alone, however the other data voter came to be missing. Otherwise writes wait. The leader promotes both again as soon
//! as they have caught up, the data replica first. It never promotes a learner that is still joining: the control plane may call that move
//! off, and counts on it not to vote.

use cairn_api::ids::{LogIndex, ReplicaId};
use cairn_format::member::{Member, MemberChange, has_witness};

use crate::disk::DiskContext;
use crate::group::Group;
use crate::group::members::ChangeRefusal;
use crate::membership::Membership;
use crate::mutation::mutated;

impl Group {
    /// Refuses a change that would leave the witness beside a data voter that lacks elided entries.
    pub(in crate::group) fn check_mirrored(
        &self,
        context: &DiskContext,
        change: &MemberChange,
    ) -> Result<(), ChangeRefusal> {
        let Some(mirroring) = &self.witnessing.mirroring else {
            return Ok(());
        };
        let mut after: Membership = self.members.applied().clone();
        after.apply(LogIndex(0), change);
        if after.voters == self.members.applied().voters
            || !after.has_voting_witness()
            || after.data_voters().count() != 2
            || mutated!(context.seeded, MirroredOmitsNewReplica)
        {
            return Ok(());
        }
        let mut matched = after
            .data_voters()
            .map(|voter| (voter.replica, self.matched(voter.replica)));
        match matched.find(|(_, matched)| *matched < mirroring.settled) {
            Some((replica, matched)) => Err(ChangeRefusal::NotMirrored(replica, matched, mirroring.settled)),
            None => Ok(()),
        }
    }

    /// Whether a voting witness may skip the entries up to `index`, because another one has them. That one then has to stay.
    pub(in crate::group) fn is_left_to_other_witness(&mut self, witness: ReplicaId, index: u64) -> bool {
        let members: &Membership = self.members.applied();
        let mut others = members
            .voters
            .iter()
            .filter(|own| own.is_witness() && own.replica != witness);
        let is_left: bool = members.is_voter(witness) && others.any(|own| self.matched(own.replica) >= index);
        if let Some(mirroring) = self.witnessing.mirroring.as_mut().filter(|_| is_left) {
            mirroring.settled = mirroring.settled.max(index);
        }
        is_left
    }

    /// A change is applied, and raft-rs is about to count by the new members.
    pub(in crate::group) fn settle_mirroring(&mut self, context: &DiskContext, change: &MemberChange) {
        if !self.is_leader() {
            return;
        }
        match &mut self.witnessing.mirroring {
            Some(mirroring) if has_witness(self.members.applied().all()) => {
                mirroring.settled = mirroring.settled.max(self.node.raft.raft_log.committed);
            }
            _ => self
                .witnessing
                .begin_mirroring(context, &self.members, &self.node.raft.raft_log),
        }
        if matches!(change, MemberChange::Demote(_)) {
            // The next offer has to show the replica as a learner.
            self.transfers().drop_mark();
        }
    }

    /// Proposes the demotion or promotion that is due.
    pub(super) fn adjust_voters(&mut self, context: &mut DiskContext) {
        let asking: Option<ReplicaId> = self.witnessing.mirroring.as_mut().and_then(|own| own.asking.take());
        if !self.leads_with_all_applied() || self.is_transferring() || self.members.is_swapping() {
            return;
        }
        let Some(change) = self
            .due_promotion(context)
            .or_else(|| self.due_demotion(context, asking))
        else {
            return;
        };
        if self.propose_change(context, &change).is_ok() && matches!(change, MemberChange::Demote(_)) {
            tracing::warn!(group = %self.spec.group, replica = %change.replica(), "demoting a voter: the volume goes on with one copy");
        }
    }

    fn due_promotion(&self, context: &DiskContext) -> Option<MemberChange> {
        let members: &Membership = self.members.applied();
        let is_wanted = |learner: &&Member| match members.data_voters().count() {
            1 => !learner.is_witness(),
            2 if learner.is_witness() => !members.has_voting_witness(),
            2 => members.voters.len() < 4,
            _ => false,
        };
        let mut wanted = members.learners.iter().filter(is_wanted).map(|learner| learner.replica);
        wanted
            .find(|learner| {
                context.directives.has_joined(*learner)
                    && self.is_close(*learner)
                    && self.check_caught_up(context, *learner).is_ok()
            })
            .map(MemberChange::Promote)
    }

    fn due_demotion(&self, context: &DiskContext, asking: Option<ReplicaId>) -> Option<MemberChange> {
        let members: &Membership = self.members.applied();
        let goes_alone: bool =
            self.witnessing.is_witness_full(context.now) && context.directives.may_go_alone(self.spec.group);
        if !goes_alone && asking.is_none() {
            return None;
        }
        let witness: &Member = members.voters.iter().find(|voter| voter.is_witness())?;
        let others = members.data_voters().map(|voter| voter.replica);
        let last: Option<ReplicaId> = others
            .filter(|voter| *voter != self.replica)
            .min_by_key(|voter| self.matched(*voter));
        let demoted: ReplicaId = match last {
            None => goes_alone.then_some(witness.replica)?,
            // It may only be the leader's own disk that is late.
            Some(last) if goes_alone => Some(last)
                .filter(|last| self.matched(*last) < self.matched(self.replica) || !self.is_live(context, *last))?,
            Some(_) => asking.filter(|asking| members.is_voter(*asking))?,
        };
        Some(MemberChange::Demote(demoted))
    }
}
