//! Moving one replica to another disk: the one mechanism behind rebuilds, drains, rebalancing and manual moves.

use cairn_api::ids::{DiskId, GroupId, NodeId, ReplicaId};
use cairn_core::event::Member;

use crate::catalogue::Catalogue;
use crate::change::{Change, Decision, Outcome, Refusal, founded, invalid};
use crate::commands::settings::living;
use crate::commands::volumes::planned_replicas;
use crate::commands::{clones, drains};
use crate::member_changes::MemberChanges;
use crate::records::{Cluster, ReplicaRecord, VolumeRecord};

/// Decides on [`crate::Command::MoveReplica`].
pub(crate) fn relocate(catalogue: &Catalogue, group: GroupId, replica: ReplicaId, place: (NodeId, DiskId)) -> Decision {
    begin(catalogue, group, replica, place, |volume| {
        clones::refuse_to_move(catalogue, volume)
    })
}

/// Decides on [`crate::PlacementCommand::OptionalMove`].
pub(crate) fn relocate_optionally(
    catalogue: &Catalogue,
    group: GroupId,
    replica: ReplicaId,
    place: (NodeId, DiskId),
) -> Decision {
    let (outcome, mut changes) = relocate(catalogue, group, replica, place)?;
    for change in &mut changes {
        if let Change::Volume(volume) = change
            && let Some(begun) = volume
                .member_changes
                .moves
                .iter_mut()
                .find(|own| own.joining.disk == place.1)
        {
            begun.is_optional = true;
        }
    }
    Ok((outcome, changes))
}

/// Decides on [`crate::PlacementCommand::Rebuild`].
pub(crate) fn rebuild(catalogue: &Catalogue, group: GroupId, replica: ReplicaId, place: (NodeId, DiskId)) -> Decision {
    begin(catalogue, group, replica, place, |volume| {
        clones::check_beside_source(catalogue, volume, replica, place.1)
    })
}

fn begin(
    catalogue: &Catalogue,
    group: GroupId,
    replica: ReplicaId,
    place: (NodeId, DiskId),
    check: impl Fn(&VolumeRecord) -> Result<(), Refusal>,
) -> Decision {
    let cluster: &Cluster = founded(catalogue)?;
    drains::check_places(catalogue, &[place])?;
    let mut cluster = cluster.clone();
    let joining = planned_replicas(catalogue, &mut cluster, &[place])?
        .first()
        .map(ReplicaRecord::member)
        .ok_or_else(|| invalid("place", place.1, "a replica needs a disk"))?;
    if group == GroupId::META {
        let members = cluster.members.clone();
        let changes: &mut MemberChanges = &mut cluster.member_changes;
        if plan(changes, &members, replica, joining, "the meta group")? {
            return Ok((Outcome::Done, vec![Change::Cluster(cluster)]));
        }
        return Ok((Outcome::Done, Vec::new()));
    }
    let mut volume: VolumeRecord = living(catalogue, group)?.clone();
    check(&volume)?;
    let (members, name) = (volume.members(), format!("volume '{}'", volume.name));
    if plan(&mut volume.member_changes, &members, replica, joining, &name)? {
        return Ok((Outcome::Done, vec![Change::Cluster(cluster), Change::Volume(volume)]));
    }
    Ok((Outcome::Done, Vec::new()))
}

/// Plans one move. Returns false if the replica is already leaving.
fn plan(
    changes: &mut MemberChanges,
    members: &[Member],
    replica: ReplicaId,
    joining: Member,
    group: &str,
) -> Result<bool, Refusal> {
    let coming = changes.moves.iter().map(|replica_move| replica_move.joining);
    let Some(old) = members
        .iter()
        .copied()
        .chain(coming)
        .find(|member| member.replica == replica)
    else {
        return Err(Refusal::NotFound(format!("{group} has no replica {replica}")));
    };
    if changes.is_leaving(replica) {
        return Ok(false);
    }
    // One move at a time: with two, the quorum would depend on more replicas that may be absent. A failed newcomer gets
    // a successor at any time, because other moves may be waiting for it.
    if changes.is_under_way() && changes.move_of(replica).is_none() && !changes.may_wait_for_rebuild(members) {
        return Err(Refusal::Precondition(format!(
            "another replica of {group} is being added or removed: retry when that is done"
        )));
    }
    if let Some(member) = changes
        .staying(members, old.disk)
        .iter()
        .find(|member| member.node == joining.node)
    {
        return Err(Refusal::Precondition(format!(
            "node {} holds replica {} of {group} already, and replicas never share one",
            member.node, member.replica
        )));
    }
    changes.plan(members, old.disk, joining);
    Ok(true)
}

/// Decides on [`crate::MaintenanceCommand::CancelMove`].
pub(crate) fn cancel(catalogue: &Catalogue, id: GroupId, joining: ReplicaId) -> Decision {
    let name: String = catalogue.group_name(id);
    let missing = || Refusal::NotFound(format!("replica {joining} of {name} is no longer being added"));
    let group = catalogue.group(id).ok_or_else(missing)?;
    let replica_move = group.changes.move_of(joining).ok_or_else(missing)?;
    // A disk replacement counts its moves, and would not plan a cancelled one again.
    if !group.can_cancel(replica_move) || catalogue.replaced_disk(replica_move).is_some() {
        return Err(Refusal::Precondition(format!(
            "adding replica {joining} of {name} can no longer be cancelled: wait until it finishes, then change the volume"
        )));
    }
    let change: Change = if let Some(mut volume) = group.volume.cloned() {
        volume.member_changes.cancel(joining);
        Change::Volume(volume)
    } else {
        let mut cluster = catalogue.cluster.clone().ok_or_else(missing)?;
        cluster.member_changes.cancel(joining);
        Change::Cluster(cluster)
    };
    Ok((Outcome::Done, vec![change]))
}
