//! The replicas of a core, for the simulator's checks.

use cairn_api::ids::GroupId;

use super::Core;
use crate::group::ReplicaView;

impl Core {
    /// A view of the local replica of a group, once recovery has finished.
    pub fn replica(&self, group: GroupId) -> Option<ReplicaView<'_>> {
        self.running()?.groups.get(&group).map(ReplicaView)
    }

    /// All local replicas; `None` until the disk is read.
    pub fn replicas(&self) -> Option<impl Iterator<Item = ReplicaView<'_>>> {
        Some(self.running()?.groups.values().map(ReplicaView))
    }
}
