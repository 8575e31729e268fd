//! Raft log compaction: drops the oldest entries.
//!
//! Each replica compacts independently, and keeps the last `Limits::log_kept_max` applied entries for followers that lag slightly.
//! Small writes use those up in seconds, so a leader keeps more for a voter that lacks them, until they have more payload than the volume.
//! A follower that lags further gets a state transfer. So does one whose missed entries mostly overwrite each other.
//!
//! Compaction stops at a mark, because the receiver of its state needs the entries
//! after it. Only a checkpoint cuts the log past a mark ([`super::lead`]).

use cairn_api::ids::{LogIndex, ReplicaId};
use cairn_api::units::BLOCK_BYTES;
use raft::{Progress, RawNode};

use super::super::GroupLog;
use super::super::follower_space::FollowerSpace;
use super::super::members::{Members, matched};
use super::CatchUp;
use crate::disk::DiskContext;
use crate::map::BlockMap;

/// A state transfer costs a checkpoint and random reads, so it replaces only a log with this many times its data.
const STATE_GAIN_MIN: u64 = 3;

impl CatchUp {
    /// The index after which state transfer receivers need the log, among those that the log can still serve.
    pub(super) fn held_for_mark(&self, node: &RawNode<GroupLog>) -> Option<u64> {
        let mark: u64 = self.mark_state()?.index.get();
        let needed = node.raft.prs().iter().map(|(_, progress)| progress.matched.max(mark));
        needed.filter(|index| *index >= node.store().truncated()).min()
    }
}

/// The parts of a replica's state that decide how far its Raft log may be compacted.
pub(super) struct Retention<'a> {
    pub(super) node: &'a RawNode<GroupLog>,
    pub(super) members: &'a Members,
    pub(super) map: &'a BlockMap,
    pub(super) applied: u64,
}

impl Retention<'_> {
    /// The index up to which to compact the log, so that a lagging member gets a state transfer, if that is far
    /// cheaper. Deciding scans the map's directory, so it is done only once the member lacks twice `considered_bytes`.
    pub(super) fn overwritten(
        &self,
        context: &DiskContext,
        space: &FollowerSpace,
        replica: ReplicaId,
        considered_bytes: &mut u64,
    ) -> Option<u64> {
        let Some(&Progress {
            matched,
            next_idx,
            pending_snapshot: 0,
            ..
        }) = self.node.raft.prs().get(replica.get())
        else {
            *considered_bytes = 0;
            return None;
        };
        let unsent_bytes: u64 = self.node.store().bytes_after(next_idx);
        if unsent_bytes < (context.config.limits.link_bytes_max as u64).max(2 * *considered_bytes)
            || matched < self.node.store().truncated()
            || context.config.limits.log_kept_max == 0
            || !self.may_take_log_from(context, replica, next_idx)
        {
            return None;
        }
        *considered_bytes = unsent_bytes;
        let changed_bytes: u64 = self.map.transfer_blocks(LogIndex(matched)) * BLOCK_BYTES;
        // The changes must fit on the member's disk, which keeps its own state until it has the new one.
        (changed_bytes < (unsent_bytes / STATE_GAIN_MIN).min(space.capacity_bytes(replica)))
            .then_some(next_idx.min(self.applied))
    }

    /// Whether no other follower needs the entries up to `upto`, and no rebuild limit would slow a state transfer.
    fn may_take_log_from(&self, context: &DiskContext, replica: ReplicaId, upto: u64) -> bool {
        let needs_them = |(other, progress): (&u64, &Progress)| {
            *other != replica.get()
                && (progress.pending_snapshot != 0 || (self.node.store().truncated()..upto).contains(&progress.matched))
        };
        !context.directives.are_rebuilds_paused()
            && (context.config.limits.catch_up_rate == 0 || !self.members.applied().is_voter(replica))
            && !self.node.raft.prs().iter().any(needs_them)
    }

    /// The last entry that can be dropped from the log, once there are enough of them to be worth compacting.
    pub(super) fn surplus(&self, context: &DiskContext, catch_up: &CatchUp) -> Option<u64> {
        let kept = context.config.limits.log_kept_max;
        let held = catch_up.held_for_mark(self.node).unwrap_or(u64::MAX);
        let upto = self.applied.saturating_sub(kept).min(held);
        let worthwhile: u64 = self.node.store().truncated() + kept / 8;
        if upto > worthwhile
            && let upto = upto.min(self.held_for_voters(context))
            && upto > worthwhile
        {
            return Some(upto);
        }
        None
    }

    /// The index after which lagging voters need the log, among those for which that is cheaper than a state transfer.
    fn held_for_voters(&self, context: &DiskContext) -> u64 {
        let bytes_max: u64 = context
            .config
            .limits
            .log_lacked_bytes_max
            .min(self.map.allocated_blocks() * BLOCK_BYTES);
        let is_served = |matched: &u64| {
            *matched >= self.node.store().truncated() && self.node.store().bytes_after(*matched) < bytes_max
        };
        self.members
            .voters_except(ReplicaId(self.node.raft.id))
            .filter(|voter| !self.members.applied().is_witness(*voter))
            .map(|voter| matched(self.node, voter))
            .filter(is_served)
            .min()
            .unwrap_or(u64::MAX)
    }
}
