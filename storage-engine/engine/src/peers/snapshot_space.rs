//! How much of what a volume's snapshots keep counts for its tenant's quota, for its bill, and for each snapshot.
//!
//! A replica books a block to the newest snapshot that shows it, and knows whether the next older one shows it too. So a block of
//! an exempt snapshot counts only if that next one does. Where two exempt ones in a row show it, it counts once they are gone.

use cairn_api::control::{ReplicaStatus, SnapshotSpace};
use cairn_api::ids::{GroupId, SnapshotId};
use cairn_catalogue::{Catalogue, SnapshotRecord};

/// The snapshot bytes that count for a quota: all but those of the bin, recovery points and backups.
pub(crate) fn for_quota(catalogue: &Catalogue, group: GroupId, leader: &ReplicaStatus) -> u64 {
    kept(leader, |id| {
        catalogue
            .snapshots
            .get(&(group, id))
            .is_some_and(SnapshotRecord::is_users)
    })
}

/// The snapshot bytes that are billed: all but those of the bin.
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

/// What each snapshot outside the bin would keep if the bin were empty. Where two in a row are in the bin, it is an upper bound.
pub(crate) fn without_bin(catalogue: &Catalogue, group: GroupId, leader: &ReplicaStatus) -> Vec<SnapshotSpace> {
    let (mut spaces, mut inherited): (Vec<SnapshotSpace>, u64) = (Vec::new(), 0);
    for space in leader.snapshot_space.iter().rev() {
        let record: Option<&SnapshotRecord> = catalogue.snapshots.get(&(group, SnapshotId(space.snapshot_id)));
        if record.is_some_and(|own| own.binned.is_some()) {
            inherited += space.kept_bytes.saturating_sub(space.exclusive_bytes);
            continue;
        }
        let kept_bytes: u64 = space.kept_bytes + std::mem::take(&mut inherited);
        spaces.push(SnapshotSpace {
            kept_bytes: kept_bytes.min(record.map_or(u64::MAX, |own| own.size_bytes)),
            ..*space
        });
    }
    // The oldest snapshot has no older one to share blocks with.
    if let Some(oldest) = spaces.last_mut() {
        oldest.exclusive_bytes = oldest.kept_bytes;
    }
    spaces
}
