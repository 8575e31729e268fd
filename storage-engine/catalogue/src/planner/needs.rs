//! Finds the replicas that must move: those that are lost, on a failing disk or a node that must be emptied, in the wrong
//! pool or zone, or due back after a drain.
//!
//! When several nodes retire and places are scarce, a node only becomes empty if all groups leave the same one first. So there is one
//! order for all of them: a node that somebody waits to delete, then the others by id.

use std::collections::BTreeSet;

use cairn_api::ids::{DiskId, GroupId, NodeId};
use cairn_core::event::Member;

use super::errors::{Blocked, Unmet};
use super::targets::Targets;
use crate::catalogue::Catalogue;
use crate::group::Group;
use crate::layout::{self, Candidate};
use crate::limits::META_MEMBERS;
use crate::member_changes::MemberChanges;
use crate::quorum;

/// Why a replica has to move, the most urgent first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Need {
    Lost,
    Stranded,
    Retire,
    Remove,
    Drain,
    Failing,
    Pool,
    Zone,
    Spread,
    Home(NodeId),
}

impl Need {
    pub(super) const fn reason(self) -> &'static str {
        match self {
            Self::Lost => "it is lost",
            Self::Stranded => "the volume that it is a clone of was rebuilt on another disk",
            Self::Retire => "its node is being retired",
            Self::Remove => "its disk is being removed",
            Self::Drain => "its node is drained, and it is the only one",
            Self::Failing => "its disk is failing",
            Self::Pool => "it belongs in another pool",
            Self::Zone => "it belongs in another zone",
            Self::Spread => {
                "the volume would stop without its node, or without its zone or rack despite a strict spread"
            }
            Self::Home(_) => "the node that it left for a drain is back",
        }
    }

    /// Whether a disk meets the need, if it can take the replica at all.
    pub(super) fn is_met_by(self, own: &Candidate<'_>) -> bool {
        match self {
            Self::Lost | Self::Stranded => true,
            Self::Home(home) => own.node.id == home,
            Self::Retire | Self::Remove | Self::Drain | Self::Failing | Self::Pool | Self::Zone | Self::Spread => {
                !own.node.drain.is_requested()
            }
        }
    }
}

/// Why a replica must leave its disk or node, judging by the catalogue alone.
pub(super) fn evicts(catalogue: &Catalogue, group: &Group<'_>, member: &Member) -> Option<Need> {
    if catalogue.is_lost(member.disk) {
        return Some(Need::Lost);
    }
    // A salvaged catalogue can learn of members on disks that it does not know, or has removed.
    let node = catalogue
        .nodes
        .get(&member.node)
        .filter(|node| node.disks.iter().any(|disk| disk.id == member.disk));
    let Some(node) = node.filter(|_| !catalogue.is_out_for_good(member.disk)) else {
        return (catalogue.generation() > 0).then_some(Need::Lost);
    };
    let drain = &node.drain;
    if drain.retires() {
        return Some(Need::Retire);
    }
    if catalogue.is_leaving(member.disk) {
        return Some(Need::Remove);
    }
    (drain.is_requested() && group.members.len() == 1 && !catalogue.is_only_binned(group.id)).then_some(Need::Drain)
}

/// The group's replicas that have to move and could now, the most urgent first.
pub(super) fn of_group<'a>(targets: &Targets<'a>, group: &Group<'a>) -> Vec<(Need, Member)> {
    let (catalogue, seen) = (targets.catalogue, targets.seen);
    if group.changes.is_under_way() {
        let staying = (group.members.iter()).filter(|member| {
            group.changes.may_wait_for_rebuild(&group.members) && !group.changes.is_leaving(member.replica)
        });
        let lost = group
            .coming()
            .chain(staying)
            .filter(|member| evicts(catalogue, group, member) == Some(Need::Lost));
        return lost.map(|member| (Need::Lost, *member)).collect();
    }
    let need = |member: &Member| {
        if seen.is_void(member) {
            return Some(Need::Lost);
        }
        evicts(catalogue, group, member).or_else(|| {
            if targets.is_stranded(group, member) {
                return Some(Need::Stranded);
            }
            if seen.failing.contains(&member.disk) {
                return Some(Need::Failing);
            }
            let policy = &group.volume?.policy;
            if policy.wanted_pool().is_some_and(|pool| {
                !targets
                    .pool_at(member)
                    .is_some_and(|own| layout::is_in_pool(member.kind, own, pool))
            }) {
                return Some(Need::Pool);
            }
            if catalogue
                .nodes
                .get(&member.node)
                .is_some_and(|node| !policy.allows_zone(node.zone()))
            {
                return Some(Need::Zone);
            }
            if is_crowded(targets, group, member, policy.is_strict) {
                return Some(Need::Spread);
            }
            let home = catalogue.nodes.get(&policy.home?)?;
            let is_back = !home.drain.is_requested() && home.disks.iter().any(|disk| seen.serves(disk.id));
            (is_back && group.members.len() == 1 && member.node != home.id).then_some(Need::Home(home.id))
        })
    };
    let mut needs: Vec<(Need, Member)> = group
        .members
        .iter()
        .filter_map(|member| Some((need(member)?, *member)))
        .collect();
    needs.sort_by_key(|(need, member)| {
        let turn: Option<(bool, NodeId)> =
            (*need == Need::Retire).then(|| (!is_awaited(catalogue, member), member.node));
        (*need, turn, (*need == Need::Failing).then_some(member.disk))
    });
    needs
}

pub(super) fn is_awaited(catalogue: &Catalogue, member: &Member) -> bool {
    let node = catalogue.nodes.get(&member.node);
    node.is_some_and(|node| node.drain.is_awaited())
}

/// Whether the replica violates a strict spread, or shares its node with another, as a disk replacement may allow.
fn is_crowded(targets: &Targets<'_>, group: &Group<'_>, member: &Member, is_strict: bool) -> bool {
    let is_spread = |own: &Candidate<'_>| {
        targets.layout.is_spread(
            own,
            &targets.beside(group, member),
            group.votes_with(group.members.len()),
        )
    };
    group
        .members
        .iter()
        .any(|other| other != member && other.node == member.node)
        || is_strict && !targets.layout.disks.get(&member.disk).is_none_or(is_spread)
}

/// The pool in which to place a replica. An urgent move does not wait for free space in the pool that the volume is
/// moving to, nor in one that its disks have left.
pub(super) fn pool_for<'a>(targets: &Targets<'a>, group: &Group<'a>, need: Need, member: &Member) -> Option<&'a str> {
    let wanted: &str = targets.pool(group)?;
    let pools = [
        Some(wanted),
        group.volume?.policy.settled_pool.as_deref(),
        targets.pool_at(member).filter(|_| !member.is_witness()),
    ];
    if need >= Need::Pool || pools.iter().flatten().all(|pool| *pool == wanted) {
        return Some(wanted);
    }
    let has_place = |pool: &&str| {
        targets
            .candidates(group, member, Some(pool), |own| need.is_met_by(own))
            .is_ok()
    };
    pools.into_iter().flatten().find(has_place).or(Some(wanted))
}

/// Where the replica would move, ignoring the limit on concurrent moves.
pub(super) fn place_for<'a>(
    targets: &Targets<'a>,
    group: &Group<'a>,
    need: Need,
    member: &Member,
) -> Result<(NodeId, DiskId), Blocked> {
    let pool: Option<&str> = pool_for(targets, group, need, member);
    targets
        .best(group, member, pool, |own| need.is_met_by(own))
        .map(Candidate::place)
}

/// The error for a replica that has to move and cannot.
pub(super) fn unmet(catalogue: &Catalogue, group: GroupId, need: Need, member: &Member, why: Blocked) -> Unmet {
    let purge: Option<String> = (catalogue.volumes.get(&group))
        .filter(|_| catalogue.is_only_binned(group))
        .map(|volume| {
            format!(
                "; the volume is in the bin, and `cairn bin empty {}` purges it",
                volume.name
            )
        });
    Unmet {
        group: catalogue.group_name(group),
        node: catalogue.node_name(member.node),
        reason: need.reason(),
        why: Box::new(why),
        remedy: purge.unwrap_or_default(),
    }
}

/// Whether this is the meta group, and it can drop a member for which there is no other node, as a cluster shrinks.
pub(super) fn can_shrink(targets: &Targets<'_>, group: &Group<'_>, member: &Member) -> bool {
    let changes = MemberChanges {
        departing: vec![*member],
        ..MemberChanges::default()
    };
    let smaller = Group {
        changes: &changes,
        ..group.clone()
    };
    group.id == GroupId::META
        && !group.changes.is_under_way()
        && group.members.len() > *META_MEMBERS.start()
        && quorum::loss(targets.catalogue, targets.seen, &smaller, &BTreeSet::new()).is_none()
}
