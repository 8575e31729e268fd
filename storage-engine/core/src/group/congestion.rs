//! Extends Raft's timeouts by the delay of congested links (`disk::congestion`). To raft-rs that is a clock that runs slowly.

use std::time::Duration;

use cairn_api::ids::{DiskId, ReplicaId};
use raft::StateRole;

use super::Group;
use crate::disk::DiskContext;
use crate::time::Timestamp;

impl Group {
    /// Whether less than an election timeout has passed, not counting the delay of the link to a follower.
    pub(super) fn is_recent(&self, context: &DiskContext, replica: ReplicaId, at: Timestamp) -> bool {
        let timeout: Duration = context.config.timing.election_timeout();
        context.now.since(at) < timeout
            || self
                .address(replica)
                .is_some_and(|disk| context.now.since(at) < timeout + context.follower_delay(disk))
    }

    /// Whether a member has had no time yet to answer this leader over a congested link.
    #[cold]
    pub(super) fn awaits_first_answer(&self, context: &DiskContext, replica: ReplicaId) -> bool {
        self.address(replica).is_some_and(|disk| context.is_congested(disk))
            && self.is_recent(context, replica, self.leading.since.max(self.hibernation.woke_at))
    }

    /// Whether another campaign would void votes that a congested link may still carry.
    pub(super) fn awaits_delayed_votes(&self, context: &DiskContext) -> bool {
        self.node.raft.state == StateRole::Candidate
            && self
                .membership
                .voters
                .iter()
                .any(|voter| context.is_congested(voter.disk))
    }

    /// Whether a transfer of leadership to a member would be abandoned before its answer arrives.
    pub(super) fn is_too_delayed_to_lead(&self, context: &DiskContext, replica: ReplicaId) -> bool {
        self.address(replica)
            .is_some_and(|disk| context.follower_delay(disk) >= context.config.timing.election_timeout())
    }

    /// The voter's disk with the longest delay.
    pub(super) fn most_delayed_disk(&self, context: &DiskContext) -> Option<DiskId> {
        let disks = self.membership.voters.iter().map(|voter| voter.disk);
        disks.max_by_key(|disk| context.link_delay(*disk))
    }

    /// Whether this leader has a quorum only with voters behind congested links.
    pub(super) fn is_quorum_congested(&self, context: &DiskContext) -> bool {
        if !context.is_any_congested() {
            return false;
        }
        let live = || self.other_voters().filter(|voter| self.is_live(context, *voter));
        let is_prompt = |voter: &ReplicaId| {
            self.address(*voter)
                .is_some_and(|disk| context.follower_delay(disk).is_zero())
        };
        let needed: usize = self.membership.voters.len() / 2;
        live().count() >= needed && live().filter(is_prompt).count() < needed
    }

    /// Called before a tick of raft-rs. Returns whether that is left out, because it would end the election timeout too early.
    #[cold]
    pub(super) fn waits_for_links(&mut self, context: &DiskContext) -> bool {
        if self.node.raft.election_elapsed + 1 < context.config.timing.election_ticks as usize {
            self.election.waited_ticks = 0;
            return false;
        }
        let awaited: Option<DiskId> = match self.node.raft.state {
            StateRole::Leader => {
                self.count_delayed_voters(context);
                None
            }
            StateRole::Follower => self.address(self.leader().unwrap_or(ReplicaId(self.node.raft.vote))),
            StateRole::Candidate => self.most_delayed_disk(context),
            // Late answers count for its next attempt, which has the same term.
            StateRole::PreCandidate => None,
        };
        self.election.waited_ticks += 1;
        awaited.is_some_and(|disk| self.election.waited_ticks <= context.link_delay_ticks(disk))
    }

    /// raft-rs is about to depose a leader that has not heard from a quorum.
    fn count_delayed_voters(&mut self, context: &DiskContext) {
        for voter in Vec::from_iter(self.other_voters()) {
            if self.answers_in_time(context, voter)
                && let Some(progress) = self.node.raft.mut_prs().get_mut(voter.get())
            {
                progress.recent_active = true;
            }
        }
    }
}
