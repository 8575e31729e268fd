//! The snapshots that backups read, named `backup-REPOSITORY-NAME` with both parts hashed. The snapshot of a volume's newest backup is kept
//! as the base of the next one.
//!
//! Engines serve a snapshot by its name, and a name can be given to a new snapshot while a backup reads the old one. An
//! id is never reused. So if the name still has its id *after* a connection or a read, the right snapshot was served.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::reserved::Owner;
use cairn_backup_core::format::{BackupId, Id, RepositoryKey};
use cairn_backup_core::{Error, Repository, Result};

use crate::cluster::{Cluster, if_found};
use crate::target::{IDLE_MAX, Target, idle_check};

/// A backup that has started or stored a pack within this time counts as running, and keeps its snapshot.
const STALL_MAX: Duration = Duration::from_secs(3600);
/// How many volumes are listed at a time, which bounds the size of a reply.
const PAGE_VOLUMES: u32 = 500;

pub(crate) fn prefix(key: &RepositoryKey) -> String {
    format!("backup-{:.8}-", key.id().to_string())
}

pub(crate) fn name_for(repository: &Repository, backup: &str) -> String {
    format!(
        "{}{:.16}",
        prefix(repository.key()),
        Id(repository.key().hash(backup.as_bytes())).to_string()
    )
}

impl Cluster {
    /// A snapshot's globally unique identity. Backups with the same `volume_id` count as those of one volume.
    pub(crate) fn identity(&self, volume_id: u64, snapshot: &api::Snapshot) -> String {
        format!("{}/{volume_id}/{}/{}", self.id(), snapshot.snapshot_id, snapshot.index)
    }

    /// The volume's snapshots with this name, or all for an empty name. The request is not retried.
    pub(crate) fn look_up(&self, volume: &str, name: &str) -> Result<Vec<api::Snapshot>> {
        let request = api::ListSnapshotsRequest {
            volume: volume.to_owned(),
            name: name.to_owned(),
            without_space: true,
        };
        let listed: Option<api::ListSnapshotsReply> = if_found(
            self.call_once(&format!("cannot look up snapshot {volume}@{name}"), async |client| {
                client.list_snapshots(request.clone()).await
            }),
        )?;
        Ok(listed.unwrap_or_default().snapshots)
    }

    /// Fails with [`Error::Conflict`] if a snapshot was deleted, even if another has its name now. It is not retried.
    pub(crate) fn confirm(&self, snapshot: &api::Snapshot) -> Result<()> {
        let is_same =
            |now: &api::Snapshot| (now.volume_id, now.snapshot_id) == (snapshot.volume_id, snapshot.snapshot_id);
        if self.look_up(&snapshot.volume, &snapshot.name)?.iter().any(is_same) {
            return Ok(());
        }
        Err(Error::Conflict(format!(
            "snapshot {}@{} was deleted while it was backed up, so nothing was saved: start the backup again",
            snapshot.volume, snapshot.name
        )))
    }

    /// A volume's ready snapshots for backups to this repository, newest first.
    pub(crate) fn snapshots(&self, repository: &Repository, volume: &str) -> Result<Vec<api::Snapshot>> {
        self.snapshots_under(repository.key(), volume)
    }

    /// The ready snapshots for the repository with this key. An empty `volume` stands for all volumes.
    fn snapshots_under(&self, key: &RepositoryKey, volume: &str) -> Result<Vec<api::Snapshot>> {
        self.snapshots_where(volume, |name| name.starts_with(&prefix(key)))
    }

    /// A volume's ready snapshots for backups to any repository.
    pub(crate) fn snapshots_of_backups(&self, volume: &str) -> Result<Vec<api::Snapshot>> {
        self.snapshots_where(volume, |name| Owner::of(name) == Owner::Backup)
    }

    fn snapshots_where(&self, volume: &str, is_meant: impl Fn(&str) -> bool) -> Result<Vec<api::Snapshot>> {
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
        all.retain(|snapshot| snapshot.state() == api::SnapshotState::Ready && is_meant(&snapshot.name));
        all.sort_by_key(|snapshot| std::cmp::Reverse(snapshot.index));
        Ok(all)
    }

    /// Takes a crash-consistent snapshot of each volume, all at one instant.
    pub(crate) fn cut(&self, volumes: &[String], name: &str, freeze: api::Freeze) -> Result<Vec<api::Snapshot>> {
        let doing = format!("cannot make a snapshot of {}", volumes.join(", "));
        if let [volume] = volumes {
            let request = api::CreateSnapshotRequest {
                volume: volume.clone(),
                name: name.to_owned(),
                freeze: freeze.into(),
                actor: api::Actor::Cairn.into(),
                ..Default::default()
            };
            return Ok(vec![
                self.call(&doing, async |client| client.create_snapshot(request.clone()).await)?,
            ]);
        }
        let request = api::CreateSnapshotsTogetherRequest {
            volumes: volumes.to_vec(),
            name: name.to_owned(),
            freeze: freeze.into(),
            actor: api::Actor::Cairn.into(),
            ..Default::default()
        };
        Ok(self
            .call(&doing, async |client| {
                client.create_snapshots_together(request.clone()).await
            })?
            .snapshots)
    }

    pub(crate) fn delete_snapshot(&self, volume: &str, name: &str) -> Result<()> {
        let request = api::DeleteSnapshotRequest {
            now: true,
            volume: volume.to_owned(),
            name: name.to_owned(),
            ..Default::default()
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
        let name: String = name_for(repository, backup);
        self.delete_snapshot(volume, &name)?;
        match if_found(self.volume_once(volume)) {
            Ok(None) => {}
            Ok(Some(volume)) => {
                self.erase_records(&volume, &name);
                self.stop_expecting_scrubs(repository, &volume);
            }
            Err(error) => tracing::warn!(%error, "the dashboard may show a wrong last backup"),
        }
        Ok(())
    }

    /// Deletes all volumes' snapshots and labels for a target, without using the store. Returns the snapshot count.
    pub fn forget_target(&self, target: &Target) -> Result<usize> {
        let mut all: Vec<api::Snapshot> = self.snapshots_under(&target.key, "")?;
        all.retain(|snapshot| Owner::of(&snapshot.name).is_worker());
        all.iter()
            .try_for_each(|snapshot| self.delete_snapshot(&snapshot.volume, &snapshot.name))?;
        self.report_space(target.id(), None, &[])?;
        // A label may name a snapshot that was deleted earlier.
        self.each_volume(|volume| self.erase_records(volume, &prefix(&target.key)))?;
        Ok(all.len())
    }

    /// Visits all volumes, a page at a time.
    pub fn each_volume(&self, mut visit: impl FnMut(&api::Volume)) -> Result<()> {
        let mut request = api::ListVolumesRequest {
            entries_max: PAGE_VOLUMES,
            ..Default::default()
        };
        loop {
            let page: api::ListVolumesReply = self.call("cannot list volumes", async |client| {
                client.list_volumes(request.clone()).await
            })?;
            page.volumes.iter().for_each(&mut visit);
            match page.volumes.last().filter(|_| page.more) {
                Some(last) => request.after.clone_from(&last.name),
                None => return Ok(()),
            }
        }
    }

    /// Deletes the snapshots older than `newest` that no backup is reading, or may use as its base.
    pub(crate) fn prune(&self, repository: &Repository, newest: &api::Snapshot) -> Result<()> {
        let name = |id: &BackupId| name_for(repository, &id.name);
        let unfinished: BTreeSet<String> = repository.unfinished(&newest.volume)?.iter().map(name).collect();
        let backups: BTreeSet<BackupId> = repository.backups(Some(&newest.volume))?;
        let mut committed: BTreeSet<String> = backups.iter().map(name).collect();
        committed.extend(repository.missing(Some(&newest.volume))?.keys().map(name));
        let mut earlier: Vec<api::Snapshot> = self.snapshots(repository, &newest.volume)?;
        earlier.retain(|snapshot| snapshot.index < newest.index);
        let mut running: BTreeSet<String> = BTreeSet::new();
        let mut doomed: Vec<&api::Snapshot> = surplus(newest, &earlier, [&committed, &unfinished, &running]);
        // Check for stalled backups only when needed, since the check writes to the store.
        if doomed.iter().any(|snapshot| !committed.contains(&snapshot.name)) {
            let stalled: Vec<BackupId> = repository.stalled(&newest.volume, idle_check(STALL_MAX)?)?;
            let sessions: Vec<BackupId> = repository.unfinished(&newest.volume)?;
            running.extend(sessions.iter().filter(|id| !stalled.contains(id)).map(name));
            // The backups of recent snapshots may be about to open their sessions.
            let young = earlier.iter().filter(|snapshot| {
                !unfinished.contains(&snapshot.name)
                    && snapshot.created_unix_s.abs_diff(newest.created_unix_s) < STALL_MAX.as_secs()
            });
            running.extend(young.map(|snapshot| snapshot.name.clone()));
            doomed = surplus(newest, &earlier, [&committed, &unfinished, &running]);
        }
        // A sleep that fails loses its snapshot. The next backup then needs this base, which may have blocks that the volume has lost.
        let lasting: BTreeSet<String> = backups.iter().filter(|id| !id.is_of_sleep()).map(name).collect();
        let base: Option<&api::Snapshot> = [newest]
            .into_iter()
            .chain(&earlier)
            .find(|own| lasting.contains(&own.name));
        doomed
            .into_iter()
            .filter(|snapshot| base.is_none_or(|base| base.name != snapshot.name))
            .try_for_each(|snapshot| self.delete_snapshot(&snapshot.volume, &snapshot.name))
    }
}

/// Picks the snapshots to delete from `earlier`, which is sorted newest first. Those of running backups stay. A slow
/// worker looks like a killed one, so two more uncommitted ones stay: the newest, and the oldest, which may be a long
/// backup that later ones must not keep from finishing.
fn surplus<'a>(
    newest: &api::Snapshot,
    earlier: &'a [api::Snapshot],
    [committed, unfinished, running]: [&BTreeSet<String>; 3],
) -> Vec<&'a api::Snapshot> {
    let (mut wanted, mut is_overtaken): (Vec<&String>, bool) = (Vec::new(), false);
    for snapshot in earlier {
        // A group member has no session before its turn. Age alone does not expire it, since the clock may be wrong.
        let may_wait: bool =
            !is_overtaken || snapshot.created_unix_s.abs_diff(newest.created_unix_s) < IDLE_MAX.as_secs();
        if committed.contains(&snapshot.name) {
            is_overtaken = true;
        } else if may_wait || unfinished.contains(&snapshot.name) {
            wanted.push(&snapshot.name);
        }
    }
    let mut is_base: bool = !committed.contains(&newest.name);
    let mut stays = |snapshot: &api::Snapshot| {
        if committed.contains(&snapshot.name) {
            return std::mem::take(&mut is_base);
        }
        let is_wanted: bool =
            running.contains(&snapshot.name) || [wanted.first(), wanted.last()].contains(&Some(&&snapshot.name));
        is_base |= is_wanted;
        is_wanted
    };
    earlier.iter().filter(|snapshot| !stays(snapshot)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A letter for each snapshot, the newest first and two days apart: committed, unfinished, running, or without a session. A dot goes.
    fn pruned(states: &str) -> String {
        let snapshot = |place: usize| api::Snapshot {
            name: place.to_string(),
            created_unix_s: (100 - place as u64) * 2 * IDLE_MAX.as_secs(),
            ..Default::default()
        };
        let all: Vec<api::Snapshot> = (0..states.len()).map(snapshot).collect();
        let states_of: [BTreeSet<String>; 3] = ['c', 'u', 'r'].map(|state| {
            states
                .match_indices(state)
                .map(|(place, _)| place.to_string())
                .collect()
        });
        let gone: Vec<&api::Snapshot> = surplus(&all[0], &all[1..], states_of.each_ref());
        let show = |(state, snapshot)| if gone.contains(&snapshot) { '.' } else { state };
        states.chars().zip(&all).map(show).collect()
    }

    #[test]
    fn killed_workers_leave_few_snapshots_and_a_wrong_clock_takes_none() {
        assert_eq!(
            ["ncc", "ccc", "nuuuuuc", "cnc", "ccnc", "nuurcruuc"].map(pruned),
            ["nc.", "c..", "nu...uc", "cnc", "c...", "nu.rcr.uc"]
        );
    }
}
