//! Raft log compaction: drops the oldest entries.
//!
//! Each replica compacts independently, and keeps the last `Limits::log_kept_max` applied entries for followers that lag slightly. A
//! follower that lags further gets a state transfer. Compaction stops at a mark, because the receiver of its state needs the entries
//! after it. Only a checkpoint cuts the log past a mark ([`super::lead`]).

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
        if upto > self.node.store().truncated() + kept / 8 {
            self.node.mut_store().truncate_front(upto);
        }
    }
}
