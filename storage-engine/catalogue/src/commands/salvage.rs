//! Salvaging a volume: [`crate::SalvageCommand`]. `docs/internals/salvage.md` has the procedure.
//!
//! It takes two commands, with the survivor's own step between them. [`begin`] makes the survivor the only replica, and lists all others
//! as removed. They are not dropped until [`complete`], so a survivor that fails in between can be exchanged for one of them. Each
//! attempt is a generation of its own, so only the last one counts.

use cairn_api::ids::{GroupId, LogIndex, ReplicaId, SnapshotId};
use cairn_core::event::Member;
use cairn_core::membership::{first_revision, generation_of};

use crate::catalogue::Catalogue;
use crate::change::{Change, Decision, Outcome, Refusal, preview};
use crate::commands::deletion;
use crate::member_changes::{MemberChanges, Replacement};
use crate::records::{Cluster, ReplicaRecord, SnapshotPhase, SnapshotRecord, VolumeRecord};

fn standing(catalogue: &Catalogue, group: GroupId) -> Result<&VolumeRecord, Refusal> {
    let volume = catalogue.volumes.get(&group).filter(|volume| !volume.deleting);
    volume.ok_or_else(|| Refusal::NotFound(format!("there is no volume {group}")))
}

/// Decides on [`crate::SalvageCommand::Begin`].
pub(crate) fn begin(catalogue: &Catalogue, group: GroupId, survivor: Member) -> Decision {
    let volume: &VolumeRecord = standing(catalogue, group)?;
    let (name, before): (&str, &MemberChanges) = (&volume.name, &volume.member_changes);
    if before.is_salvaging() && volume.members() == [survivor] {
        return Ok((Outcome::Done, Vec::new()));
    }
    let (Some(cluster), true) = (&catalogue.cluster, volume.salvageable().contains(&survivor)) else {
        return Err(Refusal::NotFound(format!(
            "volume '{name}' has no replica {}",
            survivor.replica
        )));
    };
    let generation: u8 = before.generation().checked_add(1).ok_or_else(|| {
        Refusal::Precondition(format!(
            "volume '{name}' was salvaged 255 times, the maximum: use `cairn disk export`"
        ))
    })?;
    let mut removed: Vec<Member> = [volume.salvageable(), before.removed.clone()].concat();
    removed.sort_by_key(|member| member.replica);
    removed.dedup();
    removed.retain(|member| *member != survivor);
    let mut after: VolumeRecord = volume.clone();
    after.policy.replicas = u32::try_from(volume.replicas_wanted()).ok();
    after
        .policy
        .settled_pool
        .get_or_insert_with(|| catalogue.pool_of(volume).to_owned());
    // Clients must not go on as if no write had been lost, and iSCSI initiators would log in again automatically.
    after.sharing.end();
    after.replicas = vec![ReplicaRecord::made(survivor)];
    after.member_changes = MemberChanges {
        initial: before.initial(&volume.members()),
        removed,
        revision: first_revision(generation),
        fenced: ReplicaId(cluster.next_replica.get() - 1),
        set_aside: before.set_aside.clone(),
        versions_snapshot: before.versions_snapshot,
        ..MemberChanges::default()
    };
    if let Some(origin) = &mut after.origin {
        origin.whole.retain(|replica| *replica == survivor.replica);
    }
    let cluster = Cluster {
        salvages: cluster.salvages + 1,
        ..cluster.clone()
    };
    Ok((Outcome::Done, vec![Change::Cluster(cluster), Change::Volume(after)]))
}

/// Decides on [`crate::SalvageCommand::Complete`].
pub(crate) fn complete(
    catalogue: &Catalogue,
    group: GroupId,
    revision: LogIndex,
    snapshots: &[SnapshotId],
) -> Decision {
    let mut volume: VolumeRecord = standing(catalogue, group)?.clone();
    if generation_of(revision.get()) != volume.member_changes.generation() {
        return Err(Refusal::Precondition(format!(
            "volume '{}' was salvaged again meanwhile",
            volume.name
        )));
    }
    if !volume.member_changes.is_salvaging() {
        return Ok((Outcome::Done, Vec::new()));
    }
    volume.member_changes.revision = revision;
    volume.member_changes.set_aside.clear();
    volume.member_changes.versions_snapshot = None;
    let mut changes: Vec<Change> = deletion::with_fewer_replicas(catalogue, volume);
    // A snapshot that a clone needs is left to `lose`, so that old log entries replay with the same result.
    let lost = lost_snapshots(catalogue, group, snapshots)
        .filter(|snapshot| !deletion::is_needed(catalogue, group, snapshot.id))
        .cloned();
    changes.extend(lost.map(|snapshot| {
        Change::Snapshot(SnapshotRecord {
            phase: SnapshotPhase::Deleting,
            ..snapshot
        })
    }));
    // The survivor may have snapshots whose deletion it has missed.
    let deleted = snapshots
        .iter()
        .filter(|id| !catalogue.snapshots.contains_key(&(group, **id)));
    changes.extend(deleted.map(|id| {
        Change::Snapshot(SnapshotRecord {
            phase: SnapshotPhase::Deleting,
            hidden: true,
            ..found_snapshot(group, *id)
        })
    }));
    changes.extend(recount(&preview(catalogue, &changes)));
    Ok((Outcome::Done, changes))
}

/// Decides on [`crate::SnapshotCommand::Lose`].
pub(crate) fn lose(catalogue: &Catalogue, group: GroupId, id: SnapshotId) -> Vec<Change> {
    let Some(known) = catalogue.snapshots.get(&(group, id)) else {
        return Vec::new();
    };
    let mut changes: Vec<Change> = vec![Change::Snapshot(SnapshotRecord {
        phase: SnapshotPhase::Deleting,
        binned: None,
        ..known.clone()
    })];
    for mut clone in readers(catalogue, group, id).into_iter().cloned() {
        if let Some(origin) = &mut clone.origin {
            origin.is_lost = true;
        }
        changes.push(Change::Volume(clone));
    }
    deletion::with_released(catalogue, changes)
}

/// The volume's ready snapshots that the salvage's survivor does not have.
pub fn lost_snapshots<'a>(
    catalogue: &'a Catalogue,
    group: GroupId,
    present: &'a [SnapshotId],
) -> impl Iterator<Item = &'a SnapshotRecord> {
    catalogue
        .snapshots_of(group)
        .filter(move |snapshot| snapshot.phase == SnapshotPhase::Ready && !present.contains(&snapshot.id))
}

/// The unflattened clones that read from a snapshot, directly or through each other.
pub fn readers(catalogue: &Catalogue, group: GroupId, id: SnapshotId) -> Vec<&VolumeRecord> {
    let unflattened = |source: GroupId| deletion::clones_of(catalogue, source).filter(|(_, origin)| !origin.is_whole());
    let direct = unflattened(group).filter(|(_, origin)| origin.snapshot == id);
    let mut all: Vec<&VolumeRecord> = direct.map(|(clone, _)| clone).collect();
    let mut done: usize = 0;
    while let Some(source) = all.get(done).map(|clone| clone.group) {
        all.extend(unflattened(source).map(|(clone, _)| clone));
        done += 1;
    }
    all
}

/// A record for a snapshot that is only known from a disk.
pub(crate) fn found_snapshot(group: GroupId, id: SnapshotId) -> SnapshotRecord {
    SnapshotRecord {
        phase: SnapshotPhase::Ready,
        ..SnapshotRecord::requested(group, id, format!("salvaged-{id}"), 0)
    }
}

/// Recounts the groups on disks that are being replaced, because a salvage removes replicas without a move.
fn recount(catalogue: &Catalogue) -> Vec<Change> {
    let replaced = catalogue
        .replacements
        .values()
        .filter(|known| !known.is_spread() && !known.is_done());
    let counted = replaced.filter_map(|known| {
        let left: u32 = u32::try_from(catalogue.groups_on(known.old).count()).ok()?;
        (left < known.left).then_some(Replacement { left, ..*known })
    });
    counted
        .flat_map(|replacement| deletion::record(catalogue, replacement))
        .collect()
}
