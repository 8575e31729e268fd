//! Crash points for fault injection. They do nothing unless a test has set a variable in the operator's Deployment.
//!
//! The process replaces itself with a new one, and so loses its memory and connections as if it were killed. The kubelet would wait
//! for minutes before it restarted a container that often.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

/// The variable that enables crash points. It lists the points that have fired, and the process restarts at any other.
const PASSED: &str = "CAIRN_OPERATOR_CRASHES";

/// A crash point. It is placed after a change that no status records yet.
pub(super) fn point(request: &str, place: &str) {
    let word = format!("[{request} {place}]");
    if let (Ok(passed), Ok(program)) = (std::env::var(PASSED), std::env::current_exe())
        && !passed.contains(&word)
    {
        tracing::error!(place, "ending here, as a test has asked");
        cairn_telemetry::flush_log();
        let error: std::io::Error = Command::new(program)
            .args(std::env::args_os().skip(1))
            .env(PASSED, passed + &word)
            .exec();
        tracing::error!(%error, "cannot start again");
        cairn_telemetry::flush_log();
        std::process::abort();
    }
}
