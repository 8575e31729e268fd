//! Limits the number of connections that are still in their handshake.
//!
//! The limit is shared by all sources. When it is reached, the oldest handshake is aborted: legitimate peers finish theirs quickly, so idle
//! connections cannot lock them out.

use std::collections::VecDeque;
use std::future::Future;

use tokio::task::AbortHandle;

use crate::tasks::spawn_boxed;

#[derive(Debug)]
pub(super) struct Handshakes {
    under_way: VecDeque<AbortHandle>,
    max: usize,
}

impl Handshakes {
    pub(super) const fn new(max: usize) -> Self {
        Self {
            under_way: VecDeque::new(),
            max,
        }
    }

    /// Starts a handshake. Returns whether the oldest one had to be aborted for it.
    pub(super) fn begin(&mut self, greeting: impl Future<Output = ()> + Send + 'static) -> bool {
        self.under_way.retain(|task| !task.is_finished());
        let is_crowded = self.under_way.len() >= self.max;
        if is_crowded && let Some(oldest) = self.under_way.pop_front() {
            oldest.abort();
        }
        self.under_way.push_back(spawn_boxed(greeting).abort_handle());
        is_crowded
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn who_is_silent_keeps_nobody_out() {
        let mut handshakes = Handshakes::new(3);
        for _ in 0..3 {
            assert!(!handshakes.begin(std::future::pending()));
        }
        let (sender, mut heard) = mpsc::channel(100);
        for number in 0..100 {
            let sender = sender.clone();
            assert_eq!(
                handshakes.begin(async move { sender.send(number).await.unwrap() }),
                number == 0
            );
            assert_eq!(heard.recv().await, Some(number));
            // Its task is to have ended, too.
            tokio::task::yield_now().await;
        }
    }
}
