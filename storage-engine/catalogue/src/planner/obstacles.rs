//! Finds the former replicas that keep a volume from being rebuilt: a disk holds one replica of a group, and has only so much space.
//!
//! They are kept as [donors](crate::donors) otherwise. So one counts only if the rebuild could really begin without it, and could not
//! with it.

use std::collections::BTreeSet;

use cairn_api::ids::{GroupId, ReplicaId};
use cairn_core::event::Member;

use super::targets::Targets;
use super::{counts, needs};
use crate::group::Group;
use crate::member_changes::MemberChanges;

/// The former replicas that block the rebuild of these groups, for which the plan has found no disk.
pub(super) fn find(targets: &mut Targets<'_>, waiting: impl Iterator<Item = GroupId>) -> BTreeSet<ReplicaId> {
    let (catalogue, seen) = (targets.catalogue, targets.seen);
    let mut found: BTreeSet<ReplicaId> = BTreeSet::new();
    // Pausing rebuilds gives users time to export a fenced replica.
    let waiting = waiting.filter(|_| !catalogue.rebuilds().is_paused);
    for group in waiting.filter_map(|id| catalogue.group(id)) {
        let former = group.changes.removed.iter().filter(|member| seen.serves(member.disk));
        let mut gone: Vec<Member> = former.copied().collect();
        if gone.is_empty() || !fits_without(targets, &group, &gone) {
            continue;
        }
        for member in gone.clone() {
            let fewer: Vec<Member> = gone.iter().copied().filter(|other| *other != member).collect();
            if fits_without(targets, &group, &fewer) {
                gone = fewer;
            }
        }
        found.extend(gone.iter().map(|member| member.replica));
    }
    found
}

/// Whether the group would get a new replica if these former ones were dropped.
fn fits_without(targets: &mut Targets<'_>, group: &Group<'_>, gone: &[Member]) -> bool {
    let mut changes: MemberChanges = group.changes.clone();
    changes.removed.retain(|member| !gone.contains(member));
    let vacated = Group {
        changes: &changes,
        ..group.clone()
    };
    let mut free_before: Vec<(Member, u64)> = Vec::new();
    for member in gone {
        let reported: Option<u64> = targets.seen.replicas.get(&member.replica).map(|own| own.stored_bytes);
        if let Some(own) = targets.layout.disks.get_mut(&member.disk) {
            free_before.push((*member, own.free_bytes));
            own.free_bytes += reported.unwrap_or_else(|| targets.seen.stored_bytes(group));
        }
    }
    let fits: bool = counts::can_grow(targets, &vacated)
        || needs::of_group(targets, &vacated)
            .iter()
            .any(|(need, member)| needs::place_for(targets, &vacated, *need, member).is_ok());
    for (member, free_bytes) in free_before.into_iter().rev() {
        if let Some(own) = targets.layout.disks.get_mut(&member.disk) {
            own.free_bytes = free_bytes;
        }
    }
    fits
}
