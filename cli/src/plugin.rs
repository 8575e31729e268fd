//! `kubectl cairn`: this program under the name `kubectl-cairn`. Commands for engines run in a pod of Cairn, which has the certificate for them.

use std::ffi::OsString;
use std::path::Path;
use std::process::{ExitCode, ExitStatus};

use serde_json::Value;

use crate::args::{Cli, Command};
use crate::error::CliError;
use crate::kubectl::{Kubectl, cannot_run, name, text};

pub(crate) fn is_active() -> bool {
    std::env::args_os().next().is_some_and(|program| {
        Path::new(&program)
            .file_stem()
            .is_some_and(|stem| stem == "kubectl-cairn")
    })
}

/// Whether the command is to run in a pod.
pub fn forwards(command: &Command) -> bool {
    use Command::{Backup, Cluster, Disk, Key, Node, Snapshot, Volume, WhatIf};
    is_active()
        && matches!(
            command,
            Backup(_) | Cluster(_) | Disk(_) | Key(_) | Node(_) | Snapshot(_) | Volume(_) | WhatIf(_)
        )
}

/// Runs this process's command line there.
///
/// # Errors
/// If no pod is ready.
pub fn forward(cli: &Cli) -> Result<ExitCode, CliError> {
    let kubectl = Kubectl::new(&cli.global);
    let pod: &Value = &kubectl.pods_of(if matches!(cli.command, Command::Backup(_)) {
        "backup"
    } else {
        "engine"
    })?[0];
    let status: ExitStatus = kubectl
        .in_namespace(text(&pod["metadata"]["namespace"]))
        .command(&["exec", "--quiet", name(pod), "--", "cairn"])
        .args(without_context(std::env::args_os().skip(1)))
        .status()
        .map_err(|error| cannot_run(&error))?;
    Ok(status
        .code()
        .and_then(|code| u8::try_from(code).ok())
        .map_or(ExitCode::FAILURE, ExitCode::from))
}

fn without_context(mut words: impl Iterator<Item = OsString>) -> Vec<OsString> {
    let mut kept: Vec<OsString> = Vec::new();
    while let Some(word) = words.next() {
        if word == "--context" {
            words.next();
        } else if !word.as_encoded_bytes().starts_with(b"--context=") {
            kept.push(word);
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_context_is_for_kubectl_only() {
        for line in ["--context a volume list", "volume --context=a list"] {
            assert_eq!(
                super::without_context(line.split(' ').map(Into::into)),
                ["volume", "list"]
            );
        }
    }
}
