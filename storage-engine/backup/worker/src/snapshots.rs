//! The snapshots that backups read, named `backup-REPOSITORY-NAME` with both parts hashed. The snapshot of a volume's newest backup is kept
//! as the base of the next one.

use std::collections::BTreeSet;

use cairn_api::control as api;
use cairn_backup_core::format::{BackupId, Id};
use cairn_backup_core::{Repository, Result};

use crate::cluster::{Cluster, if_found};
use crate::target::IDLE_MAX;

fn prefix(repository: &Repository) -> String {
    format!("backup-{:.8}-", repository.key().id().to_string())
}

pub(crate) fn name_for(repository: &Repository, backup: &str) -> String {
    format!(
        "{}{:.16}",
        prefix(repository),
        Id(repository.key().hash(backup.as_bytes())).to_string()
    )
}

/// Whether a snapshot is one of these, of any repository.
pub fn is_for_backup(snapshot: &str) -> bool {
    let is_hash = |part: &str, digits: usize| part.len() == digits && part.bytes().all(|byte| byte.is_ascii_hexdigit());
    let parts: Option<(&str, &str)> = snapshot.strip_prefix("backup-").and_then(|rest| rest.split_once('-'));
    parts.is_some_and(|(repository, name)| is_hash(repository, 8) && is_hash(name, 16))
}

impl Cluster {
    /// What tells a snapshot from every other.
    pub(crate) fn identity(&self, snapshot: &api::Snapshot) -> String {
        format!(
            "{}/{}/{}/{}",
            self.id(),
            snapshot.volume_id,
            snapshot.snapshot_id,
            snapshot.index
        )
    }

    /// Those of a volume for this repository that can be read, the newest first.
    pub(crate) fn snapshots(&self, repository: &Repository, volume: &str) -> Result<Vec<api::Snapshot>> {
        let request = api::ListSnapshotsRequest {
            volume: volume.to_owned(),
            name: String::new(),
            without_space: true,
        };
        let mut all: Vec<api::Snapshot> = self
            .call(&format!("cannot use volume '{volume}'"), async |client| {
                client.list_snapshots(request.clone()).await
            })?
            .snapshots;
        all.retain(|snapshot| {
            snapshot.state() == api::SnapshotState::Ready && snapshot.name.starts_with(&prefix(repository))
        });
        all.sort_by_key(|snapshot| std::cmp::Reverse(snapshot.index));
        Ok(all)
    }

    /// Makes one of each volume, all at one instant.
    pub(crate) fn cut(&self, volumes: &[String], name: &str) -> Result<Vec<api::Snapshot>> {
        let doing: String = format!("cannot make a snapshot of {}", volumes.join(", "));
        if let [volume] = volumes {
            let request = api::CreateSnapshotRequest {
                volume: volume.clone(),
                name: name.to_owned(),
            };
            return Ok(vec![
                self.call(&doing, async |client| client.create_snapshot(request.clone()).await)?,
            ]);
        }
        let request = api::CreateSnapshotsTogetherRequest {
            volumes: volumes.to_vec(),
            name: name.to_owned(),
        };
        Ok(self
            .call(&doing, async |client| {
                client.create_snapshots_together(request.clone()).await
            })?
            .snapshots)
    }

    pub(crate) fn delete_snapshot(&self, volume: &str, name: &str) -> Result<()> {
        let request = api::DeleteSnapshotRequest {
            volume: volume.to_owned(),
            name: name.to_owned(),
        };
        if_found(
            self.call(&format!("cannot delete snapshot {volume}@{name}"), async |client| {
                client.delete_snapshot(request.clone()).await
            }),
        )
        .map(|_| ())
    }

    /// Deletes the snapshot of a backup that is gone, if it is still there.
    pub fn forget(&self, repository: &Repository, volume: &str, backup: &str) -> Result<()> {
        self.delete_snapshot(volume, &name_for(repository, backup))
    }

    /// Deletes those before `newest` that no backup is at work on, or may build on.
    pub(crate) fn prune(&self, repository: &Repository, newest: &api::Snapshot) -> Result<()> {
        let name = |id: &BackupId| name_for(repository, &id.name);
        let unfinished: BTreeSet<String> = repository.unfinished(&newest.volume)?.iter().map(name).collect();
        let committed: BTreeSet<String> = repository.backups(Some(&newest.volume))?.iter().map(name).collect();
        let mut is_base: bool = !committed.contains(&newest.name);
        for snapshot in self
            .snapshots(repository, &newest.volume)?
            .iter()
            .filter(|snapshot| snapshot.index < newest.index)
        {
            let stays: bool = if committed.contains(&snapshot.name) {
                std::mem::take(&mut is_base)
            } else {
                // One of a group has no session before its turn.
                let is_wanted: bool = unfinished.contains(&snapshot.name)
                    || snapshot.created_unix_s.abs_diff(newest.created_unix_s) < IDLE_MAX.as_secs();
                is_base |= is_wanted;
                is_wanted
            };
            if !stays {
                self.delete_snapshot(&snapshot.volume, &snapshot.name)?;
            }
        }
        Ok(())
    }
}
