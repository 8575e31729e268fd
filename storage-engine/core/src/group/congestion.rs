//! Extends Raft's timeouts by the delay of congested links (`disk::links::congestion`). To raft-rs that is a clock that runs slowly.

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
            && self.is_recent(
                context,
                replica,
                self.catch_up.leading_since().max(self.hibernation.woke_at()),
            )
    }

    /// Whether another campaign would void votes that a congested link may still carry.
    pub(super) fn awaits_delayed_votes(&self, context: &DiskContext) -> bool {
        self.node.raft.state == StateRole::Candidate
            && self
                .members
                .applied()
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
        let disks = self.members.applied().voters.iter().map(|voter| voter.disk);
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
        let needed: usize = self.members.applied().voters.len() / 2;
        live().count() >= needed && live().filter(is_prompt).count() < needed
    }
}
