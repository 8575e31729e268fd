//! Snapshots of one volume.
//!
//! A snapshot is requested here by name, and is assigned its id. The engine whose replica leads the volume takes it with an entry in
//! the volume's log (the engine's `reconcile::snapshots`) and reports back; deletion works the same way. Ids increase across the whole
//! cluster, and therefore within each volume, which the volume's log relies on.

use cairn_api::ids::{GroupId, LogIndex, SnapshotId};
use cairn_core::SNAPSHOTS_MAX;

use crate::catalogue::Catalogue;
use crate::change::{Change, Decision, Outcome, Refusal, founded, known_volume};
use crate::commands::deletion;
use crate::limits::check_snapshot_name;
use crate::records::{Cluster, SnapshotPhase, SnapshotRecord, VolumeRecord};
use crate::undo::SnapshotKind;

/// Checks that the volume may have another snapshot.
pub(crate) fn check_new(catalogue: &Catalogue, group: GroupId) -> Result<(), Refusal> {
    check_place(catalogue, group, SNAPSHOTS_MAX)
}

fn check_place(catalogue: &Catalogue, group: GroupId, places: usize) -> Result<(), Refusal> {
    let volume: &VolumeRecord = known_volume(catalogue, group)?;
    if volume.deleting || volume.hidden {
        return Err(Refusal::Precondition(format!(
            "volume '{}' is being deleted",
            volume.name
        )));
    }
    if catalogue.snapshots_of(group).count() >= places {
        return Err(Refusal::Precondition(format!(
            "volume '{}' has {SNAPSHOTS_MAX} snapshots, the maximum: delete some first",
            volume.name
        )));
    }
    Ok(())
}

pub(crate) fn create(
    catalogue: &Catalogue,
    group: GroupId,
    name: &str,
    created_unix_s: u64,
    kind: SnapshotKind,
) -> Decision {
    check_snapshot_name(name)?;
    if let Some(known) = catalogue.snapshot_by_name(group, name) {
        if known.kind != kind {
            return Err(Refusal::Exists(format!(
                "{} has another snapshot '{name}': choose another name",
                catalogue.group_name(group)
            )));
        }
        return asked_again(catalogue, known);
    }
    check_new(catalogue, group)?;
    request(catalogue, group, name, created_unix_s, kind)
}

/// Requests the snapshot that preserves the versions of replicas that differ. It may exceed the limit by one.
pub(crate) fn create_for_difference(
    catalogue: &Catalogue,
    group: GroupId,
    name: &str,
    created_unix_s: u64,
) -> Decision {
    check_place(catalogue, group, SNAPSHOTS_MAX + 1)?;
    request(catalogue, group, name, created_unix_s, SnapshotKind::Plain)
}

fn request(catalogue: &Catalogue, group: GroupId, name: &str, created_unix_s: u64, kind: SnapshotKind) -> Decision {
    let mut cluster: Cluster = founded(catalogue)?.clone();
    let id = cluster.next_snapshot;
    cluster.next_snapshot = id.next();
    let snapshot = SnapshotRecord {
        kind,
        ..SnapshotRecord::requested(group, id, name.to_owned(), created_unix_s)
    };
    let changes = vec![Change::Cluster(cluster), Change::Snapshot(snapshot)];
    Ok((Outcome::Snapshot(id), changes))
}

/// Decides on a repeated request for a snapshot name, which returns the existing snapshot.
fn asked_again(catalogue: &Catalogue, known: &SnapshotRecord) -> Decision {
    let (name, volume) = (&known.name, catalogue.group_name(known.group));
    if known.phase == SnapshotPhase::Deleting {
        return Err(Refusal::Precondition(format!(
            "snapshot '{name}' of {volume} is still being deleted; ask again when it is gone"
        )));
    }
    if known.together.is_some() {
        return Err(Refusal::Exists(format!(
            "snapshot '{name}' of {volume} belongs to a group snapshot: choose another name"
        )));
    }
    Ok((Outcome::Snapshot(known.id), Vec::new()))
}

pub(crate) fn delete(catalogue: &Catalogue, group: GroupId, id: SnapshotId) -> Decision {
    let Some(known) = catalogue.snapshots.get(&(group, id)) else {
        return Ok((Outcome::Done, Vec::new()));
    };
    if known.phase == SnapshotPhase::Deleting {
        return Ok((Outcome::Done, Vec::new()));
    }
    if let Some(kept) = known.as_kept() {
        return Ok((Outcome::Done, vec![Change::Snapshot(kept)]));
    }
    let mut snapshot = known.clone();
    snapshot.binned = None;
    if deletion::is_needed(catalogue, group, id) {
        snapshot.hidden = true;
    } else {
        snapshot.phase = SnapshotPhase::Deleting;
    }
    let changes = vec![Change::Snapshot(snapshot)];
    // A deleted volume may have been retained only for this snapshot.
    let is_kept = catalogue.volumes.get(&group).is_some_and(|volume| volume.hidden);
    let changes = if is_kept {
        deletion::with_released(catalogue, changes)
    } else {
        changes
    };
    Ok((Outcome::Done, changes))
}

/// Decides on [`crate::SnapshotCommand::Report`].
pub(crate) fn report(catalogue: &Catalogue, group: GroupId, id: SnapshotId, made: Option<(LogIndex, u64)>) -> Decision {
    let Some(known) = catalogue.snapshots.get(&(group, id)) else {
        // A duplicate report of the deletion.
        return Ok((Outcome::Done, Vec::new()));
    };
    let change = match made {
        None if known.phase == SnapshotPhase::Deleting => Change::ForgetSnapshot(group, id),
        // The recovery point was gone, or the revert could not begin.
        None if known.phase == SnapshotPhase::Creating && known.kind != SnapshotKind::Plain => {
            return Ok((
                Outcome::Done,
                deletion::with_released(catalogue, vec![Change::ForgetSnapshot(group, id)]),
            ));
        }
        None => {
            return Err(Refusal::Precondition(format!(
                "snapshot {id} of volume {group} is not being deleted"
            )));
        }
        // The snapshots of a group snapshot become ready together, by another command.
        Some((index, size_bytes)) if known.phase == SnapshotPhase::Creating && known.together.is_none() => {
            Change::Snapshot(SnapshotRecord {
                phase: SnapshotPhase::Ready,
                index,
                size_bytes,
                ..known.clone()
            })
        }
        Some(_) => return Ok((Outcome::Done, Vec::new())),
    };
    Ok((Outcome::Done, vec![change]))
}

pub(crate) fn mark_frozen(catalogue: &Catalogue, group: GroupId, id: SnapshotId) -> Vec<Change> {
    let known: Option<&SnapshotRecord> = catalogue.snapshots.get(&(group, id));
    Vec::from_iter(known.map(|known| {
        Change::Snapshot(SnapshotRecord {
            frozen: true,
            ..known.clone()
        })
    }))
}
