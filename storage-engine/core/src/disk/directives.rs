//! Settings that the control plane sends to a core. None is stored, so they are sent again after a restart.

use std::collections::BTreeSet;

use cairn_api::ids::{DiskId, GroupId, NodeId, ReplicaId};

#[derive(Default)]
pub(crate) struct Directives {
    /// The nodes in this core's zone.
    zone: BTreeSet<NodeId>,
    without_standings: BTreeSet<NodeId>,
    iscsi_volumes: BTreeSet<GroupId>,
    alone_volumes: BTreeSet<GroupId>,
    joined_replicas: BTreeSet<ReplicaId>,
    removed_disks: BTreeSet<DiskId>,
    are_rebuilds_paused: bool,
    is_draining: bool,
    avoids_leading: bool,
}

impl Directives {
    pub(crate) fn set_zone(&mut self, nodes: &BTreeSet<NodeId>) {
        self.zone.clone_from(nodes);
    }

    pub(crate) fn is_in_zone(&self, node: NodeId) -> bool {
        self.zone.contains(&node)
    }

    pub(crate) fn set_without_standings(&mut self, nodes: &BTreeSet<NodeId>) {
        self.without_standings.clone_from(nodes);
    }

    pub(crate) fn knows_standings(&self, node: NodeId) -> bool {
        !self.without_standings.contains(&node)
    }

    pub(crate) fn set_iscsi_volumes(&mut self, groups: &BTreeSet<GroupId>) {
        self.iscsi_volumes.clone_from(groups);
    }

    pub(crate) fn is_iscsi_volume(&self, group: GroupId) -> bool {
        self.iscsi_volumes.contains(&group)
    }

    pub(crate) fn set_alone_volumes(&mut self, groups: &BTreeSet<GroupId>) {
        self.alone_volumes.clone_from(groups);
    }

    pub(crate) fn set_joined_replicas(&mut self, replicas: &BTreeSet<ReplicaId>) {
        self.joined_replicas.clone_from(replicas);
    }

    pub(crate) fn set_removed_disks(&mut self, disks: &BTreeSet<DiskId>) {
        self.removed_disks.clone_from(disks);
    }

    /// Whether a user has confirmed that the disk is lost.
    pub(crate) fn is_removed(&self, disk: DiskId) -> bool {
        self.removed_disks.contains(&disk)
    }

    /// Whether this member of a group with a witness is meant to vote.
    pub(crate) fn has_joined(&self, replica: ReplicaId) -> bool {
        self.joined_replicas.contains(&replica)
    }

    /// Whether the volume may continue with one replica when its witness is full.
    pub(crate) fn may_go_alone(&self, group: GroupId) -> bool {
        self.alone_volumes.contains(&group)
    }

    pub(crate) const fn pause_rebuilds(&mut self, are_paused: bool) {
        self.are_rebuilds_paused = are_paused;
    }

    pub(crate) const fn are_rebuilds_paused(&self) -> bool {
        self.are_rebuilds_paused
    }

    /// Prepares for shutdown: leaders transfer their leadership, and no replica campaigns. This cannot be undone.
    pub(crate) const fn begin_draining(&mut self) {
        self.is_draining = true;
    }

    pub(crate) const fn is_draining(&self) -> bool {
        self.is_draining
    }

    pub(crate) const fn avoid_leading(&mut self, avoids: bool) {
        self.avoids_leading = avoids;
    }

    /// Whether this core's replicas should leave leadership to other replicas wherever possible.
    pub(crate) const fn avoids_leading(&self) -> bool {
        self.avoids_leading
    }
}
