//! Runs the commands that the manual prints, in the directory that has the cluster's manifests.

use anyhow::{Result, ensure};

use super::plugin::shell;
use super::typing::eventually;
use crate::cluster::Cluster;

/// What kubectl prints, in lower case, when the machine is slow or a server is restarting. Any other failure is the command's own.
const TRANSIENT: [&str; 16] = [
    "timed out",
    "deadline",
    "i/o timeout",
    "(timeout)",
    "unable to connect to the server",
    "was refused",
    "connection refused",
    "connection reset",
    "connection lost",
    "unexpected eof",
    "(serviceunavailable)",
    "(toomanyrequests)",
    "the object has been modified",
    "error dialing backend",
    "unable to upgrade connection",
    // The status of `cairn` in a pod while the cluster is unavailable.
    "terminated with exit code 5",
];

fn is_transient(error: &str) -> bool {
    let error: String = error.to_lowercase();
    TRANSIENT.iter().any(|words| error.contains(words))
}

impl Cluster {
    /// Returns the standard output. `kubectl` is repeated after a transient failure, since the manual's timeouts are not for an overloaded machine.
    pub(super) fn run(&self, line: &str) -> Result<String> {
        // Only the outer error is retried.
        let once = || -> Result<Result<String>> {
            match shell(self, line).dir(&self.commands()).ok() {
                Err(error) if line.starts_with("kubectl ") && is_transient(&format!("{error:#}")) => Err(error),
                ended => Ok(ended.map(|ran| ran.stdout)),
            }
        };
        once().or_else(|error| {
            println!("    repeated: {error:#}");
            eventually(line, once)
        })?
    }

    /// Repeats a command until its output has `text` so many times.
    pub(super) fn shows(&self, line: &str, text: &str, times: usize) -> Result<()> {
        eventually(&format!("`{line}` shows '{text}' {times} times"), || {
            let shown: String = self.run(line)?;
            ensure!(shown.matches(text).count() == times, "{shown}");
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_slowness_and_restarts_excuse_a_failure() {
        for (error, expected) in [
            ("error: timed out waiting for the condition on pods/writer", true),
            ("The connection to the server 127.0.0.1:6443 was refused", true),
            ("Unable to connect to the server: net/http: TLS handshake timeout", true),
            ("error: taint \"cairn.storage/fenced\" not found", false),
            ("Error from server (NotFound): pods \"writer\" not found", false),
            (
                "`kubectl wait --timeout=5m` exited with 1\nerror: --for must be specified",
                false,
            ),
        ] {
            assert_eq!(is_transient(error), expected, "{error}");
        }
    }
}
