//! Drain approvals (permits): the engines decide which nodes may go offline, and a guard pod is evictable only under their approval.
//!
//! - The approval is obtained before the PDB allows eviction, and released after the PDB blocks it again.
//! - Every poll requests it again, which renews and re-evaluates it: if another node fails before the guard is evicted, the PDB blocks
//!   again.
//! - It is requested for an empty node too, so that no replica is placed there. Until then a node with disks has its guard: one that came
//!   with the first replica would be too late for a drain that has listed the node's pods.
//! - The only node of a cluster can never get one, and its drain evicts the operator before that could react. Its PDB is always open,
//!   unless the node may be deleted afterwards.

use std::collections::BTreeMap;

use cairn_api::control::{Drain, Health, NodeHealth};
use cairn_client::Failure;

use super::idle::Phase;
use super::node::NodeView;
use super::signals::Cause;
use super::turns::Turn;
use crate::context::Context;
use crate::drain_verdict::Verdict;
use crate::health::{self, HealthReport, Holder};

/// Requests drain approval for the leaving nodes, and returns the verdict for every node.
pub(super) async fn ask(
    context: &Context,
    health_report: &HealthReport,
    nodes: &[NodeView],
    turns: &BTreeMap<String, Turn>,
) -> BTreeMap<String, Verdict> {
    let health: &Health = &health_report.health;
    let mut verdicts: BTreeMap<String, Verdict> = BTreeMap::new();
    // A node with an open PDB asks first, because its approval may have expired. Next come those that are being drained.
    let mut nodes: Vec<&NodeView> = nodes.iter().collect();
    nodes.sort_by_key(|node| (node.budget != Some(true), node.detector != Phase::Absent));
    for node in nodes {
        let Some(member) = health::node(health, &node.name) else {
            verdicts.insert(node.name.clone(), Verdict::Free);
            continue;
        };
        let turn: Option<&Turn> = turns.get(&node.name);
        if let Some(verdict) = without_asking(node, member, health, turn) {
            verdicts.insert(node.name.clone(), verdict);
            continue;
        }
        let answer: Option<Result<Drain, Failure>> = match node.leaves {
            Some(holder) => Some(health_report.drain(context, member, holder).await),
            None => None,
        };
        if turn == Some(&Turn::First)
            && !Holder::Evict.has_asked(member)
            && let Err(error) = health_report.drain(context, member, Holder::Evict).await
        {
            tracing::warn!(node = node.name, %error, "a drained node is not emptied first yet");
        }
        verdicts.insert(node.name.clone(), verdict(node, member, answer));
    }
    verdicts
}

fn without_asking(node: &NodeView, member: &NodeHealth, health: &Health, turn: Option<&Turn>) -> Option<Verdict> {
    if let Some(Turn::After(first)) = turn {
        let why = format!("{first} is being drained, and goes first");
        return Some(match node.leaves {
            // The node is about to receive replicas, so it needs a guard even while it is empty.
            Some(Holder::Retire) => Verdict::Emptying(why),
            _ if member.replicas == 0 => Verdict::Free,
            _ => Verdict::Refused(why),
        });
    }
    let is_alone: bool = health.nodes.iter().all(|other| other.gone || other.name == node.name);
    let returns: bool = node.leaves != Some(Holder::Retire) && (!node.is_managed || node.cause == Cause::Spec);
    (is_alone && returns).then_some(Verdict::Alone)
}

/// Releases the drain approvals that are not needed any more. The PDBs must have been written first.
pub(super) async fn release_approvals(
    context: &Context,
    health_report: &HealthReport,
    nodes: &[NodeView],
    turns: &BTreeMap<String, Turn>,
) {
    let health: &Health = &health_report.health;
    for node in nodes {
        let Some(member) = health::node(health, &node.name) else {
            continue;
        };
        for holder in unwanted(node, member, turns.get(&node.name)) {
            health_report.release_approval(context, member, holder).await;
        }
    }
}

fn unwanted(node: &NodeView, member: &NodeHealth, turn: Option<&Turn>) -> Vec<Holder> {
    let steps_back: bool = matches!(turn, Some(Turn::After(_)));
    // Only a guard that still runs after its PDB was closed proves that no drain has got through.
    let is_held: bool = node.budget == Some(false) && node.guard == Phase::Running;
    let yields: bool = steps_back && node.leaves == Some(Holder::Drain) && member.permitted && is_held;
    let all: [(Holder, bool); 3] = [
        // A node that was drained before it was told to retire may be restarting under that approval.
        (Holder::Drain, node.leaves.is_none() || yields),
        (Holder::Evict, turn != Some(&Turn::First)),
        (
            Holder::Retire,
            node.leaves != Some(Holder::Retire) || steps_back && is_held,
        ),
    ];
    all.into_iter()
        .filter_map(|(holder, is)| is.then_some(holder))
        .collect()
}

fn verdict(node: &NodeView, member: &NodeHealth, answer: Option<Result<Drain, Failure>>) -> Verdict {
    let retires: bool = node.leaves == Some(Holder::Retire);
    match answer {
        None if member.replicas == 0 && !node.has_disks => Verdict::Free,
        None => Verdict::Held,
        Some(Ok(answer)) if answer.replicas == 0 => Verdict::Free,
        Some(Ok(answer)) if answer.granted => Verdict::Permitted,
        Some(Ok(answer)) if retires => Verdict::Emptying(answer.reason),
        Some(Ok(answer)) => Verdict::Refused(answer.reason),
        // A failed call does not withdraw what was already allowed.
        Some(Err(_)) if member.replicas == 0 => Verdict::Free,
        Some(Err(_)) if !retires && member.permitted && node.budget == Some(true) => Verdict::Permitted,
        Some(Err(failure)) => Verdict::Refused(failure.what),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_budget_is_open_only_under_a_permit_and_for_good_only_when_the_node_is_empty() {
        let (drain, retire) = (Some(Holder::Drain), Some(Holder::Retire));
        let why = || "why".to_owned();
        let says = |granted: bool, replicas: u32| {
            Some(Ok(Drain {
                granted,
                reason: why(),
                replicas,
            }))
        };
        let fails = || Some(Err(Failure::failed(why(), "")));
        let member = NodeHealth {
            permitted: true,
            replicas: 2,
            ..NodeHealth::default()
        };
        for (leaves, is_open, answer, expected) in [
            (None, true, None, Verdict::Held),
            (drain, false, says(true, 2), Verdict::Permitted),
            (drain, true, says(false, 2), Verdict::Refused(why())),
            (drain, true, fails(), Verdict::Permitted),
            (drain, false, fails(), Verdict::Refused(why())),
            (retire, true, fails(), Verdict::Refused(why())),
            (retire, true, says(false, 2), Verdict::Emptying(why())),
            (retire, false, says(true, 0), Verdict::Free),
        ] {
            let node = NodeView {
                leaves,
                budget: Some(is_open),
                ..NodeView::default()
            };
            assert_eq!(verdict(&node, &member, answer), expected, "{node:?}");
        }
    }

    #[test]
    fn a_permit_is_yielded_only_after_the_budget_was_seen_closed() {
        let member = NodeHealth {
            permitted: true,
            ..NodeHealth::default()
        };
        for (is_open, guard, expected) in [
            (true, Phase::Running, false),
            (false, Phase::Absent, false),
            (false, Phase::Running, true),
        ] {
            let node = NodeView {
                leaves: Some(Holder::Drain),
                budget: Some(is_open),
                guard,
                ..NodeView::default()
            };
            let given: Vec<Holder> = unwanted(&node, &member, Some(&Turn::After("b".to_owned())));
            assert_eq!(given.contains(&Holder::Drain), expected, "{node:?}");
            assert!(!unwanted(&node, &member, None).contains(&Holder::Drain));
        }
    }

    #[test]
    fn a_retiring_node_takes_replicas_again_only_behind_a_guard() {
        let (member, turn): (NodeHealth, Turn) = (NodeHealth::default(), Turn::After("b".to_owned()));
        for (budget, guard, expected) in [(None, Phase::Absent, false), (Some(false), Phase::Running, true)] {
            let node = NodeView {
                leaves: Some(Holder::Retire),
                budget,
                guard,
                ..NodeView::default()
            };
            assert!(
                without_asking(&node, &member, &Health::default(), Some(&turn))
                    .unwrap()
                    .blocks()
            );
            assert_eq!(
                unwanted(&node, &member, Some(&turn)).contains(&Holder::Retire),
                expected
            );
        }
    }

    #[test]
    fn the_only_node_may_be_drained_unless_it_may_be_deleted() {
        let (drain, retire) = (Some(Holder::Drain), Some(Holder::Retire));
        for (names, leaves, cause, is_managed, expected) in [
            ("a", None, Cause::Cordon, false, true),
            ("a", drain, Cause::Cordon, false, true),
            ("ab", drain, Cause::Cordon, false, false),
            ("a", retire, Cause::Spec, false, false),
            ("a", None, Cause::Cordon, true, false),
            ("a", drain, Cause::Spec, true, true),
        ] {
            let member = |name: char| NodeHealth {
                name: name.into(),
                ..NodeHealth::default()
            };
            let health = Health {
                nodes: names.chars().map(member).collect(),
                ..Health::default()
            };
            let node = NodeView {
                name: "a".to_owned(),
                leaves,
                cause,
                is_managed,
                ..NodeView::default()
            };
            let verdict: Option<Verdict> = without_asking(&node, &health.nodes[0], &health, None);
            assert_eq!(verdict == Some(Verdict::Alone), expected, "{names} {node:?}");
        }
    }

    #[test]
    fn a_node_is_guarded_before_its_first_replica() {
        for has_disks in [false, true] {
            let node = NodeView {
                has_disks,
                ..NodeView::default()
            };
            assert_eq!(verdict(&node, &NodeHealth::default(), None).blocks(), has_disks);
        }
    }
}
