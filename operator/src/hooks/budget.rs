//! The time that all hooks of one run of a schedule have together. Snapshots and uploads between them do not count.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// The time that remains for the hooks of one run.
pub(crate) struct Budget(Mutex<Duration>);

impl Budget {
    pub(super) const fn new(time: Duration) -> Self {
        Self(Mutex::new(time))
    }

    pub(super) fn is_spent(&self) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).is_zero()
    }

    /// Runs `work` with the deadline that the remaining time allows, and deducts the time that it takes.
    pub(super) async fn spend<F: Future>(&self, work: impl FnOnce(Instant) -> F) -> F::Output {
        let left = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let deadline: Instant = Instant::now() + *left();
        let output: F::Output = Box::pin(work(deadline)).await;
        *left() = deadline.saturating_duration_since(Instant::now());
        output
    }
}
