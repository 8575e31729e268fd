//! Backoff for requests that the leader has told to retry, with priority for the oldest writes.
//!
//! A part pauses longer the longer it has waited. That alone would give each freed segment to the youngest write, and
//! starve the oldest. So no deferred write is resent without the oldest one before it, and each that succeeds ends the
//! pauses of the two oldest. That at most triples the retries. No write waits for another, because one that needs new
//! capacity must not delay an overwrite or a trim, and the gateway cannot tell them apart.

use std::time::Duration;

use super::{Gateway, Part};
use crate::disk::DiskContext;

/// The shortest pause before a retry.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// The pause before a retry is the time since the first refusal, divided by this.
const RETRY_PART: u32 = 8;
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(500);
/// The paused writes that each successful retry resumes. More than one, so that a backlog drains at a rising rate.
const RESUMED_PER_SUCCESS: usize = 2;

impl Part {
    fn is_deferred_write(&self) -> bool {
        self.backoff.is_some() && self.is_write()
    }

    pub(super) fn is_due(&self, context: &DiskContext) -> bool {
        self.backoff.is_none_or(|(_, until)| until <= context.now)
    }
}

impl Gateway {
    /// Schedules the retry of a part that the leader cannot take yet. Other parts continue meanwhile.
    pub(super) fn backoff(&mut self, context: &DiskContext, part: u64) {
        if let Some(state) = self.parts.get_mut(part) {
            let since = state.backoff.map_or(context.now, |(since, _)| since);
            let pause: Duration = (context.now.since(since) / RETRY_PART).clamp(RETRY_PAUSE, RETRY_PAUSE_MAX);
            state.backoff = Some((since, context.now.after(pause)));
        }
    }

    /// If any write is about to be retried, ends the pause of the oldest one, so that it goes first.
    pub(super) fn put_oldest_write_first(&mut self, context: &DiskContext) {
        let is_retry = |part: &Part| part.is_deferred_write() && part.is_due(context);
        if self
            .unsent
            .iter()
            .any(|(part, ())| self.parts.get(part).is_some_and(is_retry))
        {
            self.resume_oldest_writes(context, 1);
        }
    }

    pub(super) fn note_success(&mut self, context: &DiskContext, part: &Part) {
        if part.is_deferred_write() {
            self.resume_oldest_writes(context, RESUMED_PER_SUCCESS);
        }
    }

    fn resume_oldest_writes(&mut self, context: &DiskContext, count: usize) {
        let pausing = self
            .parts
            .iter_mut()
            .filter(|(_, part)| part.sent.is_none() && part.is_deferred_write());
        for (_, part) in pausing.take(count) {
            part.backoff = part.backoff.map(|(since, _)| (since, context.now));
        }
    }
}
