//! Simulates the planner without waiting for any move's turn. Admission control, `what-if` and dry runs are based on
//! it.
//!
//! It calls the planner's own functions (`needs`, `targets`), and counts each move that they find as done. The planner
//! may later choose other disks, since volumes are still being written. Work that then finds no free space is reported,
//! and can be cancelled.

use std::collections::BTreeSet;

use cairn_api::ids::{NodeId, ReplicaId};
use cairn_core::event::Member;

use super::errors::Blocked;
use super::needs::{self, Need};
use super::targets::Targets;
use super::{counts, second_copy};
use crate::catalogue::Catalogue;
use crate::change::{Refusal, preview};
use crate::command::Command;
use crate::decide::decide;
use crate::group::Group;
use crate::limits::META_MEMBERS;
use crate::member_changes::MemberChanges;
use crate::observation::Observation;

/// What would become of a replica that has to move.
pub(super) struct Fate {
    pub(super) need: Need,
    pub(super) member: Member,
    /// The node of the new replica, `None` if the meta group shrinks instead, or why the replica has to stay.
    pub(super) successor: Result<Option<NodeId>, Blocked>,
}

/// The catalogue as it would be after a command.
pub(super) fn after(catalogue: &Catalogue, command: &Command) -> Result<Catalogue, Refusal> {
    let (_, changes) = decide(catalogue, command)?;
    Ok(preview(catalogue, &changes))
}

/// The cluster as it will be once all pending moves are done, except those of the groups that `is_apart` selects.
pub(super) fn promised<'a>(
    catalogue: &'a Catalogue,
    seen: &'a Observation,
    is_apart: impl Fn(&Group<'a>) -> bool,
) -> Targets<'a> {
    let mut targets = Targets::new(catalogue, seen);
    for group in catalogue
        .groups()
        .filter(|group| !is_apart(group) && !catalogue.is_only_binned(group.id))
    {
        play(&mut targets, &group, |_| true);
    }
    targets
}

/// Simulates the group's moves for the needs that `is_meant` selects, and the addition of its missing replicas.
pub(super) fn play(targets: &mut Targets<'_>, group: &Group<'_>, is_meant: impl Fn(Need) -> bool) -> Vec<Fate> {
    let settled = MemberChanges::default();
    let mut after = Group {
        members: group.planned().copied().collect(),
        changes: &settled,
        ..group.clone()
    };
    let (mut fates, mut tried): (Vec<Fate>, BTreeSet<ReplicaId>) = Default::default();
    while let Some((need, member)) = needs::of_group(targets, &after)
        .into_iter()
        .find(|(need, member)| is_meant(*need) && tried.insert(member.replica))
    {
        let place = if targets.seen.has_quorum(group) {
            needs::place_for(targets, &after, need, &member).or_else(|why| {
                let (witness, disk) = second_copy::place(targets, &after, (need, &member), why)?;
                after.members.retain(|other| *other != witness);
                Ok((witness.node, disk))
            })
        } else {
            Err(Blocked::NoQuorum)
        };
        let successor: Result<Option<NodeId>, Blocked> = match place {
            Ok((node, disk)) => {
                targets.count(&after, &member, disk);
                after.members.retain(|other| *other != member);
                after.members.push(Member { node, disk, ..member });
                Ok(Some(node))
            }
            Err(_) if group.volume.is_none() && after.members.len() > *META_MEMBERS.start() => {
                after.members.retain(|other| *other != member);
                Ok(None)
            }
            Err(why) => Err(why),
        };
        fates.push(Fate {
            need,
            member,
            successor,
        });
    }
    while let Some(kinds) = counts::unmet(&after).map(|count| counts::placeable_kinds(targets, &after, count))
        && !kinds.is_empty()
        && let Ok(places) = targets.add(&after, &kinds)
    {
        let replica = ReplicaId::default();
        let member = |((node, disk), kind)| Member {
            replica,
            node,
            disk,
            kind,
        };
        after.members.extend(places.into_iter().zip(kinds).map(member));
    }
    if after.members != group.members {
        targets.foreseen.insert(
            group.id,
            after
                .members
                .iter()
                .filter(|member| !member.is_witness())
                .map(|member| member.disk)
                .collect(),
        );
    }
    fates
}
