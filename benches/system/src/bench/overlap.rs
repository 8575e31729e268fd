//! Prepares Cairn and the other systems at the same time, since one mostly waits for the disk and the others for the CPU.

use std::thread::{self, ScopedJoinHandle};

use anyhow::{Result, bail};
use cairn_support::progress;

/// Runs `own` in another thread, and waits for it under `title`. `peers` runs in this one, because their servers die
/// with the thread that started them.
pub(super) fn prepare<A: Send, B>(
    title: &str,
    own: impl FnOnce() -> Result<A> + Send,
    peers: impl FnOnce() -> Result<B>,
) -> Result<(A, B)> {
    thread::scope(|scope| {
        let running: ScopedJoinHandle<'_, Result<A>> = scope.spawn(own);
        let peers: Result<B> = peers();
        let own: A = progress::during(title, |_| {
            running.join().unwrap_or_else(|_| bail!("its thread panicked"))
        })?;
        Ok((own, peers?))
    })
}
