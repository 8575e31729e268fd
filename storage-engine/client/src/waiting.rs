//! Polling of engines: exponential backoff, and a callback that reports what is being waited for.

use std::time::Duration;

/// A progress display for one wait, which ends when it is dropped.
pub trait Waiting: Send + Sync {
    /// Reports what is currently being waited for.
    fn say(&self, what: String);
}

/// A progress display that shows nothing.
#[derive(Debug, Clone, Copy)]
pub struct Silence;

impl Waiting for Silence {
    fn say(&self, _what: String) {}
}

/// Exponential backoff between polls. It starts short, since most waits end at once.
#[derive(Debug)]
pub struct Pauses(Duration);

impl Pauses {
    const FIRST: Duration = Duration::from_millis(10);
    const LONGEST: Duration = Duration::from_millis(250);

    /// Starts with the shortest pause.
    pub const fn start() -> Self {
        Self(Self::FIRST)
    }

    /// Sleeps for the current pause, and doubles the next one up to a limit.
    pub async fn next(&mut self) {
        tokio::time::sleep(self.0).await;
        self.0 = (self.0 * 2).min(Self::LONGEST);
    }
}
