//! Derives the `StorageCluster`'s status and conditions from what was observed and applied.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use cairn_api::units::counted;
use kube::ResourceExt;

use super::apply::Applied;
use super::formation::Formation;
use super::observed::ObservedCluster;
use super::replacement::Replacement;
use super::volumes::{self, VOLUMES_WHOLE};
use super::{MANAGER, POLL_MAX, POLL_MIN};
use crate::conditions::{Finding, State, conditions, ready, transitions};
use crate::context::{Context, Error, write_status};
use crate::crds::{StorageCluster, StorageClusterStatus};
use crate::engines::EnginePod;

/// Writes the status, and returns the pause before the next reconciliation.
pub(super) async fn report(
    context: &Context,
    object: &StorageCluster,
    seen: &ObservedCluster,
    applied: &Applied,
) -> Result<Duration, Error> {
    let old = object.status.clone().unwrap_or_default();
    let generation: i64 = object.metadata.generation.unwrap_or_default();
    let mut findings = vec![
        engines_running(seen, applied),
        founded(seen, applied),
        volumes_whole(seen),
        up_to_date(&applied.replacement),
    ];
    let good = Finding::good("Ready", "Serving", "volumes can be created and used");
    // `Ready` ignores `UpToDate`, because outdated engines still serve I/O.
    let ready = ready(&findings[..3], good);
    // No volume depends on a node that has never joined, so its failure shows in this condition but not in `Ready`.
    if findings[0].state == State::Good
        && let Some(stranded) = stranded_engines(seen)
    {
        findings[0] = stranded;
    }
    let is_ready = findings.iter().all(|finding| finding.state == State::Good);
    let mut pause: Duration = context.pause(object, &findings, POLL_MIN..=POLL_MAX);
    if applied.replacement != Replacement::UpToDate {
        // An upgrade has many steps with the same reason, so its backoff follows the message.
        let step: &str = &findings[3].message;
        pause = pause.min(
            context
                .backoff
                .pause("upgrade", step, POLL_MIN..=POLL_MAX, Instant::now()),
        );
    }
    findings.insert(0, ready);
    findings.push(applied.placed.clone());
    findings.extend(seen.health().map(volumes::healing));
    findings.extend(context.protection.lock().await.clone());
    // The diagnosis gets no events: they would repeat those of other conditions and resources.
    let announced: usize = findings.len();
    findings.extend(context.diagnosis.lock().await.clone());
    let status = StorageClusterStatus {
        observed_generation: generation,
        cluster_id: cluster_id(seen).or_else(|| old.cluster_id.clone()),
        nodes: format!("{}/{}", seen.answers.len(), applied.nodes_wanted),
        volumes: seen.cluster.as_ref().map_or(old.volumes, |cluster| {
            i64::try_from(cluster.volumes.len()).unwrap_or(i64::MAX)
        }),
        version: versions(seen),
        conditions: conditions(&old.conditions, &findings, generation),
    };
    write_status(&context.client, MANAGER, object, &status).await?;
    context
        .emit_events(object, &transitions(&old.conditions, &findings[..announced]))
        .await;
    tracing::debug!(cluster = object.name_any(), is_ready, "reconciled the StorageCluster");
    Ok(pause)
}

/// The cluster's id, once the meta group has a leader. From then on there may be data, so the status keeps the id.
fn cluster_id(seen: &ObservedCluster) -> Option<String> {
    let cluster = seen.cluster.as_ref()?;
    (!cluster.meta_leader.is_empty()).then(|| cluster.cluster_id.clone())
}

fn versions(seen: &ObservedCluster) -> String {
    let versions: BTreeSet<&str> = seen.answers.iter().map(|(_, node)| node.version.as_str()).collect();
    versions.into_iter().collect::<Vec<_>>().join(", ")
}

const ENGINES_RUNNING: &str = "EnginesRunning";

fn stranded_engines(seen: &ObservedCluster) -> Option<Finding> {
    let reasons = seen
        .pods
        .iter()
        .filter(|pod| !pod.leaving)
        .filter_map(|pod| Some(format!("{}: {}", pod.node, seen.why_stranded(pod)?)));
    let message: String = Vec::from_iter(reasons).join("; ");
    let remedy: &str =
        "Pods on such a node cannot use volumes. To leave it out, set spec.nodeSelector or spec.tolerations";
    (!message.is_empty()).then(|| Finding::bad(ENGINES_RUNNING, "EngineFailed", format!("{message}. {remedy}")))
}

/// The condition `EnginesRunning`, ignoring engines that are no members and cannot start.
fn engines_running(seen: &ObservedCluster, applied: &Applied) -> Finding {
    let about = ENGINES_RUNNING;
    let (stranded, pods): (Vec<&EnginePod>, Vec<&EnginePod>) =
        seen.pods.iter().partition(|pod| seen.why_stranded(pod).is_some());
    // The DaemonSet does not count a stuck pod on a node that was deselected.
    let wanted = usize::try_from(applied.nodes_wanted)
        .unwrap_or_default()
        .saturating_sub(stranded.len())
        .max(pods.iter().filter(|pod| !pod.leaving).count());
    let problems: Vec<String> = pods
        .iter()
        .filter(|pod| !pod.leaving)
        .filter_map(|pod| Some(format!("{}: {}", pod.node, pod.problem.as_ref()?)))
        .collect();
    if !problems.is_empty() {
        return Finding::bad(about, "EngineFailed", problems.join("; "));
    }
    if let Some(refusal) = seen.pods_refused.as_ref().filter(|_| pods.len() < wanted) {
        return Finding::bad(about, "PodsRefused", refused(refusal));
    }
    if wanted == 0 && applied.placed.state == State::Bad {
        return applied.placed.about(about);
    }
    if seen.answers.len() < wanted || wanted == 0 {
        let message = format!("{} of {wanted} engines answer", seen.answers.len());
        return Finding::underway(about, "EnginesStarting", message);
    }
    Finding::good(about, "AllRunning", format!("{wanted} engines answer"))
}

fn founded(seen: &ObservedCluster, applied: &Applied) -> Finding {
    let about = "Founded";
    if let Some(refusal) = &applied.refusal {
        return Finding::bad(about, "EngineRefused", refusal.what.clone());
    }
    match &applied.formation {
        Formation::Wait {
            reason,
            message,
            needs_intervention,
        } => {
            let state = if *needs_intervention {
                State::Bad
            } else {
                State::Underway
            };
            Finding::new(about, state, reason, message.clone())
        }
        Formation::Found(addresses) => {
            let message = format!("{} formed a cluster", counted(addresses.len(), "node"));
            Finding::underway(about, "Founding", message)
        }
        Formation::Join(_) | Formation::Whole => match cluster_id(seen) {
            Some(id) => Finding::good(about, "OneCluster", format!("cluster {id}")),
            None => Finding::underway(
                about,
                "NoMajority",
                "the cluster has no leader: wait until a quorum of its initial nodes is running",
            ),
        },
    }
}

fn volumes_whole(seen: &ObservedCluster) -> Finding {
    seen.cluster.as_ref().map_or_else(
        || Finding::good(VOLUMES_WHOLE, "NoCluster", "there are no volumes yet"),
        volumes::finding,
    )
}

fn up_to_date(replacement: &Replacement) -> Finding {
    let about = "UpToDate";
    match replacement {
        Replacement::UpToDate => Finding::good(about, "AllCurrent", ""),
        Replacement::Replace(pod) => {
            let message = format!("the engine of {} is being replaced", pod.node);
            Finding::underway(about, "ReplacingEngines", message)
        }
        Replacement::Paused { outdated } => Finding::underway(
            about,
            "UpgradePaused",
            format!(
                "{outdated} engines stay as they are: raise or remove pauseUpgradeAfter to go on, or undo the change to roll back"
            ),
        ),
        Replacement::Refused(why) => Finding::bad(about, "SpecRefused", format!("the engines stay as they are: {why}")),
        Replacement::Wait { outdated, why } => {
            let message = format!("{outdated} engines are to be replaced, and wait: {why}");
            Finding::underway(about, "EnginesOutdated", message)
        }
    }
}

fn refused(refusal: &str) -> String {
    let remedy = if refusal.contains("PodSecurity") {
        ". Engines are privileged: label their namespace with pod-security.kubernetes.io/enforce=privileged"
    } else {
        ""
    };
    format!("Kubernetes cannot create engine pods: {refusal}{remedy}")
}

#[cfg(test)]
mod tests {
    use cairn_api::control::{ClusterStatus, NodeInfo, NodeSpec, NodeStatus};
    use k8s_openapi::api::core::v1::Node;

    use super::*;

    /// The member `a` answers. The engine of `other` does not run, and its Node has no conditions.
    fn judge(other: &str, members: &[&str]) -> (State, Option<String>) {
        let member = |name: &&str| NodeStatus {
            spec: Some(NodeSpec {
                name: (*name).to_owned(),
                ..NodeSpec::default()
            }),
            ..NodeStatus::default()
        };
        let pod = |node: &str| EnginePod {
            node: node.to_owned(),
            running: node == "a",
            ..EnginePod::default()
        };
        let mut node = Node::default();
        node.metadata.name = Some(other.to_owned());
        let seen = ObservedCluster {
            pods: BTreeSet::from_iter(members.iter().copied().chain([other]))
                .into_iter()
                .map(pod)
                .collect(),
            nodes: vec![node],
            answers: vec![(String::new(), NodeInfo::default())],
            cluster: Some(ClusterStatus {
                nodes: members.iter().map(member).collect(),
                ..ClusterStatus::default()
            }),
            ..ObservedCluster::default()
        };
        let applied = Applied {
            nodes_wanted: 2,
            placed: Finding::good("Placed", "AsSelected", ""),
            formation: Formation::Whole,
            refusal: None,
            replacement: Replacement::UpToDate,
        };
        let stranded: Option<String> = stranded_engines(&seen).map(|finding| finding.message);
        (engines_running(&seen, &applied).state, stranded)
    }

    #[test]
    fn a_node_that_has_never_joined_is_reported_and_not_waited_for() {
        let (state, stranded) = judge("fargate", &["a"]);
        assert_eq!(state, State::Good);
        assert!(stranded.is_some_and(|message| message.starts_with("fargate: the node is not ready")));
        assert_eq!(judge("b", &["a", "b"]), (State::Underway, None));
        assert_eq!(judge("deselected", &["a", "b"]).0, State::Underway);
    }
}
