//! Writes the labels of [`cairn_client::reports`].

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use cairn_api::control::Volume;
use cairn_backup_core::format::{BackupId, RepositoryKey};
use cairn_backup_core::{Repository, Result};
use cairn_backup_store::now_unix_s;
use cairn_client::reports::{BACKUP_DUE, ORIGIN_CONFIRMED, ORIGIN_DAMAGED};

use crate::cluster::{Cluster, labelling};
use crate::latest::{Labels, LastBackup};
use crate::restore::{is_whole, origin_of};

/// Each renewal is a command of the catalogue. Several may be missed before a backup counts as dead.
const RENEWAL_PAUSE: Duration = Duration::from_secs(60);
pub(crate) const DEAD_AFTER_S: u64 = 300;

pub(crate) fn due_label(key: &RepositoryKey) -> String {
    format!("{BACKUP_DUE}{:.8}", key.id().to_string())
}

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
    /// Keeps a backup's deadline ahead while `work` runs, so that a killed worker is noticed. The backup's commit removes it.
    pub(crate) fn with_deadline<T>(
        &self,
        repository: &Repository,
        volume: &str,
        work: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        let label: &str = &due_label(repository.key());
        let renew = || self.report(volume, label, &(now_unix_s() + DEAD_AFTER_S).to_string());
        let result: Result<T> = renewing(renew, work);
        // Only the caller knows whether it has failed or was cancelled.
        result.inspect_err(|_| self.report(volume, label, ""))
    }

    /// Records the result of a verification, if the backup is a volume's only data or its last backup.
    pub fn report_verified(&self, repository: &Repository, id: &BackupId, is_intact: bool) {
        let Ok(volume) = self.volume_once(&id.volume) else {
            return;
        };
        let labels: Labels = volume.labels.clone().into_iter().collect();
        let is_last = |last: LastBackup<'_>| (last.name, last.created_unix_s) == (id.name.as_str(), id.created_unix_s);
        if is_intact {
            self.report_read(repository, &volume, id);
        }
        if !is_whole(&volume) && origin_of(&volume).is_some_and(|pin| pin.backup == *id) {
            self.report_origin(&volume, is_intact);
        } else if !is_intact && LastBackup::of(volume.volume_id, &labels).is_some_and(is_last) {
            self.report_without_snapshot(repository.key(), &[volume.name]);
        }
    }

    /// Records whether the backup that a volume reads from can be restored.
    pub(crate) fn report_origin(&self, volume: &Volume, is_intact: bool) {
        let value: Option<String> = (!is_intact).then(|| volume.volume_id.to_string());
        if volume.labels.get(ORIGIN_DAMAGED) != value.as_ref() {
            self.report(&volume.name, ORIGIN_DAMAGED, &value.unwrap_or_default());
        }
        if is_intact && volume.asleep {
            self.confirm_origin(&volume.name);
        }
    }

    /// Records that all of the backup is there which a volume sleeps in, or is about to.
    pub(crate) fn confirm_origin(&self, volume: &str) {
        self.report(volume, ORIGIN_CONFIRMED, &now_unix_s().to_string());
    }

    /// A failure is only logged: it must not stop the work that is reported.
    pub(crate) fn report(&self, volume: &str, key: &str, value: &str) {
        let written: Result<_> = self.call_once("cannot write a report", async |client| {
            client.update_volume(labelling(volume, [(key, value)])).await
        });
        if let Err(error) = written {
            tracing::warn!(volume, %error, "`cairn status` may show an earlier state");
        }
    }
}
