//! Crash points for fault injection, in debug builds only. A test can abort the driver between any two steps that change external state;
//! the retried request must then reach the same result.

/// The environment variable that requests a crash, as `PLACE:FILE`. The process aborts at that crash point if it can
/// remove the file, so only once.
#[cfg(debug_assertions)]
const ASKED: &str = "CAIRN_CSI_CRASH_AT";

/// The marker file, if a test has requested a crash at `place`.
#[cfg(debug_assertions)]
fn asked_at(place: &str) -> Option<String> {
    let asked: String = std::env::var(ASKED).ok()?;
    let (wanted, once) = asked.split_once(':')?;
    (wanted == place).then(|| once.to_owned())
}

/// A crash point: aborts the process if a test has requested a crash at `place`.
#[cfg(debug_assertions)]
pub(crate) fn point(place: &str) {
    if asked_at(place).is_some_and(|once| std::fs::remove_file(once).is_ok()) {
        tracing::error!(place, "ending here, as a test has asked");
        cairn_telemetry::flush_log();
        std::process::abort();
    }
}

/// Delays a child process of the driver if a crash at `place` is requested, so that the restarted driver overtakes it.
#[cfg(debug_assertions)]
pub(crate) fn linger(place: &str) {
    if asked_at(place).is_some() {
        std::thread::sleep(std::time::Duration::from_secs(3));
    }
}

/// Release builds have no crash points.
#[cfg(not(debug_assertions))]
pub(crate) const fn linger(_: &str) {}

/// Release builds have no crash points.
#[cfg(not(debug_assertions))]
pub(crate) const fn point(_: &str) {}
