//! Writes the status labels that [`cairn_client::reports`] reads.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use cairn_api::control::{UpdateVolumeRequest, Volume};
use cairn_api::notes::{BACKUP_DUE, Change, LastBackup, Note, ORIGIN_CONFIRMED, ORIGIN_DAMAGED, short};
use cairn_backup_core::format::BackupId;
use cairn_backup_core::{Repository, Result};
use cairn_backup_store::now_unix_s;

use crate::cluster::Cluster;
use crate::restore::{is_whole, origin_of};

/// Renewals are infrequent, since each is a catalogue command. Several may be missed before a backup counts as dead.
const RENEWAL_PAUSE: Duration = Duration::from_secs(60);
pub(crate) const DEAD_AFTER_S: u64 = 300;

/// Calls `renew` before `work`, and regularly while that runs.
pub(crate) fn renewing<T>(renew: impl Fn() + Send, work: impl FnOnce() -> T) -> T {
    renew();
    thread::scope(|scope| {
        let (_running, ended) = mpsc::channel::<()>();
        scope.spawn(move || {
            while ended.recv_timeout(RENEWAL_PAUSE) == Err(RecvTimeoutError::Timeout) {
                renew();
            }
        });
        work()
    })
}

impl Cluster {
    /// Keeps postponing a backup's deadline while `work` runs, so that a killed worker is noticed. The backup's commit
    /// removes the deadline.
    pub(crate) fn with_deadline<T>(
        &self,
        repository: &Repository,
        volume: &str,
        work: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        let due: Note<u64> = BACKUP_DUE.of(short(repository.key().id()));
        let renew = || self.report(volume, due.set(&(now_unix_s() + DEAD_AFTER_S)));
        let result: Result<T> = renewing(renew, work);
        // Only clear the deadline: the caller alone knows whether the backup failed or was cancelled.
        result.inspect_err(|_| self.report(volume, due.clear()))
    }

    /// Records the result of a verification, if the backup is a volume's only data or its last backup.
    pub fn report_verified(&self, repository: &Repository, id: &BackupId, is_intact: bool) {
        let Ok(volume) = self.volume_once(&id.volume) else {
            return;
        };
        let is_last = |last: LastBackup| last.name == id.name && last.created_unix_s == id.created_unix_s;
        if is_intact {
            self.report_read(repository, &volume, id);
        }
        if !is_whole(&volume) && origin_of(&volume).is_some_and(|pin| pin.backup == *id) {
            self.report_origin(&volume, is_intact);
        } else if !is_intact && LastBackup::of(volume.volume_id, &volume.labels).is_some_and(is_last) {
            self.report_without_snapshot(repository.key(), &[volume.name]);
        }
    }

    /// Records whether the backup that a volume reads from can be restored.
    pub(crate) fn report_origin(&self, volume: &Volume, is_intact: bool) {
        if let Some(change) = ORIGIN_DAMAGED.update(&volume.labels, (!is_intact).then_some(&volume.volume_id)) {
            self.report(&volume.name, change);
        }
        if is_intact && volume.asleep {
            self.confirm_origin(&volume.name);
        }
    }

    /// Records that the backup in which a volume sleeps, or is about to, was found complete.
    pub(crate) fn confirm_origin(&self, volume: &str) {
        self.report(volume, ORIGIN_CONFIRMED.set(&now_unix_s()));
    }

    /// Changes a status label of a volume. A failure is only logged: it must not stop the work that is reported.
    pub(crate) fn report(&self, volume: &str, change: Change) {
        let request = UpdateVolumeRequest::labelling(volume, [change]);
        if let Err(error) = self.update_once("cannot write a report", &request) {
            tracing::warn!(volume, %error, "`cairn status` may show an earlier state");
        }
    }
}
