//! Summarises the health of all volumes as a condition, with the problem and its remedy in one sentence.

use std::collections::BTreeSet;

use cairn_api::control::{ClusterStatus, Health, NodeStatus, Volume};
use cairn_api::status::VolumeHealth;
use cairn_api::units::counted;

use crate::conditions::Finding;

pub(super) const VOLUMES_WHOLE: &str = "VolumesWhole";
const NAMED_MAX: usize = 3;

pub(super) fn finding(cluster: &ClusterStatus) -> Finding {
    let with = |health: VolumeHealth| -> Vec<&Volume> {
        let volumes = cluster.volumes.iter();
        volumes.filter(|volume| volume.health == health).collect()
    };
    let (stopped, degraded) = (with(VolumeHealth::Unavailable), with(VolumeHealth::Degraded));
    let all = cluster.volumes.len();
    if !stopped.is_empty() {
        let message = format!(
            "{} of {all} volumes are unavailable, because they have no quorum: {}. {}",
            stopped.len(),
            names(&stopped),
            missing(cluster, &stopped)
        );
        return Finding::bad(VOLUMES_WHOLE, "VolumesUnavailable", message);
    }
    if degraded.is_empty() {
        return Finding::good(
            VOLUMES_WHOLE,
            "AllWhole",
            format!("{}, and no replica is missing", counted(all, "volume")),
        );
    }
    let message = format!(
        "{} of {all} volumes have fewer replicas than they should: {}. {}",
        degraded.len(),
        names(&degraded),
        missing(cluster, &degraded)
    );
    match without_place(cluster, &degraded) {
        Some(volume) => {
            let message = format!(
                "{message}. No further node has a disk for volume '{}': add one",
                volume.name
            );
            Finding::bad(VOLUMES_WHOLE, "TooFewNodes", message)
        }
        None => Finding::underway(VOLUMES_WHOLE, "VolumesDegraded", message),
    }
}

/// The condition `SelfHealing`: the engines' reasons why replicas cannot be placed or rebuilt.
pub(super) fn healing(health: &Health) -> Finding {
    let about: &str = "SelfHealing";
    if !health.outage.is_empty() {
        return Finding::bad(about, "Outage", health.outage.clone());
    }
    let named = health.waiting.iter().take(NAMED_MAX);
    let mut told: Vec<String> = named
        .map(|found| match found.volume.as_str() {
            "" => format!("the catalogue: {}", found.text),
            volume => format!("volume '{volume}': {}", found.text),
        })
        .collect();
    if health.waiting.len() > NAMED_MAX {
        told.push("`kubectl get cvol -o wide` shows more".to_owned());
    }
    if told.is_empty() {
        return Finding::good(about, "NothingWaits", "");
    }
    Finding::bad(about, "VolumesWaiting", told.join("; "))
}

fn names(volumes: &[&Volume]) -> String {
    let named: Vec<&str> = volumes
        .iter()
        .take(NAMED_MAX)
        .map(|volume| volume.name.as_str())
        .collect();
    match volumes.len().saturating_sub(NAMED_MAX) {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

/// Describes the unreachable nodes that have replicas of these volumes, and what happens to those replicas.
fn missing(cluster: &ClusterStatus, volumes: &[&Volume]) -> String {
    let ids: BTreeSet<&str> = volumes
        .iter()
        .flat_map(|volume| &volume.replicas)
        .map(|replica| replica.node_id.as_str())
        .collect();
    let concerned = cluster.nodes.iter().filter(|node| ids.contains(id(node)));
    let silent: Vec<&NodeStatus> = concerned.filter(|node| !node.reachable).collect();
    let words = |gone: bool, what: &str| {
        let nodes = silent.iter().filter(|node| node.gone == gone);
        let nodes: Vec<&str> = nodes
            .filter_map(|node| Some(node.spec.as_ref()?.name.as_str()))
            .collect();
        (!nodes.is_empty()).then(|| format!("{} {what}", nodes.join(", ")))
    };
    let told = [
        words(
            false,
            "does not answer: start it, or delete its Node if it does not come back",
        ),
        words(true, "is gone, and its replicas are rebuilt on other nodes"),
    ];
    let told: Vec<String> = told.into_iter().flatten().collect();
    if told.is_empty() {
        "Replicas are catching up".to_owned()
    } else {
        told.join("; ")
    }
}

/// A volume that has a replica on a lost node, and no other node to rebuild it on.
fn without_place<'a>(cluster: &ClusterStatus, volumes: &[&'a Volume]) -> Option<&'a Volume> {
    let gone: BTreeSet<&str> = cluster.nodes.iter().filter(|node| node.gone).map(id).collect();
    let has_disk = |node: &&NodeStatus| {
        let spec = node.spec.as_ref();
        node.reachable && !node.gone && spec.is_some_and(|spec| spec.disks.iter().any(|disk| disk.size_bytes > 0))
    };
    let lacks_place = |volume: &&&Volume| {
        let is_on = |id: &str| volume.replicas.iter().any(|replica| replica.node_id == id);
        let waits = volume.joining.is_empty() && gone.iter().any(|id| is_on(id));
        waits && !cluster.nodes.iter().filter(has_disk).any(|node| !is_on(id(node)))
    };
    volumes.iter().find(lacks_place).copied()
}

fn id(node: &NodeStatus) -> &str {
    node.spec.as_ref().map_or("", |spec| spec.node_id.as_str())
}

#[cfg(test)]
mod tests {
    use cairn_api::control::{Disk, NodeSpec, Replica};

    use super::*;

    fn cluster(nodes: &[(&str, bool, bool)], health: &str) -> ClusterStatus {
        let node = |(name, reachable, gone): &(&str, bool, bool)| NodeStatus {
            spec: Some(NodeSpec {
                node_id: format!("id-{name}"),
                name: (*name).to_owned(),
                disks: vec![Disk {
                    size_bytes: 1,
                    ..Disk::default()
                }],
                ..NodeSpec::default()
            }),
            reachable: *reachable,
            gone: *gone,
            ..NodeStatus::default()
        };
        let replica = |name: &str| Replica {
            node_id: format!("id-{name}"),
            ..Replica::default()
        };
        ClusterStatus {
            nodes: nodes.iter().map(node).collect(),
            volumes: vec![Volume {
                name: "v".to_owned(),
                health: health.to_owned(),
                replicas: ["a", "b", "c"].map(replica).to_vec(),
                ..Volume::default()
            }],
            ..ClusterStatus::default()
        }
    }

    #[test]
    fn it_says_what_is_missing_and_what_to_do() {
        let (up, down, gone) = ((true, false), (false, false), (false, true));
        let nodes = |c: (bool, bool), d: (bool, bool)| {
            [("a", true, false), ("b", true, false), ("c", c.0, c.1), ("d", d.0, d.1)]
        };
        for (nodes, health, reason, words) in [
            (nodes(up, up), "healthy", "AllWhole", "1 volume, and no replica"),
            (nodes(up, up), "degraded", "VolumesDegraded", "catching up"),
            (nodes(down, up), "degraded", "VolumesDegraded", "c does not answer"),
            (nodes(gone, up), "degraded", "VolumesDegraded", "rebuilt on other nodes"),
            (nodes(gone, down), "degraded", "TooFewNodes", "add one"),
            (nodes(down, up), "unavailable", "VolumesUnavailable", "have no quorum"),
        ] {
            let found = finding(&cluster(&nodes, health));
            assert_eq!(found.reason, reason, "{found:?}");
            assert!(found.message.contains(words), "{found:?}");
        }
    }
}
