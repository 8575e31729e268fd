//! The catalogue's records of former nodes: whether each was lost, removed or retired.

use std::collections::BTreeMap;

use cairn_api::ids::{DiskId, NodeId};
pub use cairn_api::status::Fate;

/// A node that has left the cluster, or was about to. It is ignored while the node has a disk in service.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FormerNode {
    /// The node's id.
    pub id: NodeId,
    /// The node's name, which another node may have by now.
    pub name: String,
    /// Whether the node was lost, removed or retired.
    pub fate: Fate,
    /// The paths of its whole disks.
    pub disks: BTreeMap<DiskId, String>,
    /// The requesters of the drains that retired the node.
    pub retired_by: Vec<String>,
}
