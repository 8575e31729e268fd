//! Drain approval ([`Permit`]): the one check before a node goes offline for a drain, reboot, upgrade or retirement.
//!
//! A node is approved if every group with a replica on it keeps its quorum without this node and without all nodes that are already
//! approved (`quorum`). Unreplicated volumes must move off the node first, and so must all replicas if it retires. The approval is
//! committed before it is reported, and the commit is rejected if another node was approved since the check. Concurrent approvals
//! therefore cannot combine to break a quorum, whoever asks and whoever leads. From then on, the catalogue does not place a quorum of
//! new replicas on approved nodes (disk replacement does not check this).
//!
//! Nor is a node approved while stopping it could permanently lose a replica: one on a disk that may not open again, or
//! a former one that may have the last copy of a block.
//!
//! Every request is checked again as long as the node is online: if another node fails in the meantime, a caller that has not yet
//! stopped this one is told to wait. A node that returns to service needs no special rule, because its replicas count only once they
//! have caught up.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_api::ids::NodeId;
use cairn_core::event::Member;

use super::endangered::endangered;
use super::explain::about_difference;
use super::{PAUSED, Planner, Proposal};
use crate::catalogue::Catalogue;
use crate::command::{Command, MaintenanceCommand};
use crate::group::Group;
use crate::mutation::mutated;
use crate::observation::Observation;
use crate::quorum;
use crate::records::NodeRecord;

/// How long a node may take to transfer its leaderships. Each one left after that costs an election, but no data.
const HAND_OVER_MAX: Duration = Duration::from_secs(10);

/// The answer to a drain request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Permit {
    /// The node may not stop yet, for this reason.
    Withheld(String),
    /// The drain can be approved: commit this command, and ask again.
    Due(Box<Command>),
    /// The node may stop.
    Granted,
}

impl Planner {
    /// Decides on the drain request of `holder`, which is in the catalogue, and renews it.
    pub fn permit(
        &mut self,
        catalogue: &Catalogue,
        seen: &Observation,
        node: &NodeRecord,
        holder: &str,
        now: Duration,
    ) -> Permit {
        self.requested.insert((node.id, holder.to_owned()), now);
        let mut groups: Vec<Group<'_>> = catalogue.groups().filter(|group| group.is_on(node.id)).collect();
        let retires =
            node.drain.requests.get(holder).is_some_and(|request| request.retires) && !mutated!(RetiredWithReplicas);
        groups.retain(|group| retires || !catalogue.is_only_binned(group.id));
        let first: Vec<&Group<'_>> = groups
            .iter()
            .filter(|group| retires || group.members.len() == 1)
            .collect();
        let paused: String = if catalogue.rebuilds().is_paused {
            format!("; {PAUSED}")
        } else {
            String::new()
        };
        if let Some(group) = first.first() {
            let differing: Option<String> = first.iter().find_map(|group| about_difference(catalogue, group));
            let stuck: Option<&String> = first.iter().find_map(|group| self.findings.waiting.get(&group.id));
            return Permit::Withheld(differing.or_else(|| stuck.cloned()).unwrap_or_else(|| {
                format!(
                    "replicas move away from {} first: {} left, such as that of {}{paused}",
                    node.name,
                    first.len(),
                    catalogue.group_name(group.id)
                )
            }));
        }
        if node.drain.is_permitted && !node.disks.iter().any(|disk| seen.serves(disk.id)) {
            return Permit::Granted;
        }
        let loss: Option<String> = endangered(catalogue, seen, node, retires).pop().map(|(_, why)| why);
        if let Some(reason) = loss.or_else(|| quorum_obstacle(catalogue, seen, &groups, node, &paused)) {
            return Permit::Withheld(reason);
        }
        if !node.drain.is_permitted {
            self.handing_over.remove(&node.id);
            let beside: Vec<NodeId> = catalogue
                .nodes
                .keys()
                .copied()
                .filter(|other| catalogue.is_permitted(*other))
                .collect();
            return Permit::Due(Box::new(
                MaintenanceCommand::GrantPermit { node: node.id, beside }.into(),
            ));
        }
        let leads = groups
            .iter()
            .filter_map(|group| seen.leader(group))
            .any(|(leader, _)| leader.node == node.id);
        if leads && now < *self.handing_over.entry(node.id).or_insert(now) + HAND_OVER_MAX {
            return Permit::Withheld(format!("{} is transferring leadership to other nodes", node.name));
        }
        Permit::Granted
    }

    /// Withdraws the drain requests that were not renewed in time. A retirement does not expire.
    pub(super) fn expire_requests(&mut self, catalogue: &Catalogue, now: Duration) -> Vec<Proposal> {
        self.handing_over.retain(|node, _| catalogue.is_permitted(*node));
        let before: BTreeMap<(NodeId, String), Duration> = std::mem::take(&mut self.requested);
        let mut proposals: Vec<Proposal> = Vec::new();
        for node in catalogue.nodes.values() {
            for (holder, request) in node.drain.requests.iter().filter(|(_, request)| !request.retires) {
                let key: (NodeId, String) = (node.id, holder.clone());
                let asked: Duration = before.get(&key).copied().unwrap_or(now);
                self.requested.insert(key, asked);
                if now >= asked + Duration::from_secs(request.valid_s.into()) {
                    let end = MaintenanceCommand::SetDrain {
                        node: node.id,
                        holder: holder.clone(),
                        request: None,
                    };
                    proposals.push((end.into(), "a drain was not renewed"));
                }
            }
        }
        proposals
    }
}

/// Why one of these groups needs the node for its quorum. Differing replicas are named first, since waiting does not
/// resolve them.
fn quorum_obstacle(
    catalogue: &Catalogue,
    seen: &Observation,
    groups: &[Group<'_>],
    node: &NodeRecord,
    paused: &str,
) -> Option<String> {
    let without: BTreeSet<NodeId> = BTreeSet::from([node.id]);
    let loss = |group: &Group<'_>| quorum::loss(catalogue, seen, group, &without);
    let difference = |group: &Group<'_>| {
        let is_set_aside_elsewhere =
            |own: &Member| own.node != node.id && group.changes.set_aside.contains(&own.replica);
        let is_cause: bool = group.changes.is_under_way() || group.members.iter().any(is_set_aside_elsewhere);
        about_difference(catalogue, group).filter(|_| is_cause && loss(group).is_some())
    };
    if let Some(difference) = groups.iter().find_map(difference) {
        return Some(format!("{} is needed while {difference}", node.name));
    }
    let loss: String = groups.iter().find_map(loss)?;
    Some(format!(
        "{loss}; it may stop when the others are back and up to date{paused}"
    ))
}
