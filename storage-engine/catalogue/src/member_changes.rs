//! The catalogue's records of planned membership changes and of disk replacements.
//!
//! A Raft group (a volume's, or the meta group) is created with initial members, from which its log always starts. When a disk is
//! replaced, each group on it gets a [`ReplicaMove`]: a replica with a fresh id joins on the new disk, catches up and becomes a voter,
//! and the replica on the old disk is removed. The group's own log is the authority on progress. The catalogue stores the plan, so that
//! no crash can lose it, and the last reported step, which is shown to users and is the starting point after a restart. Late and
//! duplicate reports are harmless, because steps only advance and ids are never reused.
//!
//! If the new disk fails too, it is replaced like any other: the new replica on it is added to those that must leave, and the move
//! continues with another new replica.

use cairn_api::ids::{DiskId, LogIndex, NodeId, ReplicaId, SnapshotId};
use cairn_core::event::Member;
use cairn_core::membership::{first_revision, generation_of};

/// The steps of a replica move, in the order in which they happen.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum MoveStep {
    /// The new replica has yet to be created on its disk.
    Make,
    /// The new replica exists, and has yet to be added as a learner.
    Join,
    /// The new replica is a learner, and is receiving the group's data.
    CatchUp,
    /// Voters are being changed.
    Switch,
    /// The move was cancelled when voters may have changed. It is withdrawn if none has, and otherwise completes.
    Withdraw,
    /// A quorum knows that the new replica was removed, and no other member has left. Only reported, never stored.
    Withdrawn,
    /// The new replica votes, and a quorum knows that the old ones have left. Only reported, never stored: the move's
    /// record is removed. For a departing replica, it means that this replica has left.
    Settled,
    /// Like `Settled` for a move, but it never ends a departure: a late report may find its replica departing by now.
    Joined,
}

impl MoveStep {
    const ALL: [Self; 8] = [
        Self::Make,
        Self::Join,
        Self::CatchUp,
        Self::Switch,
        Self::Withdraw,
        Self::Withdrawn,
        Self::Settled,
        Self::Joined,
    ];

    /// The step's name in the API.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Make => "make",
            Self::Join => "join",
            Self::CatchUp => "catch-up",
            Self::Switch => "switch",
            Self::Withdraw => "withdraw",
            Self::Withdrawn => "withdrawn",
            Self::Settled => "settled",
            Self::Joined => "joined",
        }
    }

    /// The step's number in the log and in the API.
    pub const fn code(self) -> u32 {
        match self {
            Self::Make => 1,
            Self::Join => 2,
            Self::CatchUp => 3,
            Self::Switch => 4,
            Self::Settled => 5,
            Self::Withdraw => 6,
            Self::Withdrawn => 7,
            Self::Joined => 8,
        }
    }

    /// The step of that name, if there is one.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|step| step.name() == name)
    }

    /// The step of that number, if there is one.
    pub fn from_code(code: u32) -> Option<Self> {
        Self::ALL.into_iter().find(|step| step.code() == code)
    }
}

/// A new replica that replaces another, or is added to the existing ones.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicaMove {
    /// The replicas to remove: the one being replaced, if any, and earlier newcomers of this move that failed.
    pub leaving: Vec<Member>,
    /// The new replica.
    pub joining: Member,
    /// The last reported step of the move.
    pub step: MoveStep,
    /// Whether the move only rebalances or improves locality.
    pub is_optional: bool,
}

/// A group's past and planned membership changes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MemberChanges {
    /// The members that the group's log starts from; empty until the membership first changes.
    pub initial: Vec<Member>,
    /// The moves in progress.
    pub moves: Vec<ReplicaMove>,
    /// Former members that their disks have not yet reported as dropped.
    pub removed: Vec<Member>,
    /// The index, in the group's own log, of the last change of members that is known here.
    pub revision: LogIndex,
    /// Members that are being removed without a successor, and newcomers whose move was cancelled.
    pub departing: Vec<Member>,
    /// The volume's last salvage has fenced every replica up to this id, except its survivor; 0 if there was none.
    pub fenced: ReplicaId,
    /// Replicas that differ from the version that clients use, until a salvage is complete.
    pub set_aside: Vec<ReplicaId>,
    /// The snapshot that was taken when the replicas were found to differ. It may have been deleted since.
    pub versions_snapshot: Option<SnapshotId>,
}

impl MemberChanges {
    /// The members that the group's log starts from, given its `present` members.
    pub fn initial(&self, present: &[Member]) -> Vec<Member> {
        if self.initial.is_empty() {
            present.to_vec()
        } else {
            self.initial.clone()
        }
    }

    /// How often a salvage of the group was begun.
    pub const fn generation(&self) -> u8 {
        generation_of(self.revision.0)
    }

    /// Whether a salvage was begun and is not known to be complete.
    pub fn is_salvaging(&self) -> bool {
        self.generation() > 0 && self.revision == first_revision(self.generation())
    }

    /// Whether the replica is being replaced or removed.
    pub fn is_leaving(&self, replica: ReplicaId) -> bool {
        let leaving = self.moves.iter().flat_map(|replica_move| &replica_move.leaving);
        leaving.chain(&self.departing).any(|member| member.replica == replica)
    }

    /// Whether any replica is joining or leaving.
    pub fn is_under_way(&self) -> bool {
        !self.moves.is_empty() || !self.departing.is_empty()
    }

    /// Whether the only step left is a removal in a group with a witness. That removal waits while another data replica
    /// is missing, so the rebuild of that replica must not wait for it in turn.
    pub fn may_wait_for_rebuild(&self, present: &[Member]) -> bool {
        let is_copied: bool = self.moves.len() <= 1 && self.moves.iter().all(|own| own.step >= MoveStep::Switch);
        is_copied && present.iter().any(Member::is_witness)
    }

    /// Whether the group has a joining replica on the disk, or a member that is not already leaving it.
    pub fn is_on(&self, present: &[Member], disk: DiskId) -> bool {
        let comes = self.moves.iter().any(|replica_move| replica_move.joining.disk == disk);
        let stays = |member: &Member| member.disk == disk && !self.is_leaving(member.replica);
        comes || present.iter().any(stays)
    }

    /// Whether the group has a present, joining or leaving replica on the disk.
    pub fn has_on(&self, present: &[Member], disk: DiskId) -> bool {
        let moving = self.moves.iter();
        let moving = moving.flat_map(|replica_move| replica_move.leaving.iter().chain([&replica_move.joining]));
        let mut all = present.iter().chain(moving).chain(&self.departing);
        all.any(|member| member.disk == disk)
    }

    /// The members that stay or join, apart from any on `disk`.
    pub fn staying(&self, present: &[Member], disk: DiskId) -> Vec<Member> {
        let present = present.iter().filter(|member| !self.is_leaving(member.replica));
        let coming = self.moves.iter().map(|replica_move| &replica_move.joining);
        let all = present.chain(coming);
        all.filter(|member| member.disk != disk).copied().collect()
    }

    /// Saves the initial members before the first membership change.
    fn keep_initial(&mut self, present: &[Member]) {
        if self.initial.is_empty() {
            self.initial = present.to_vec();
        }
    }

    /// Plans the addition of `joining` to the present members.
    pub fn add(&mut self, present: &[Member], joining: Member) {
        self.keep_initial(present);
        self.moves.push(ReplicaMove {
            leaving: Vec::new(),
            joining,
            step: MoveStep::Make,
            is_optional: false,
        });
    }

    /// Plans the removal of a member without a successor.
    pub fn dismiss(&mut self, present: &[Member], leaving: Member) {
        self.keep_initial(present);
        self.departing.push(leaving);
    }

    /// Records that a departing member has left at membership `revision`. Returns whether it was departing.
    pub fn depart(&mut self, replica: ReplicaId, revision: LogIndex) -> bool {
        let Some(place) = self.departing.iter().position(|member| member.replica == replica) else {
            return false;
        };
        self.removed.push(self.departing.remove(place));
        self.revision = self.revision.max(revision);
        true
    }

    /// Plans that `joining` replaces the group's replica on `disk`, whose kind it takes.
    pub fn plan(&mut self, present: &[Member], disk: DiskId, mut joining: Member) {
        self.keep_initial(present);
        if let Some(replica_move) = self.moves.iter_mut().find(|own| own.joining.disk == disk) {
            joining.kind = replica_move.joining.kind;
            replica_move.leaving.push(replica_move.joining);
            replica_move.joining = joining;
            replica_move.step = MoveStep::Make;
            replica_move.is_optional = false;
            return;
        }
        let leaving = present.iter().find(|member| member.disk == disk).copied();
        joining.kind = leaving.map_or(joining.kind, |leaving| leaving.kind);
        self.moves.push(ReplicaMove {
            leaving: leaving.into_iter().collect(),
            joining,
            step: MoveStep::Make,
            is_optional: false,
        });
    }

    /// Cancels a move, and plans the removal of its new replica.
    pub fn cancel(&mut self, joining: ReplicaId) {
        let cancelled = self.moves.extract_if(.., |own| own.joining.replica == joining);
        self.departing
            .extend(cancelled.map(|replica_move| replica_move.joining));
    }

    /// The move whose new replica is `joining`.
    pub fn move_of(&self, joining: ReplicaId) -> Option<&ReplicaMove> {
        self.moves.iter().find(|own| own.joining.replica == joining)
    }

    /// Advances a move to `step`. Returns whether that changed anything.
    pub fn advance(&mut self, joining: ReplicaId, step: MoveStep) -> bool {
        let replica_move = self.moves.iter_mut().find(|own| own.joining.replica == joining);
        let Some(replica_move) = replica_move.filter(|replica_move| replica_move.step < step) else {
            return false;
        };
        replica_move.step = step;
        true
    }

    /// Ends a move whose new replica has replaced the old one at membership `revision`.
    pub fn complete(&mut self, joining: ReplicaId, revision: LogIndex) -> Option<ReplicaMove> {
        let place = self.moves.iter().position(|own| own.joining.replica == joining)?;
        let replica_move = self.moves.remove(place);
        self.removed.extend(&replica_move.leaving);
        self.revision = self.revision.max(revision);
        Some(replica_move)
    }

    /// Ends a move that was withdrawn at membership `revision`. Returns whether such a move was pending.
    pub fn withdraw(&mut self, present: &[Member], joining: ReplicaId, revision: LogIndex) -> bool {
        let is_meant = |own: &ReplicaMove| own.joining.replica == joining && own.step == MoveStep::Withdraw;
        let Some(place) = self.moves.iter().position(is_meant) else {
            return false;
        };
        let ReplicaMove { leaving, joining, .. } = self.moves.remove(place);
        let failed = leaving.into_iter().filter(|member| !present.contains(member));
        self.removed.extend(failed.chain([joining]));
        self.revision = self.revision.max(revision);
        true
    }

    /// Ends and returns all moves of a group that is being deleted. Their new replicas are to be dropped.
    pub fn abandon(&mut self, present: &[Member]) -> Vec<ReplicaMove> {
        let moves = std::mem::take(&mut self.moves);
        self.removed
            .extend(self.departing.drain(..).filter(|member| !present.contains(member)));
        self.removed
            .extend(moves.iter().map(|replica_move| replica_move.joining));
        moves
    }

    /// Forgets a former member that its disk has dropped. Returns whether it was listed.
    pub fn forget(&mut self, replica: ReplicaId) -> bool {
        let before = self.removed.len();
        self.removed.retain(|member| member.replica != replica);
        self.removed.len() != before
    }
}

/// A disk that is taken out of service. The record of a replaced disk is permanent, since it never returns under the
/// same id. A lost disk ([`crate::commands::lost_disks`]) has no new disk, and its record is removed when it returns.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Replacement {
    /// The disk that is lost, removed or replaced.
    pub old: DiskId,
    /// The node of the old disk.
    pub old_node: NodeId,
    /// The replacement disk; nil if the old disk is lost, and its replicas are rebuilt on several.
    pub new: DiskId,
    /// The node of the new disk; nil if there is none.
    pub new_node: NodeId,
    /// How many groups had a replica on the old disk.
    pub groups: u32,
    /// How many groups still have a replica on the old disk.
    pub left: u32,
    /// Whether the old disk was lost before `new` was named. In a cluster that was never salvaged, no command's result
    /// may depend on this, because old log entries were decided without it.
    pub was_lost: bool,
}

impl Replacement {
    /// Whether no single disk replaces the old one: each group rebuilds wherever there is free space.
    pub const fn is_spread(&self) -> bool {
        self.new.is_nil()
    }

    /// Whether the disk was emptied and removed. Its record then names the disk as its own successor.
    pub fn is_taken_out(&self) -> bool {
        self.new == self.old
    }

    /// Whether no group has a member on the old disk any more.
    pub const fn is_done(&self) -> bool {
        self.left == 0
    }
}
