//! Raft log compaction: drops the oldest entries.
//!
//! Each replica compacts independently, and keeps the last `Limits::log_kept_max` applied entries for followers that lag slightly.
//! Small writes use those up in seconds, so a leader keeps more for a voter that lacks them, until they have more payload than the volume.
//! A follower that lags further gets a state transfer.
//!
//! Compaction stops at a mark, because the receiver of its state needs the entries
//! after it. Only a checkpoint cuts the log past a mark ([`super::lead`]).

use cairn_api::units::BLOCK_BYTES;

use super::super::Group;
use crate::disk::Shared;

impl Group {
    /// Forgets what need not be kept, once it is worth it.
    pub(in crate::group) fn truncate_log(&mut self, shared: &Shared) {
        let kept = shared.config.limits.log_kept_max;
        // A state machine outside reads its commands from the log, and says itself where that may be cut (`group::cut`).
        if kept == 0 || self.is_external() || self.is_installing() {
            return;
        }
        let held = self.held_for_mark().unwrap_or(u64::MAX);
        let upto = self.applied.saturating_sub(kept).min(held);
        let worthwhile: u64 = self.node.store().truncated() + kept / 8;
        if upto > worthwhile
            && let upto = upto.min(self.held_for_voters(shared))
            && upto > worthwhile
        {
            self.node.mut_store().truncate_front(upto);
        }
    }

    /// The entry after which voters need the log, as far as that is cheaper for them than a state.
    fn held_for_voters(&self, shared: &Shared) -> u64 {
        let bytes_max: u64 = shared
            .config
            .limits
            .log_lacked_bytes_max
            .min(self.map.allocated_blocks() * BLOCK_BYTES);
        let is_served = |matched: &u64| {
            *matched >= self.node.store().truncated()
                && self.rooms.estimated_bytes(self.applied.saturating_sub(*matched)) < bytes_max
        };
        self.other_voters()
            .map(|voter| self.matched(voter))
            .filter(is_served)
            .min()
            .unwrap_or(u64::MAX)
    }
}
