//! The end of a scrub pass waits until its repairs and its list of lost blocks are durable, so that they survive a
//! crash just after it. It also waits for the retry of lost blocks that its request has caused, so that it reports no
//! loss that is about to be repaired.

use std::time::Duration;

use crate::disk::DiskContext;
use crate::time::Timestamp;

/// A checkpoint may be unable to begin, or to truncate a corrupt header. After this time the pass ends without one, and
/// reports that.
const TIMEOUT: Duration = Duration::from_secs(20);

/// What a pass that has read everything waits for.
pub(super) struct Ending {
    since: Timestamp,
    /// The generation of the checkpoint that stores all findings of the pass, once that is known.
    generation: Option<u64>,
}

impl Ending {
    pub(super) const fn new(since: Timestamp) -> Self {
        Self {
            since,
            generation: None,
        }
    }

    /// Returns `None` while the pass must wait, and then whether the disk's structures are repaired. `may_checkpoint`
    /// is false if a stopped replica prevents checkpoints.
    pub(super) fn outcome(&mut self, context: &mut DiskContext, may_checkpoint: bool) -> Option<bool> {
        let is_late: bool = context.now.since(self.since) > TIMEOUT;
        let repairs = &context.repairs;
        if self.generation.is_none() {
            let is_retried: bool = context.lost.is_empty() || !repairs.is_retry_owed();
            let is_written: bool = repairs.write_backs() == 0 && !context.is_clearing();
            let is_settled: bool =
                is_retried && is_written && repairs.first_finding().is_none() && context.lost.is_shown();
            if !is_settled && !is_late {
                return None;
            }
            if !context.lost.is_saved() {
                context.checkpointed.request();
            }
        }
        let generation: u64 = *self.generation.get_or_insert(context.checkpointed.owed());
        let is_stored: bool = context.checkpointed.generation() >= generation;
        let is_repaired: bool = is_stored && context.checkpoint_needs.damaged_frame().is_none();
        let is_coming: bool = !is_stored && context.checkpointed.is_writing();
        (is_repaired || !may_checkpoint || (is_late && !is_coming)).then_some(is_repaired)
    }
}
