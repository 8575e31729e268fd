//! Identifies a backup's source by cluster, volume and snapshot id.
//!
//! A volume name is not unique: other clusters may use it, and so may a new volume after the old one was deleted.

use super::names::check_name;
use super::records::Subject;

/// A backup's source: a cluster, one of its volumes, and a snapshot of that volume.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Origin {
    /// The cluster's id.
    pub cluster: String,
    /// The volume's id in that cluster.
    pub volume_id: u64,
    /// The snapshot's id, which is higher for a later snapshot, independently of clocks.
    pub snapshot_id: u64,
}

impl Origin {
    /// Parses [`Subject::snapshot`], which is `CLUSTER/VOLUME/SNAPSHOT/INDEX`.
    pub fn of(subject: &Subject) -> Self {
        let number = |place: usize| subject.snapshot.split('/').nth(place)?.parse().ok();
        Self {
            cluster: check_name("cluster", &subject.cluster)
                .map_or_else(|_| "unknown".to_owned(), |()| subject.cluster.clone()),
            volume_id: number(1).unwrap_or(0),
            snapshot_id: number(2).unwrap_or(0),
        }
    }

    /// The cluster id and volume id, which all backups of one volume share.
    pub fn volume(&self) -> (&str, u64) {
        (&self.cluster, self.volume_id)
    }
}
