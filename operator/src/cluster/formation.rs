//! Cluster bootstrap: decides from the engines' own reports whether to found the cluster, join engines to it, or wait.

use cairn_api::control::{ClusterStatus, NodeInfo};

use crate::engines::takes_volumes;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Formation {
    /// Every engine that answers is a member.
    Whole,
    /// No progress is possible until the situation described here changes.
    Wait {
        reason: &'static str,
        message: String,
        /// Whether an administrator has to act.
        needs_intervention: bool,
    },
    /// Bootstrap a cluster from the engines at these addresses, or finish an interrupted bootstrap.
    Found(Vec<String>),
    /// Add the engines at these addresses to the cluster.
    Join(Vec<String>),
}

/// Decides the next bootstrap step. `known_id` is the cluster that was founded here earlier, if any. While it is set, a
/// second cluster must never be founded, whichever engines respond.
pub(super) fn next(
    members: usize,
    known_id: Option<&str>,
    answers: &[(String, NodeInfo)],
    cluster: Option<&ClusterStatus>,
) -> Formation {
    let (inside, outside): (Vec<_>, Vec<_>) = answers.iter().partition(|(_, node)| !node.cluster_id.is_empty());
    if let Some((_, first)) = inside.first() {
        if let Some((_, other)) = inside.iter().find(|(_, node)| node.cluster_id != first.cluster_id) {
            return Formation::Wait {
                reason: "TwoClusters",
                message: format!(
                    "the engines of {} and {} belong to different clusters, {} and {}: empty /var/lib/cairn and the disks of those that are to leave theirs",
                    first.name, other.name, first.cluster_id, other.cluster_id
                ),
                needs_intervention: true,
            };
        }
        return grow(&outside, cluster);
    }
    if let Some(id) = known_id {
        let message = if answers.is_empty() {
            format!("cluster {id} exists, but none of its engines answers yet")
        } else {
            format!(
                "cluster {id} was initialized here, and the engines that answer do not belong to it and have none of its disks: start the nodes that do. To abandon its data, delete and recreate this object"
            )
        };
        return Formation::Wait {
            reason: "ClusterSilent",
            message,
            needs_intervention: !answers.is_empty(),
        };
    }
    let with_disks: Vec<&(String, NodeInfo)> = answers.iter().filter(|(_, node)| has_disk(node)).collect();
    if with_disks.len() < members {
        return Formation::Wait {
            reason: "WaitingForDisks",
            message: format!(
                "{} of {members} nodes have a disk. A StoragePool with a directory, `claim: true` or named devices gives them some; `kubectl describe storagenodes` shows their devices. With fewer nodes, set spec.members to 1",
                with_disks.len()
            ),
            needs_intervention: false,
        };
    }
    Formation::Found(with_disks.into_iter().map(|(address, _)| address.clone()).collect())
}

/// The addresses of the engines that should look for their identity on their disks. They may be reinstalled nodes,
/// without which the cluster has no quorum.
pub(super) fn rejoining<'a>(answers: &'a [(String, NodeInfo)], cluster: Option<&ClusterStatus>) -> Vec<&'a str> {
    let is_leaderless: bool = cluster.is_none_or(|cluster| cluster.meta_leader.is_empty());
    let outside = answers
        .iter()
        .filter(|(_, node)| is_leaderless && node.cluster_id.is_empty());
    outside.map(|(address, _)| address.as_str()).collect()
}

/// The next step for an existing cluster: finish the bootstrap of its initial members, or add new nodes.
fn grow(outside: &[&(String, NodeInfo)], cluster: Option<&ClusterStatus>) -> Formation {
    let Some(cluster) = cluster else {
        return Formation::Wait {
            reason: "NoMajority",
            message: "the engines cannot report their cluster's state: wait until they have a quorum".to_owned(),
            needs_intervention: false,
        };
    };
    let is_planned = |node: &NodeInfo| {
        let mut specs = cluster.nodes.iter().filter_map(|member| member.spec.as_ref());
        specs.any(|spec| spec.node_id == node.node_id)
    };
    if outside.iter().any(|(_, node)| is_planned(node)) {
        let specs = cluster.nodes.iter().filter_map(|member| member.spec.as_ref());
        return Formation::Found(specs.map(|spec| spec.control_address.clone()).collect());
    }
    if outside.is_empty() {
        Formation::Whole
    } else {
        Formation::Join(outside.iter().map(|(address, _)| address.clone()).collect())
    }
}

fn has_disk(node: &NodeInfo) -> bool {
    let mut disks = node.disks.iter().filter(|disk| takes_volumes(disk));
    disks.any(|disk| !disk.disk_id.is_empty() && !disk.has_failed())
}

#[cfg(test)]
mod tests {
    use cairn_api::control::{Disk, NodeSpec, NodeStatus};

    use super::*;

    fn engine(name: &str, cluster_id: &str, has_disk: bool) -> (String, NodeInfo) {
        let disk = Disk {
            disk_id: format!("disk-{name}"),
            reported_condition: cairn_api::control::DiskCondition::Ok.into(),
            // What an engine without disks has is in no pool.
            pool: if has_disk { "default" } else { "" }.to_owned(),
            ..Disk::default()
        };
        let node = NodeInfo {
            name: name.to_owned(),
            node_id: format!("id-{name}"),
            cluster_id: cluster_id.to_owned(),
            disks: vec![disk],
            ..NodeInfo::default()
        };
        (format!("{name}:7400"), node)
    }

    fn cluster(names: &[&str]) -> ClusterStatus {
        let node = |name: &&str| NodeStatus {
            spec: Some(NodeSpec {
                node_id: format!("id-{name}"),
                control_address: format!("{name}:7400"),
                ..NodeSpec::default()
            }),
            ..NodeStatus::default()
        };
        ClusterStatus {
            nodes: names.iter().map(node).collect(),
            ..ClusterStatus::default()
        }
    }

    fn addresses(names: &[&str]) -> Vec<String> {
        names.iter().map(|name| format!("{name}:7400")).collect()
    }

    fn reason(formation: &Formation) -> &'static str {
        match formation {
            Formation::Wait { reason, .. } => reason,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_cluster_is_founded_once_enough_nodes_have_disks() {
        let two = [engine("a", "", true), engine("b", "", true), engine("c", "", false)];
        assert_eq!(reason(&next(3, None, &two, None)), "WaitingForDisks");
        assert_eq!(next(1, None, &two, None), Formation::Found(addresses(&["a", "b"])));
        let three = [engine("a", "", true), engine("b", "", true), engine("c", "", true)];
        assert_eq!(
            next(3, None, &three, None),
            Formation::Found(addresses(&["a", "b", "c"]))
        );
    }

    #[test]
    fn no_second_cluster_is_founded_beside_one_that_is_silent() {
        let strangers = [engine("x", "", true), engine("y", "", true), engine("z", "", true)];
        assert_eq!(reason(&next(3, Some("c1"), &strangers, None)), "ClusterSilent");
    }

    #[test]
    fn engines_look_at_their_disks_only_while_the_cluster_cannot_be_asked() {
        let answers = [engine("a", "c1", true), engine("x", "", false)];
        assert_eq!(rejoining(&answers, None), ["x:7400"]);
        let mut there: ClusterStatus = cluster(&["a", "x"]);
        assert_eq!(rejoining(&answers, Some(&there)), ["x:7400"]);
        "a".clone_into(&mut there.meta_leader);
        assert!(rejoining(&answers, Some(&there)).is_empty());
    }

    #[test]
    fn a_half_made_cluster_is_finished_before_others_join() {
        let answers = [engine("a", "c1", true), engine("b", "", true), engine("x", "", false)];
        let plan = cluster(&["a", "b", "c"]);
        assert_eq!(
            next(3, None, &answers, Some(&plan)),
            Formation::Found(addresses(&["a", "b", "c"]))
        );
    }

    #[test]
    fn newcomers_join_with_disks_or_without() {
        let answers = [engine("a", "c1", true), engine("x", "", false), engine("y", "", true)];
        let there = cluster(&["a"]);
        assert_eq!(
            next(3, Some("c1"), &answers, Some(&there)),
            Formation::Join(addresses(&["x", "y"]))
        );
        assert_eq!(next(3, Some("c1"), &answers[..1], Some(&there)), Formation::Whole);
        assert_eq!(reason(&next(3, Some("c1"), &answers, None)), "NoMajority");
    }

    #[test]
    fn engines_of_two_clusters_are_left_alone_and_named() {
        let answers = [engine("a", "c1", true), engine("b", "c2", true)];
        assert_eq!(reason(&next(1, None, &answers, None)), "TwoClusters");
    }
}
