//! Records each volume's last backup in a label, for viewers that have no credentials for the repository, such as the dashboard.
//!
//! The label is advisory: no backup, restore or retention reads it, and a backup succeeds without it. It is removed with the backup or
//! its target, and when a failure's label needs its slot. It includes the volume's id, so a copy on another volume is ignored.

use std::collections::{BTreeMap, HashMap};

use cairn_api::control as api;
use cairn_api::notes::{BACKUP_DUE, BACKUP_LEASES, CUTS, Change, FAILED_BACKUPS, LAST_BACKUP, LastBackup, SCRUBBED};
use cairn_backup_core::{Error, Result};

use crate::cluster::{Cluster, if_found};

/// A volume's labels, or an update of them in which an empty value removes a label.
pub(crate) type Labels = BTreeMap<String, String>;

/// Whether the snapshot `later` was taken after the snapshot of the volume's last backup.
pub(crate) fn precedes(last: &LastBackup, later: &api::Snapshot) -> bool {
    last.snapshot_id
        .map_or(last.index < later.index, |id| id < later.snapshot_id)
}

/// The label that records a committed backup, unless a later one has overtaken it.
pub(crate) fn record(labels: &Labels, snapshot: &api::Snapshot, backup: &str) -> Option<Change> {
    let own = LastBackup {
        volume_id: snapshot.volume_id,
        index: snapshot.index,
        created_unix_s: snapshot.created_unix_s,
        snapshot: snapshot.name.clone(),
        name: backup.to_owned(),
        snapshot_id: Some(snapshot.snapshot_id),
    };
    LastBackup::of(own.volume_id, labels)
        .is_none_or(|last| precedes(&last, snapshot))
        .then(|| LAST_BACKUP.set(&own))
}

impl Cluster {
    /// Removes the labels that record the success or failure of backups whose snapshots' names begin with `prefix`.
    pub(crate) fn erase_records(&self, volume: &api::Volume, prefix: &str) {
        let labels: &HashMap<String, String> = &volume.labels;
        let is_whole_target = |repository: &str| prefix.strip_suffix('-').is_some_and(|own| own.ends_with(repository));
        let mut changes: Labels = BACKUP_DUE.clear(labels, |repository, _| prefix.contains(repository));
        changes.extend(BACKUP_LEASES.clear(labels, |rest, _| rest.split('-').next().is_some_and(is_whole_target)));
        changes.extend(SCRUBBED.clear(labels, |repository, _| is_whole_target(repository)));
        changes.extend(CUTS.clear(labels, |snapshot, _| snapshot == prefix));
        changes.extend(FAILED_BACKUPS.clear(labels, |_, snapshot| snapshot.starts_with(prefix)));
        if LastBackup::of(volume.volume_id, labels).is_some_and(|last| last.snapshot.starts_with(prefix)) {
            changes.extend([LAST_BACKUP.clear()]);
        }
        if let Err(error) = if_found(self.change_labels(&volume.name, changes)) {
            tracing::warn!(%error, "the dashboard may show a wrong last backup");
        }
    }

    /// Applies label changes atomically, without waiting for engines that are offline. If the volume would have too
    /// many labels, the label of the last backup is dropped.
    pub(crate) fn change_labels(&self, name: &str, mut changes: Labels) -> Result<()> {
        if changes.is_empty() {
            return Ok(());
        }
        let update = |changes: &Labels| -> Result<()> {
            let request = api::UpdateVolumeRequest::labelling(name, changes.clone());
            self.update_once(&format!("cannot label volume '{name}'"), &request)
        };
        match update(&changes) {
            Err(Error::Invalid(_)) => {
                changes.extend([LAST_BACKUP.clear()]);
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
            let labels: Labels = [(LAST_BACKUP.key().to_owned(), value.to_owned())].into();
            LastBackup::of(7, &labels).map(|last| last.created_unix_s)
        };
        assert_eq!(created("7 40 1000 s monday"), Some(1000));
        assert_eq!(
            ["8 40 1000 s monday", "7 40 soon s monday", "7 40 1000"].map(created),
            [None; 3]
        );
    }
}
