//! The replicas of a core, for the simulator's checks.

use cairn_api::ids::GroupId;

use super::Core;
use crate::group::ReplicaView;

impl Core {
    /// A local replica, once the disk is read.
    pub fn replica(&self, group: GroupId) -> Option<ReplicaView<'_>> {
        self.running()?.groups.get(&group).map(ReplicaView)
    }

    /// All local replicas; `None` until the disk is read.
    pub fn replicas(&self) -> Option<impl Iterator<Item = ReplicaView<'_>>> {
        Some(self.running()?.groups.values().map(ReplicaView))
    }
}
