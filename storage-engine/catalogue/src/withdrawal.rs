//! Which changes of the catalogue a volume's own log has to record: those that withdraw the name of a volume or
//! snapshot whose data the replicas would still serve.
//!
//! The others need no record. A volume that is dropped loses its quorum, a snapshot that is dropped is deleted by an entry, and a size
//! is an entry, too.

use cairn_api::ids::{GroupId, LogIndex};
use cairn_core::event::Standing;

use crate::catalogue::Catalogue;
use crate::records::{SnapshotPhase, SnapshotRecord, VolumeRecord};

/// The revision bounds that a volume's log must record for the names withdrawn between `before` and `after`; `None` if
/// an engine that still has `before` does no harm.
pub fn between(before: &Catalogue, after: &Catalogue, group: GroupId) -> Option<Standing> {
    let old: &VolumeRecord = before.volumes.get(&group)?;
    let new: &VolumeRecord = living(after, group)?;
    let has_lost_name = |was: &SnapshotRecord| {
        after.snapshots.get(&(group, was.id)).is_some_and(|now| {
            let is_renamed: bool = now.name != was.name || new.name != old.name || (was.is_kept && !now.is_kept);
            !was.hidden && now.phase != SnapshotPhase::Deleting && (now.hidden || is_renamed)
        })
    };
    bounds(
        after,
        new.hidden && !old.hidden,
        before.snapshots_of(group).any(has_lost_name),
    )
}

/// Like [`between`] if the earlier catalogue is unknown: the bounds for the deletions that `catalogue` still shows.
pub fn shown_by(catalogue: &Catalogue, group: GroupId) -> Option<Standing> {
    let has_binned: bool = catalogue.snapshots_of(group).any(|own| own.binned.is_some());
    bounds(catalogue, living(catalogue, group)?.hidden, has_binned)
}

fn living(catalogue: &Catalogue, group: GroupId) -> Option<&VolumeRecord> {
    catalogue.volumes.get(&group).filter(|volume| !volume.deleting)
}

fn bounds(catalogue: &Catalogue, is_deleted: bool, is_snapshot_unnamed: bool) -> Option<Standing> {
    let revision_if = |holds: bool| if holds { catalogue.applied } else { LogIndex(0) };
    (is_deleted || is_snapshot_unnamed).then(|| Standing {
        deleted_at: revision_if(is_deleted),
        snapshot_unnamed_at: revision_if(is_snapshot_unnamed),
        ..Standing::default()
    })
}

#[cfg(test)]
mod tests {
    use cairn_api::ids::SnapshotId;

    use super::*;
    use crate::samples::{add_volume, sample};

    #[test]
    fn only_a_name_that_is_withdrawn_from_what_stays_is_recorded() {
        let mut before = sample(3);
        let group = add_volume(&mut before, "v", 8192, &[1, 2, 3]);
        let key = (group, SnapshotId(1));
        let snapshot = SnapshotRecord {
            phase: SnapshotPhase::Ready,
            is_kept: true,
            ..SnapshotRecord::requested(group, key.1, "s".to_owned(), 0)
        };
        before.snapshots.insert(key, snapshot);
        let after = |volume: fn(&mut VolumeRecord), snapshot: fn(&mut SnapshotRecord)| {
            let mut after = before.clone();
            after.applied = LogIndex(99);
            after.volumes.update(group, volume).unwrap();
            after.snapshots.update(key, snapshot).unwrap();
            between(&before, &after, group).map(|own| (own.deleted_at.get(), own.snapshot_unnamed_at.get()))
        };
        assert_eq!(after(|own| own.hidden = true, |_| ()), Some((99, 0)));
        assert_eq!(after(|own| own.hidden = true, |own| own.hidden = true), Some((99, 99)));
        assert_eq!(after(|own| own.name.push('2'), |_| ()), Some((0, 99)));
        assert_eq!(after(|_| (), |own| own.name.push('2')), Some((0, 99)));
        assert_eq!(after(|_| (), |own| own.is_kept = false), Some((0, 99)));
        assert_eq!(after(|own| own.size_bytes *= 2, |_| ()), None);
        assert_eq!(after(|own| (own.hidden, own.deleting) = (true, true), |_| ()), None);
        assert_eq!(after(|_| (), |own| own.phase = SnapshotPhase::Deleting), None);
    }
}
