//! Tells the snapshots of killed workers from those of slow ones.
//!
//! A worker keeps a label on each of its volumes, whose time it renews. The volume's next backup deletes a snapshot whose lease has
//! ended. Until then the backup can be resumed. A group's snapshot yields only to another group, as after a failure.
//!
//! One wrong clock ends no lease: its holder counts by the later of its own clock and the engines', and the next worker by the earlier.
//! A snapshot without a lease is left to pruning. CSI takes none, since it has promised the snapshot's instant however long it is away.

use std::collections::BTreeSet;
use std::time::Instant;

use cairn_api::control as api;
use cairn_backup_core::format::RepositoryKey;
use cairn_backup_core::{Repository, Result};
use cairn_backup_store::now_unix_s;

use crate::cluster::Cluster;
use crate::latest::Labels;
use crate::reports::{DEAD_AFTER_S, renewing};
use crate::snapshots::name_for;

/// Followed by the repository and the snapshot's id. The value is the Unix time at which the lease ends.
pub(crate) const LABELS: &str = "cairn.storage/backup-lease-";
/// Workers that are killed in quick succession must not use up a volume's labels.
const LEASES_MAX: usize = 4;

fn prefix(key: &RepositoryKey) -> String {
    format!("{LABELS}{:.8}-", key.id().to_string())
}

fn label(repository: &Repository, snapshot: &api::Snapshot) -> String {
    format!("{}{}", prefix(repository.key()), snapshot.snapshot_id)
}

impl Cluster {
    /// Deletes the snapshots of dead workers, and holds leases for these while `work` runs.
    pub(crate) fn with_leases<T>(
        &self,
        repository: &Repository,
        snapshots: &[api::Snapshot],
        work: impl FnOnce() -> T,
    ) -> T {
        let has_room = |snapshot: &&api::Snapshot| {
            self.try_end_leases(repository, snapshot)
                .is_some_and(|others| others < LEASES_MAX)
        };
        let (leased, begun): (Vec<&api::Snapshot>, Instant) =
            (snapshots.iter().filter(has_room).collect(), Instant::now());
        let renew = || {
            for snapshot in &leased {
                let now_s: u64 = now_unix_s().max(snapshot.created_unix_s + begun.elapsed().as_secs());
                self.report(
                    &snapshot.volume,
                    &label(repository, snapshot),
                    &(now_s + DEAD_AFTER_S).to_string(),
                );
            }
        };
        let result: T = renewing(renew, work);
        for snapshot in &leased {
            self.report(&snapshot.volume, &label(repository, snapshot), "");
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
        let mut leases: Labels = self.volume_once(&newest.volume)?.labels.into_iter().collect();
        leases.retain(|key, _| key.starts_with(LABELS) && *key != label(repository, newest));
        let (count, now_s): (usize, u64) = (leases.len(), now_unix_s().min(newest.created_unix_s));
        leases.retain(|key, end| {
            key.starts_with(&prefix(repository.key())) && end.parse().is_ok_and(|end_s: u64| end_s < now_s)
        });
        if leases.is_empty() {
            return Ok(count);
        }
        let backups = repository.backups(Some(&newest.volume))?.into_iter();
        let committed: BTreeSet<String> = backups.map(|id| name_for(repository, &id.name)).collect();
        for snapshot in self.snapshots(repository, &newest.volume)? {
            let key: String = label(repository, &snapshot);
            if snapshot.together_id != 0 && newest.together_id == 0 {
                leases.remove(&key);
            } else if leases.contains_key(&key) && !committed.contains(&snapshot.name) {
                self.delete_snapshot(&snapshot.volume, &snapshot.name)?;
            }
        }
        leases.values_mut().for_each(String::clear);
        let left: usize = count - leases.len();
        self.change_labels(&newest.volume, leases).map(|()| left)
    }
}
