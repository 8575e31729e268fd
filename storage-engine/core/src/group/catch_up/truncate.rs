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
use raft::Progress;

use super::super::Group;
use crate::disk::DiskContext;

/// A state costs a checkpoint and scattered reads, so it replaces only a log that has so many times its data.
const STATE_GAIN_MIN: u64 = 3;

impl Group {
    /// Cuts the log in front of a member for which a state is far cheaper. That takes a scan of the map's directory, so it is considered
    /// only when the member lacks twice `considered_bytes`.
    pub(super) fn skip_overwritten(&mut self, context: &DiskContext, replica: ReplicaId, considered_bytes: &mut u64) {
        let Some(&Progress {
            matched,
            next_idx,
            pending_snapshot: 0,
            ..
        }) = self.node.raft.prs().get(replica.get())
        else {
            *considered_bytes = 0;
            return;
        };
        let unsent_bytes: u64 = self.node.store().bytes_after(next_idx);
        if unsent_bytes < (context.config.limits.link_bytes_max as u64).max(2 * *considered_bytes)
            || matched < self.node.store().truncated()
            || context.config.limits.log_kept_max == 0
            || !self.may_take_log_from(context, replica, next_idx)
        {
            return;
        }
        *considered_bytes = unsent_bytes;
        let changed_bytes: u64 = self.map.transfer_blocks(LogIndex(matched)) * BLOCK_BYTES;
        // It keeps its own state until it has the new one.
        if changed_bytes < (unsent_bytes / STATE_GAIN_MIN).min(self.follower_space.capacity_bytes(replica)) {
            self.cut_log(next_idx.min(self.applied.index()));
        }
    }

    /// Whether nobody else needs the entries up to `upto`, and no setting would hold this member's state back more than its log.
    fn may_take_log_from(&self, context: &DiskContext, replica: ReplicaId, upto: u64) -> bool {
        let needs_them = |(other, progress): (&u64, &Progress)| {
            *other != replica.get()
                && (progress.pending_snapshot != 0 || (self.node.store().truncated()..upto).contains(&progress.matched))
        };
        !context.directives.are_rebuilds_paused()
            && (context.config.limits.catch_up_rate == 0 || !self.members.applied().is_voter(replica))
            && !self.node.raft.prs().iter().any(needs_them)
    }

    /// Forgets what need not be kept, once it is worth it.
    pub(in crate::group) fn truncate_log(&mut self, context: &DiskContext) {
        let kept = context.config.limits.log_kept_max;
        // A state machine outside reads its commands from the log, and says itself where that may be cut (`group::compaction`).
        if kept == 0 || self.is_external() || self.is_installing() {
            return;
        }
        let held = self.held_for_mark().unwrap_or(u64::MAX);
        let upto = self.applied.index().saturating_sub(kept).min(held);
        let worthwhile: u64 = self.node.store().truncated() + kept / 8;
        if upto > worthwhile
            && let upto = upto.min(self.held_for_voters(context))
            && upto > worthwhile
        {
            self.node.mut_store().truncate_front(upto);
        }
    }

    /// The entry after which voters need the log, as far as that is cheaper for them than a state.
    fn held_for_voters(&self, context: &DiskContext) -> u64 {
        let bytes_max: u64 = context
            .config
            .limits
            .log_lacked_bytes_max
            .min(self.map.allocated_blocks() * BLOCK_BYTES);
        let is_served = |matched: &u64| {
            *matched >= self.node.store().truncated() && self.node.store().bytes_after(*matched) < bytes_max
        };
        self.other_voters()
            .filter(|voter| !self.members.applied().is_witness(*voter))
            .map(|voter| self.matched(voter))
            .filter(is_served)
            .min()
            .unwrap_or(u64::MAX)
    }
}
