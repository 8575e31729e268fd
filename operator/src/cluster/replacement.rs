//! Chooses the next engine of a rolling upgrade. The engines decide whether it may stop ([`super::upgrade`]).

use cairn_api::control::{ClusterStatus, Health};
use cairn_api::features::require_supported;

use super::observed::ObservedCluster;
use crate::engines::EnginePod;
use crate::health::{self, Holder};

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Replacement {
    /// Every engine runs the desired pod template.
    UpToDate,
    /// Delete this pod next, so that the DaemonSet recreates it from the new template.
    Replace(EnginePod),
    /// Some engines are outdated, but none may stop now.
    Wait { outdated: usize, why: String },
    /// `pauseUpgradeAfter` allows no further replacement.
    Paused { outdated: usize },
    /// Kubernetes refuses the new DaemonSet, for this reason.
    Refused(String),
}

/// Decides the next step of the upgrade. `template` is the hash that pods should have. The upgrade never waits for an
/// engine that is no member, since it may never start or stop.
pub(super) fn of(template: &str, seen: &ObservedCluster, pause_after: Option<u16>) -> Replacement {
    let outdated: usize = seen.pods.iter().filter(|pod| pod.template != template).count();
    if let Some(why) = too_old(seen).filter(|_| outdated > 0) {
        return Replacement::Wait { outdated, why };
    }
    let is_absent = |pod: &EnginePod| seen.is_outsider(pod) && (pod.leaving || !pod.running);
    let (absent, pods): (Vec<EnginePod>, Vec<EnginePod>) = seen.pods.iter().cloned().partition(is_absent);
    if let Some(outdated) = absent.into_iter().find(|pod| !pod.leaving && pod.template != template) {
        return Replacement::Replace(outdated);
    }
    let is_founded: bool = seen.known_id.is_some();
    next(template, &pods, is_founded, seen.cluster.as_ref(), seen.health()).unless_paused(template, &pods, pause_after)
}

/// Describes a member that is too old for a new engine to become ready beside it. Engines in no cluster are ignored.
fn too_old(seen: &ObservedCluster) -> Option<String> {
    seen.answers
        .iter()
        .filter(|(_, engine)| !engine.cluster_id.is_empty())
        .find_map(|(_, engine)| require_supported(&engine.name, engine.rules).err())
}

fn next(
    template: &str,
    pods: &[EnginePod],
    is_founded: bool,
    cluster: Option<&ClusterStatus>,
    health: Option<&Health>,
) -> Replacement {
    let (leaving, staying): (Vec<&EnginePod>, Vec<&EnginePod>) = pods.iter().partition(|pod| pod.leaving);
    let outdated: Vec<&EnginePod> = staying.iter().copied().filter(|pod| pod.template != template).collect();
    let Some(first) = outdated.first() else {
        return Replacement::UpToDate;
    };
    // An engine that is not running serves no I/O, and the new template may well fix it.
    if let Some(idle) = outdated.iter().find(|pod| !pod.running) {
        return Replacement::Replace((*idle).clone());
    }
    let wait = |why: String| Replacement::Wait {
        outdated: outdated.len(),
        why,
    };
    // A terminating engine still responds for a while, so the next one must not be stopped before it is back.
    if let Some(other) = leaving.first().or_else(|| staying.iter().find(|pod| !pod.running)) {
        return wait(format!("the engine of {} is starting", other.node));
    }
    let (Some(cluster), Some(health)) = (cluster, health) else {
        return if is_founded || cluster.is_some() {
            wait("the cluster does not answer".to_owned())
        } else {
            Replacement::Replace((*first).clone())
        };
    };
    let next = outdated
        .iter()
        .min_by_key(|pod| (rank(pod, cluster, health), std::cmp::Reverse(pod.generation)));
    Replacement::Replace((*next.unwrap_or(first)).clone())
}

/// The sort key for the upgrade order, lowest first. A node with drain approval costs nothing more, and one that has
/// requested it keeps its turn. Nodes with unreplicated volumes come last, so that a volume that cannot move does not
/// block the others.
fn rank(pod: &EnginePod, cluster: &ClusterStatus, health: &Health) -> [bool; 4] {
    let Some(node) = health::node(health, &pod.node) else {
        return [true; 4];
    };
    let mut volumes = cluster.volumes.iter();
    let has_only_copy: bool =
        volumes.any(|volume| matches!(&volume.replicas[..], [only] if only.node_id == node.node_id));
    [
        node.silent_ms > 0,
        !node.permitted,
        !Holder::Upgrade.has_asked(node),
        has_only_copy,
    ]
}

impl Replacement {
    /// Pauses once `after` engines have the new template. A rollback is not paused: it shows as a pod with this
    /// template that is older than an outdated one.
    fn unless_paused(self, template: &str, pods: &[EnginePod], after: Option<u16>) -> Self {
        let (new, old): (Vec<&EnginePod>, Vec<&EnginePod>) = pods.iter().partition(|pod| pod.template == template);
        let latest: u64 = old.iter().map(|pod| pod.generation).max().unwrap_or(0);
        let is_paused: bool =
            after.is_some_and(|after| new.len() >= after.into()) && new.iter().all(|pod| pod.generation >= latest);
        match self {
            Self::Replace(pod) if is_paused && pod.running => Self::Paused { outdated: old.len() },
            other => other,
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_api::control::{NodeHealth, NodeInfo, NodeSpec, NodeStatus, Replica, Volume};
    use cairn_api::features::OLDEST_RULES;

    use super::*;
    use crate::health::HealthReport;

    /// The meta group answers if the cluster does, and ranks all nodes alike.
    fn next(template: &str, pods: &[EnginePod], is_founded: bool, cluster: Option<&ClusterStatus>) -> Replacement {
        super::next(
            template,
            pods,
            is_founded,
            cluster,
            cluster.map(|_| Health::default()).as_ref(),
        )
    }

    fn pod(node: &str, template: &str, running: bool) -> EnginePod {
        EnginePod {
            name: format!("pod-{node}"),
            node: node.to_owned(),
            template: template.to_owned(),
            running,
            ..EnginePod::default()
        }
    }

    /// Three nodes with a replica each; those in `down` do not answer.
    fn cluster(replicas: usize, down: &[&str]) -> ClusterStatus {
        let names = ["a", "b", "c"];
        let node = |name: &&str| NodeStatus {
            spec: Some(NodeSpec {
                node_id: format!("id-{name}"),
                name: (*name).to_owned(),
                meta_member: true,
                ..NodeSpec::default()
            }),
            reachable: !down.contains(name),
            ..NodeStatus::default()
        };
        let replica = |name: &&str| Replica {
            node_id: format!("id-{name}"),
            ..Replica::default()
        };
        ClusterStatus {
            nodes: names.iter().map(node).collect(),
            volumes: vec![Volume {
                name: "v".to_owned(),
                replicas: names.iter().take(replicas).map(replica).collect(),
                ..Volume::default()
            }],
            ..ClusterStatus::default()
        }
    }

    fn node_of(replacement: Replacement) -> String {
        match replacement {
            Replacement::Replace(pod) => pod.node,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn engines_are_replaced_one_at_a_time_while_the_meta_group_answers() {
        let pods = [pod("a", "new", true), pod("b", "old", true), pod("c", "old", true)];
        assert_eq!(node_of(next("new", &pods, true, Some(&cluster(3, &[])))), "b");
        for is_founded in [true, false] {
            let step: Replacement = super::next("new", &pods, is_founded, Some(&cluster(3, &[])), None);
            assert!(matches!(step, Replacement::Wait { outdated: 2, .. }), "{step:?}");
        }
        assert_eq!(next("new", &pods[..1], true, None), Replacement::UpToDate);
    }

    #[test]
    fn the_next_one_waits_until_the_one_before_is_back() {
        let mut pods = [pod("a", "old", true), pod("b", "old", true)];
        let step = |pods: &[EnginePod]| next("new", pods, true, Some(&cluster(3, &[])));
        pods[0].leaving = true;
        assert!(matches!(step(&pods), Replacement::Wait { outdated: 1, .. }));
        pods[0] = pod("a", "new", false);
        assert!(matches!(step(&pods), Replacement::Wait { outdated: 1, .. }));
        pods[0].running = true;
        assert_eq!(node_of(step(&pods)), "b");
    }

    #[test]
    fn an_engine_that_is_no_member_holds_up_nobody() {
        let step = |other: EnginePod, is_known: bool| {
            let seen = ObservedCluster {
                pods: vec![pod("a", "old", true), other],
                cluster: is_known.then(|| cluster(3, &[])),
                health_report: is_known.then(|| HealthReport {
                    health: Health::default(),
                    engines: Vec::new(),
                }),
                ..ObservedCluster::default()
            };
            of("new", &seen, Some(1))
        };
        let leaving = |node: &str| EnginePod {
            leaving: true,
            ..pod(node, "old", false)
        };
        assert_eq!(node_of(step(pod("fargate", "old", false), true)), "fargate");
        assert_eq!(node_of(step(pod("fargate", "new", false), true)), "a");
        assert_eq!(node_of(step(leaving("fargate"), true)), "a");
        for (other, is_known) in [
            (pod("b", "new", false), true),
            (leaving("b"), true),
            (leaving("fargate"), false),
        ] {
            assert!(matches!(step(other, is_known), Replacement::Wait { .. }));
        }
    }

    #[test]
    fn no_engine_is_replaced_beside_a_member_that_is_too_old() {
        let step = |template: &str, rules: u32, cluster_id: &str| {
            let engine = NodeInfo {
                name: "a".to_owned(),
                cluster_id: cluster_id.to_owned(),
                rules,
                ..NodeInfo::default()
            };
            let seen = ObservedCluster {
                pods: vec![pod("a", "old", true), pod("b", "old", false)],
                answers: vec![(String::new(), engine)],
                ..ObservedCluster::default()
            };
            of(template, &seen, None)
        };
        let why: String = require_supported("a", OLDEST_RULES - 1).unwrap_err();
        assert_eq!(
            step("new", OLDEST_RULES - 1, "id"),
            Replacement::Wait { outdated: 2, why }
        );
        assert_eq!(step("old", OLDEST_RULES - 1, "id"), Replacement::UpToDate);
        assert_eq!(node_of(step("new", OLDEST_RULES, "id")), "b");
        assert_eq!(node_of(step("new", OLDEST_RULES - 1, "")), "b");
    }

    #[test]
    fn a_member_that_was_declared_lost_is_waited_for_only_while_it_answers() {
        for (down, waits) in [(&[][..], true), (&["b"][..], false)] {
            let mut seen = ObservedCluster {
                pods: vec![pod("b", "new", false)],
                cluster: Some(cluster(1, down)),
                ..ObservedCluster::default()
            };
            seen.cluster.iter_mut().for_each(|cluster| cluster.nodes[1].gone = true);
            assert_eq!(!seen.is_outsider(&seen.pods[0]), waits);
        }
    }

    #[test]
    fn an_engine_that_does_not_run_is_replaced_at_once_and_a_silent_cluster_is_left_alone() {
        let pods = [pod("a", "old", true), pod("b", "old", false)];
        assert_eq!(node_of(next("new", &pods, true, None)), "b");
        assert!(matches!(next("new", &pods[..1], true, None), Replacement::Wait { .. }));
        assert_eq!(node_of(next("new", &pods[..1], false, None)), "a");
    }

    #[test]
    fn with_permits_a_single_replica_comes_last_and_who_has_asked_keeps_its_turn() {
        let pods = [pod("a", "old", true), pod("b", "old", true), pod("c", "old", true)];
        let member = |name: &str| NodeHealth {
            node_id: format!("id-{name}"),
            name: name.to_owned(),
            ..NodeHealth::default()
        };
        let mut health = Health {
            nodes: ["a", "b", "c"].map(member).into(),
            ..Health::default()
        };
        let turn = |pods: &[EnginePod], health: &Health| {
            node_of(super::next("new", pods, true, Some(&cluster(1, &[])), Some(health)))
        };
        assert_eq!(turn(&pods, &health), "b");
        assert_eq!(turn(&pods[..1], &health), "a");
        health.nodes[0].holders.push("upgrade".to_owned());
        assert_eq!(turn(&pods, &health), "a");
        health.nodes[2].permitted = true;
        assert_eq!(turn(&pods, &health), "c");
    }

    #[test]
    fn an_upgrade_pauses_but_its_rollback_does_not() {
        let pods: [EnginePod; 3] =
            [("a", "new", 2), ("b", "old", 1), ("c", "old", 1)].map(|(node, template, generation)| EnginePod {
                generation,
                ..pod(node, template, true)
            });
        let step = |template: &str, after: u16| {
            next(template, &pods, true, Some(&cluster(3, &[]))).unless_paused(template, &pods, Some(after))
        };
        assert_eq!(step("new", 1), Replacement::Paused { outdated: 2 });
        assert_eq!(step("new", 2), Replacement::Replace(pods[1].clone()));
        assert_eq!(step("old", 1), Replacement::Replace(pods[0].clone()));
    }
}
