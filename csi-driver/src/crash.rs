//! Places where the driver ends if a test asks for it: between any two steps that change something outside of this process. What was
//! asked for is asked again then, and has to come to the same end.

/// The environment variable that names a place and a file, `PLACE:FILE`. The process ends there if it can remove the file: once.
#[cfg(debug_assertions)]
const ASKED: &str = "CAIRN_CSI_CRASH_AT";

/// Such a place.
#[cfg(debug_assertions)]
pub(crate) fn point(place: &str) {
    let asked = std::env::var(ASKED).unwrap_or_default();
    let Some((wanted, once)) = asked.split_once(':') else {
        return;
    };
    if wanted == place && std::fs::remove_file(once).is_ok() {
        tracing::error!(place, "ending here, as a test has asked");
        std::process::abort();
    }
}

/// Lets a process that the driver has started be slow, if the driver is to end at `place`: the next driver then comes before it.
#[cfg(debug_assertions)]
pub(crate) fn linger(place: &str) {
    if std::env::var(ASKED).is_ok_and(|asked| asked.split(':').next() == Some(place)) {
        std::thread::sleep(std::time::Duration::from_secs(3));
    }
}

/// Nothing, where no test can ask.
#[cfg(not(debug_assertions))]
pub(crate) const fn linger(_: &str) {}

/// Nothing, where no test can ask.
#[cfg(not(debug_assertions))]
pub(crate) const fn point(_: &str) {}
