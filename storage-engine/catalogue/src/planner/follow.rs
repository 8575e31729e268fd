//! Data locality: moves a replica to the node that has used its volume for a while.
//!
//! Such a move never worsens the spread, and rebalancing leaves that replica alone. So the two cannot undo each other's moves.
//!
//! A witness on that node moves away first. Without a spare node for it, nothing moves: the witness would have to be dropped, and for
//! the whole copy the volume would stop with either replica, which is too much to risk for faster reads.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_api::ids::{DiskId, GroupId, NodeId};
use cairn_core::event::Member;

use super::targets::Targets;
use super::{Proposal, Settings, needs};
use crate::catalogue::Catalogue;
use crate::command::Command;
use crate::group::Group;
use crate::layout::Candidate;
use crate::observation::Observation;

#[derive(Debug, Default)]
pub(super) struct Followers {
    /// Since when each volume has been attached on a node that has no replica of it.
    remote: BTreeMap<(GroupId, NodeId), Duration>,
    /// When each volume last moved to its client's node.
    moved: BTreeMap<GroupId, Duration>,
}

/// The node that has the volume attached, if the volume's data locality is on.
pub(super) fn user(catalogue: &Catalogue, seen: &Observation, group: &Group<'_>) -> Option<NodeId> {
    let volume = group
        .volume
        .filter(|volume| volume.policy.terms.follows && !volume.hidden)?;
    Some(match &volume.sharing.writer {
        Some(writer) => catalogue.node_by_name(&writer.name)?.id,
        None => catalogue.node_of_holder(seen.leader(group)?.1.holder?)?.id,
    })
}

/// The disks on these nodes that a member could move to, without filling them, crowding the bin or worsening the
/// spread.
fn disks_for(
    targets: &Targets<'_>,
    group: &Group<'_>,
    member: &Member,
    is_meant: impl Fn(NodeId) -> bool,
) -> BTreeSet<DiskId> {
    let beside: Vec<&Candidate<'_>> = targets.beside(group, member);
    let shared: Option<(usize, usize)> = targets.layout.disks.get(&member.disk).map(|own| own.shared(&beside));
    let bytes: u64 = targets.seen.copied_bytes(group, member);
    let disks = targets.layout.disks.values();
    disks
        .filter(|own| is_meant(own.node.id) && !own.node.drain.is_requested() && Some(own.shared(&beside)) <= shared)
        .map(|own| own.disk.id)
        .filter(|disk| !targets.would_fill(*disk, bytes) && !targets.would_crowd_bin(*disk, bytes))
        .collect()
}

fn begin<'a>(targets: &mut Targets<'a>, group: &Group<'a>, node: NodeId) -> Option<Command> {
    let mut replicas = group.members.iter().rev().filter(|member| !member.is_witness());
    replicas.find_map(|member| {
        let disks: BTreeSet<DiskId> = disks_for(targets, group, member, |own| own == node);
        let begun = targets.begin(group, member, targets.pool(group), |own| disks.contains(&own.disk.id));
        Some(begun.ok()??.0)
    })
}

/// Moves the witness to another node, if a replica could then move to the one that it leaves.
fn move_witness<'a>(targets: &mut Targets<'a>, group: &Group<'a>, witness: &Member) -> Option<Command> {
    let pool: Option<&str> = targets.pool(group);
    let disks: BTreeSet<DiskId> = disks_for(targets, group, witness, |own| own != witness.node);
    let (node, disk) = targets
        .best(group, witness, pool, |own| disks.contains(&own.disk.id))
        .ok()?
        .place();
    let mut after: Group<'a> = group.clone();
    after.members.retain(|member| member != witness);
    after.members.push(Member { node, disk, ..*witness });
    after
        .members
        .iter()
        .filter(|member| !member.is_witness())
        .find(|member| {
            let disks: BTreeSet<DiskId> = disks_for(targets, &after, member, |own| own == witness.node);
            targets
                .candidates(&after, member, pool, |own| disks.contains(&own.disk.id))
                .is_ok()
        })?;
    Some(targets.begin(group, witness, pool, |own| own.disk.id == disk).ok()??.0)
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
            if group.all().any(|member| member.node == node && !member.is_witness()) {
                // Start the cool-down only once the move is in the catalogue, since a proposal may be lost.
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
                let command: Option<Command> = match group.members.iter().find(|member| member.node == node) {
                    Some(witness) => move_witness(targets, &group, witness),
                    None => begin(targets, &group, node),
                };
                proposals.extend(command.map(|command| (command, "the volume follows its user")));
            }
        }
        proposals
    }
}
