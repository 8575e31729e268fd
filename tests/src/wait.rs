//! Waiting for something to become true, with a limit and a reason when it does not.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

/// How often a condition is looked at again. Short against every limit in use, long enough not to be a load itself.
const POLL: Duration = Duration::from_millis(50);
/// A probe that starts a program is a load. In a long wait it gets a fifth of the time, with pauses of at most this.
const POLL_MAX: Duration = Duration::from_millis(500);

/// Calls `probe` until it returns a value, or fails with `what` and the probe's last reason once `limit` has passed.
pub fn until<T>(what: &str, limit: Duration, probe: impl FnMut() -> Result<T>) -> Result<T> {
    poll(what, limit, POLL_MAX, probe)
}

/// Waits until `probe` returns true.
pub fn until_true(what: &str, limit: Duration, mut probe: impl FnMut() -> Result<bool>) -> Result<()> {
    until(what, limit, || if probe()? { Ok(()) } else { bail!("it is false") })
}

/// As [`until`], for a wait that is measured: the pauses do not grow.
pub fn timed<T>(what: &str, limit: Duration, probe: impl FnMut() -> Result<T>) -> Result<T> {
    poll(what, limit, POLL, probe)
}

fn poll<T>(what: &str, limit: Duration, pause_max: Duration, mut probe: impl FnMut() -> Result<T>) -> Result<T> {
    let start = Instant::now();
    loop {
        let probed: Instant = Instant::now();
        let reason = match probe() {
            Ok(value) => return Ok(value),
            Err(reason) => reason,
        };
        if start.elapsed() >= limit {
            bail!("{what}: not so after {limit:?}: {reason:#}");
        }
        sleep((probed.elapsed() * 4).min(start.elapsed() / 10).clamp(POLL, pause_max));
    }
}
