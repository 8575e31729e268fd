//! Slows writers to the rate at which garbage collection frees space, before the burst pool runs out.
//!
//! Space is freed in whole segments. Writers that ran into the pool's end would be refused until the next one, and their retries would
//! come later still. So in the pool's last part the log's payload gets a rate limit: what collection has lately gained while it worked,
//! times a factor that falls with what is left. The pool settles where that factor is 1. To a leader this is just a slower disk.
//!
//! A volume that writes far less than the others is charged but not held, so that a database does not wait behind a bulk load.
//!
//! The limit is never so low that what is queued would wait long enough for a timeout. Writers that are still too fast reach the pool's
//! end, where the ledger's demands take over.

use std::time::Duration;

use cairn_api::ids::GroupId;

use crate::disk::DiskContext;
use crate::log::LogWrite;
use crate::time::Timestamp;

/// The write limit as a multiple of the collection rate: when the burst pool is empty, and when throttling begins.
const FACTOR_MIN: f64 = 0.25;
const FACTOR_MAX: f64 = 1.25;
/// The minimum write limit in bytes per second, which applies even if garbage collection frees nothing.
const RATE_MIN: f64 = (2 << 20) as f64;
const QUEUE_TIME_MAX: Duration = Duration::from_millis(500);
/// Shorter delays add up instead of arming a timer for each frame.
const DELAY_MIN_NS: u64 = 1_000_000;
/// With each collected segment, the weight of earlier ones in the measured rate is multiplied by this.
const DECAY: f64 = 0.75;

#[derive(Default)]
pub(super) struct Backpressure {
    /// The time at which the frames written so far will have used up their rate allowance.
    paid_until: Timestamp,
    /// The bytes that recent victims have freed, and the seconds spent on them and on the current victim.
    gained: f64,
    seconds: f64,
    working_since: Option<Timestamp>,
}

impl Backpressure {
    /// When payload may go to the log again.
    pub(super) const fn resumes(&self) -> Timestamp {
        Timestamp::from_nanos(self.paid_until.as_nanos().saturating_sub(DELAY_MIN_NS))
    }

    /// Records whether garbage collection is working on a segment from `now` on. Its pauses do not count as work.
    pub(super) fn note_work(&mut self, now: Timestamp, is_working: bool) {
        if let Some(since) = self.working_since {
            self.seconds += now.since(since).as_secs_f64();
        }
        self.working_since = is_working.then_some(now);
    }

    /// Records that collecting a segment has freed `bytes`.
    pub(super) fn note_gain(&mut self, bytes: f64) {
        (self.gained, self.seconds) = ((self.gained + bytes) * DECAY, self.seconds * DECAY);
    }

    /// The write limit in bytes per second. `share` is the fraction left of the burst pool's last part, and `gained`
    /// the bytes that the current victim has freed so far.
    pub(super) fn limit(&self, share: f64, gained: f64) -> f64 {
        let rate: f64 = (self.gained + gained) / self.seconds.max(f64::MIN_POSITIVE);
        (rate * (FACTOR_MIN + (FACTOR_MAX - FACTOR_MIN) * share)).max(RATE_MIN)
    }

    /// Composes the frames that may be written now.
    pub(super) fn compose(&mut self, context: &mut DiskContext, limit: Option<f64>, writes: &mut Vec<LogWrite>) {
        let DiskContext {
            log, io, now, ledger, ..
        } = context;
        let Some(limit) = limit else {
            self.paid_until = Timestamp::default();
            log.limit_payload(usize::MAX, &[]);
            return log.compose(&mut || io.next(), writes);
        };
        let light: Vec<GroupId> = ledger.writers().light_groups();
        while log.has_queued() {
            let (queued, frames): (u64, usize) = (log.queued_bytes(), writes.len());
            let rate: f64 = limit.max(queued as f64 / QUEUE_TIME_MAX.as_secs_f64());
            log.limit_payload(usize::from(*now >= self.resumes()), &light);
            log.compose(&mut || io.next(), writes);
            if writes.len() == frames {
                return;
            }
            self.charge(*now, queued - log.queued_bytes(), rate);
        }
    }

    /// Charges written bytes against the rate. The debt is capped, because light writers are charged without being
    /// delayed.
    fn charge(&mut self, now: Timestamp, bytes: u64, rate: f64) {
        let cost: Duration = Duration::from_secs_f64(bytes as f64 / rate);
        self.paid_until = self.paid_until.max(now).after(cost).min(now.after(QUEUE_TIME_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn charges_add_up_but_never_to_a_wait_that_could_time_out() {
        let (mut backpressure, now): (Backpressure, Timestamp) = (Backpressure::default(), Timestamp::from_nanos(7));
        let mut wait_after = |frames: u32| {
            (0..frames).for_each(|_| backpressure.charge(now, 256 << 10, RATE_MIN));
            backpressure.resumes().since(now).as_millis()
        };
        assert_eq!([1, 1, 1000].map(&mut wait_after), [124, 249, 499]);
    }
}
