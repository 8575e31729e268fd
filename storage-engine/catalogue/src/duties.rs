//! Reconciling a disk with the catalogue: which replicas it must create and which it must drop.
//!
//! The local copy of the catalogue may be stale. That is harmless for dropping: ids are never reused, so what was removed stays
//! removed. It is not harmless for creating: a replica that was created, lost with its disk's contents and created again from a stale
//! record would vote with an empty log. A replica is therefore created only if the current meta leader's catalogue also asks for it
//! ([`to_make`]).

use std::collections::BTreeSet;

use cairn_api::ids::{DiskId, GroupId, ReplicaId};
use cairn_core::event::GroupSpec;

use crate::catalogue::Catalogue;
use crate::indices::VolumeKey;
use crate::member_changes::MoveStep;
use crate::records::VolumeRecord;

/// What is to be done about a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Duty {
    /// Create the replica as an initial member of a new volume, unless it exists, and report that.
    Make,
    /// Create the replica as one that joins an existing group, unless it exists, and report that.
    Join,
    /// Drop the replica, if it exists, and report that.
    Drop,
    /// Fence the replica, and offer its blocks to the leader until [`crate::donors`] allows dropping it.
    Donate,
    /// The replica was created once and has disappeared. It must not be created again.
    Missing,
}

/// The duties of a disk that holds the replicas `present`, in the order in which they are to be done.
pub fn of_disk(
    view: &Catalogue,
    disk: DiskId,
    present: &BTreeSet<(GroupId, ReplicaId)>,
) -> Vec<(Duty, GroupId, ReplicaId)> {
    among(view, disk, present, view.volumes.with(VolumeKey::OnDisk(disk)))
}

/// Like [`of_disk`], but inspects only the meta group and `volumes`. These must include all volumes that are unsettled
/// or have a replica removed from the disk.
pub fn among<'a>(
    view: &Catalogue,
    disk: DiskId,
    present: &BTreeSet<(GroupId, ReplicaId)>,
    volumes: impl Iterator<Item = &'a VolumeRecord>,
) -> Vec<(Duty, GroupId, ReplicaId)> {
    let removed: Vec<(Duty, GroupId, ReplicaId)> = of_former(view, disk, present).collect();
    // These volumes were deleted while this disk was declared lost, without waiting for it.
    let forgotten = present.iter().filter(|(group, _)| view.is_forgotten(*group));
    let forgotten = forgotten.map(|(group, replica)| (Duty::Drop, *group, *replica));
    let coming = view
        .moves()
        .filter(|(_, own)| own.joining.disk == disk && own.step == MoveStep::Make);
    let coming = coming.map(|(group, own)| (Duty::Join, group, own.joining.replica));
    let members = volumes.flat_map(|volume| volume.replicas.iter().map(move |replica| (volume, replica)));
    let members = members
        .filter(|(_, replica)| replica.disk == disk)
        .filter_map(|(volume, replica)| {
            let is_present = present.contains(&(volume.group, replica.id));
            let duty: Duty = match (volume.deleting, replica.created) {
                (true, _) if is_present || !replica.dropped => Duty::Drop,
                (false, false) => Duty::Make,
                (false, true) if !is_present => Duty::Missing,
                _ => return None,
            };
            Some((duty, volume.group, replica.id))
        });
    // A disk holds one replica of a group, so a successor waits for the donor.
    let donating: BTreeSet<GroupId> = removed
        .iter()
        .filter_map(|(duty, group, _)| (*duty == Duty::Donate).then_some(*group))
        .collect();
    let others = coming.chain(members).filter(|(_, group, _)| !donating.contains(group));
    removed.into_iter().chain(forgotten).chain(others).collect()
}

/// The duties towards the disk's replicas that are no members any more.
pub fn of_former<'a>(
    view: &'a Catalogue,
    disk: DiskId,
    present: &'a BTreeSet<(GroupId, ReplicaId)>,
) -> impl Iterator<Item = (Duty, GroupId, ReplicaId)> {
    view.removed_from(disk).filter_map(|(group, member)| {
        let living: Option<&VolumeRecord> = view.volumes.get(&group).filter(|volume| !volume.deleting);
        let duty: Duty = match living {
            // Until a salvage is complete, any former replica may be needed in the survivor's place.
            Some(volume) if volume.member_changes.is_salvaging() => return None,
            Some(_) if present.contains(&(group, member.replica)) && !member.is_witness() => Duty::Donate,
            _ => Duty::Drop,
        };
        Some((duty, group, member.replica))
    })
}

/// The spec to create a replica with, if the current catalogue still wants it created.
pub fn to_make(current: &Catalogue, group: GroupId, replica: ReplicaId) -> Option<GroupSpec> {
    let group = current.group(group)?;
    let joins = group
        .changes
        .move_of(replica)
        .is_some_and(|own| own.step == MoveStep::Make);
    let Some(volume) = group.volume else {
        return Some(current.cluster.as_ref().filter(|_| joins)?.meta_spec());
    };
    let is_new = volume.replicas.iter().any(|own| own.id == replica && !own.created);
    (joins || is_new).then(|| volume.spec())
}
