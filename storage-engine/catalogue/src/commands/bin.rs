//! Moving volumes and snapshots to the bin, undeleting them, and purging them.
//!
//! What is in the bin is hidden, and is one more reason for which [`deletion`] retains a hidden record. Purging only removes that reason.

use cairn_api::ids::{GroupId, ReplicaId, SnapshotId};
use cairn_api::notes::{COPY_LEASE, ORPHANED};
use cairn_core::event::Member;

use super::settings::living;
use super::{deletion, encryption, snapshots};
use crate::catalogue::Catalogue;
use crate::change::{Change, Decision, Outcome, Refusal};
use crate::limits::{check_snapshot_name, check_volume};
use crate::mutation::mutated;
use crate::records::{SnapshotPhase, SnapshotRecord, VolumeRecord};
use crate::shape::WITNESS_COUNT;
use crate::undo::{Binned, Item};

/// Hides a snapshot. Only a ready one goes to the bin; any other is released.
fn hide(snapshot: &SnapshotRecord, binned: Option<Binned>) -> Change {
    Change::Snapshot(SnapshotRecord {
        hidden: true,
        binned: binned.filter(|_| snapshot.phase == SnapshotPhase::Ready),
        ..snapshot.clone()
    })
}

fn show(snapshot: &SnapshotRecord, name: &str) -> Change {
    Change::Snapshot(SnapshotRecord {
        hidden: false,
        binned: None,
        name: name.to_owned(),
        is_kept: snapshot.is_kept && name == snapshot.name,
        ..snapshot.clone()
    })
}

fn not_there() -> Refusal {
    Refusal::NotFound("it is not in the bin any more".to_owned())
}

pub(crate) fn put_volume(
    catalogue: &Catalogue,
    group: GroupId,
    binned: Binned,
    with_snapshots: Option<bool>,
) -> Decision {
    let mut volume: VolumeRecord = living(catalogue, group)?.clone();
    if volume.hidden {
        return Ok((Outcome::Done, Vec::new()));
    }
    if with_snapshots.is_none() {
        deletion::refuse_volume_with_snapshots(catalogue, group)?;
    }
    (volume.hidden, volume.binned) = (true, Some(binned));
    volume.sharing.end();
    let along = catalogue
        .snapshots_of(group)
        .filter(|own| with_snapshots == Some(true) && !own.hidden);
    let changes: Vec<Change> = along
        .map(|own| hide(own, Some(binned)))
        .chain([Change::Volume(volume)])
        .collect();
    Ok((
        Outcome::Done,
        if changes.len() > 1 {
            deletion::release(catalogue, changes)
        } else {
            changes
        },
    ))
}

pub(crate) fn put_snapshot(catalogue: &Catalogue, group: GroupId, id: SnapshotId, binned: Binned) -> Decision {
    match catalogue.snapshots.get(&(group, id)).filter(|own| !own.hidden) {
        Some(own) if own.phase != SnapshotPhase::Ready || own.is_kept => snapshots::delete(catalogue, group, id),
        found => Ok((Outcome::Done, Vec::from_iter(found.map(|own| hide(own, Some(binned)))))),
    }
}

/// Undeletes a volume, and the snapshots that were deleted with it.
pub(crate) fn undelete_volume(catalogue: &Catalogue, group: GroupId, name: &str) -> Decision {
    let mut volume: VolumeRecord = living(catalogue, group).map_err(|_| not_there())?.clone();
    if !volume.hidden && volume.name == name {
        return Ok((Outcome::Done, Vec::new()));
    }
    let binned: Binned = volume.binned.take().ok_or_else(not_there)?;
    check_volume(name, volume.size_bytes, 1)?;
    if catalogue
        .volume_or_kept(name)
        .is_some_and(|other| other.group != group && !other.deleting)
    {
        return Err(Refusal::Exists(format!(
            "another volume is called '{name}' now: choose a name with --as"
        )));
    }
    (volume.hidden, volume.name) = (false, name.to_owned());
    volume.policy.labels.remove(ORPHANED.key());
    // Asynchronous replication may have continued without this volume, and would never renew its lease.
    volume.policy.labels.remove(COPY_LEASE.key());
    let is_newest = |own: &&SnapshotRecord| {
        !catalogue
            .snapshots_of(group)
            .any(|other| other.name == own.name && (other.id > own.id || !other.hidden))
    };
    let along = catalogue
        .snapshots_of(group)
        .filter(|own| own.binned == Some(binned))
        .filter(is_newest);
    Ok((
        Outcome::Done,
        along
            .map(|own| show(own, &own.name))
            .chain([Change::Volume(volume)])
            .collect(),
    ))
}

pub(crate) fn undelete_snapshot(catalogue: &Catalogue, group: GroupId, id: SnapshotId, name: &str) -> Decision {
    check_snapshot_name(name)?;
    let volume: &VolumeRecord = living(catalogue, group).map_err(|_| not_there())?;
    match catalogue.snapshot_by_name(group, name) {
        Some(own) if own.id == id => return Ok((Outcome::Done, Vec::new())),
        Some(_) => {
            return Err(Refusal::Exists(format!(
                "another snapshot is called '{name}' now: choose a name with --as"
            )));
        }
        None => {}
    }
    let snapshot: &SnapshotRecord = catalogue
        .snapshots
        .get(&(group, id))
        .filter(|own| own.binned.is_some())
        .ok_or_else(not_there)?;
    if catalogue
        .volume_or_kept(&volume.name)
        .is_some_and(|other| other.group != group && !other.deleting)
    {
        return Err(Refusal::Exists(format!(
            "its volume was deleted, and another one is called '{}' now: undelete the volume under another name first",
            volume.name
        )));
    }
    Ok((Outcome::Done, vec![show(snapshot, name)]))
}

/// Purges a bin entry. Purging a volume also purges the snapshots that were deleted before it or with it.
pub(crate) fn purge(catalogue: &Catalogue, item: Item, deleted_unix_s: u64) -> Decision {
    let group: GroupId = item.group;
    if !catalogue
        .bin_of(group)
        .any(|(binned, own)| own == item && (binned.deleted_unix_s == deleted_unix_s || mutated!(LatePurgeHits)))
    {
        return Err(not_there());
    }
    let goes = |(binned, own): &(Binned, Item)| {
        *own == item || (item.snapshot.is_none() && binned.deleted_unix_s <= deleted_unix_s)
    };
    let snapshots = catalogue
        .bin_of(group)
        .filter(goes)
        .filter_map(|(_, own)| catalogue.snapshots.get(&(group, own.snapshot?)));
    let mut volume: VolumeRecord = living(catalogue, group)?.clone();
    volume.binned.take_if(|_| item.snapshot.is_none());
    if volume.hidden && catalogue.bin_of(group).all(|entry| goes(&entry)) && !catalogue.has_visible_snapshots(group) {
        encryption::erase(&mut volume);
    }
    let changes: Vec<Change> = snapshots
        .map(|own| hide(own, None))
        .chain([Change::Volume(volume)])
        .collect();
    Ok((Outcome::Done, deletion::release(catalogue, changes)))
}

/// Removes a replica of a volume in the bin. Replicas on lost disks are removed too, and so is a witness that would be
/// left with a single replica: otherwise the remaining members could not commit.
///
/// Moves are cancelled first, which is enough to remove a newcomer. If one cannot be cancelled, no replica is shed.
pub(crate) fn shed(catalogue: &Catalogue, group: GroupId, replica: ReplicaId) -> Decision {
    let mut volume: VolumeRecord = living(catalogue, group)?.clone();
    let wanted: usize = volume.replicas_wanted();
    let is_newcomer: bool = volume.member_changes.move_of(replica).is_some();
    if let Some(before) = catalogue.group(group) {
        for own in &before.changes.moves {
            // A disk replacement counts its moves, so they cannot be cancelled one by one.
            if before.can_drop_newcomer(own) && catalogue.replaced_disk(own).is_none() {
                volume.member_changes.cancel(own.joining.replica);
            }
        }
    }
    let (members, changes) = (volume.members(), &volume.member_changes);
    let (mut going, staying): (Vec<Member>, Vec<Member>) = members
        .iter()
        .filter(|member| !changes.is_leaving(member.replica))
        .partition(|member| member.replica == replica || catalogue.is_lost_or_replaced(member.disk));
    let copies: usize = staying.iter().filter(|member| !member.is_witness()).count();
    let is_settled: bool = changes.moves.is_empty() && changes.set_aside.is_empty() && !changes.is_salvaging();
    let is_known: bool = is_newcomer || going.iter().any(|own| own.replica == replica);
    if !catalogue.is_only_binned(group) || !is_settled || copies == 0 || !is_known {
        return Err(Refusal::Precondition(format!(
            "volume '{}' cannot spare replica {replica}",
            volume.name
        )));
    }
    going.extend(
        staying
            .iter()
            .filter(|member| member.is_witness() && copies < WITNESS_COUNT),
    );
    volume.policy.replicas = u32::try_from(wanted).ok();
    for member in going {
        volume.member_changes.dismiss(&members, member);
    }
    Ok((Outcome::Done, vec![Change::Volume(volume)]))
}
