//! Records each volume's last backup in a label, for viewers that have no credentials for the repository, such as the dashboard.
//!
//! The label is advisory: no backup, restore or retention reads it, and a backup succeeds without it. It is removed with the backup or
//! its target, and when a failure's label needs its slot. It includes the volume's id, so a copy on another volume is ignored.

use std::collections::BTreeMap;

use cairn_api::control as api;
use cairn_backup_core::{Error, Result};
use cairn_client::reports::{BACKUP_DUE, FAILED_BACKUP, SCRUBBED};

use crate::cluster::{Cluster, if_found};
use crate::failures::CUT;
use crate::leases;

/// Its value is `VOLUME_ID INDEX CREATED_UNIX_S SNAPSHOT NAME SNAPSHOT_ID`. Earlier releases write and read the first five.
pub(crate) const LABEL: &str = "cairn.storage/last-backup";

/// A volume's labels, or changes of them, in which an empty value removes one.
pub(crate) type Labels = BTreeMap<String, String>;

/// The newest backup that was committed for a volume, to any target.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LastBackup<'a> {
    /// The part of the backup's handle after the `@`.
    pub name: &'a str,
    /// When its snapshot was taken.
    pub created_unix_s: u64,
    /// The snapshot's position in the volume's log, which orders backups without a clock.
    index: u64,
    /// Unlike the index, it also rises across a salvage.
    snapshot_id: Option<u64>,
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
            snapshot_id: words.get(5).and_then(|id| id.parse().ok()),
            snapshot,
        };
        (volume.parse() == Ok(volume_id)).then_some(last)
    }

    /// Whether it was made of this very snapshot, and not of a namesake.
    pub(crate) fn is_of(&self, snapshot: &api::Snapshot) -> bool {
        self.snapshot == snapshot.name && !self.precedes(snapshot)
    }

    /// Whether a snapshot of the volume was taken after this backup's.
    pub(crate) fn precedes(&self, later: &api::Snapshot) -> bool {
        self.snapshot_id
            .map_or(self.index < later.index, |id| id < later.snapshot_id)
    }
}

/// The label that records a committed backup, unless a later one has overtaken it.
pub(crate) fn record(labels: &Labels, snapshot: &api::Snapshot, backup: &str) -> Option<(String, String)> {
    let api::Snapshot {
        volume_id,
        index,
        created_unix_s,
        name,
        snapshot_id,
        ..
    } = snapshot;
    let value: String = format!("{volume_id} {index} {created_unix_s} {name} {backup} {snapshot_id}");
    LastBackup::of(*volume_id, labels)
        .is_none_or(|last| last.precedes(snapshot))
        .then(|| (LABEL.to_owned(), value))
}

impl Cluster {
    /// Removes the labels that tell of the success or failure of backups whose snapshots' names begin with `prefix`.
    pub(crate) fn erase_records(&self, volume: &api::Volume, prefix: &str) {
        let mut labels: Labels = volume.labels.clone().into_iter().collect();
        let is_last: bool =
            LastBackup::of(volume.volume_id, &labels).is_some_and(|last| last.snapshot.starts_with(prefix));
        let is_whole_target = |repository: &str| prefix.strip_suffix('-').is_some_and(|own| own.ends_with(repository));
        labels.retain(|key, value| {
            (key == LABEL && is_last)
                || key
                    .strip_prefix(BACKUP_DUE)
                    .is_some_and(|repository| prefix.contains(repository))
                || key
                    .strip_prefix(leases::LABELS)
                    .is_some_and(|rest| rest.split('-').next().is_some_and(is_whole_target))
                || key.strip_prefix(SCRUBBED).is_some_and(is_whole_target)
                || key.strip_prefix(CUT) == Some(prefix)
                || (key.starts_with(FAILED_BACKUP) && value.starts_with(prefix))
        });
        labels.values_mut().for_each(String::clear);
        if let Err(error) = if_found(self.change_labels(&volume.name, labels)) {
            tracing::warn!(%error, "the dashboard may show a wrong last backup");
        }
    }

    /// Makes all changes at once, without waiting for engines that are offline. If the volume would have too many labels, it does
    /// without that of the last backup.
    pub(crate) fn change_labels(&self, name: &str, mut changes: Labels) -> Result<()> {
        if changes.is_empty() {
            return Ok(());
        }
        let update = |changes: &Labels| -> Result<()> {
            let request: api::UpdateVolumeRequest = api::UpdateVolumeRequest {
                name: name.to_owned(),
                labels: changes.clone().into_iter().collect(),
                ..Default::default()
            };
            self.call_once(&format!("cannot label volume '{name}'"), async |client| {
                client.update_volume(request.clone()).await
            })
            .map(drop)
        };
        match update(&changes) {
            Err(Error::Invalid(_)) => {
                changes.insert(LABEL.to_owned(), String::new());
                update(&changes)
            }
            result => result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_after_a_salvage_replaces_one_with_a_higher_index() {
        let snapshot = |snapshot_id: u64, index: u64| api::Snapshot {
            snapshot_id,
            index,
            ..Default::default()
        };
        let labels: Labels = record(&Labels::new(), &snapshot(5, 200), "monday")
            .into_iter()
            .collect();
        assert!(record(&labels, &snapshot(6, 30), "tuesday").is_some());
        assert_eq!(record(&labels, &snapshot(4, 199), "sunday"), None);
    }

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
