//! A common view of a volume's Raft group and the meta group, so that the replicas of both are moved in the same way.

use cairn_api::ids::{DiskId, GroupId, NodeId};
use cairn_core::event::Member;

use crate::member_changes::{MemberChanges, MoveStep, ReplicaMove};
use crate::mutation::mutated;
use crate::records::VolumeRecord;
use crate::shape::WITNESS_COUNT;

/// A group that is not being deleted.
#[derive(Clone, Debug)]
pub struct Group<'a> {
    /// The id of the Raft group, unique in the cluster.
    pub id: GroupId,
    /// The present members, without those that are joining.
    pub members: Vec<Member>,
    /// The group's planned and past membership changes.
    pub changes: &'a MemberChanges,
    /// The group's volume; `None` for the meta group.
    pub volume: Option<&'a VolumeRecord>,
}

impl Group<'_> {
    /// The replicas that are joining the group.
    pub fn coming(&self) -> impl Iterator<Item = &Member> {
        self.changes.moves.iter().map(|replica_move| &replica_move.joining)
    }

    /// The present members, and those that are joining.
    pub fn all(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().chain(self.coming())
    }

    /// The members that the group has once all moves and removals are done.
    pub fn planned(&self) -> impl Iterator<Item = &Member> {
        self.all().filter(|member| !self.changes.is_leaving(member.replica))
    }

    /// The number of votes that a spread of so many members is judged by. Two replicas count with their witness, even
    /// while it is missing: no spread could keep a quorum of two.
    pub fn votes_with(&self, members: usize) -> usize {
        let wants_witness: bool = self
            .volume
            .is_some_and(|volume| volume.replicas_wanted() == WITNESS_COUNT);
        members + usize::from(wants_witness && members == WITNESS_COUNT)
    }

    /// Whether the group has a present or joining member on the node.
    pub fn is_on(&self, node: NodeId) -> bool {
        self.all().any(|member| member.node == node)
    }

    /// Whether the disk may have a replica of the group, even one yet to be dropped. It can have only one.
    pub fn occupies(&self, disk: DiskId) -> bool {
        self.changes.has_on(&self.members, disk) || self.changes.removed.iter().any(|member| member.disk == disk)
    }

    /// Whether a move adds a replica, and replaces no member.
    pub fn is_addition(&self, replica_move: &ReplicaMove) -> bool {
        !replica_move.leaving.iter().any(|member| self.members.contains(member))
    }

    /// Whether a move can be cancelled: no voter has changed for it, and none will before the catalogue records that
    /// ([`crate::steps`]). A move that continues for a failed newcomer cannot, as that one may have got further.
    pub fn can_cancel(&self, replica_move: &ReplicaMove) -> bool {
        let is_early = replica_move.step < MoveStep::Switch || mutated!(CancelledWhileSwitching);
        is_early && matches!(&replica_move.leaving[..], [only] if self.members.contains(only))
    }

    /// Like [`Self::can_cancel`], but also true for an early move that only adds a replica.
    pub(crate) fn can_drop_newcomer(&self, replica_move: &ReplicaMove) -> bool {
        self.can_cancel(replica_move) || replica_move.leaving.is_empty() && replica_move.step < MoveStep::Switch
    }
}
