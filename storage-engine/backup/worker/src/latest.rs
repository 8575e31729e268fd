//! Records each volume's last backup in a label, for viewers that have no credentials for the repository, such as the dashboard.
//!
//! The label is advisory: no backup, restore or retention reads it, and a backup succeeds without it. It is removed with the backup or
//! its target. It includes the volume's id, so a label that was copied to another volume is ignored.

use std::collections::BTreeMap;

use cairn_api::control as api;
use cairn_backup_core::Result;

use crate::cluster::{Cluster, if_found};
use crate::failures;

/// Its value is `VOLUME_ID INDEX CREATED_UNIX_S SNAPSHOT NAME`.
pub(crate) const LABEL: &str = "cairn.storage/last-backup";

/// The newest backup that was committed for a volume, to any target.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LastBackup<'a> {
    /// The part of the backup's handle after the `@`.
    pub name: &'a str,
    /// When its snapshot was taken.
    pub created_unix_s: u64,
    /// The snapshot's position in the volume's log, which orders backups without a clock.
    index: u64,
    snapshot: &'a str,
}

impl<'a> LastBackup<'a> {
    /// Reads a volume's labels. None if they record no backup of this very volume.
    pub fn of(volume_id: u64, labels: &'a BTreeMap<String, String>) -> Option<Self> {
        let words: Vec<&str> = labels.get(LABEL)?.split(' ').collect();
        let [volume, index, created, snapshot, name]: [&str; 5] = *words.first_chunk()?;
        let last: Self = Self {
            name,
            created_unix_s: created.parse().ok()?,
            index: index.parse().ok()?,
            snapshot,
        };
        (volume.parse() == Ok(volume_id)).then_some(last)
    }
}

impl Cluster {
    /// Records a committed backup, unless a later one has overtaken it.
    pub(crate) fn record_backup(&self, snapshot: &api::Snapshot, backup: &str) {
        let api::Snapshot {
            volume_id,
            index,
            created_unix_s,
            name,
            ..
        } = snapshot;
        self.change_labels(&snapshot.volume, |id, labels| {
            let is_newest: bool = id == *volume_id && LastBackup::of(id, labels).is_none_or(|last| last.index < *index);
            let value: String = format!("{volume_id} {index} {created_unix_s} {name} {backup}");
            Vec::from_iter(is_newest.then(|| (LABEL.to_owned(), value)))
        });
    }

    /// Removes the labels that tell of the success or failure of this snapshot's backup.
    pub(crate) fn erase_records(&self, volume: &str, snapshot: &str) {
        self.change_labels(volume, |id, labels| {
            let is_last: bool = LastBackup::of(id, labels).is_some_and(|last| last.snapshot == snapshot);
            labels
                .iter()
                .filter(|(key, value)| {
                    (*key == LABEL && is_last) || (key.starts_with(failures::LABELS) && *value == snapshot)
                })
                .map(|(key, _)| (key.clone(), String::new()))
                .collect()
        });
    }

    /// Sets the labels that `changes` derives from a volume's id and labels. It does not wait for engines that are offline.
    fn change_labels(&self, name: &str, changes: impl Fn(u64, &BTreeMap<String, String>) -> Vec<(String, String)>) {
        let doing: String = format!("cannot label volume '{name}'");
        let change = || -> Result<()> {
            let volume: api::Volume = self.call_once(&doing, async |client| {
                client.get_volume(api::GetVolumeRequest { name: name.to_owned() }).await
            })?;
            let request = api::UpdateVolumeRequest {
                name: name.to_owned(),
                labels: changes(volume.volume_id, &volume.labels.into_iter().collect())
                    .into_iter()
                    .collect(),
                strict_spread: None,
            };
            if !request.labels.is_empty() {
                self.call_once(&doing, async |client| client.update_volume(request.clone()).await)?;
            }
            Ok(())
        };
        if let Err(error) = if_found(change()) {
            tracing::warn!(%error, "the dashboard may show a wrong last backup");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_of_another_volume_or_in_another_form_is_ignored() {
        let created = |value: &str| -> Option<u64> {
            LastBackup::of(7, &[(LABEL.to_owned(), value.to_owned())].into()).map(|last| last.created_unix_s)
        };
        assert_eq!(created("7 40 1000 s monday"), Some(1000));
        assert_eq!(
            ["8 40 1000 s monday", "7 40 soon s monday", "7 40 1000"].map(created),
            [None; 3]
        );
    }
}
