//! Drain approval for engines of an earlier release, which neither give approvals nor evacuate nodes.
//!
//! Leaving nodes are approved one after the other, as long as every Raft group keeps its quorum without all of them. An approval lasts
//! while its node is marked as leaving, whether it responds or not, so it counts against the next node however long the first takes to
//! stop. A node that has returned and not yet caught up counts as missing automatically, because its replicas do not vote.

use std::collections::{BTreeMap, BTreeSet};

use cairn_api::control::ClusterStatus;

use super::quorums;
use crate::drain_verdict::Verdict;

/// A node that may need approval.
pub(crate) struct Candidate {
    pub(crate) name: String,
    pub(crate) is_leaving: bool,
    /// Its engine runs.
    pub(crate) is_served: bool,
    /// Its PDB allows eviction already.
    pub(crate) is_permitted: bool,
}

/// Decides about each node, by its name.
pub(crate) fn decide(cluster: &ClusterStatus, nodes: &[Candidate]) -> BTreeMap<String, Verdict> {
    let was_let_go = |node: &Candidate| node.is_leaving && node.is_permitted;
    let is_away = |node: &&Candidate| was_let_go(node) || !node.is_served;
    let mut away: BTreeSet<String> = nodes.iter().filter(is_away).map(|node| node.name.clone()).collect();
    let mut verdicts = BTreeMap::new();
    for node in nodes {
        let verdict = if !has_replicas(cluster, &node.name) {
            Verdict::Free
        } else if !node.is_leaving {
            Verdict::Held
        } else if was_let_go(node) {
            Verdict::Permitted
        } else {
            match quorums::loss(cluster, &node.name, &away) {
                Some(reason) => Verdict::Refused(format!("{reason}. It may when all replicas are up to date")),
                None => {
                    away.insert(node.name.clone());
                    Verdict::Permitted
                }
            }
        };
        verdicts.insert(node.name.clone(), verdict);
    }
    verdicts
}

/// Whether anything would miss the node: a volume, or the meta group.
fn has_replicas(cluster: &ClusterStatus, name: &str) -> bool {
    let members = cluster.nodes.iter().filter(|member| !member.gone);
    let spec = members
        .filter_map(|member| member.spec.as_ref())
        .find(|spec| spec.name == name);
    spec.is_some_and(|spec| {
        let mut replicas = cluster.volumes.iter().flat_map(|volume| &volume.replicas);
        spec.meta_member || replicas.any(|replica| replica.node_id == spec.node_id)
    })
}

#[cfg(test)]
mod tests {
    use cairn_api::control::{NodeSpec, NodeStatus, Replica, ReplicaStatus, Volume};

    use super::*;

    /// A cluster of these nodes, the first three in the meta group, with a volume on each of `places`.
    fn cluster(names: &[&str], places: &[[&str; 3]]) -> ClusterStatus {
        let node = |(number, name): (usize, &&str)| NodeStatus {
            spec: Some(NodeSpec {
                node_id: format!("id-{name}"),
                name: (*name).to_owned(),
                meta_member: number < 3,
                ..NodeSpec::default()
            }),
            reachable: true,
            ..NodeStatus::default()
        };
        let replica = |name: &&str| Replica {
            node_id: format!("id-{name}"),
            status: Some(ReplicaStatus {
                role: "follower".to_owned(),
                ..ReplicaStatus::default()
            }),
            ..Replica::default()
        };
        let volume = |places: &[&str; 3]| Volume {
            name: places.concat(),
            replicas: places.iter().map(replica).collect(),
            ..Volume::default()
        };
        ClusterStatus {
            nodes: names.iter().enumerate().map(node).collect(),
            volumes: places.iter().map(volume).collect(),
            ..ClusterStatus::default()
        }
    }

    fn node(name: &str, is_leaving: bool, is_permitted: bool) -> Candidate {
        Candidate {
            name: name.to_owned(),
            is_leaving,
            is_served: true,
            is_permitted,
        }
    }

    #[test]
    fn of_two_drains_the_second_waits_if_a_volume_could_not_bear_both() {
        let cluster = cluster(&["a", "b", "c", "d", "e", "f"], &[["d", "e", "f"], ["a", "b", "c"]]);
        let verdicts = decide(
            &cluster,
            &[node("d", true, false), node("e", true, false), node("f", false, false)],
        );
        assert_eq!(verdicts["d"], Verdict::Permitted);
        let Verdict::Refused(reason) = &verdicts["e"] else {
            panic!("{verdicts:?}");
        };
        assert!(reason.contains("volume 'def'"), "{reason}");
        assert_eq!(verdicts["f"], Verdict::Held);
        // No volume has replicas on both.
        let verdicts = decide(&cluster, &[node("a", true, false), node("d", true, false)]);
        assert_eq!(
            (&verdicts["a"], &verdicts["d"]),
            (&Verdict::Permitted, &Verdict::Permitted)
        );
    }

    #[test]
    fn a_permit_lasts_while_its_node_is_to_leave_and_counts_for_others() {
        let cluster = cluster(&["a", "b", "c", "d"], &[["a", "b", "d"]]);
        // It came later in the alphabet, and was first.
        let verdicts = decide(&cluster, &[node("a", true, false), node("d", true, true)]);
        assert!(matches!(verdicts["a"], Verdict::Refused(_)), "{verdicts:?}");
        assert_eq!(verdicts["d"], Verdict::Permitted);
        // It was put back into service, and whole: nothing is left of its permit.
        let verdicts = decide(&cluster, &[node("a", true, false), node("d", false, true)]);
        assert_eq!((&verdicts["a"], &verdicts["d"]), (&Verdict::Permitted, &Verdict::Held));
    }

    #[test]
    fn a_node_without_replicas_needs_no_guard() {
        let cluster = cluster(&["a", "b", "c", "d"], &[["a", "b", "c"]]);
        assert_eq!(decide(&cluster, &[node("d", true, false)])["d"], Verdict::Free);
        assert_eq!(decide(&cluster, &[node("x", true, false)])["x"], Verdict::Free);
    }
}
