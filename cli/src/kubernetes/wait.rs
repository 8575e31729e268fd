//! Polls Kubernetes until a condition holds.

use std::time::{Duration, Instant};

use crate::error::{CliError, Kind};
use crate::progress::Waiting;

const TIMEOUT: Duration = Duration::from_secs(600);

/// Polls `probe` until it returns true. Its errors count as "not yet", and are shown. An error from `go_on` ends the
/// wait.
pub(super) fn until(
    namespace: &str,
    what: &str,
    go_on: impl Fn() -> Result<(), CliError>,
    mut probe: impl FnMut() -> Result<bool, CliError>,
) -> Result<(), CliError> {
    let (begun, spinner): (Instant, Waiting) = (Instant::now(), Waiting::start());
    loop {
        go_on()?;
        let why: String = match probe() {
            Ok(true) => return Ok(()),
            Ok(false) => String::new(),
            Err(error) => format!(": {}", error.what),
        };
        if begun.elapsed() > TIMEOUT {
            return Err(CliError::new(
                Kind::Unavailable,
                format!("timed out waiting until {what}{why}"),
                format!("kubectl get events --namespace {namespace}"),
            ));
        }
        spinner.say(format!("waiting until {what}{why}"));
        std::thread::sleep((begun.elapsed() / 10).clamp(Duration::from_millis(250), Duration::from_secs(3)));
    }
}
