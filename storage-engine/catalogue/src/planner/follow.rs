//! Data locality: moves a replica to the node that has used its volume for a while.
//!
//! Such a move never worsens the spread, and rebalancing leaves that replica alone. So the two cannot undo each other's moves.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_api::ids::{DiskId, GroupId, NodeId};

use super::targets::Targets;
use super::{Proposal, Settings, needs};
use crate::catalogue::Catalogue;
use crate::command::Command;
use crate::group::Group;
use crate::layout::Candidate;
use crate::observation::Observation;

#[derive(Debug, Default)]
pub(super) struct Followers {
    /// Since when each volume is used on a node without a replica.
    remote: BTreeMap<(GroupId, NodeId), Duration>,
    /// When each last followed.
    moved: BTreeMap<GroupId, Duration>,
}

/// The node that uses the volume, if the volume follows it.
pub(super) fn user(catalogue: &Catalogue, seen: &Observation, group: &Group<'_>) -> Option<NodeId> {
    let volume = group
        .volume
        .filter(|volume| volume.policy.terms.follows && !volume.hidden)?;
    Some(match &volume.sharing.writer {
        Some(writer) => catalogue.node_by_name(&writer.name)?.id,
        None => catalogue.node_of_holder(seen.leader(group)?.1.holder?)?.id,
    })
}

fn begin<'a>(targets: &mut Targets<'a>, group: &Group<'a>, node: NodeId) -> Option<Command> {
    group
        .members
        .iter()
        .rev()
        .filter(|member| !member.is_witness())
        .find_map(|member| {
            let beside: Vec<&Candidate<'a>> = targets.beside(group, member);
            let shared: (usize, usize) = targets.layout.disks.get(&member.disk)?.shared(&beside);
            let there = targets
                .layout
                .disks
                .values()
                .filter(|own| own.node.id == node && !own.node.drain.is_requested());
            let disks: BTreeSet<DiskId> = there
                .filter(|own| own.shared(&beside) <= shared)
                .map(|own| own.disk.id)
                .filter(|disk| !targets.would_fill(*disk, targets.seen.stored_bytes(group)))
                .collect();
            Some(
                targets
                    .begin(group, member, targets.pool(group), |own| disks.contains(&own.disk.id))
                    .ok()??
                    .0,
            )
        })
}

impl Followers {
    pub(super) fn plan(&mut self, targets: &mut Targets<'_>, settings: Settings, now: Duration) -> Vec<Proposal> {
        let (catalogue, seen): (&Catalogue, &Observation) = (targets.catalogue, targets.seen);
        let before: BTreeMap<(GroupId, NodeId), Duration> = std::mem::take(&mut self.remote);
        self.moved.retain(|_, at| now < *at + settings.move_pause);
        let mut proposals: Vec<Proposal> = Vec::new();
        for group in catalogue.groups() {
            let Some(node) = user(catalogue, seen, &group) else {
                continue;
            };
            let since: Option<Duration> = before.get(&(group.id, node)).copied();
            if group.is_on(node) {
                // Only now, since a proposal may be lost.
                self.moved.extend(since.map(|_| (group.id, now)));
                continue;
            }
            let since: Duration = *self.remote.entry((group.id, node)).or_insert(since.unwrap_or(now));
            if settings.follow_after.is_some_and(|after| now >= since + after)
                && !self.moved.contains_key(&group.id)
                && group.volume.is_some_and(|volume| volume.policy.home.is_none())
                && seen.is_whole(&group)
                && !targets.moving.contains(&group.id)
                && needs::of_group(targets, &group).is_empty()
            {
                proposals.extend(begin(targets, &group, node).map(|command| (command, "the volume follows its user")));
            }
        }
        proposals
    }
}
