//! Whether a group keeps its majority without some nodes. Permits and `cairn what-if` both ask here, so that they cannot disagree.
//!
//! A voter counts if it answers, is up to date, and its node has no permit to be away. A permit outlasts the moves that are under way when
//! it is granted, so the majority must hold in every set of voters that the group may pass through: newcomers are promoted in any order, and
//! then those who leave are removed in any order. A newcomer counts although it is behind, since it is promoted only when it is not. A dead
//! leaver goes before its successor is promoted; that takes away only a vote that did not count.

use std::collections::BTreeSet;

use cairn_api::ids::NodeId;
use cairn_core::event::Member;

use crate::catalogue::Catalogue;
use crate::group::Group;
use crate::mutation::mutated;
use crate::observation::Observation;

/// Why the group would stop without these nodes, for people; `None` if it would not.
pub(crate) fn loss(
    catalogue: &Catalogue,
    seen: &Observation,
    group: &Group<'_>,
    without: &BTreeSet<NodeId>,
) -> Option<String> {
    let trouble = |member: &Member| {
        if without.contains(&member.node) {
            Some("would be away")
        } else if catalogue.is_permitted(member.node) && !mutated!(PermitsAddUp) {
            Some("is drained")
        } else if mutated!(PermitCountsLaggards) {
            None
        } else if group.coming().any(|coming| coming == member) {
            (!seen.serves(member.disk)).then_some("does not answer")
        } else {
            seen.trouble(group, member)
        }
    };
    configurations(group).into_iter().find_map(|voters| {
        let told = |member: &Member| trouble(member).map(|why| format!("{} {why}", catalogue.node_name(member.node)));
        let missing: Vec<String> = voters.iter().filter_map(told).collect();
        (missing.len() * 2 >= voters.len()).then(|| {
            let moving = if voters == group.members {
                ""
            } else {
                " while its replicas move"
            };
            let (name, left, all) = (
                catalogue.group_name(group.id),
                voters.len() - missing.len(),
                voters.len(),
            );
            format!(
                "{name} would have {left} of {all} replicas{moving}: {}",
                missing.join(", ")
            )
        })
    })
}

/// The sets of voters that the group may have until all that is under way is done, the present one first.
fn configurations(group: &Group<'_>) -> Vec<Vec<Member>> {
    let mut all: Vec<Vec<Member>> = vec![group.members.clone()];
    for replica_move in &group.changes.moves {
        // A newcomer that failed may have been promoted before it did.
        let failed = replica_move
            .leaving
            .iter()
            .filter(|member| !group.members.contains(member));
        for voters in all.clone() {
            for newcomer in failed.clone().chain([&replica_move.joining]) {
                let mut next: Vec<Member> = [&voters[..], &[*newcomer]].concat();
                all.push(next.clone());
                next.retain(|member| member == newcomer || !replica_move.leaving.contains(member));
                all.push(next);
            }
        }
    }
    for departing in &group.changes.departing {
        for mut voters in all.clone() {
            voters.retain(|member| member != departing);
            all.push(voters);
        }
    }
    all
}
