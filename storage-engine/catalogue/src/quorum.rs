//! The quorum check: whether a group keeps its quorum without a given set of nodes.
//!
//! Drain approvals and `cairn what-if` both use it, so they cannot disagree. A voter counts if it is reachable and up to date, and its
//! node has no drain approval.
//!
//! An approval outlasts the moves that are in progress when it is granted, so the quorum must hold in every voter configuration that
//! the group may pass through: new replicas are promoted in any order, and then outgoing ones are removed in any order. A reachable new
//! replica counts even while it lags, because it is promoted only after it has caught up. A dead outgoing replica is removed before its
//! successor is promoted, so it does not count from then on, even if it returns.

use std::collections::BTreeSet;

use cairn_api::ids::NodeId;
use cairn_core::event::Member;

use crate::catalogue::Catalogue;
use crate::group::Group;
use crate::member_changes::MoveStep;
use crate::mutation::mutated;
use crate::observation::Observation;

/// Describes how the group would lose its quorum without these nodes; `None` if it would keep it.
pub(crate) fn loss(
    catalogue: &Catalogue,
    seen: &Observation,
    group: &Group<'_>,
    without: &BTreeSet<NodeId>,
) -> Option<String> {
    let trouble = |member: &Member| {
        if without.contains(&member.node) {
            Some("would be offline")
        } else if catalogue.is_permitted(member.node) && !mutated!(PermitsAddUp) {
            Some("is drained")
        } else if mutated!(PermitCountsLaggards) {
            None
        } else if may_be_removed(group, member) {
            Some("is being removed")
        } else if group.coming().any(|coming| coming == member) {
            (!seen.serves(member.disk)).then_some("does not answer")
        } else {
            seen.trouble(group, member)
                .or_else(|| is_full_witness(seen, member).then_some("is a witness without free space"))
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
            let what: &str = if voters.iter().any(Member::is_witness) {
                "votes"
            } else {
                "replicas"
            };
            format!(
                "{name} would have {left} of {all} {what}{moving}: {}",
                missing.join(", ")
            )
        })
    })
}

/// Whether the member could not stand in for a data replica: less than a twentieth of its disk is free.
fn is_full_witness(seen: &Observation, member: &Member) -> bool {
    let capacity_bytes: u64 = seen.capacities.get(&member.disk).copied().unwrap_or(0);
    member.is_witness()
        && seen
            .free_bytes(member.disk)
            .is_some_and(|free| free < capacity_bytes / 20)
}

/// Whether the leader may already have removed the member, which is not told and still reports as a voter.
fn may_be_removed(group: &Group<'_>, member: &Member) -> bool {
    let mut moves = group.changes.moves.iter();
    moves.any(|own| matches!(own.step, MoveStep::Switch | MoveStep::Withdraw) && own.leaving.contains(member))
}

/// Every set of voters that the group may pass through until its moves are done, the present one first.
fn configurations(group: &Group<'_>) -> Vec<Vec<Member>> {
    let mut all: Vec<Vec<Member>> = vec![group.members.clone()];
    for replica_move in &group.changes.moves {
        // A failed newcomer may have been promoted before it failed.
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
