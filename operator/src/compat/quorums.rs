//! Checks whether every Raft group keeps its quorum without a node, for engines of an earlier release, which give no drain approvals.
//!
//! Both drains and upgrades use this check, so that their separate decisions cannot add up to a loss of quorum.

use std::collections::BTreeSet;

use cairn_api::control::{ClusterStatus, NodeSpec, Replica, Volume};
use cairn_api::status::MemberRole;

/// What would stop if the engine of `node` did, while those named in `away` are not there either, whatever they say now. `None` if nothing would.
pub(crate) fn loss(cluster: &ClusterStatus, node: &str, away: &BTreeSet<String>) -> Option<String> {
    let specs = || {
        let members = cluster.nodes.iter().filter(|member| !member.gone);
        members.filter_map(|member| member.spec.as_ref().map(|spec| (member.reachable, spec)))
    };
    let own = |spec: &NodeSpec| spec.name == node;
    let id = specs()
        .find(|(_, spec)| own(spec))
        .map(|(_, spec)| spec.node_id.as_str())?;
    let is_there = |reachable: bool, spec: &NodeSpec| reachable && !own(spec) && !away.contains(&spec.name);
    let meta = cluster.nodes.iter().filter_map(|member| member.spec.as_ref());
    let meta = meta.filter(|spec| spec.meta_member).count();
    let others = specs()
        .filter(|(reachable, spec)| spec.meta_member && is_there(*reachable, spec))
        .count();
    if others < majority(meta) {
        if let Some((_, missing)) = specs().find(|(reachable, spec)| !own(spec) && !is_there(*reachable, spec)) {
            return Some(format!("{} is missing already", missing.name));
        }
        return Some(format!(
            "without {node} the cluster would lose quorum: delete its engine's pod yourself when a pause of some seconds suits you"
        ));
    }
    let absent: BTreeSet<&str> = specs()
        .filter(|(reachable, spec)| !is_there(*reachable, spec))
        .map(|(_, spec)| spec.node_id.as_str())
        .collect();
    let volume = cluster.volumes.iter().find(|volume| would_stop(volume, id, &absent))?;
    Some(format!(
        "without {node} volume '{}' would lose quorum ({} replicas, {})",
        volume.name,
        volume.replicas.len(),
        volume.health
    ))
}

/// Whether the volume has a replica on the node, and no majority without it and all that are absent.
fn would_stop(volume: &Volume, node_id: &str, absent: &BTreeSet<&str>) -> bool {
    let is_there = volume.replicas.iter().any(|replica| replica.node_id == node_id);
    let others = volume
        .replicas
        .iter()
        .filter(|replica| !absent.contains(replica.node_id.as_str()) && votes(replica))
        .count();
    is_there && others < majority(volume.replicas.len())
}

/// Whether a replica answers, and has all that it needs to vote.
fn votes(replica: &Replica) -> bool {
    replica.status.as_ref().is_some_and(|status| {
        MemberRole::parse(&status.role).is_some_and(MemberRole::is_voter) && status.catch_up.is_none()
    })
}

const fn majority(members: usize) -> usize {
    members / 2 + 1
}
