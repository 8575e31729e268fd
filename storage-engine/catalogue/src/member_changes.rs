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

/// How far a move is. The order is that in which it happens.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum MoveStep {
    /// The new replica is to be made on its disk.
    Make,
    /// It is made, and is to become a member.
    Join,
    /// It is a learner, and receives what the group holds.
    CatchUp,
    /// Voters are being changed.
    Switch,
    /// It was cancelled when voters may have changed already. It is withdrawn if none has, and ends as planned otherwise.
    Withdraw,
    /// A majority knows that the new replica is no member, and nobody else has left. Never stands in the catalogue.
    Withdrawn,
    /// The new replica votes, and a majority knows that those who leave are no members any more. Never stands in the catalogue:
    /// a move that is settled is gone. Of a departing replica it says that this one is no member any more.
    Settled,
    /// As `Settled` for a move, but it never ends a departure. A late report can find that its replica is to depart by now.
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

    /// As the API shows it.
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

    /// Its number in the log and in the API.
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

/// One replica that takes the place of another, or comes beside those that are there.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicaMove {
    /// Those that go: the replica whose place is taken, if one is, and new replicas that failed before they had taken it.
    pub leaving: Vec<Member>,
    /// The one that comes.
    pub joining: Member,
    /// How far it is.
    pub step: MoveStep,
    /// Whether it only rebalances or improves locality.
    pub is_optional: bool,
}

/// What has happened to a group's members since its creation, and what is to happen.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MemberChanges {
    /// The members that the group's log starts from; empty as long as nobody was ever replaced.
    pub initial: Vec<Member>,
    /// What is under way.
    pub moves: Vec<ReplicaMove>,
    /// Replicas that are no members any more and that their disks have not reported as dropped.
    pub removed: Vec<Member>,
    /// The index, in the group's own log, of the last change of members that is known here.
    pub revision: LogIndex,
    /// Members that are to go although nobody takes their place, and newcomers whose move was called off.
    pub departing: Vec<Member>,
    /// The volume's last salvage has fenced every replica up to this number but its survivor; 0 if there was none.
    pub fenced: ReplicaId,
    /// Replicas that differ from the version that clients use, until a salvage is complete.
    pub set_aside: Vec<ReplicaId>,
    /// The snapshot that was taken when they were found. It may have been deleted since.
    pub versions_snapshot: Option<SnapshotId>,
}

impl MemberChanges {
    /// The members that the group's log starts from, if `present` are those of now.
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

    /// Whether the replica has to go.
    pub fn is_leaving(&self, replica: ReplicaId) -> bool {
        let leaving = self.moves.iter().flat_map(|replica_move| &replica_move.leaving);
        leaving.chain(&self.departing).any(|member| member.replica == replica)
    }

    /// Whether somebody is to come or to go.
    pub fn is_under_way(&self) -> bool {
        !self.moves.is_empty() || !self.departing.is_empty()
    }

    /// Whether all that is left is a removal beside a witness. That waits while another data replica is missing, so that one's rebuild
    /// must not wait in turn.
    pub fn may_wait_for_rebuild(&self, present: &[Member]) -> bool {
        let is_copied: bool = self.moves.len() <= 1 && self.moves.iter().all(|own| own.step >= MoveStep::Switch);
        is_copied && present.iter().any(Member::is_witness)
    }

    /// Whether the group has something on the disk that would have to leave it.
    pub fn is_on(&self, present: &[Member], disk: DiskId) -> bool {
        let comes = self.moves.iter().any(|replica_move| replica_move.joining.disk == disk);
        let stays = |member: &Member| member.disk == disk && !self.is_leaving(member.replica);
        comes || present.iter().any(stays)
    }

    /// Whether the group has anything at all on the disk: a member, a replica that comes, or one that has not left yet.
    pub fn has_on(&self, present: &[Member], disk: DiskId) -> bool {
        let moving = self.moves.iter();
        let moving = moving.flat_map(|replica_move| replica_move.leaving.iter().chain([&replica_move.joining]));
        let mut all = present.iter().chain(moving).chain(&self.departing);
        all.any(|member| member.disk == disk)
    }

    /// Who remains, or comes, once `disk` is given up.
    pub fn staying(&self, present: &[Member], disk: DiskId) -> Vec<Member> {
        let present = present.iter().filter(|member| !self.is_leaving(member.replica));
        let coming = self.moves.iter().map(|replica_move| &replica_move.joining);
        let all = present.chain(coming);
        all.filter(|member| member.disk != disk).copied().collect()
    }

    /// Before the members are others for the first time.
    fn keep_initial(&mut self, present: &[Member]) {
        if self.initial.is_empty() {
            self.initial = present.to_vec();
        }
    }

    /// Plans that `joining` comes beside those that are there.
    pub fn add(&mut self, present: &[Member], joining: Member) {
        self.keep_initial(present);
        self.moves.push(ReplicaMove {
            leaving: Vec::new(),
            joining,
            step: MoveStep::Make,
            is_optional: false,
        });
    }

    /// Plans that a member goes, and that nobody takes its place.
    pub fn dismiss(&mut self, present: &[Member], leaving: Member) {
        self.keep_initial(present);
        self.departing.push(leaving);
    }

    /// A member that was to go is none any more, since the change of members at `revision`; whether that is news.
    pub fn depart(&mut self, replica: ReplicaId, revision: LogIndex) -> bool {
        let Some(place) = self.departing.iter().position(|member| member.replica == replica) else {
            return false;
        };
        self.removed.push(self.departing.remove(place));
        self.revision = self.revision.max(revision);
        true
    }

    /// Plans that `joining` takes the place of what the group has on `disk`, and its kind.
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

    /// Calls a move off: its newcomer departs.
    pub fn cancel(&mut self, joining: ReplicaId) {
        let cancelled = self.moves.extract_if(.., |own| own.joining.replica == joining);
        self.departing
            .extend(cancelled.map(|replica_move| replica_move.joining));
    }

    /// The move by which `joining` comes.
    pub fn move_of(&self, joining: ReplicaId) -> Option<&ReplicaMove> {
        self.moves.iter().find(|own| own.joining.replica == joining)
    }

    /// Moves a move forward; whether that is news.
    pub fn advance(&mut self, joining: ReplicaId, step: MoveStep) -> bool {
        let replica_move = self.moves.iter_mut().find(|own| own.joining.replica == joining);
        let Some(replica_move) = replica_move.filter(|replica_move| replica_move.step < step) else {
            return false;
        };
        replica_move.step = step;
        true
    }

    /// Ends a move: the new replica is in its place since the change of members at `revision`.
    pub fn complete(&mut self, joining: ReplicaId, revision: LogIndex) -> Option<ReplicaMove> {
        let place = self.moves.iter().position(|own| own.joining.replica == joining)?;
        let replica_move = self.moves.remove(place);
        self.removed.extend(&replica_move.leaving);
        self.revision = self.revision.max(revision);
        Some(replica_move)
    }

    /// Ends a move that was to be withdrawn, and was by the change of members at `revision`; whether that is news.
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

    /// The group is being deleted: nobody takes anybody's place any more, and whoever was to come is dropped.
    pub fn abandon(&mut self, present: &[Member]) -> Vec<ReplicaMove> {
        let moves = std::mem::take(&mut self.moves);
        self.removed
            .extend(self.departing.drain(..).filter(|member| !present.contains(member)));
        self.removed
            .extend(moves.iter().map(|replica_move| replica_move.joining));
        moves
    }

    /// A replica that was no member any more is dropped; whether that is news.
    pub fn forget(&mut self, replica: ReplicaId) -> bool {
        let before = self.removed.len();
        self.removed.retain(|member| member.replica != replica);
        self.removed.len() != before
    }
}

/// A disk that is given up. One that another replaces is kept for ever: it never comes back as itself. One that was lost with its machine
/// ([`crate::commands::lost_disks`]) has no new disk, and is forgotten when it is back.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Replacement {
    /// The disk that is given up.
    pub old: DiskId,
    /// Its node.
    pub old_node: NodeId,
    /// The disk that takes its place; nil if what it had goes to several.
    pub new: DiskId,
    /// Its node; nil likewise.
    pub new_node: NodeId,
    /// Groups that had a replica on it.
    pub groups: u32,
    /// Those of them that still have.
    pub left: u32,
    /// It was lost before `new` was named. No verdict of an unsalvaged cluster may depend on it: stored logs have entries that were decided without it.
    pub was_lost: bool,
}

impl Replacement {
    /// Whether no single disk takes its place: each group goes where there is room for it.
    pub const fn is_spread(&self) -> bool {
        self.new.is_nil()
    }

    /// Whether somebody has taken it out, after it was emptied. It then names itself as its successor.
    pub fn is_taken_out(&self) -> bool {
        self.new == self.old
    }

    /// Whether no group has a member on the old disk any more.
    pub const fn is_done(&self) -> bool {
        self.left == 0
    }
}
