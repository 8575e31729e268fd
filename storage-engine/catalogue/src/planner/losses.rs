//! Deciding whether a disk is lost or only unreachable.
//!
//! A disk is *missing* while no engine reports that it serves, and is declared *lost* after a timeout. If its node does not answer, the
//! node's watchers are consulted ([`crate::vote`]): the timeout restarts while they report that they reach it. Many unreachable nodes
//! at once are an *outage*, such as a failed switch or fuse. They are expected back with their data, and rebuilding would only add
//! load, so the timeout is then at least an hour. A disk that returns is reinstated, however far the rebuild has progressed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_api::ids::{DiskId, NodeId};

use super::{Planner, Proposal};
use crate::catalogue::Catalogue;
use crate::command::{Command, PlacementCommand};
use crate::former::Fate;
use crate::group::Group;
use crate::mutation::mutated;
use crate::names::some_of;
use crate::observation::Observation;
use crate::records::{DiskRecord, NodeRecord};

/// How soon a failed disk is declared lost. It leaves time for an engine that restarts to open the disk again.
const FAILED_AFTER: Duration = Duration::from_secs(10);
/// How soon a disk is declared lost if another one has its path, or its node has retired. It leaves time for a starting
/// engine, which opens disks one after the other, some under new paths.
const UNEXPECTED_AFTER: Duration = Duration::from_secs(30);
/// After an outage this long, the unreachable nodes are declared lost.
const OUTAGE_MAX: Duration = Duration::from_secs(3600);
/// Extra time after an outage ends: nodes return one by one, and the last ones have long been unreachable.
const AFTER_OUTAGE: Duration = Duration::from_secs(300);

impl Planner {
    /// Reinstates the lost disks that have returned, and declares those lost that have been missing for too long.
    pub(super) fn watch_disks(&mut self, catalogue: &Catalogue, seen: &Observation, now: Duration) -> Vec<Proposal> {
        let mut proposals: Vec<Proposal> = self.review_lost_disks(catalogue, seen);
        proposals.extend(emptied(catalogue, seen));
        let silent = seen.nodes.iter().filter(|report| report.disks.is_err());
        let silent: BTreeSet<NodeId> = silent.map(|report| report.node).collect();
        proposals.extend(left_behind(catalogue, seen, &silent));
        self.findings.outage = outage(catalogue, &silent).filter(|_| !mutated!(OutageIsLoss));
        self.connected_since = self
            .findings
            .outage
            .is_none()
            .then_some(self.connected_since.unwrap_or(now));
        let before: BTreeMap<DiskId, Duration> = std::mem::take(&mut self.missing);
        for node in catalogue.nodes.values() {
            let is_silent = silent.contains(&node.id);
            let verdict = seen
                .verdicts
                .get(&node.id)
                .filter(|_| is_silent && !mutated!(LostWithoutVote));
            // A retiring node is forgotten entirely, including disks that only serve as gateways.
            let disks = node
                .disks
                .iter()
                .filter(|disk| disk.takes_replicas() || node.drain.retires());
            // A retiring node whose disks were all removed has none to declare lost, but gets the same timeout.
            let is_bare: bool =
                is_silent && node.drain.retires() && node.disks.iter().all(|disk| catalogue.is_taken_out(disk.id));
            for disk in
                disks.filter(|disk| !seen.serves(disk.id) && (is_bare || !catalogue.is_lost_or_replaced(disk.id)))
            {
                let is_heard = verdict.is_some_and(|verdict| verdict.silent.is_zero());
                let since: Duration = before.get(&disk.id).copied().filter(|_| !is_heard).unwrap_or(now);
                self.missing.insert(disk.id, since);
                // The watchers may have been counting since before this leader was elected.
                let missing_for: Duration = now
                    .saturating_sub(since)
                    .max(verdict.map(|verdict| verdict.silent).unwrap_or_default());
                let timeout = if is_silent {
                    self.node_timeout(catalogue, node, now)
                } else {
                    self.disk_timeout(seen, node, disk)
                };
                if timeout.is_some_and(|timeout| missing_for >= timeout) {
                    proposals.push(if is_bare {
                        forget(node.id, Fate::Retired, "a retired node without disks is unreachable")
                    } else {
                        (Command::GiveUpDisk(disk.id), "a disk is lost")
                    });
                }
            }
        }
        proposals
    }

    /// Reinstates lost disks that have returned, and marks those as done that have no replicas left.
    fn review_lost_disks(&mut self, catalogue: &Catalogue, seen: &Observation) -> Vec<Proposal> {
        let mut proposals: Vec<Proposal> = Vec::new();
        for known in catalogue.replacements.values().filter(|known| known.is_spread()) {
            if seen.serves(known.old) && catalogue.node_of(known.old).is_some() && !mutated!(ReturnIgnored) {
                let moves = catalogue
                    .moves()
                    .filter(|(_, own)| own.leaving.iter().any(|member| member.disk == known.old));
                self.contested.extend(moves.map(|(_, own)| own.joining.replica));
                proposals.push((Command::KeepDisk(known.old), "a disk that was declared lost is back"));
            } else if !known.is_done() && catalogue.groups_on(known.old).next().is_none() {
                proposals.push((Command::GiveUpDisk(known.old), "nothing is left on a lost disk"));
            }
        }
        proposals
    }

    /// How long the disks of an unreachable node are waited for; `None` for indefinitely.
    fn node_timeout(&self, catalogue: &Catalogue, node: &NodeRecord, now: Duration) -> Option<Duration> {
        if node.drain.retires() && catalogue.groups().all(|group| !group.is_on(node.id)) {
            return Some(self.settings.lost_after.unwrap_or(Duration::MAX).min(UNEXPECTED_AFTER));
        }
        let usual: Duration = self.settings.lost_after?;
        let is_connected = self
            .connected_since
            .is_some_and(|since| now >= since + usual.min(AFTER_OUTAGE));
        let outage: Duration = if is_connected { Duration::ZERO } else { OUTAGE_MAX };
        Some(usual.max(outage).max(permitted_for(node)))
    }

    /// How long a missing disk is waited for if its engine answers; `None` for indefinitely.
    fn disk_timeout(&self, seen: &Observation, node: &NodeRecord, disk: &DiskRecord) -> Option<Duration> {
        let usual: Duration = self.settings.lost_after?;
        Some(if seen.failed.contains(&disk.id) {
            usual.min(FAILED_AFTER)
        } else if node
            .disks
            .iter()
            .any(|other| other.path == disk.path && seen.serves(other.id))
        {
            usual.min(UNEXPECTED_AFTER)
        } else {
            usual.max(permitted_for(node))
        })
    }
}

/// Removes the disks that have been emptied. A working disk must first drop its former replicas.
fn emptied(catalogue: &Catalogue, seen: &Observation) -> Vec<Proposal> {
    let is_empty = |disk: &&DiskId| {
        let drops: bool = seen.is_alive(**disk) && catalogue.removed().any(|(_, member)| member.disk == **disk);
        !drops && catalogue.groups_on(**disk).next().is_none() || mutated!(DiskRemovedEarly)
    };
    let leaving = catalogue.cluster.iter().flat_map(|cluster| &cluster.leaving_disks);
    let removal = |disk: &DiskId| {
        (
            PlacementCommand::RemoveDisk(*disk).into(),
            "a disk was emptied for its removal",
        )
    };
    // Remove all regions of a disk at once, so that a cancellation never finds it partly removed.
    let is_due = |disk: &&DiskId| {
        leaving
            .clone()
            .filter(|other| other.whole() == disk.whole())
            .all(|other| is_empty(&other))
    };
    leaving.clone().filter(is_due).map(removal).collect()
}

/// Forgets the nodes that registered again after their last disk was lost, and then became unreachable. They have no
/// disk left to declare lost.
fn left_behind(catalogue: &Catalogue, seen: &Observation, silent: &BTreeSet<NodeId>) -> Vec<Proposal> {
    let is_left = |node: &&NodeRecord| {
        let is_heard: bool = seen
            .verdicts
            .get(&node.id)
            .is_some_and(|verdict| verdict.silent.is_zero());
        let is_empty: bool = node.disks.iter().all(|disk| catalogue.is_removed(disk.id));
        silent.contains(&node.id) && !is_heard && is_empty && catalogue.is_gone(node)
    };
    let proposal = |node: &NodeRecord| {
        let noted = catalogue.former_nodes().find(|former| former.id == node.id);
        let fate: Fate = noted.map_or(Fate::Lost, |former| former.fate);
        forget(node.id, fate, "a node whose disks are lost is unreachable")
    };
    catalogue.nodes.values().filter(is_left).map(proposal).collect()
}

/// Forgets a node that has no disk in service.
fn forget(node: NodeId, fate: Fate, reason: &'static str) -> Proposal {
    (PlacementCommand::SetFate { node, fate }.into(), reason)
}

/// How long the node's drain approval lets it be offline. Renewals do not add up, so that a program that keeps renewing
/// for a dead node cannot prevent its rebuild.
fn permitted_for(node: &NodeRecord) -> Duration {
    let requests = node.drain.requests.values().filter(|_| node.drain.is_permitted);
    Duration::from_secs(requests.map(|request| request.valid_s).max().unwrap_or(0).into())
}

/// Describes an outage, if there is one: several nodes that should be serving disks are unreachable, and they are more
/// than a quarter of all, a whole zone or a whole rack.
fn outage(catalogue: &Catalogue, silent: &BTreeSet<NodeId>) -> Option<String> {
    let stores = |node: &&NodeRecord| {
        node.disks
            .iter()
            .any(|disk| disk.takes_replicas() && !catalogue.is_lost_or_replaced(disk.id))
    };
    let expected = catalogue
        .nodes
        .values()
        .filter(stores)
        .filter(|node| !node.drain.is_permitted || !silent.contains(&node.id));
    let (away, there): (Vec<&NodeRecord>, Vec<&NodeRecord>) = expected.partition(|node| silent.contains(&node.id));
    let is_whole = |is_in: &dyn Fn(&NodeRecord) -> bool| {
        away.iter().filter(|node| is_in(node)).count() >= 2 && !there.iter().any(|node| is_in(node))
    };
    let zone = away
        .iter()
        .find(|one| !one.zone().is_empty() && is_whole(&|node| node.zone() == one.zone()));
    let rack = away
        .iter()
        .find(|one| !one.rack().is_empty() && is_whole(&|node| (node.zone(), node.rack()) == (one.zone(), one.rack())));
    let all: usize = away.len() + there.len();
    let who: String = match (zone, rack) {
        (Some(node), _) => format!("all nodes of zone '{}'", node.zone()),
        (_, Some(node)) => format!("all nodes of rack '{}'", node.rack()),
        _ if away.len() >= 2 && away.len() * 4 > all => format!("{} of {all} nodes", away.len()),
        _ => return None,
    };
    Some(format!(
        "{who} are unreachable, which suggests a network or power outage: nothing is replaced for an hour. {}",
        advice(catalogue, silent)
    ))
}

/// Advice for unreachable nodes that will not return. It never suggests removing one that a quorum needs.
fn advice(catalogue: &Catalogue, silent: &BTreeSet<NodeId>) -> String {
    let is_stopped = |group: &Group<'_>| {
        group
            .members
            .iter()
            .filter(|member| silent.contains(&member.node))
            .count()
            * 2
            >= group.members.len()
    };
    let stopped = catalogue
        .groups()
        .filter(|group| is_stopped(group) && !catalogue.is_only_binned(group.id))
        .filter_map(|group| group.volume);
    let names: Vec<&str> = stopped.map(|volume| volume.name.as_str()).collect();
    if names.is_empty() {
        return "If they are permanently lost, run `cairn cluster remove NODE`".to_owned();
    }
    format!(
        "Do not remove or wipe them: these volumes have no quorum without them: {}",
        some_of(&names)
    )
}
