//! Tells the snapshots of killed workers from those of slow ones.
//!
//! A worker keeps a label on each of its volumes, whose time it renews. The volume's next backup deletes a snapshot whose lease has
//! ended. Until then the backup can be resumed. A group's snapshot yields only to another group, as after a failure.
//!
//! One wrong clock ends no lease: the holder uses the later of its own clock and the engines', and the next worker the
//! earlier. A snapshot without a lease is left to pruning. The CSI driver takes no lease, since it has promised the
//! snapshot's point in time however long it is offline.

use std::collections::{BTreeSet, HashMap};
use std::time::Instant;

use cairn_api::control as api;
use cairn_api::notes::{BACKUP_LEASES, Decode as _, Note, backup_lease, short};
use cairn_backup_core::{Repository, Result};
use cairn_backup_store::now_unix_s;

use crate::cluster::Cluster;
use crate::last_backup::Labels;
use crate::reports::{DEAD_AFTER_S, renewing};
use crate::snapshots::name_for;

/// The most lease labels on a volume, so that workers killed in quick succession do not use up its labels.
const LEASES_MAX: usize = 4;

fn lease(repository: &Repository, snapshot: &api::Snapshot) -> Note<u64> {
    backup_lease(repository.key().id(), snapshot.snapshot_id)
}

impl Cluster {
    /// Deletes the snapshots of dead workers, and keeps renewing leases on `snapshots` while `work` runs.
    pub(crate) fn with_leases<T>(
        &self,
        repository: &Repository,
        snapshots: &[api::Snapshot],
        work: impl FnOnce() -> T,
    ) -> T {
        let can_lease = |snapshot: &&api::Snapshot| {
            self.try_end_leases(repository, snapshot)
                .is_some_and(|others| others < LEASES_MAX)
        };
        let (leased, begun): (Vec<&api::Snapshot>, Instant) =
            (snapshots.iter().filter(can_lease).collect(), Instant::now());
        let renew = || {
            for snapshot in &leased {
                let now_s: u64 = now_unix_s().max(snapshot.created_unix_s + begun.elapsed().as_secs());
                let end_s: u64 = now_s + DEAD_AFTER_S;
                self.report(&snapshot.volume, lease(repository, snapshot).set(&end_s));
            }
        };
        let result: T = renewing(renew, work);
        for snapshot in &leased {
            self.report(&snapshot.volume, lease(repository, snapshot).clear());
        }
        result
    }

    /// Deletes the snapshots of dead workers. Returns how many leases of other snapshots the volume still has, if that is known.
    pub(crate) fn try_end_leases(&self, repository: &Repository, newest: &api::Snapshot) -> Option<usize> {
        self.end_leases(repository, newest)
            .inspect_err(|error| tracing::debug!(%error, "the snapshots of killed workers are left to pruning"))
            .ok()
    }

    fn end_leases(&self, repository: &Repository, newest: &api::Snapshot) -> Result<usize> {
        let mut others: HashMap<String, String> = self.volume_once(&newest.volume)?.labels;
        others.remove(lease(repository, newest).key());
        let count: usize = BACKUP_LEASES.members(&others).count();
        let start: String = short(repository.key().id()) + "-";
        let now_s: u64 = now_unix_s().min(newest.created_unix_s);
        let mut leases: Labels = BACKUP_LEASES.clear(&others, |suffix, end| {
            suffix.starts_with(&start) && u64::decode(end).is_some_and(|end_s| end_s < now_s)
        });
        if leases.is_empty() {
            return Ok(count);
        }
        let backups = repository.backups(Some(&newest.volume))?.into_iter();
        let committed: BTreeSet<String> = backups.map(|id| name_for(repository, &id.name)).collect();
        for snapshot in self.snapshots(repository, &newest.volume)? {
            let note: Note<u64> = lease(repository, &snapshot);
            if snapshot.together_id != 0 && newest.together_id == 0 {
                leases.remove(note.key());
            } else if note.is_set(&leases) && !committed.contains(&snapshot.name) {
                self.delete_snapshot(&snapshot.volume, &snapshot.name)?;
            }
        }
        let left: usize = count - leases.len();
        self.change_labels(&newest.volume, leases).map(|()| left)
    }
}
