//! The protocol by which an engine has its node's CSI plugin freeze a filesystem (`docs/internals/snapshots.md`).
//!
//! One connection is one freeze. The engine sends the volume's name as a line, and later shuts down its side to thaw. Each step is
//! answered with a line: [`DONE`], or the reason for a failure.

use std::path::{Path, PathBuf};
use std::time::Duration;

/// A filesystem is thawed this long after its freeze began, at the latest.
pub const FREEZE_TIME_MAX: Duration = Duration::from_secs(5);
/// How long an engine waits for an answer.
pub const ANSWER_TIME_MAX: Duration = Duration::from_secs(4);
/// The answer to a step that has succeeded.
pub const DONE: &str = "done";

/// The socket on which the CSI plugin accepts freeze requests, beside the engine's NBD socket.
pub fn socket(nbd_socket: &Path) -> PathBuf {
    nbd_socket.with_extension("freeze")
}
