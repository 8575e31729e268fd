//! The exit status of the commands that make, verify or restore backups that lack blocks.

use crate::error::CliError;

/// What happens to a restored volume.
pub(super) const RESTORED: &str = "the rest is restored; reads of those blocks fail until they are overwritten or trimmed, and the manual's page \"Lost blocks\" says how to find their files";
/// What can be done about the next backup.
pub(super) const SAVED: &str = "the rest is saved; keep the last complete backup, and see `cairn runbook BlocksLost`";

/// Fails if anything is lacking. It comes last, when all else is done and shown.
pub(super) fn refuse(lacks: impl IntoIterator<Item = String>, remedy: &str) -> Result<(), CliError> {
    let lacks: Vec<String> = lacks.into_iter().collect();
    match lacks.is_empty() {
        true => Ok(()),
        false => Err(CliError::failed(lacks.join("; "), remedy)),
    }
}
