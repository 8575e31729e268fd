//! Runs the commands that the manual prints, in the directory that has the cluster's manifests.

use anyhow::{Result, ensure};

use super::plugin::shell;
use super::typing::patiently;
use crate::cluster::Cluster;

/// Returns the standard output. `kubectl` is repeated until it works, since the manual's timeouts are not for an overloaded machine.
pub(super) fn run(cluster: &Cluster, line: &str) -> Result<String> {
    let once = || -> Result<String> { Ok(shell(cluster, line).dir(&cluster.commands()).ok()?.stdout) };
    once().or_else(|error| {
        ensure!(line.starts_with("kubectl "), error);
        println!("    repeated: {error:#}");
        patiently(line, once)
    })
}

/// Repeats a command until its output has `text` so many times.
pub(super) fn shows(cluster: &Cluster, line: &str, text: &str, times: usize) -> Result<()> {
    patiently(&format!("`{line}` shows '{text}' {times} times"), || {
        let shown: String = run(cluster, line)?;
        ensure!(shown.matches(text).count() == times, "{shown}");
        Ok(())
    })
}
