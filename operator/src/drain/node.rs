//! The facts about a Kubernetes node that drain decisions need.

use std::time::Duration;

use super::idle::Phase;
use super::signals::Cause;
use crate::health::Holder;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct NodeView {
    pub(super) name: String,
    /// Whether the node is leaving, and whether temporarily or permanently.
    pub(super) leaves: Option<Holder>,
    /// The signal that shows that the node is leaving.
    pub(super) cause: Cause,
    /// Whether an autoscaler or a cloud provider may delete the node after a drain.
    pub(super) is_managed: bool,
    /// The provider's timeout for a drain of this node, while such a drain may be running.
    pub(super) drain_time_max: Option<Duration>,
    /// Whether the node has a disk in a pool, and so may get a replica at any moment.
    pub(super) has_disks: bool,
    /// Whether the node's engine is running and not terminating.
    pub(super) is_served: bool,
    /// Whether the node's PDB allows its guard pod to be evicted. `None` without a PDB.
    pub(super) budget: Option<bool>,
    pub(super) guard: Phase,
    pub(super) detector: Phase,
    /// Whether the Node has the annotations that keep autoscalers from removing it.
    pub(super) is_kept: bool,
}
