//! Sizes the meta group, and spreads it over zones.
//!
//! It has three members once three nodes have disks, and five once five do. If a loss or a retirement leaves four
//! members and there is no fifth node, it shrinks to three: four tolerate no more failures than three. This is
//! independent of rebalancing, which may be disabled. It waits until all members are up to date and none is being
//! drained.

use std::collections::BTreeSet;

use cairn_api::ids::GroupId;
use cairn_core::event::MemberKind;

use super::errors::Blocked;
use super::targets::Targets;
use super::{Proposal, balance, counts};
use crate::catalogue::Catalogue;
use crate::command::MaintenanceCommand;
use crate::group::Group;
use crate::records::NodeRecord;
use crate::shape::Shape;

/// What is wrong with the meta group, and why the planner cannot correct it.
#[derive(Debug, thiserror::Error)]
pub(super) enum MetaProblem {
    #[error("the meta group has {members} of {wanted} members, but {why}")]
    Size {
        members: usize,
        wanted: usize,
        why: Blocked,
    },
    #[error(
        "the meta group would stop without zone '{zone}', which has {there} of its {members} members, and no node of another zone can \
         take one: add a node there"
    )]
    Zone { zone: String, there: usize, members: usize },
}

/// The nodes that can have a member of the meta group permanently.
fn eligible(catalogue: &Catalogue) -> impl Iterator<Item = &NodeRecord> {
    let stores = |node: &&NodeRecord| node.disks.iter().any(|disk| catalogue.is_usable(disk));
    catalogue
        .nodes
        .values()
        .filter(stores)
        .filter(|node| !node.drain.retires())
}

/// The meta group's target size, if its present size differs.
pub(super) fn unmet(catalogue: &Catalogue) -> Option<usize> {
    let members: usize = catalogue.cluster.as_ref()?.members.len();
    match (eligible(catalogue).count(), members) {
        (5.., ..5) => Some(5),
        (3 | 4, 1 | 2 | 4) => Some(3),
        _ => None,
    }
}

/// The next step towards the meta group's target size and spread, or why that cannot be reached.
pub(super) fn plan<'a>(targets: &mut Targets<'a>, group: &Group<'a>) -> Result<Option<Proposal>, MetaProblem> {
    let (catalogue, seen) = (targets.catalogue, targets.seen);
    let is_drained: bool = catalogue
        .nodes
        .values()
        .any(|node| node.drain.is_requested() && group.is_on(node.id));
    if group.id != GroupId::META || is_drained || !seen.is_whole(group) {
        return Ok(None);
    }
    let members: usize = group.members.len();
    let resized = unmet(catalogue).map(|wanted| {
        let change = if wanted > members {
            let kinds: Vec<MemberKind> = counts::next_kinds(&group.members, if wanted > 3 { 5 } else { 3 });
            targets.add(group, &kinds).map(|coming| (coming, Vec::new()))
        } else {
            counts::surplus(targets, group, counts::excess(Shape::of(&group.members), wanted))
                .map(|going| (Vec::new(), going))
        };
        change.map_err(|why| MetaProblem::Size { members, wanted, why })
    });
    if let Some(Ok((coming, going))) = resized {
        let command = MaintenanceCommand::SetMetaMembers { coming, going };
        return Ok(Some((command.into(), "the meta group follows the number of nodes")));
    }
    if let Some(proposal) = balance::spread(targets, std::slice::from_ref(group)).pop() {
        return Ok(Some(proposal));
    }
    resized.transpose()?;
    check_zones(catalogue, group).map(|()| None)
}

/// With three zones or more, the meta group is expected to survive the loss of any one.
fn check_zones(catalogue: &Catalogue, group: &Group<'_>) -> Result<(), MetaProblem> {
    let zones: BTreeSet<&str> = eligible(catalogue)
        .map(NodeRecord::zone)
        .filter(|zone| !zone.is_empty())
        .collect();
    let members: usize = group.members.len();
    for zone in zones.iter().filter(|_| zones.len() >= 3) {
        let there: usize = catalogue
            .nodes
            .values()
            .filter(|node| node.zone() == *zone && group.is_on(node.id))
            .count();
        if there * 2 >= members {
            return Err(MetaProblem::Zone {
                zone: (*zone).to_owned(),
                there,
                members,
            });
        }
    }
    Ok(())
}
