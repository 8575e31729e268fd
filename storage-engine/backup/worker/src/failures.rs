//! Keeps failing backups from filling a volume with snapshots.
//!
//! The repository cannot tell a failed backup from a running one, least of all when it is full. So a worker that fails
//! names its snapshot in a label of the volume. The backup can be resumed from that snapshot until the next backup
//! ends, which deletes it. Group backups have a label of their own, since a partly committed one cannot start over. A
//! commit also removes every such label whose snapshot is gone.

use cairn_api::control as api;
use cairn_api::notes::{BACKUP_DUE, CUTS, FAILED_BACKUPS, FailedAt, LastBackup, Note, UNOPENED, failed_backup, short};
use cairn_api::reserved::ASLEEP;
use cairn_api::reserved::Owner;
use cairn_backup_core::format::RepositoryKey;
use cairn_backup_core::{Error, Repository, Result};

use crate::cluster::Cluster;
use crate::last_backup::{self, Labels};
use crate::snapshots::prefix;
use crate::target::Target;

/// The state that a backup has reached.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage<'a> {
    Begun,
    Failed,
    /// The backup was committed under this name.
    Committed(&'a str),
}

impl Cluster {
    /// Records that volumes were not backed up, because the target could not be opened.
    pub fn report_unopened(&self, target: &Target, volumes: &[String]) {
        self.report_without_snapshot(&target.key, volumes);
    }

    /// Records that backups failed before their snapshots were taken, or with snapshots that the caller manages. A
    /// mistake in the request is not recorded, since it concerns only its sender.
    pub fn report_unprepared(&self, repository: &Repository, volumes: &[String], error: &Error) {
        match error {
            Error::NotFound(_) | Error::Invalid(_) | Error::Conflict(_) => {}
            Error::Damaged { .. }
            | Error::Locked(_)
            | Error::Unavailable(_)
            | Error::Refused(..)
            | Error::Failed(_) => {
                self.report_without_snapshot(repository.key(), volumes);
            }
        }
    }

    pub(crate) fn report_without_snapshot(&self, key: &RepositoryKey, volumes: &[String]) {
        let note: Note<str> = failed_backup(FailedAt::Target, key.id());
        // A sleeping volume cannot have changed since its backup.
        let is_awake = |name: &&String| self.volume_once(name).is_ok_and(|volume| !volume.asleep);
        for volume in volumes.iter().filter(is_awake) {
            self.report(volume, note.set(&(prefix(key) + UNOPENED)));
        }
    }

    /// Updates the labels of failures and of the last backup. It does not wait for engines that are offline: a snapshot that it misses is
    /// left to pruning.
    pub(crate) fn track(&self, repository: &Repository, snapshot: &api::Snapshot, stage: Stage<'_>) {
        if let Err(error) = self.relabel(repository, snapshot, stage) {
            tracing::debug!(%error, "the snapshot of a failed backup may stay, and the dashboard may show an earlier state");
        }
    }

    fn relabel(&self, repository: &Repository, snapshot: &api::Snapshot, stage: Stage<'_>) -> Result<()> {
        if stage == Stage::Failed {
            // Confirm the snapshot's id, since another worker may have reused its name by now.
            self.confirm(snapshot)?;
        }
        let volume: api::Volume = self.volume_once(&snapshot.volume)?;
        if volume.volume_id != snapshot.volume_id {
            return Ok(());
        }
        let at: FailedAt = match snapshot.together_id {
            0 => FailedAt::Backup,
            _ => FailedAt::Group,
        };
        let own: Note<str> = failed_backup(at, repository.key().id());
        let labels: Labels = volume.labels.into_iter().collect();
        let mut changes = Labels::new();
        for (suffix, failed) in FAILED_BACKUPS.members(&labels) {
            let note: Note<str> = FAILED_BACKUPS.of(suffix);
            let is_own: bool = note.key() == own.key();
            let is_over: bool = match stage {
                _ if failed == snapshot.name => true,
                Stage::Begun => false,
                Stage::Failed => is_own,
                Stage::Committed(_) if failed.ends_with(UNOPENED) => failed.starts_with(&prefix(repository.key())),
                // A success does not make up for the failure of a later backup.
                Stage::Committed(_) => self
                    .look_up(&volume.name, failed)?
                    .iter()
                    .filter(|failed| failed.state() != api::SnapshotState::Deleting)
                    .all(|failed| is_own && failed.index < snapshot.index),
            };
            if is_over {
                if is_own && failed != snapshot.name && Owner::of(failed).is_worker() {
                    self.delete_snapshot(&volume.name, failed)?;
                }
                changes.extend([note.clear()]);
            }
        }
        if matches!(stage, Stage::Committed(_)) {
            changes.extend(CUTS.of(&snapshot.name).update(&labels, None));
        }
        if stage != Stage::Begun {
            changes.extend(BACKUP_DUE.of(short(repository.key().id())).update(&labels, None));
        }
        match stage {
            Stage::Begun => {}
            // Skip a sleep's backup: a failed sleep deletes it, and a successful one changes the volume's id.
            Stage::Committed(backup) if backup.starts_with(ASLEEP) => {}
            Stage::Failed => changes.extend([own.set(&snapshot.name)]),
            Stage::Committed(backup) => changes.extend(last_backup::record(&labels, snapshot, backup)),
        }
        self.change_labels(&volume.name, changes)?;
        match stage {
            Stage::Begun => Ok(()),
            Stage::Failed | Stage::Committed(_) => self.withdraw_failure(snapshot, &own),
        }
    }

    /// Removes the failure label of a backup that another worker has committed. Of two workers that make the same
    /// backup, one fails when the other commits. Each checks after writing its own label, so at least one sees both.
    fn withdraw_failure(&self, snapshot: &api::Snapshot, note: &Note<str>) -> Result<()> {
        let volume: api::Volume = self.volume_once(&snapshot.volume)?;
        // The last backup may be of an earlier snapshot with the same name.
        let is_committed: bool = LastBackup::of(snapshot.volume_id, &volume.labels)
            .is_some_and(|last| last.snapshot == snapshot.name && !last_backup::precedes(&last, snapshot));
        if !is_committed || note.text(&volume.labels) != Some(snapshot.name.as_str()) {
            return Ok(());
        }
        self.change_labels(&snapshot.volume, [note.clear()].into())
    }
}
