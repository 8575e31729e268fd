//! Group snapshots: snapshots of several volumes at one instant, committed atomically.
//!
//! One command creates the records of all snapshots for one *attempt*, which has a unique token. Only the engine that proposed the
//! attempt may take these snapshots (the engine's `reconcile::group_snapshots`), whereas the volumes' leaders take ordinary snapshots
//! automatically. A second command completes all of them at once, provided that none was aborted or deleted in the meantime. A third
//! aborts the attempt: its records are marked for deletion, and the snapshots already taken are deleted like any other.
//!
//! The meta group's log decides whether completion or abort came first. Whichever process crashes, a group snapshot is therefore never
//! seen partly completed, and an attempt's snapshot ids are never used for another.

use std::collections::BTreeSet;

use cairn_api::ids::{GroupId, SnapshotId};

use crate::catalogue::Catalogue;
use crate::change::{Change, Decision, Outcome, Refusal, founded, invalid};
use crate::command::Made;
use crate::commands::snapshots::check_new;
use crate::limits::{TOGETHER_MAX, check_snapshot_name};
use crate::records::{Cluster, SnapshotPhase, SnapshotRecord, Together};

/// Checks that the volumes are distinct, and within the limit for one group snapshot.
fn check_volumes(groups: &[GroupId]) -> Result<(), Refusal> {
    let distinct: BTreeSet<&GroupId> = groups.iter().collect();
    if distinct.len() == groups.len() && (1..=TOGETHER_MAX).contains(&groups.len()) {
        return Ok(());
    }
    let rule = format!("name 1 to {TOGETHER_MAX} volumes, each once");
    Err(invalid("the number of volumes", groups.len(), rule))
}

pub(crate) fn create(
    catalogue: &Catalogue,
    groups: &[GroupId],
    name: &str,
    created_unix_s: u64,
    token: u64,
) -> Decision {
    check_snapshot_name(name)?;
    check_volumes(groups)?;
    if let Some(first) = existing(catalogue, groups, name)? {
        return Ok((Outcome::Snapshot(first), Vec::new()));
    }
    for group in groups {
        check_new(catalogue, *group)?;
    }
    let mut cluster: Cluster = founded(catalogue)?.clone();
    let first = cluster.next_snapshot;
    let together = Together {
        first,
        parts: u32::try_from(groups.len()).unwrap_or(u32::MAX),
        token,
    };
    let mut changes = Vec::new();
    for group in groups {
        changes.push(Change::Snapshot(SnapshotRecord {
            together: Some(together),
            ..SnapshotRecord::requested(*group, cluster.next_snapshot, name.to_owned(), created_unix_s)
        }));
        cluster.next_snapshot = cluster.next_snapshot.next();
    }
    changes.push(Change::Cluster(cluster));
    Ok((Outcome::Snapshot(first), changes))
}

/// The id of its first snapshot, if a group snapshot of exactly these volumes already has this name.
fn existing(catalogue: &Catalogue, groups: &[GroupId], name: &str) -> Result<Option<SnapshotId>, Refusal> {
    let known: Vec<&SnapshotRecord> = groups
        .iter()
        .filter_map(|group| catalogue.snapshot_by_name(*group, name))
        .collect();
    let Some(one) = known.first() else {
        return Ok(None);
    };
    let volume = |of: &SnapshotRecord| catalogue.group_name(of.group);
    if let Some(going) = known.iter().find(|record| record.phase == SnapshotPhase::Deleting) {
        return Err(Refusal::Precondition(format!(
            "snapshot '{name}' of {} is still being deleted; ask again when it is gone",
            volume(going)
        )));
    }
    let is_whole = |together: Together| {
        let parts = u32::try_from(groups.len()).is_ok_and(|count| count == together.parts);
        parts && known.len() == groups.len() && known.iter().all(|record| record.together == Some(together))
    };
    match one.together {
        Some(together) if is_whole(together) => Ok(Some(together.first)),
        _ => Err(Refusal::Exists(format!(
            "{} has a snapshot '{name}' already, which was not taken as a group snapshot of these volumes: choose \
             another name, or delete it",
            volume(one)
        ))),
    }
}

pub(crate) fn complete(catalogue: &Catalogue, token: u64, made: &[Made]) -> Decision {
    if made.is_empty() {
        return Err(abandoned());
    }
    let mut changes: Vec<Change> = Vec::new();
    for one in made {
        let known = catalogue.snapshots.get(&(one.group, one.snapshot));
        let together = known.and_then(|known| known.together);
        let whole = together.filter(|together| together.token == token && together.parts as usize == made.len());
        let (Some(known), Some(_)) = (known, whole) else {
            return Err(abandoned());
        };
        match known.phase {
            SnapshotPhase::Creating => {}
            SnapshotPhase::Ready => continue,
            SnapshotPhase::Deleting => return Err(abandoned()),
        }
        changes.push(Change::Snapshot(SnapshotRecord {
            phase: SnapshotPhase::Ready,
            index: one.index,
            size_bytes: one.size_bytes,
            ..known.clone()
        }));
    }
    if changes.is_empty() || changes.len() == made.len() {
        return Ok((Outcome::Done, changes));
    }
    Err(abandoned())
}

fn abandoned() -> Refusal {
    Refusal::Precondition(
        "the attempt was abandoned, or one of the volumes or snapshots was deleted meanwhile".to_owned(),
    )
}

/// Deletes the snapshots of an attempt, unless it has been completed.
pub(crate) fn abort(catalogue: &Catalogue, groups: &[GroupId], token: u64) -> Decision {
    let parts = catalogue.snapshots_of_attempt(groups, token).into_iter();
    let unmade = parts.filter(|snapshot| snapshot.phase == SnapshotPhase::Creating);
    let changes = unmade.map(|snapshot| {
        Change::Snapshot(SnapshotRecord {
            phase: SnapshotPhase::Deleting,
            ..snapshot.clone()
        })
    });
    Ok((Outcome::Done, changes.collect()))
}
