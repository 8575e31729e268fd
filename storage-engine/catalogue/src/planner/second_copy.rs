//! The last place for the second data replica of a volume with two: the node of its witness.
//!
//! A node has one member of a group, so the witness yields its node first. It is added again as soon as any node can take it. Every step
//! is an ordinary change of members, derived from the catalogue, so a new meta leader resumes at any of them.
//!
//! # A replica that is lost
//! With a leader A, a lost B and a witness W, one command removes B and W. Then the volume grows to two data replicas (`counts`).
//!
//! | voters | if A's node stops | if W's node stops |
//! |---|---|---|
//! | A, B and W; then A and W | the volume waits for A, as it did before | it waits for W, as it did before |
//! | A, while W is dropped and the new replica catches up | it waits for A | it serves, and the rebuild waits or is cancelled |
//! | A and the new replica | it waits for A | it waits for that node |
//!
//! **No acknowledged write is dropped with W.** Its removal commits only if A has stored it, and so all entries before it.
//!
//! **W stays for as long as B may return.** B and W together are a second copy of every write, and a quorum: if A's disk died, the volume
//! would go on with them. So a timeout is no reason to drop W, however long. It takes a user who removes B's node or disk, an engine that
//! reports that disk as failed, or a W that has lost its vote already because the volume went on alone.
//!
//! **Without B, W protects no write against the loss of A**: it has only the changes since B's last entry. Keeping it would leave the whole
//! volume on one disk indefinitely, and stop its writes once W is full. So new writes have one copy until the rebuild ends, like all older
//! data. W could still repair a recent block, so it goes only if no other disk can take the replica, and the copy can begin at once. The
//! copy's space and its turn are reserved from then on.
//!
//! # A replica that has to leave, and still serves
//! W moves to another node if one can take it. Otherwise it is removed while both replicas are up to date. B then moves as usual, so there
//! are two full copies throughout. Without W the volume stops with either node. That price is paid only for a retirement or a disk's removal
//! that can then end. A failing disk is no reason: if it died during the copy, it would take the quorum along.
//!
//! # Mixed versions
//! Release 0.1.0 carries out all steps, but its planner would not add a replica without a witness. So nothing begins while it could lead.

use cairn_api::ids::{DiskId, GroupId, NodeId, ReplicaId};
use cairn_core::event::{Member, MemberKind};

use super::errors::Blocked;
use super::needs::{self, Need};
use super::targets::{Targets, unplaced};
use crate::catalogue::Catalogue;
use crate::command::Command;
use crate::commands::clones::refuse_to_move;
use crate::group::Group;
use crate::indices::VolumeKey;
use crate::member_changes::MemberChanges;
use crate::observation::{ReplicaReport, ReplicaRole};
use crate::records::VolumePhase;
use crate::shape::{Shape, WITNESS_COUNT};

/// Whether a data replica with this need cannot stay, so that it may take the place of the witness.
const fn is_final(need: Need) -> bool {
    matches!(need, Need::Lost | Need::Retire | Need::Remove)
}

fn wants_two(group: &Group<'_>) -> bool {
    let count: Option<u32> = group.volume.and_then(|volume| volume.policy.replicas);
    count.is_some_and(|count| count as usize == WITNESS_COUNT)
}

/// These members, with `member` among them even if it is only a stand-in.
fn including<'m>(members: impl Iterator<Item = &'m Member>, member: &Member) -> Vec<Member> {
    members.copied().filter(|own| own != member).chain([*member]).collect()
}

/// Where the replica would go once the group's changes are done, and its former replicas are dropped.
fn later_place(targets: &Targets<'_>, group: &Group<'_>, need: Need, member: &Member) -> Option<(NodeId, DiskId)> {
    let none = MemberChanges::default();
    let settled = Group {
        members: including(group.planned(), member),
        changes: &none,
        ..group.clone()
    };
    needs::place_for(targets, &settled, need, member).ok()
}

/// Whether the meta group cannot leave the member's disk either. A node has to be added then, which takes both.
fn keeps_meta_member(targets: &Targets<'_>, need: Need, member: &Member) -> bool {
    targets.catalogue.group(GroupId::META).is_some_and(|meta| {
        let mut beside = meta.planned().filter(|own| own.disk == member.disk);
        beside.any(|own| later_place(targets, &meta, need, own).is_none() && !needs::can_shrink(targets, &meta, own))
    })
}

/// Whether an engine of the previous release could lead the meta group, or would refuse the command because of a clone or of a replica
/// that was never created.
fn waits_for_upgrade(targets: &Targets<'_>, group: &Group<'_>) -> bool {
    let is_pinned: bool = group.volume.is_some_and(|volume| {
        refuse_to_move(targets.catalogue, volume).is_err() || volume.phase() != VolumePhase::Ready
    });
    let mut outdated = targets
        .catalogue
        .nodes
        .values()
        .filter(|node| targets.seen.outdated.contains(&node.id));
    outdated.any(|node| is_pinned || !targets.catalogue.is_gone(node))
}

/// Whether a replica that is declared lost could come back, and then make a quorum and a full copy with the witness.
fn may_return(targets: &Targets<'_>, member: &Member, witness: &Member) -> bool {
    let (catalogue, seen) = (targets.catalogue, targets.seen);
    let report: Option<&ReplicaReport> = seen.replicas.get(&witness.replica);
    catalogue.is_lost(member.disk)
        && !catalogue.is_written_off(member.disk)
        && !seen.failed.contains(&member.disk)
        && !seen.is_void(member)
        && report.is_none_or(|own| own.role != ReplicaRole::Learner)
}

/// The command with which a user confirms the loss of the member's disk. A node that answers cannot be removed.
fn confirmation(targets: &Targets<'_>, member: &Member) -> String {
    let mut reports = targets.seen.nodes.iter();
    // A disk that still serves is lost only in a forecast, with its node.
    if !targets.seen.serves(member.disk) && reports.any(|own| own.node == member.node && own.disks.is_ok()) {
        format!("cairn disk remove {}", member.disk.whole())
    } else {
        format!("cairn cluster remove {}", targets.catalogue.node_name(member.node))
    }
}

/// The witness that would yield, and the disk on its node that would take the data replica. `why` says why no other
/// disk does. The error is the reason that a user can act on.
pub(super) fn place(
    targets: &Targets<'_>,
    group: &Group<'_>,
    (need, member): (Need, &Member),
    why: Blocked,
) -> Result<(Member, DiskId), Blocked> {
    let Some(witness) = group.members.iter().copied().find(Member::is_witness) else {
        return Err(why);
    };
    // A disk that has lost only this replica gets it again (`counts::vacate`).
    let has_own_disk: bool = targets.seen.is_void(member) && !targets.catalogue.is_lost(member.disk);
    if member.is_witness()
        || has_own_disk
        || !is_final(need)
        || !wants_two(group)
        || Shape::of(&group.members).data > WITNESS_COUNT
        || group.changes.is_under_way()
        || targets.catalogue.is_only_binned(group.id)
        || later_place(targets, group, need, member).is_some()
        || need != Need::Lost && keeps_meta_member(targets, need, member)
    {
        return Err(why);
    }
    let without = Group {
        members: including(group.members.iter().filter(|own| !own.is_witness()), member),
        ..group.clone()
    };
    let found = targets.best(&without, member, targets.pool(group), |own| {
        own.node.id == witness.node && !own.node.drain.is_requested()
    });
    match found {
        Ok(_) if may_return(targets, member, &witness) => Err(Blocked::MayReturn {
            node: targets.catalogue.node_name(witness.node),
            command: confirmation(targets, member),
        }),
        Ok(_) if waits_for_upgrade(targets, group) => Err(Blocked::WitnessStays {
            node: targets.catalogue.node_name(witness.node),
            until: "all engines are upgraded",
        }),
        Ok(own) => Ok((witness, own.disk.id)),
        Err(reason) if matches!(why, Blocked::OnlyWitnessNode { .. }) => Err(reason),
        Err(_) => Err(why),
    }
}

/// The command that frees the witness's node for a data replica, which has no other place because of `why`. `None`
/// while the copy would have to wait for others.
pub(super) fn begin(
    targets: &mut Targets<'_>,
    group: &Group<'_>,
    (need, member): (Need, &Member),
    why: Blocked,
) -> Result<Option<Command>, Blocked> {
    let (witness, disk): (Member, DiskId) = place(targets, group, (need, member), why)?;
    let (catalogue, seen) = (targets.catalogue, targets.seen);
    let stays = |until: &'static str| Blocked::WitnessStays {
        node: catalogue.node_name(witness.node),
        until,
    };
    if catalogue.rebuilds().is_paused {
        return Err(stays("you run `cairn cluster rebuilds --resume`"));
    }
    let is_gone: bool = need == Need::Lost && (!seen.is_alive(member.disk) || seen.is_void(member));
    let mut staying = group
        .members
        .iter()
        .filter(|own| !own.is_witness() && (*own != member || !is_gone));
    if staying.any(|own| seen.trouble(group, own).is_some()) {
        return Err(stays("its replicas are up to date, or declared lost"));
    }
    if !is_gone
        && let Ok(moved) = targets.begin(group, &witness, targets.pool(group), |own| {
            own.node.id != witness.node && !own.node.drain.is_requested()
        })
    {
        return Ok(moved.map(|(command, _)| command));
    }
    if !targets.can_send(group) || !targets.can_receive(disk, seen.stored_bytes(group)) {
        return Ok(None);
    }
    let leaves = |own: &&Member| **own == witness || is_gone && *own == member;
    let going: Vec<ReplicaId> = group.members.iter().filter(leaves).map(|own| own.replica).collect();
    let command: Command = targets.accepted(Command::SetReplicas {
        group: group.id,
        coming: Vec::new(),
        going,
    })?;
    targets.count(group, member, disk);
    Ok(Some(command))
}

/// The data replica that a volume without a witness still has to place, with its need.
fn unplaced_replica(targets: &Targets<'_>, group: &Group<'_>) -> Option<(Need, Member)> {
    if !wants_two(group) || !group.changes.moves.is_empty() || group.planned().any(Member::is_witness) {
        return None;
    }
    if group.planned().count() < WITNESS_COUNT {
        return Some((Need::Lost, unplaced(0, MemberKind::Data)));
    }
    group.planned().find_map(|member| {
        let need: Need = needs::evicts(targets.catalogue, group, member).filter(|need| is_final(*need))?;
        Some((need, *member))
    })
}

/// The group's witness, while it is being removed or dropped.
fn yielding(targets: &Targets<'_>, group: &Group<'_>) -> Option<Member> {
    let mut former = group.changes.departing.iter().chain(&group.changes.removed);
    former
        .find(|own| own.is_witness() && targets.seen.serves(own.disk))
        .copied()
}

/// Counts the copies for which witnesses are yielding as begun, so that no other move takes their space or their turn.
pub(super) fn reserve(targets: &mut Targets<'_>) {
    let catalogue: &Catalogue = targets.catalogue;
    for group in catalogue.groups_with(VolumeKey::Unsettled) {
        if let Some(witness) = yielding(targets, &group)
            && let Some((need, member)) = unplaced_replica(targets, &group)
        {
            let (node, disk): (NodeId, DiskId) =
                later_place(targets, &group, need, &member).unwrap_or((witness.node, witness.disk));
            if node == witness.node {
                targets.count(&group, &member, disk);
            }
        }
    }
}

/// Whether a data replica has to move before a witness is added, which might take the only node that it can go to.
pub(super) fn goes_first(targets: &Targets<'_>, group: &Group<'_>) -> bool {
    Shape::of(&group.members).data == WITNESS_COUNT
        && unplaced_replica(targets, group).is_some_and(|(need, member)| {
            yielding(targets, group).is_some() || later_place(targets, group, need, &member).is_some()
        })
}
