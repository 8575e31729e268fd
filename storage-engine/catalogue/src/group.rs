//! A common view of a volume's Raft group and the meta group, so that the replicas of both are moved in the same way.

use cairn_api::ids::{DiskId, GroupId, NodeId};
use cairn_core::event::Member;

use crate::member_changes::{MemberChanges, MoveStep, ReplicaMove};
use crate::mutation::mutated;
use crate::records::VolumeRecord;

/// A group that is not being deleted.
#[derive(Clone, Debug)]
pub struct Group<'a> {
    /// The id of the Raft group, unique in the cluster.
    pub id: GroupId,
    /// Its members, without those that are coming.
    pub members: Vec<Member>,
    /// How they change.
    pub changes: &'a MemberChanges,
    /// Its volume; none of the meta group.
    pub volume: Option<&'a VolumeRecord>,
}

impl Group<'_> {
    /// The replicas that are coming.
    pub fn coming(&self) -> impl Iterator<Item = &Member> {
        self.changes.moves.iter().map(|replica_move| &replica_move.joining)
    }

    /// Its members, and those that are coming.
    pub fn all(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().chain(self.coming())
    }

    /// Its members once all that is under way is done.
    pub fn planned(&self) -> impl Iterator<Item = &Member> {
        self.all().filter(|member| !self.changes.is_leaving(member.replica))
    }

    /// Whether it has a replica on the node, or is about to.
    pub fn is_on(&self, node: NodeId) -> bool {
        self.all().any(|member| member.node == node)
    }

    /// Whether the disk may hold anything of it, even a replica that is still to be dropped: a disk holds one replica of a group.
    pub fn occupies(&self, disk: DiskId) -> bool {
        self.changes.has_on(&self.members, disk) || self.changes.removed.iter().any(|member| member.disk == disk)
    }

    /// Whether a move adds a replica, and replaces no member.
    pub fn is_addition(&self, replica_move: &ReplicaMove) -> bool {
        !replica_move.leaving.iter().any(|member| self.members.contains(member))
    }

    /// Whether a move can be called off: no voter has changed for it, and none will unless the catalogue hears of it first
    /// ([`crate::steps`]). One that goes on where another newcomer failed may have been further once.
    pub fn can_cancel(&self, replica_move: &ReplicaMove) -> bool {
        let is_early = replica_move.step < MoveStep::Switch || mutated!(CancelledWhileSwitching);
        is_early && matches!(&replica_move.leaving[..], [only] if self.members.contains(only))
    }

    /// The same, also for a move that only adds a replica.
    pub(crate) fn can_drop_newcomer(&self, replica_move: &ReplicaMove) -> bool {
        self.can_cancel(replica_move) || replica_move.leaving.is_empty() && replica_move.step < MoveStep::Switch
    }
}
