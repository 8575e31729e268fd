//! Cancelling work that consists of several moves: additional replicas, a move to another pool, a disk replacement.
//!
//! A cancellation only changes the catalogue, so it succeeds whichever nodes are down. Before [`MoveStep::Switch`] a newcomer simply
//! departs. From then on only the group's own log knows whether it votes, so the move is marked [`MoveStep::Withdraw`], and the group's
//! leader finds out ([`crate::steps`]).

use cairn_api::ids::{DiskId, GroupId, NodeId, ReplicaId};
use cairn_core::event::Member;

use crate::catalogue::Catalogue;
use crate::change::{Change, Decision, Outcome, Refusal, carry_out};
use crate::commands::settings::living;
use crate::group::Group;
use crate::member_changes::{MemberChanges, MoveStep, Replacement, ReplicaMove};
use crate::records::{Cluster, VolumeRecord};

/// The group's record with these moves cancelled; `None` if that changes nothing.
fn without(catalogue: &Catalogue, group: &Group<'_>, moves: &[&ReplicaMove]) -> Option<Change> {
    let mut member_changes: MemberChanges = group.changes.clone();
    for own in moves {
        if group.can_drop_newcomer(own) {
            member_changes.cancel(own.joining.replica);
        } else if own.step > MoveStep::Make {
            // A failed newcomer's successor must be created first, since it may be too late to withdraw the move.
            member_changes.advance(own.joining.replica, MoveStep::Withdraw);
        }
    }
    if member_changes == *group.changes {
        return None;
    }
    Some(match group.volume {
        Some(volume) => Change::Volume(VolumeRecord {
            member_changes,
            ..volume.clone()
        }),
        None => Change::Cluster(Cluster {
            member_changes,
            ..catalogue.cluster.clone()?
        }),
    })
}

/// Decides on [`crate::PlacementCommand::CancelMoves`]. Additions are cancelled together, since a single one would
/// leave an even number of voters.
pub(crate) fn of_moves(catalogue: &Catalogue, id: GroupId, joining: ReplicaId) -> Decision {
    let name: String = catalogue.group_name(id);
    let missing = || Refusal::NotFound(format!("replica {joining} of {name} is no longer being added"));
    let group: Group<'_> = catalogue.group(id).ok_or_else(missing)?;
    let named: &ReplicaMove = group.changes.move_of(joining).ok_or_else(missing)?;
    let is_meant = |own: &&ReplicaMove| *own == named || group.is_addition(named) && group.is_addition(own);
    let moves: Vec<&ReplicaMove> = group.changes.moves.iter().filter(is_meant).collect();
    // A disk replacement counts its moves, so they cannot be cancelled one by one.
    if let Some(old) = moves.iter().find_map(|own| catalogue.replaced_disk(own)) {
        return Err(Refusal::Precondition(format!(
            "{name} moves because disk {0} is being replaced: `cairn disk replace {0} --cancel` cancels that",
            old.whole()
        )));
    }
    Ok((Outcome::Done, Vec::from_iter(without(catalogue, &group, &moves))))
}

/// Decides on [`crate::PlacementCommand::CancelPoolMove`].
pub(crate) fn of_pool_move(catalogue: &Catalogue, group: GroupId) -> Decision {
    let mut volume: VolumeRecord = living(catalogue, group)?.clone();
    let Some(pool) = volume.policy.pool.take() else {
        return Ok((Outcome::Done, Vec::new()));
    };
    if volume.policy.settled_pool.is_none() {
        return Err(Refusal::Precondition(format!(
            "volume '{}' is moving to pool '{pool}', and its earlier pool is not recorded: move it back with --pool",
            volume.name
        )));
    }
    Ok((Outcome::Done, vec![Change::Volume(volume)]))
}

/// Cancels the replacements of these disks, as far as they are unfinished.
pub(crate) fn of_replacements(catalogue: &Catalogue, disks: impl IntoIterator<Item = DiskId>) -> Vec<Change> {
    let (mut after, mut all): (Option<Catalogue>, Vec<Change>) = (None, Vec::new());
    for disk in disks {
        let after: &mut Catalogue = after.get_or_insert_with(|| catalogue.clone());
        let changes: Vec<Change> = of_replacement(after, disk, after.was_lost(disk))
            .map(|(_, changes)| changes)
            .unwrap_or_default();
        carry_out(after, catalogue.applied, &changes);
        all.extend(changes);
    }
    all
}

/// Decides on [`crate::PlacementCommand::CancelReplacement`]. A move that has changed a voter ends as an ordinary one.
pub(crate) fn of_replacement(catalogue: &Catalogue, old: DiskId, stays_lost: bool) -> Decision {
    let regions: Vec<&Replacement> = catalogue.replaced_regions(old).collect();
    if let Some(known) = regions.first().filter(|_| regions.iter().all(|known| known.is_done())) {
        return Err(Refusal::Precondition(format!(
            "disk {} was replaced by {} already: reformat it to use it again",
            old.whole(),
            known.new.whole()
        )));
    }
    let is_there = |member: &Member| regions.iter().any(|known| known.old == member.disk);
    let cancelled = |group: Group<'_>| {
        let leaves = |own: &&ReplicaMove| own.leaving.iter().any(is_there);
        let moves: Vec<&ReplicaMove> = group.changes.moves.iter().filter(leaves).collect();
        without(catalogue, &group, &moves)
    };
    let mut changes: Vec<Change> = catalogue.groups().filter_map(cancelled).collect();
    changes.extend(regions.iter().map(|known| match stays_lost {
        true => Change::Replacement(Replacement {
            new: DiskId::NIL,
            new_node: NodeId::NIL,
            was_lost: false,
            ..**known
        }),
        false => Change::KeepDisk(known.old),
    }));
    Ok((Outcome::Done, changes))
}
