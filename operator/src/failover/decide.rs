//! Decides whether a node has failed or recovered, from how long its engine and its kubelet have been unreachable.

use std::time::Duration;

use crate::crds::FailoverSpec;

/// How long the engines must have missed a node before it counts as unreachable rather than slow.
const SILENCE_MIN: Duration = Duration::from_secs(8);
/// The age at which a node lease counts as missed. A kubelet renews it every 10 seconds.
const LEASE_AGE_MIN: Duration = Duration::from_secs(12);
/// Kubernetes' default time until it marks a node as not ready. It deletes pods minutes later, by their tolerations.
const KUBELET_SILENCE_MIN: Duration = Duration::from_secs(40);
/// How long a fenced node must be reachable again before it gets new pods. Its kubelet needs up to 6 seconds to stop
/// the old pods and unmount their volumes.
const RETURN_TIME_MIN: Duration = Duration::from_secs(15);

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct NodeView {
    pub(super) name: String,
    /// For how long a quorum of the engines has not reached the node; `None` while it is reachable.
    pub(super) silent_for: Option<Duration>,
    /// The time since the node's kubelet last renewed its lease.
    pub(super) lease_age: Duration,
    /// Whether the Node's condition `Ready` is true.
    pub(super) is_ready: bool,
    /// Whether the Node has the taint `cairn.storage/fenced`.
    pub(super) is_fenced: bool,
    /// For how long the engines have reached the node again without interruption.
    pub(super) heard_for: Duration,
    /// For how long the node's engine has been reachable, but not on the replication network. A live kubelet does not
    /// prevent a failover then.
    pub(super) isolated_for: Duration,
    /// Whether the node's disks are declared lost. Its silence is then no evidence of a network partition.
    pub(super) is_lost: bool,
}

impl NodeView {
    /// Whether the kubelet renews its lease, and so can stop the pods that are deleted.
    pub(super) fn has_kubelet(&self) -> bool {
        self.lease_age < LEASE_AGE_MIN
    }

    /// Whether both the engine and the kubelet have been unreachable for too long to be merely slow.
    pub(super) fn is_unreachable(&self) -> bool {
        self.silent_for.is_some_and(|time| time >= SILENCE_MIN) && !self.has_kubelet()
    }

    /// The view of a node whose Node object was deleted.
    pub(super) fn deleted(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            silent_for: Some(Duration::MAX),
            lease_age: Duration::MAX,
            ..Self::default()
        }
    }
}

/// The action to take for a node. Pods beside a live engine still work, so they stay until Kubernetes deletes them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Decision {
    Leave,
    /// Revoke the node's attachments. This is repeated while it is unreachable, because a pod may have been scheduled
    /// there before the taint took effect.
    Fence,
    /// Remove the taint, so that new pods can be scheduled on the node.
    Return,
    /// Force-delete the pods that are stuck terminating because the kubelet is dead, while the engine is alive.
    Release,
}

/// How much longer than the minimum a node must be unreachable before a failover; `None` if failover is disabled.
pub(super) fn extra_delay(spec: FailoverSpec) -> Option<Duration> {
    let delay: Duration = Duration::from_secs(spec.delay_seconds.unwrap_or(0).into());
    spec.enabled
        .unwrap_or(true)
        .then(|| delay.saturating_sub(LEASE_AGE_MIN))
}

pub(super) fn decide(nodes: &[NodeView], extra_delay: Option<Duration>) -> Vec<(String, Decision)> {
    let members = nodes.iter().filter(|node| !node.is_lost);
    let silent = members.clone().filter(|node| node.silent_for.is_some()).count();
    // If half of the nodes or more are unreachable, a network partition is likelier than their failure.
    let is_minority = silent * 2 < members.count();
    nodes
        .iter()
        .map(|node| (node.name.clone(), about(node, is_minority, extra_delay)))
        .collect()
}

/// The time until the first of the unreachable nodes counts as dead, if nothing changes.
pub(super) fn next_death(nodes: &[NodeView], extra_delay: Option<Duration>) -> Option<Duration> {
    let extra_delay: Duration = extra_delay?;
    let left = |node: &NodeView| {
        Some(
            (SILENCE_MIN + extra_delay)
                .saturating_sub(node.silent_for?)
                .max((LEASE_AGE_MIN + extra_delay).saturating_sub(node.lease_age)),
        )
    };
    nodes.iter().filter_map(left).filter(|left| !left.is_zero()).min()
}

fn about(node: &NodeView, is_minority: bool, extra_delay: Option<Duration>) -> Decision {
    let exceeds = |time: Duration, least: Duration| extra_delay.is_some_and(|more| time >= least + more);
    let is_dead = node.silent_for.is_some_and(|time| exceeds(time, SILENCE_MIN))
        && (exceeds(node.lease_age, LEASE_AGE_MIN) || exceeds(node.isolated_for, SILENCE_MIN));
    let is_back = node.silent_for.is_none() && node.is_ready && node.has_kubelet() && node.heard_for >= RETURN_TIME_MIN;
    match (node.is_fenced, is_dead, is_back) {
        (_, true, _) if is_minority => Decision::Fence,
        (true, false, true) => Decision::Return,
        _ if node.silent_for.is_none() && !node.is_ready && exceeds(node.lease_age, KUBELET_SILENCE_MIN) => {
            Decision::Release
        }
        _ => Decision::Leave,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn alive(name: &str) -> NodeView {
        NodeView {
            name: name.to_owned(),
            lease_age: s(5),
            is_ready: true,
            heard_for: s(1000),
            ..NodeView::default()
        }
    }

    fn fenced(node: NodeView) -> NodeView {
        NodeView {
            is_fenced: true,
            ..node
        }
    }

    /// The node `a`, whose engine lives and whose kubelet last reported this many seconds ago.
    fn stale_lease(seconds: u64, is_ready: bool) -> NodeView {
        NodeView {
            lease_age: s(seconds),
            is_ready,
            ..alive("a")
        }
    }

    /// What is decided about one node while `others` are as they are.
    fn one(node: NodeView, others: &[NodeView]) -> Decision {
        let mut nodes = vec![node];
        nodes.extend_from_slice(others);
        decide(&nodes, Some(s(0)))[0].1
    }

    #[test]
    fn a_node_is_dead_when_engines_and_kubelet_are_silent_and_the_others_can_bear_it() {
        let others = [alive("b"), alive("c")];
        let silent = |engines: u64, lease: u64| NodeView {
            silent_for: Some(s(engines)),
            lease_age: s(lease),
            heard_for: s(0),
            ..alive("a")
        };
        for (node, decision, why) in [
            (silent(8, 12), Decision::Fence, "both are silent for long enough"),
            (silent(7, 60), Decision::Leave, "the engine may only be slow"),
            (
                silent(60, 11),
                Decision::Leave,
                "the kubelet lives: the engine is restarted",
            ),
            (alive("a"), Decision::Leave, "all is well"),
            (
                stale_lease(60, true),
                Decision::Leave,
                "the engine lives: the kubelet is restarted",
            ),
            (
                stale_lease(40, false),
                Decision::Release,
                "the engine lives, and Kubernetes has given the kubelet up",
            ),
            (fenced(silent(60, 60)), Decision::Fence, "pods may have come since"),
        ] {
            assert_eq!(one(node, &others), decision, "{why}");
        }
        assert_eq!(
            next_death(&[silent(7, 9), silent(60, 60), alive("b")], Some(s(0))),
            Some(s(3))
        );
        let lost = NodeView {
            is_lost: true,
            ..silent(900, 900)
        };
        assert_eq!(one(lost.clone(), &others), Decision::Fence);
        assert_eq!(one(silent(60, 60), &[lost, alive("b"), alive("c")]), Decision::Fence);
        let two_silent = [silent(60, 60), alive("c")];
        assert_eq!(
            one(silent(60, 60), &two_silent),
            Decision::Leave,
            "two of three: the network"
        );
        assert_eq!(
            one(silent(60, 60), &[alive("b")]),
            Decision::Leave,
            "one of two: nobody can tell"
        );
    }

    #[test]
    fn a_delay_postpones_the_failover_and_the_switch_leaves_only_returns() {
        let under = |enabled: bool, node: NodeView| {
            let spec = FailoverSpec {
                enabled: Some(enabled),
                delay_seconds: Some(60),
            };
            decide(&[node, alive("b"), alive("c")], extra_delay(spec))[0].1
        };
        let dead = |seconds: u64| NodeView {
            silent_for: Some(s(seconds)),
            lease_age: s(seconds),
            ..alive("a")
        };
        assert_eq!(
            [59, 60].map(|seconds| under(true, dead(seconds))),
            [Decision::Leave, Decision::Fence]
        );
        assert_eq!(under(false, dead(9999)), Decision::Leave);
        assert_eq!(under(false, stale_lease(9999, false)), Decision::Leave);
        assert_eq!(under(false, fenced(alive("a"))), Decision::Return);
        assert_eq!(extra_delay(FailoverSpec::default()), Some(s(0)));
    }

    #[test]
    fn a_fenced_node_gets_pods_again_once_it_is_back_for_a_while() {
        let others = [alive("b"), alive("c")];
        let back = |heard_s: u64, lease_s: u64, is_ready: bool| NodeView {
            heard_for: s(heard_s),
            ..fenced(stale_lease(lease_s, is_ready))
        };
        assert_eq!(one(back(15, 5, true), &others), Decision::Return);
        for (node, why) in [
            (back(14, 5, true), "old mounts may be there"),
            (back(15, 5, false), "the kubelet is not ready"),
            (back(15, 12, true), "the kubelet is silent"),
        ] {
            assert_eq!(one(node, &others), Decision::Leave, "{why}");
        }
    }
}
