//! The exit status of the commands that make, verify or restore backups that lack blocks.

use crate::error::CliError;

/// The remedy after restoring a backup that lacks blocks.
pub(super) const RESTORED: &str = "the rest is restored; reads of those blocks fail until they are overwritten or trimmed, and the manual's page \"Lost blocks\" says how to find their files";
/// The remedy after making or verifying a backup that lacks blocks.
pub(super) const SAVED: &str = "the rest is saved; keep the last complete backup, and see `cairn runbook BlocksLost`";

/// Fails if `lacks` reports any lost blocks. Call it last, after the work is done and its result is printed.
pub(super) fn refuse(lacks: impl IntoIterator<Item = String>, remedy: &str) -> Result<(), CliError> {
    let lacks: Vec<String> = lacks.into_iter().collect();
    match lacks.is_empty() {
        true => Ok(()),
        false => Err(CliError::failed(lacks.join("; "), remedy)),
    }
}
