//! Deleting volumes: what is dropped, what is retained for clones, and how disk replacements are updated when a group leaves.
//!
//! # What is retained
//! A clone reads from a snapshot of its source, its *origin*, until it is flattened (*whole* in the code). It is flattened as soon as
//! one of its replicas is: the entry that filled the last blocks is then committed, and every later leader applies that entry before it
//! serves reads. A lagging replica, however, still has its base, and another clone may read through it, if that clone was made from a
//! snapshot that this replica has. The origin is therefore *needed* until every replica has reported that it is flattened. An offline
//! replica is waited for or replaced, which is possible as soon as the clone is flattened.
//!
//! A volume or snapshot that is deleted while it is needed becomes *hidden*: its name is free at once and it cannot be opened, but the
//! replicas keep its data. (A volume that is deleted with its snapshots kept is hidden too, but reserves its name.) Every command that
//! may end a need looks for hidden records that are no longer needed, and starts to drop them. No separate state is kept for this: what
//! is dropped follows from the records.

use std::collections::BTreeSet;

use cairn_api::ids::{DiskId, GroupId, ReplicaId, SnapshotId};

use crate::catalogue::Catalogue;
use crate::change::{Change, Decision, Outcome, Refusal, carry_out, known_volume, preview};
use crate::commands::encryption;
use crate::indices::{SnapshotKey, VolumeKey};
use crate::member_changes::{Replacement, ReplicaMove};
use crate::records::{CloneOrigin, SnapshotPhase, SnapshotRecord, VolumeRecord};

/// Decides on [`crate::Command::DeleteVolume`].
pub(crate) fn delete(catalogue: &Catalogue, group: GroupId, snapshots: bool, keep_snapshots: bool) -> Decision {
    if keep_snapshots && catalogue.has_visible_snapshots(group) {
        return delete_but_snapshots(catalogue, group);
    }
    if !snapshots {
        refuse_volume_with_snapshots(catalogue, group)?;
    }
    drop_or_hide(catalogue, group)
}

/// Refuses to delete a volume that has snapshots, so that they are not lost by accident.
pub(super) fn refuse_volume_with_snapshots(catalogue: &Catalogue, group: GroupId) -> Result<(), Refusal> {
    let left: Vec<&SnapshotRecord> = catalogue
        .snapshots_of(group)
        .filter(|snapshot| snapshot.phase != SnapshotPhase::Deleting && !snapshot.hidden)
        .collect();
    let (snapshots, them) = match left.as_slice() {
        [] => return Ok(()),
        [only] => (format!("a snapshot, '{}'", only.name), "it"),
        [oldest, ..] => (
            format!("{} snapshots ('{}' is the oldest)", left.len(), oldest.name),
            "them",
        ),
    };
    let name = catalogue.volumes.get(&group).map_or("", |volume| volume.name.as_str());
    Err(Refusal::HasSnapshots(format!(
        "volume '{name}' has {snapshots}: delete {them} first, or the volume with --snapshots; with --keep-snapshots they stay"
    )))
}

/// Hides a volume but keeps its snapshots and its key. It is dropped with its last snapshot.
fn delete_but_snapshots(catalogue: &Catalogue, group: GroupId) -> Decision {
    let volume = catalogue
        .volumes
        .get(&group)
        .filter(|volume| !volume.hidden && !volume.deleting);
    let hidden = volume.map(|volume| VolumeRecord {
        hidden: true,
        ..volume.clone()
    });
    Ok((Outcome::Done, hidden.map(Change::Volume).into_iter().collect()))
}

/// Begins to drop a volume, or hides it if clones need it.
fn drop_or_hide(catalogue: &Catalogue, group: GroupId) -> Decision {
    let volume = catalogue.volumes.get(&group);
    let Some(volume) = volume.filter(|volume| !volume.hidden && is_volume_needed(catalogue, group)) else {
        if volume.is_some_and(|volume| volume.hidden) {
            return Ok((Outcome::Done, Vec::new()));
        }
        let (outcome, changes) = drop_for_good(catalogue, group)?;
        return Ok((outcome, with_released(catalogue, changes)));
    };
    let mut hidden = VolumeRecord {
        hidden: true,
        ..volume.clone()
    };
    encryption::erase(&mut hidden);
    let mut changes = vec![Change::Volume(hidden)];
    let visible = catalogue
        .snapshots_of(group)
        .filter(|snapshot| !snapshot.hidden || snapshot.binned.is_some());
    changes.extend(visible.map(|snapshot| {
        Change::Snapshot(SnapshotRecord {
            binned: None,
            hidden: true,
            ..snapshot.clone()
        })
    }));
    Ok((Outcome::Done, with_released(catalogue, changes)))
}

/// Begins to drop a volume for good.
fn drop_for_good(catalogue: &Catalogue, group: GroupId) -> Decision {
    let volume: &VolumeRecord = known_volume(catalogue, group)?;
    if volume.deleting {
        return Ok((Outcome::Done, Vec::new()));
    }
    let mut volume = VolumeRecord {
        deleting: true,
        ..volume.clone()
    };
    encryption::erase(&mut volume);
    let members = volume.members();
    let moves = volume.member_changes.abandon(&members);
    for replica in &mut volume.replicas {
        // A lost or replaced disk is not waited for.
        replica.dropped |= catalogue.is_lost_or_replaced(replica.disk);
    }
    let mut changes = vec![kept_or_forgotten(catalogue, volume, None)];
    for replica_move in &moves {
        changes.extend(count_off(catalogue, std::slice::from_ref(replica_move)));
    }
    Ok((Outcome::Done, changes))
}

/// The change that stores the volume's record, or that removes it once the volume is being deleted and no disk in
/// service has a replica. `excluded` is a disk that the same command takes out of service.
pub(crate) fn kept_or_forgotten(catalogue: &Catalogue, volume: VolumeRecord, excluded: Option<DiskId>) -> Change {
    let is_waited_for = |disk: DiskId| Some(disk) != excluded && !catalogue.is_lost_or_replaced(disk);
    let is_gone = volume.replicas.iter().all(|replica| replica.dropped)
        && !volume
            .member_changes
            .removed
            .iter()
            .any(|member| is_waited_for(member.disk));
    if volume.deleting && is_gone {
        Change::Forget(volume.group)
    } else {
        Change::Volume(volume)
    }
}

/// Decides on the report that a former member was dropped; `None` if the replica is not a former member.
pub(crate) fn report_retired(catalogue: &Catalogue, group: GroupId, replica: ReplicaId) -> Option<Decision> {
    if group == GroupId::META {
        let mut cluster = catalogue.cluster.clone()?;
        let is_changed: bool = cluster.member_changes.forget(replica);
        let change: Option<Change> = is_changed.then_some(Change::Cluster(cluster));
        return Some(Ok((Outcome::Done, Vec::from_iter(change))));
    }
    let mut volume = catalogue.volumes.get(&group)?.clone();
    volume
        .member_changes
        .forget(replica)
        .then(|| Ok((Outcome::Done, vec![kept_or_forgotten(catalogue, volume, None)])))
}

/// Stops waiting for a lost or replaced disk to drop its replica of a volume that is being deleted. `None` if that
/// changes nothing.
pub(crate) fn without_disk(catalogue: &Catalogue, volume: &VolumeRecord, disk: DiskId) -> Option<Change> {
    let mut left = volume.clone();
    let on_disk = left.replicas.iter_mut().filter(|replica| replica.disk == disk);
    on_disk.for_each(|replica| replica.dropped = true);
    let change = kept_or_forgotten(catalogue, left, Some(disk));
    (change != Change::Volume(volume.clone())).then_some(change)
}

/// The changes that store a replacement and, once it is done, forget a node that has no other disk.
pub(crate) fn record(catalogue: &Catalogue, replacement: Replacement) -> Vec<Change> {
    let mut changes = vec![Change::Replacement(replacement)];
    if !replacement.is_done() {
        return changes;
    }
    let is_removed = |disk: DiskId| disk == replacement.old || catalogue.is_removed(disk);
    if let Some(node) = catalogue.nodes.get(&replacement.old_node)
        && node.disks.iter().all(|disk| is_removed(disk.id))
    {
        // A running engine registers again, with whatever disks it has by then.
        changes.push(Change::ForgetNode(node.id));
    }
    changes
}

/// Decrements the count of remaining groups on each replaced disk that these moves leave. The count of a lost disk is
/// recomputed on demand instead.
pub(crate) fn count_off(catalogue: &Catalogue, moves: &[ReplicaMove]) -> Vec<Change> {
    let leaving = moves.iter().flat_map(|replica_move| &replica_move.leaving);
    let disks: BTreeSet<DiskId> = leaving.map(|member| member.disk).collect();
    let known = disks.iter().filter_map(|disk| catalogue.replacements.get(disk));
    let known = known.filter(|replacement| !replacement.is_spread());
    let counted = known.map(|replacement| Replacement {
        left: replacement.left.saturating_sub(1),
        ..*replacement
    });
    counted.flat_map(|replacement| record(catalogue, replacement)).collect()
}

/// The clones of a volume that are not being dropped.
pub(crate) fn clones_of(catalogue: &Catalogue, group: GroupId) -> impl Iterator<Item = (&VolumeRecord, &CloneOrigin)> {
    let volumes = catalogue
        .volumes
        .with(VolumeKey::CloneOf(group))
        .filter(|volume| !volume.deleting);
    volumes.filter_map(|volume| Some((volume, volume.origin.as_ref()?)))
}

/// Whether a snapshot must stay for a clone.
pub(crate) fn is_needed(catalogue: &Catalogue, group: GroupId, snapshot: SnapshotId) -> bool {
    clones_of(catalogue, group).any(|(_, origin)| origin.snapshot == snapshot && !origin.is_released)
}

/// Whether a clone still needs any snapshot of the volume.
fn is_volume_needed(catalogue: &Catalogue, group: GroupId) -> bool {
    clones_of(catalogue, group).any(|(_, origin)| !origin.is_released)
}

/// The changes that store a volume after it has lost a replica. For a clone, that replica may have been the last one
/// that read from the origin, which is then released.
pub(crate) fn with_fewer_replicas(catalogue: &Catalogue, mut volume: VolumeRecord) -> Vec<Change> {
    release_if_whole(&mut volume);
    with_released(catalogue, vec![Change::Volume(volume)])
}

pub(crate) fn release_if_whole(volume: &mut VolumeRecord) {
    let Some(origin) = &mut volume.origin else { return };
    if volume.replicas.iter().all(|replica| origin.whole.contains(&replica.id)) {
        (origin.is_released, origin.whole) = (true, Vec::new());
    }
}

/// Appends to `changes` the deletion of the hidden volumes and snapshots that nothing needs after them.
pub(crate) fn with_released(catalogue: &Catalogue, changes: Vec<Change>) -> Vec<Change> {
    if catalogue.volumes.with(VolumeKey::Derived).next().is_none()
        && catalogue
            .volumes
            .with(VolumeKey::Hidden)
            .all(|volume| volume.binned.is_some())
    {
        return changes;
    }
    release(catalogue, changes)
}

/// Like [`with_released`], but also correct if `changes` take something out of the bin.
pub(super) fn release(catalogue: &Catalogue, mut changes: Vec<Change>) -> Vec<Change> {
    let mut after: Catalogue = preview(catalogue, &changes);
    // Dropping a clone can release its source, so repeat until nothing changes.
    loop {
        let released = released(&after);
        if released.is_empty() {
            return changes;
        }
        carry_out(&mut after, catalogue.applied, &released);
        changes.extend(released);
    }
}

fn released(catalogue: &Catalogue) -> Vec<Change> {
    let volumes = catalogue
        .volumes
        .with(VolumeKey::Hidden)
        .filter(|volume| !volume.deleting);
    let is_kept = |group| {
        catalogue.has_in_bin(group) || is_volume_needed(catalogue, group) || catalogue.has_visible_snapshots(group)
    };
    let free = volumes.filter(|volume| !is_kept(volume.group));
    let mut changes: Vec<Change> = free
        .filter_map(|volume| drop_for_good(catalogue, volume.group).ok())
        .flat_map(|(_, changes)| changes)
        .collect();
    let is_standing = |group| catalogue.volumes.get(&group).is_some_and(|volume| !volume.deleting);
    let snapshots = catalogue.snapshots.with(SnapshotKey::Hidden).filter(|snapshot| {
        let is_hidden = snapshot.binned.is_none() && snapshot.phase != SnapshotPhase::Deleting;
        is_hidden && is_standing(snapshot.group) && !is_needed(catalogue, snapshot.group, snapshot.id)
    });
    changes.extend(snapshots.map(|snapshot| {
        Change::Snapshot(SnapshotRecord {
            phase: SnapshotPhase::Deleting,
            ..snapshot.clone()
        })
    }));
    changes
}
