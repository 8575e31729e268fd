//! What the core crate leaves out: async tasks, the clock and randomness.

use std::time::{SystemTime, UNIX_EPOCH};

use cairn_backup_core::{Error, Pending, Result};
use tokio::runtime::Handle;

/// Spawns a future on a runtime, and returns a handle that blocks for its result.
pub fn spawn<T: Send + 'static>(
    runtime: &Handle,
    work: impl Future<Output = Result<T>> + Send + 'static,
) -> Pending<T> {
    let (task, runtime) = (runtime.spawn(work), runtime.clone());
    Pending::new(move || {
        runtime
            .block_on(task)
            .map_err(|error| Error::Failed(error.to_string()))?
    })
}

/// Random bytes from the operating system, for keys and ids.
pub fn random<const N: usize>() -> Result<[u8; N]> {
    let mut bytes: [u8; N] = [0; N];
    getrandom::fill(&mut bytes)
        .map_err(|error| Error::Failed(format!("cannot get random numbers from the system: {error}")))?;
    Ok(bytes)
}

/// The Unix time by this machine's clock.
pub fn now_unix_s() -> u64 {
    unix_s(SystemTime::now())
}

pub(crate) fn unix_s(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}
