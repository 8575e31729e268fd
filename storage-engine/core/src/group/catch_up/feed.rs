//! Rebuild throttling on the leader: a lagging replica is fed at the rate of the disk's throttle (`pace::throttle`), unless that is too
//! slow for it to catch up ([`super::converge`]).
//!
//! State transfers are throttled, unless the group has no quorum without the receiver. So is log replication to a learner. A voter that
//! can catch up from the log is not: it is only slightly behind, and the next failure needs it. An administrator's pause stops exactly
//! what is throttled.
//!
//! A receiver can slow down a state transfer, which it pulls, but not the log. So a new learner gets the state unless the volume and
//! its log are small. That also skips overwritten data. The log then supplies only what was written during the transfer.

use cairn_api::ids::ReplicaId;
use cairn_format::peer::Urgency;
use raft::{RawNode, StateRole};

use super::super::GroupLog;
use super::super::members::{Members, matched};
use super::converge::Convergence;
use crate::disk::DiskContext;
use crate::event::{GroupSpec, Member};
use crate::map::BlockMap;

/// A new learner catches up from the log only if neither its entries nor the volume's blocks exceed this.
const SMALL_LOG_MAX: u64 = 1024;
/// The throttle charges at least this for each read, because disks limit IOPS as well as throughput.
const READ_BYTES_MIN: u64 = 16 << 10;

/// A leader's view of how urgently each member needs to catch up.
pub(in crate::group) struct Feed<'a, L> {
    pub(super) spec: &'a GroupSpec,
    pub(super) node: &'a RawNode<GroupLog>,
    pub(super) members: &'a Members,
    pub(super) convergence: &'a Convergence,
    pub(super) is_live: L,
}

impl<L: Fn(&DiskContext, ReplicaId) -> bool> Feed<'_, L> {
    pub(super) fn urgency(&self, context: &DiskContext, replica: ReplicaId) -> Urgency {
        let follows = |voter: &ReplicaId| {
            (self.is_live)(context, *voter) && matched(self.node, *voter) >= self.node.store().truncated()
        };
        if self.members.applied().is_voter(replica)
            && self
                .members
                .voters_except(ReplicaId(self.node.raft.id))
                .filter(follows)
                .count()
                < self.members.applied().voters.len() / 2
        {
            Urgency::Needed
        } else if self.convergence.is_falling_behind(replica) {
            Urgency::FallingBehind
        } else {
            Urgency::Normal
        }
    }

    /// Whether an administrator's pause of rebuilds applies to this replica.
    pub(in crate::group) fn is_paused(&self, context: &DiskContext, replica: ReplicaId) -> bool {
        context.directives.are_rebuilds_paused()
            && !self.spec.is_external()
            && self.urgency(context, replica) != Urgency::Needed
    }

    /// Whether the rebuild throttle lets the replica be sent more now. If not, the group is resumed on its turn.
    pub(in crate::group) fn may_feed(&self, context: &mut DiskContext, replica: ReplicaId) -> bool {
        !self.is_paused(context, replica)
            && (self.urgency(context, replica) != Urgency::Normal
                || context.throttle.admits(self.spec.group, context.now))
    }

    /// Charges the rebuild throttle for `bytes` sent to the replica, which took `reads` disk reads.
    pub(in crate::group) fn fed(&self, context: &mut DiskContext, replica: ReplicaId, bytes: u64, reads: u64) {
        let is_charged: bool = self.urgency(context, replica) == Urgency::Normal;
        context
            .throttle
            .moved(context.now, bytes.max(reads * READ_BYTES_MIN) * u64::from(is_charged));
    }

    /// Whether the entries from `first` on count as rebuild traffic: they go to a learner, and are applied here.
    pub(in crate::group) fn is_fed(&self, replica: ReplicaId, first: u64, applied: u64) -> bool {
        first <= applied
            && !self.members.applied().is_voter(replica)
            && !self.members.applied().is_witness(replica)
            && !self.spec.is_external()
    }

    /// Whether an empty learner should get a state transfer rather than the whole log.
    pub(super) fn prefers_state(&self, context: &DiskContext, map: &BlockMap, applied: u64) -> bool {
        let is_empty = |learner: &Member| matched(self.node, learner.replica) == 0 && !learner.is_witness();
        self.members.applied().learners.iter().any(is_empty)
            && self.node.raft.state == StateRole::Leader
            && !self.spec.is_external()
            && context.config.limits.log_kept_max != 0
            && (applied > SMALL_LOG_MAX || map.blocks_in_all() > SMALL_LOG_MAX)
    }
}
