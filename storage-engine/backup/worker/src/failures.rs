//! Keeps failing backups from filling a volume with snapshots.
//!
//! The repository cannot tell a backup that has failed from one that runs, least of all when it is full. So a worker that fails names its
//! snapshot in a label of the volume. The backup can be resumed from it until the next one ends, which deletes it. Groups have a label of
//! their own, since one that is half done cannot begin again.

use std::collections::BTreeMap;

use cairn_api::control as api;
use cairn_backup_core::{Repository, Result};

use crate::cluster::Cluster;

/// What the keys of these labels begin with.
pub(crate) const LABELS: &str = "cairn.storage/failed-";

/// Whether a volume's labels name a backup that failed after its snapshot was taken, and that no later one has made up for.
pub fn has_failed_backup(labels: &BTreeMap<String, String>) -> bool {
    labels.keys().any(|key| key.starts_with(LABELS))
}

/// What has become of a backup.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    Begun,
    Failed,
    Committed,
}

impl Cluster {
    /// Does not wait for engines that are away: a snapshot that it misses is left to pruning.
    pub(crate) fn track(&self, repository: &Repository, snapshot: &api::Snapshot, stage: Stage) {
        if let Err(error) = self.relabel(repository, snapshot, stage) {
            tracing::debug!(%error, "the snapshot of a failed backup may stay");
        }
    }

    fn relabel(&self, repository: &Repository, snapshot: &api::Snapshot, stage: Stage) -> Result<()> {
        if stage == Stage::Failed {
            // Its name may be that of another worker's snapshot by now.
            self.confirm(snapshot)?;
        }
        let kind: &str = if snapshot.together_id == 0 { "backup" } else { "group" };
        let label: String = format!("{LABELS}{kind}-{:.8}", repository.key().id().to_string());
        let (name, doing): (&String, String) = (&snapshot.volume, format!("cannot label volume '{}'", snapshot.volume));
        let mut volume: api::Volume = self.call_once(&doing, async |client| {
            client.get_volume(api::GetVolumeRequest { name: name.clone() }).await
        })?;
        let failed: String = volume.labels.remove(&label).unwrap_or_default();
        if crate::is_for_backup(&failed) && failed != snapshot.name {
            if stage == Stage::Begun {
                return Ok(());
            }
            self.delete_snapshot(name, &failed)?;
        }
        let value: &str = if stage == Stage::Failed { &snapshot.name } else { "" };
        if value == failed {
            return Ok(());
        }
        let request = api::UpdateVolumeRequest {
            name: name.clone(),
            labels: [(label, value.to_owned())].into(),
            strict_spread: None,
        };
        self.call_once(&doing, async |client| client.update_volume(request.clone()).await)
            .map(drop)
    }
}
