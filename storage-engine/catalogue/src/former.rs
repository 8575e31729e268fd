//! The catalogue's records of former nodes: whether each was lost, removed or retired.

use std::collections::BTreeMap;

use cairn_api::ids::{DiskId, NodeId};
pub use cairn_api::status::Fate;

/// A node that has left, or was about to. While the node itself has a record with a disk in service, this means nothing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FormerNode {
    /// Its id.
    pub id: NodeId,
    /// Its name, which another node may have by now.
    pub name: String,
    /// How it has left.
    pub fate: Fate,
    /// The paths of its whole disks.
    pub disks: BTreeMap<DiskId, String>,
    /// The holders of the drains that retired it.
    pub retired_by: Vec<String>,
}
