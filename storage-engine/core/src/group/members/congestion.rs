//! Extends Raft's timeouts by the delay of congested links (`disk::links::congestion`). To raft-rs that is a clock that runs slowly.

use std::time::Duration;

use cairn_api::ids::{DiskId, ReplicaId};

use super::Members;
use crate::disk::DiskContext;
use crate::time::Timestamp;

impl Members {
    /// Whether `at` is less than an election timeout ago, not counting the delay of the link to the follower.
    pub(in crate::group) fn is_recent(&self, context: &DiskContext, replica: ReplicaId, at: Timestamp) -> bool {
        let timeout: Duration = context.config.timing.election_timeout();
        context.now.since(at) < timeout
            || self
                .address(replica)
                .is_some_and(|disk| context.now.since(at) < timeout + context.follower_delay(disk))
    }

    /// Whether the link to some voter is congested.
    pub(in crate::group) fn is_any_voter_congested(&self, context: &DiskContext) -> bool {
        self.applied.voters.iter().any(|voter| context.is_congested(voter.disk))
    }

    /// Whether a transfer of leadership to a member would be abandoned before its answer arrives.
    pub(in crate::group) fn is_too_delayed_to_lead(&self, context: &DiskContext, replica: ReplicaId) -> bool {
        self.address(replica)
            .is_some_and(|disk| context.follower_delay(disk) >= context.config.timing.election_timeout())
    }

    /// The voter's disk with the longest delay.
    pub(in crate::group) fn most_delayed_disk(&self, context: &DiskContext) -> Option<DiskId> {
        let disks = self.applied.voters.iter().map(|voter| voter.disk);
        disks.max_by_key(|disk| context.link_delay(*disk))
    }

    /// Whether the leader has a quorum only with voters behind congested links.
    pub(in crate::group) fn is_quorum_congested(
        &self,
        context: &DiskContext,
        leader: ReplicaId,
        is_live: impl Fn(ReplicaId) -> bool,
    ) -> bool {
        if !context.is_any_congested() {
            return false;
        }
        let live = || self.voters_except(leader).filter(|voter| is_live(*voter));
        let is_prompt = |voter: &ReplicaId| {
            self.address(*voter)
                .is_some_and(|disk| context.follower_delay(disk).is_zero())
        };
        let needed: usize = self.applied.voters.len() / 2;
        live().count() >= needed && live().filter(is_prompt).count() < needed
    }
}
