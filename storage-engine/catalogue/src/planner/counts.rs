//! Keeps each volume at its stored replica count, and completes stored records that have no pool.
//!
//! A volume with too few replicas grows to the next odd number, so that it does not wait for five destinations when
//! there are three. One with too many drops its least useful replicas, but only if a quorum remains at every step.
//!
//! Between two and three replicas, the new member is added before the old one is removed. That takes a fourth node. Without one, the
//! old member goes first and the new one takes its node. The two data replicas are then both needed until the new member votes.
//!
//! A volume with two replicas that is down to one gets its second even if no node is left for a witness (`second_copy`).

use std::collections::BTreeSet;

use cairn_api::ids::{DiskId, GroupId, NodeId, ReplicaId};
use cairn_core::event::{Member, MemberKind};

use super::errors::Blocked;
use super::needs::Need;
use super::targets::{Targets, unplaced};
use super::{Proposal, second_copy};
use crate::catalogue::Catalogue;
use crate::command::{Command, PlacementCommand};
use crate::decide::decide;
use crate::group::Group;
use crate::member_changes::MemberChanges;
use crate::quorum;
use crate::records::VolumeRecord;
use crate::shape::{Shape, WITNESS_COUNT};

/// The most records that one plan completes. Each costs a commit, which delays rebuilds.
const RECORDS_MAX: usize = 64;

/// Whether the member is a witness beside a single data replica, with no other one joining. A successor could never
/// catch up, because the witness's stored blocks can be discarded only once there is a second data replica.
pub(super) fn holds_second_copy(group: &Group<'_>, member: &Member) -> bool {
    member.is_witness() && group.all().filter(|own| !own.is_witness()).count() < WITNESS_COUNT
}

/// Stores the present pool of each volume that has none, as in catalogues from before version 6 of the rules.
pub(super) fn complete_records(catalogue: &Catalogue) -> Vec<Proposal> {
    let volumes = catalogue
        .volumes
        .values()
        .filter(|volume| !volume.deleting && volume.policy.settled_pool.is_none());
    let proposal = |volume: &VolumeRecord| (record_of(catalogue, volume), "a volume's pool and count are stored");
    volumes.take(RECORDS_MAX).map(proposal).collect()
}

/// The command that stores a volume's present pool and count.
pub fn record_of(catalogue: &Catalogue, volume: &VolumeRecord) -> Command {
    let pool: &str = catalogue.main_pool(volume).unwrap_or_else(|| catalogue.pool_of(volume));
    PlacementCommand::Record {
        group: volume.group,
        pool: pool.to_owned(),
        replicas: None,
        restore_bytes: 0,
    }
    .into()
}

/// The volume's stored replica count, if its members do not match it.
pub(super) fn unmet(group: &Group<'_>) -> Option<u32> {
    group
        .volume?
        .policy
        .replicas
        .filter(|count| Shape::wanted(*count as usize) != Shape::of(&group.members))
}

/// Describes for users how a group differs from its replica count.
pub(super) fn difference(shape: Shape, count: u32) -> String {
    match shape.witnesses {
        0 if shape.data == WITNESS_COUNT && count as usize == WITNESS_COUNT => "has no witness".to_owned(),
        _ => format!("has {} of {count} replicas", shape.data),
    }
}

/// The kinds of the members to add next; none if some must be removed first. Without a witness, they bring the group to
/// three or five members.
pub(super) fn next_kinds(members: &[Member], count: u32) -> Vec<MemberKind> {
    let (shape, count): (Shape, usize) = (Shape::of(members), count as usize);
    let more: usize = match shape.data {
        0..=3 if count == WITNESS_COUNT => count.saturating_sub(shape.data) + usize::from(shape.witnesses == 0),
        data if data >= count => 0,
        data @ 0..3 => 3 - data,
        data if shape.witnesses == 0 => 5_usize.saturating_sub(data),
        _ => 0,
    };
    shape.next_kinds(count, more).collect()
}

/// Like [`next_kinds`], but without the witness if there is a place only for the second data replica.
pub(super) fn placeable_kinds(targets: &Targets<'_>, group: &Group<'_>, count: u32) -> Vec<MemberKind> {
    let mut kinds: Vec<MemberKind> = next_kinds(&group.members, count);
    if kinds == [MemberKind::Data, MemberKind::Witness] && targets.places(group, &kinds).is_err() {
        kinds.pop();
    }
    kinds
}

/// How many members of each kind to remove when none is to be added.
pub(super) fn excess(shape: Shape, count: usize) -> Shape {
    // A witness joins at most three data replicas.
    let kept: usize = if count == WITNESS_COUNT && shape.data > 3 {
        3
    } else {
        count
    };
    Shape {
        data: shape.data.saturating_sub(kept),
        witnesses: shape.witnesses.saturating_sub(Shape::wanted(count).witnesses),
    }
}

/// The command for the next step towards the replica count; `None` while too many other moves are running.
pub(super) fn plan(targets: &mut Targets<'_>, group: &Group<'_>, count: u32) -> Result<Option<Command>, Blocked> {
    if targets.seen.leader(group).is_none() {
        return Err(Blocked::NoQuorum);
    }
    if !next_kinds(&group.members, count).is_empty() && !targets.can_send(group) {
        return Ok(None);
    }
    if count as usize == WITNESS_COUNT && Shape::of(&group.members).data < WITNESS_COUNT {
        let kinds: Vec<MemberKind> = placeable_kinds(targets, group, count);
        return match targets.add(group, &kinds) {
            Ok(coming) => command(targets, group, count, coming, Vec::new()).map(Some),
            Err(why) => second_copy::begin(targets, group, (Need::Lost, &unplaced(0, MemberKind::Data)), why),
        };
    }
    let (coming, going): Step = step(targets, group, count)?;
    command(targets, group, count, coming, going).map(Some)
}

/// The nodes and disks of the members to add, and the members to remove.
pub(super) type Step = (Vec<(NodeId, DiskId)>, Vec<ReplicaId>);

pub(super) fn step(targets: &mut Targets<'_>, group: &Group<'_>, count: u32) -> Result<Step, Blocked> {
    let (shape, kinds): (Shape, Vec<MemberKind>) = (Shape::of(&group.members), next_kinds(&group.members, count));
    if !kinds.is_empty() {
        match targets.add(group, &kinds) {
            Ok(coming) => return Ok((coming, Vec::new())),
            Err(_) if (shape.data, count as usize) == (3, WITNESS_COUNT) => {}
            Err(_) if shape == Shape::wanted(WITNESS_COUNT) && targets.could_replace_witness(group) => {}
            Err(why) => return Err(why),
        }
    }
    Ok((Vec::new(), surplus(targets, group, excess(shape, count as usize))?))
}

/// Whether the group has too few members, and there are disks for the next ones.
pub(super) fn has_places(targets: &Targets<'_>, group: &Group<'_>) -> bool {
    unmet(group).is_some_and(|count| targets.places(group, &next_kinds(&group.members, count)).is_ok())
}

/// Whether the group has too few members, and the next ones could be added.
pub(super) fn can_grow(targets: &Targets<'_>, group: &Group<'_>) -> bool {
    unmet(group).is_some_and(|count| {
        let kinds: Vec<MemberKind> = placeable_kinds(targets, group, count);
        !kinds.is_empty()
            && targets.places(group, &kinds).is_ok_and(|larger| {
                let coming = larger.members[group.members.len()..]
                    .iter()
                    .map(|member| (member.node, member.disk));
                command(targets, group, count, coming.collect(), Vec::new()).is_ok()
            })
    })
}

/// The command for a step, if the catalogue would accept it. A volume that was salvaged, or lacks the second of two
/// replicas, does not wait for its clones, which may never be flattened.
fn command(
    targets: &Targets<'_>,
    group: &Group<'_>,
    count: u32,
    coming: Vec<(NodeId, DiskId)>,
    going: Vec<ReplicaId>,
) -> Result<Command, Blocked> {
    let lacks_second: bool = count as usize == WITNESS_COUNT && Shape::of(&group.members).data < WITNESS_COUNT;
    let may_regrow: bool = going.is_empty() && (group.changes.generation() > 0 || lacks_second);
    let group: GroupId = group.id;
    let usual: PlacementCommand = PlacementCommand::SetCount {
        group,
        from: Some(count),
        to: count,
        coming: coming.clone(),
        going,
    };
    match targets.accepted(usual.into()) {
        Err(_) if may_regrow => targets.accepted(PlacementCommand::Regrow { group, coming }.into()),
        verdict => verdict,
    }
}

/// Removes a member whose disk is in service but has lost the replica, so that it can be rebuilt there. A disk has at
/// most one replica of a group.
pub(super) fn vacate(targets: &Targets<'_>, group: &Group<'_>, member: &Member) -> Option<Command> {
    let (catalogue, seen) = (targets.catalogue, targets.seen);
    let count: u32 = group.volume?.policy.replicas?;
    let is_usable: bool = seen.serves(member.disk) && !catalogue.is_lost_or_replaced(member.disk);
    let mut others = group.members.iter().filter(|other| *other != member);
    let are_others_well: bool = others.all(|other| seen.trouble(group, other).is_none());
    let (coming, going): Step = (Vec::new(), vec![member.replica]);
    let command: Command = match Shape::of(&group.members).witnesses {
        0 => PlacementCommand::SetCount {
            group: group.id,
            from: Some(count),
            to: count,
            coming,
            going,
        }
        .into(),
        _ => Command::SetReplicas {
            group: group.id,
            coming,
            going,
        },
    };
    let is_due: bool = seen.is_void(member) && is_usable && are_others_well;
    (is_due && decide(catalogue, &command).is_ok()).then_some(command)
}

/// Chooses `excess` members to remove: first unhealthy or drained ones, then those that share a zone, last the leader.
pub(super) fn surplus(targets: &Targets<'_>, group: &Group<'_>, mut excess: Shape) -> Result<Vec<ReplicaId>, Blocked> {
    let (catalogue, seen) = (targets.catalogue, targets.seen);
    let leader: Option<Member> = seen.leader(group).map(|(leader, _)| leader);
    let mut departing: Vec<Member> = group.members.clone();
    departing.sort_by_cached_key(|member| {
        let shared = targets
            .layout
            .disks
            .get(&member.disk)
            .map(|own| own.shared(&targets.beside(group, member)));
        let is_useful: bool = seen.trouble(group, member).is_none() && !catalogue.is_permitted(member.node);
        (is_useful, std::cmp::Reverse(shared), leader == Some(*member))
    });
    departing.retain(|member| {
        let left: &mut usize = if member.is_witness() {
            &mut excess.witnesses
        } else {
            &mut excess.data
        };
        std::mem::replace(left, left.saturating_sub(1)) > 0
    });
    let going: Vec<ReplicaId> = departing.iter().map(|member| member.replica).collect();
    let (settled, mut smaller): (MemberChanges, Vec<Member>) = (MemberChanges::default(), group.members.clone());
    for member in departing {
        smaller.retain(|other| *other != member);
        let after = Group {
            members: smaller.clone(),
            changes: &settled,
            ..group.clone()
        };
        // The leader may be among the removed members, so the others' health is judged in the present group.
        let lacking = after
            .members
            .iter()
            .filter(|own| seen.trouble(group, own).is_some() || catalogue.is_permitted(own.node));
        if lacking.count() * 2 >= after.members.len() {
            let loss: Option<String> = quorum::loss(catalogue, seen, &after, &BTreeSet::new());
            return Err(loss.map_or(Blocked::TooFewUpToDate, Blocked::QuorumLoss));
        }
    }
    Ok(going)
}
