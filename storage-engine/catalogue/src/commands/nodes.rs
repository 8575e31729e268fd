//! Bootstrapping a cluster, and registering its nodes and their disks.

use std::collections::BTreeSet;

use cairn_api::ids::{ClusterId, GroupId, NodeId, SnapshotId};
use cairn_core::event::Member;

use crate::catalogue::Catalogue;
use crate::change::{Change, Decision, Outcome, Refusal, founded, invalid};
use crate::limits::{DISKS_PER_NODE_MAX, NODES_MAX};
use crate::member_changes::MemberChanges;
use crate::names::{DOMAIN_RULE, NODE_RULE, is_domain_name, is_node_name};
use crate::policy::Domain;
use crate::rebuilds::RebuildSettings;
use crate::records::{Cluster, NodeRecord};

pub(crate) fn found(
    catalogue: &Catalogue,
    id: ClusterId,
    name: &str,
    nodes: &[NodeRecord],
    members: &[Member],
) -> Decision {
    if let Some(cluster) = &catalogue.cluster {
        if cluster.id == id {
            return Ok((Outcome::Done, Vec::new()));
        }
        return Err(Refusal::Exists(format!(
            "the cluster is {} already, not {id}",
            cluster.id
        )));
    }
    if id.is_nil() {
        return Err(invalid("cluster id", id, "the nil id stands for no cluster"));
    }
    if members.is_empty() || nodes.is_empty() || nodes.len() > NODES_MAX {
        return Err(invalid(
            "nodes",
            nodes.len(),
            format!("a cluster has 1 to {NODES_MAX} nodes and a meta member"),
        ));
    }
    let mut changes = Vec::new();
    let next_replica = members
        .iter()
        .map(|member| member.replica)
        .max()
        .unwrap_or_default()
        .next();
    changes.push(Change::Cluster(Cluster {
        salvages: 0,
        rebuilds: RebuildSettings::default(),
        unaccounted: Vec::new(),
        former_nodes: Vec::new(),
        leaving_disks: BTreeSet::new(),
        id,
        name: name.to_owned(),
        members: members.to_vec(),
        member_changes: MemberChanges::default(),
        next_group: GroupId::FIRST_VOLUME,
        next_replica,
        next_snapshot: SnapshotId(1),
    }));
    for node in nodes {
        check_node(catalogue, node)?;
        changes.push(Change::Node(node.clone()));
    }
    Ok((Outcome::Done, changes))
}

fn check_node(catalogue: &Catalogue, node: &NodeRecord) -> Result<(), Refusal> {
    if !is_node_name(&node.name) {
        return Err(invalid("node name", &node.name, NODE_RULE));
    }
    if node.id.is_nil() {
        return Err(invalid("node id", node.id, "the nil id stands for no node"));
    }
    if node.disks.len() > DISKS_PER_NODE_MAX {
        return Err(invalid(
            "disks",
            node.disks.len(),
            format!("a node has at most {DISKS_PER_NODE_MAX}"),
        ));
    }
    for other in catalogue.nodes.values().filter(|other| other.id != node.id) {
        // A rebuilt machine may take the name of the node that it replaces.
        if other.name == node.name && !catalogue.is_gone(other) {
            return Err(Refusal::Exists(format!(
                "node name '{}' belongs to node {}, not {}: give each engine its own `name`",
                node.name, other.id, node.id
            )));
        }
        if let Some(disk) = node
            .disks
            .iter()
            .find(|disk| other.disks.iter().any(|theirs| theirs.id == disk.id))
        {
            return Err(Refusal::Exists(format!(
                "disk {} belongs to node '{}' already",
                disk.id, other.name
            )));
        }
    }
    Ok(())
}

pub(crate) fn register(catalogue: &Catalogue, node: &NodeRecord) -> Decision {
    founded(catalogue)?;
    if catalogue.is_retired(node.id) {
        return Err(Refusal::Precondition(format!(
            "node '{}' was retired, and stays out: wipe it, or bring it back with `cairn cluster add {}`",
            node.name, node.control_address
        )));
    }
    check_node(catalogue, node)?;
    let mut node = node.clone();
    if let Some(known) = catalogue.nodes.get(&node.id) {
        (node.located, node.drain) = (known.located.clone(), known.drain.clone());
        // A disk that did not open this time is still this node's, with whatever replicas it has.
        for disk in known.disks.iter().filter(|disk| !catalogue.is_removed(disk.id)) {
            if !node.disks.iter().any(|other| other.id == disk.id) {
                node.disks.push(disk.clone());
            }
        }
        node.disks.sort_by_key(|disk| disk.id);
        let mut before = known.clone();
        before.disks.sort_by_key(|disk| disk.id);
        if before == node {
            return Ok((Outcome::Done, Vec::new()));
        }
    } else if catalogue.nodes.len() >= NODES_MAX {
        return Err(Refusal::Precondition(format!(
            "the cluster has {NODES_MAX} nodes, the maximum"
        )));
    }
    node.disks.sort_by_key(|disk| disk.id);
    Ok((Outcome::Done, vec![Change::Node(node)]))
}

/// Decides on [`crate::MaintenanceCommand::LocateNode`].
pub(crate) fn locate(catalogue: &Catalogue, node: NodeId, domain: &Domain) -> Decision {
    for (what, name) in [("zone", &domain.zone), ("rack", &domain.rack)] {
        if !is_domain_name(name) {
            return Err(invalid(what, name, DOMAIN_RULE));
        }
    }
    update(catalogue, node, |node| {
        node.located = domain.clone();
        Ok(())
    })
}

/// Edits a node's record, and returns a change only if it differs.
pub(crate) fn update(
    catalogue: &Catalogue,
    id: NodeId,
    change: impl FnOnce(&mut NodeRecord) -> Result<(), Refusal>,
) -> Decision {
    let Some(known) = catalogue.nodes.get(&id) else {
        return Err(Refusal::NotFound(format!("the cluster has no node {id}")));
    };
    let mut node: NodeRecord = known.clone();
    change(&mut node)?;
    Ok((
        Outcome::Done,
        Vec::from_iter((node != *known).then_some(Change::Node(node))),
    ))
}
