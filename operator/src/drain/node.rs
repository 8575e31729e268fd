//! What drains need to know of a Kubernetes node.

use std::time::Duration;

use super::idle::Phase;
use super::signs::Cause;
use crate::health::Holder;

/// A node of Kubernetes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct NodeView {
    pub(super) name: String,
    /// How somebody wants it to go, if anybody does.
    pub(super) leaves: Option<Holder>,
    /// What says so.
    pub(super) cause: Cause,
    /// Whether a program may delete it after a drain.
    pub(super) is_managed: bool,
    /// How long its provider waits for it to be emptied, while that may be waiting.
    pub(super) drain_time_max: Option<Duration>,
    /// Whether it has a disk in a pool, and so may get a replica at any moment.
    pub(super) has_disks: bool,
    /// Whether its engine runs, and was not told to stop.
    pub(super) is_served: bool,
    /// Whether its budget lets its guard be evicted, if it has one.
    pub(super) budget: Option<bool>,
    pub(super) guard: Phase,
    pub(super) detector: Phase,
    /// Whether it has the annotations that keep autoscalers away.
    pub(super) is_kept: bool,
}
