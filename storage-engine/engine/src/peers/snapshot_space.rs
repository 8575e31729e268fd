//! How much of what a volume's snapshots keep counts for its tenant's quota, and for its bill.
//!
//! A replica books a block to the newest snapshot that shows it, and knows whether the next older one shows it too. So a block of
//! an exempt snapshot counts only if that next one does. Where two exempt ones in a row show it, it counts once they are gone.

use cairn_api::control::ReplicaStatus;
use cairn_api::ids::{GroupId, SnapshotId};
use cairn_catalogue::{Catalogue, SnapshotRecord};

/// Without the bin, recovery points and the snapshots of backups.
pub(crate) fn for_quota(catalogue: &Catalogue, group: GroupId, leader: &ReplicaStatus) -> u64 {
    kept(leader, |id| {
        catalogue
            .snapshots
            .get(&(group, id))
            .is_some_and(SnapshotRecord::is_users)
    })
}

/// Without the bin.
pub(crate) fn for_bill(catalogue: &Catalogue, group: GroupId, leader: &ReplicaStatus) -> u64 {
    kept(leader, |id| {
        catalogue
            .snapshots
            .get(&(group, id))
            .is_none_or(|own| own.binned.is_none())
    })
}

fn kept(leader: &ReplicaStatus, counts: impl Fn(SnapshotId) -> bool) -> u64 {
    let (mut bytes, mut older_counts): (u64, bool) = (leader.snapshot_bytes, false);
    for space in &leader.snapshot_space {
        let own_counts: bool = counts(SnapshotId(space.snapshot_id));
        if !own_counts {
            bytes = bytes.saturating_sub(if older_counts {
                space.exclusive_bytes
            } else {
                space.kept_bytes
            });
        }
        older_counts = own_counts;
    }
    bytes
}
