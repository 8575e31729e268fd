//! Output about backup targets and their garbage collection.

use cairn_api::units::ByteSize;
use cairn_backup::{Collected, Target};
use serde::Serialize;

use super::View;
use super::table::Table;

/// A backup target, without its credentials and key.
#[derive(Serialize, Clone, Debug)]
pub(crate) struct TargetView {
    pub(crate) name: String,
    /// The bucket's URL, or the directory's path.
    pub(crate) location: String,
    /// The ID of the repository at that location.
    pub(crate) repository: String,
}

impl TargetView {
    pub(crate) fn new(name: &str, target: &Target) -> Self {
        Self {
            name: name.to_owned(),
            location: target.location.to_string(),
            repository: target.id(),
        }
    }
}

/// The result of `cairn backup target add` and `add-key`.
#[derive(Serialize, Clone, Debug)]
pub(crate) struct TargetAddedView {
    #[serde(flatten)]
    pub(crate) target: TargetView,
    /// Whether a new repository was created.
    pub(crate) created: bool,
    /// The file with the recovery key; absent if an existing target only got new credentials.
    pub(crate) recovery_key_file: Option<String>,
}

impl View for TargetAddedView {
    fn table(&self) -> String {
        let TargetView { name, location, .. } = &self.target;
        match self.recovery_key_file.as_ref().filter(|_| self.created) {
            Some(file) => format!(
                "Target '{name}' is a new repository at {location}.\nKeep {file} away from this cluster and this machine: without it nobody can read the backups once they are lost."
            ),
            None => format!(
                "Target '{name}' is the repository at {location}. `cairn backup list {name}` shows what it has."
            ),
        }
    }
}

#[derive(Serialize, Clone, Debug)]
pub(crate) struct TargetListView {
    /// Sorted by name.
    pub(crate) targets: Vec<TargetView>,
}

impl View for TargetListView {
    fn table(&self) -> String {
        if self.targets.is_empty() {
            return "There is no target. `cairn backup target add` adds one.".to_owned();
        }
        Table::of(&self.targets)
            .words("NAME", |target| &target.name)
            .words("LOCATION", |target| &target.location)
            .words("REPOSITORY", |target| &target.repository)
            .render()
    }
}

/// The result of `cairn backup delete` and `collect`.
#[derive(Serialize, Clone, Default, Debug)]
pub(crate) struct CollectedView {
    /// The backups that were deleted.
    pub(crate) deleted: Vec<String>,
    /// The number of backups of woken volumes that are kept only because a duplicate of the cluster may need them.
    pub(crate) woken_backups: u64,
    #[serde(flatten)]
    pub(crate) collected: Collected,
}

impl View for CollectedView {
    fn table(&self) -> String {
        let Collected {
            freed_bytes,
            locked_bytes,
            waiting_bytes,
            unaccounted_bytes,
            missing,
            unfinished,
            given_up,
            holds,
        } = &self.collected;
        let mut lines: Vec<String> = self.deleted.iter().map(|backup| format!("Deleted {backup}.")).collect();
        lines.extend(
            given_up
                .iter()
                .map(|backup| format!("Abandoned the unfinished backup {backup}.")),
        );
        lines.push(format!("Freed {}.", ByteSize(*freed_bytes)));
        lines.extend((*locked_bytes > 0).then(|| format!("{} stay until their locks end.", ByteSize(*locked_bytes))));
        lines.extend((*waiting_bytes > 0).then(|| {
            format!(
                "{} stay until unfinished backups have ended: `cairn backup collect` frees them then.",
                ByteSize(*waiting_bytes)
            )
        }));
        lines.extend(missing.iter().map(|backup| format!("Missing: {backup}")));
        lines.extend((*unaccounted_bytes > 0 || !missing.is_empty()).then(|| {
            format!(
                "{} stay for backups that the store does not show: it has lost or hides them, or an earlier release has deleted them.\nIf `cairn backup list` shows all that you need, `cairn backup collect TARGET --forget-missing` frees the space.",
                ByteSize(*unaccounted_bytes)
            )
        }));
        lines.extend((self.woken_backups > 0).then(|| {
            format!(
                "Backups of woken volumes that stay, since a duplicate of this cluster may need them: {}.\nIf it was never duplicated and will not be rolled back, `cairn backup collect TARGET --keep-woken 0` deletes them.",
                self.woken_backups
            )
        }));
        lines.extend(unfinished.iter().map(|backup| format!("Unfinished: {backup}")));
        lines.extend(holds.iter().map(|hold| format!("Kept for a restore: {hold}")));
        lines.join("\n")
    }
}
