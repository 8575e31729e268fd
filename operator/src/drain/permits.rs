//! Drain approvals (permits): the engines decide which nodes may go offline, and a guard pod is evictable only under their approval.
//!
//! - The approval is obtained before the PDB allows eviction, and released after the PDB blocks it again.
//! - Every poll requests it again, which renews and re-evaluates it: if another node fails before the guard is evicted, the PDB blocks
//!   again.
//! - It is requested for an empty node too, so that no replica is placed there.

use std::collections::BTreeMap;

use cairn_api::control::{Drain, Health, NodeHealth};
use cairn_client::Failure;

use crate::context::Context;
use crate::health::{self, Heard, Holder};

/// A node of Kubernetes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct NodeView {
    pub(super) name: String,
    /// How somebody wants it to go, if anybody does.
    pub(super) leaves: Option<Holder>,
    /// Whether its engine runs, and was not told to stop.
    pub(super) is_served: bool,
    /// Whether its budget lets its guard be evicted, if it has one.
    pub(super) budget: Option<bool>,
    /// Whether it has a guard pod.
    pub(super) has_guard: bool,
    /// Whether that pod has ended for good.
    pub(super) has_guard_ended: bool,
    /// Whether it has the annotations that keep autoscalers away.
    pub(super) is_kept: bool,
}

/// What is decided about a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    /// Nothing of any volume is there.
    Free,
    /// Nobody wants it to go; who might is to ask first.
    Held,
    /// It may go now.
    Permitted,
    /// It leaves for good, and still has replicas: what the engines say of them.
    Emptying(String),
    /// It has to wait, for this reason.
    Refused(String),
}

/// Asks for the permits of the nodes that are to leave, and says what follows for each node.
pub(super) async fn ask(
    context: &Context,
    heard: &Heard,
    health: &Health,
    nodes: &[NodeView],
) -> BTreeMap<String, Verdict> {
    let mut verdicts: BTreeMap<String, Verdict> = BTreeMap::new();
    // Who was let go before there were permits gets the first.
    let mut nodes: Vec<&NodeView> = nodes.iter().collect();
    nodes.sort_by_key(|node| node.budget != Some(true));
    for node in nodes {
        let Some(member) = health::node(health, &node.name) else {
            verdicts.insert(node.name.clone(), Verdict::Free);
            continue;
        };
        let answer: Option<Result<Drain, Failure>> = match node.leaves {
            Some(holder) => Some(heard.drain(context, member, holder).await),
            None => None,
        };
        verdicts.insert(node.name.clone(), verdict(node, member, answer));
    }
    verdicts
}

/// Gives back what is not wanted any more. The budgets have been written.
pub(super) async fn give_back(context: &Context, heard: &Heard, health: &Health, nodes: &[NodeView]) {
    for node in nodes {
        let Some(member) = health::node(health, &node.name) else {
            continue;
        };
        // One that was drained before it was to retire may be restarting under that permit.
        if node.leaves.is_none() {
            heard.give_back(context, member, Holder::Drain).await;
        }
        if node.leaves != Some(Holder::Retire) {
            heard.give_back(context, member, Holder::Retire).await;
        }
    }
}

fn verdict(node: &NodeView, member: &NodeHealth, answer: Option<Result<Drain, Failure>>) -> Verdict {
    let retires: bool = node.leaves == Some(Holder::Retire);
    match answer {
        None if member.replicas == 0 => Verdict::Free,
        None => Verdict::Held,
        Some(Ok(answer)) if answer.replicas == 0 => Verdict::Free,
        Some(Ok(answer)) if answer.granted => Verdict::Permitted,
        Some(Ok(answer)) if retires => Verdict::Emptying(answer.reason),
        Some(Ok(answer)) => Verdict::Refused(answer.reason),
        // A call that fails takes nothing back.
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
}
