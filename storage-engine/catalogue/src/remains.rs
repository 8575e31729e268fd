//! The state that a surviving replica reports to a salvage: its members, the end of its log, its size and its
//! snapshots.

use cairn_api::history::Point;
use cairn_api::ids::{LogIndex, SnapshotId, Term};
use cairn_core::LOG_BASE;
use cairn_core::event::{GroupSpec, GroupStatus, Member, MemberKind};
use cairn_core::map::SnapshotSpace;
use cairn_core::membership::generation_of;

/// A replica on a disk that answers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Remains {
    /// Its group, as it was created.
    pub spec: GroupSpec,
    /// Which one it is, and where.
    pub member: Member,
    /// The voters that it knows.
    pub voters: Vec<Member>,
    /// The learners that it knows.
    pub learners: Vec<Member>,
    /// The change of members that made them.
    pub revision: LogIndex,
    /// The term and index of the last entry of its log.
    pub last: (Term, LogIndex),
    /// The volume's size there, in blocks.
    pub size_blocks: u64,
    /// It is a clone that still reads from its source.
    pub has_base: bool,
    /// It has discarded its data for a rebuild.
    pub is_discarded: bool,
    /// Its snapshots, each with the entry that made it and its size in blocks.
    pub snapshots: Vec<(SnapshotId, LogIndex, u64)>,
}

impl Remains {
    /// From what its core says.
    pub fn of(member: Member, status: &GroupStatus, snapshots: &[SnapshotSpace]) -> Self {
        Self {
            spec: status.spec.clone(),
            member: Member {
                kind: match status.mirrored.is_some() || status.membership.is_witness(member.replica) {
                    true => MemberKind::Witness,
                    false => MemberKind::Data,
                },
                ..member
            },
            voters: status.membership.voters.clone(),
            learners: status.membership.learners.clone(),
            revision: status.membership.revision,
            last: (status.last_term, status.last),
            size_blocks: status.size_blocks,
            has_base: status.base.is_some(),
            is_discarded: status.is_discarded,
            snapshots: snapshots
                .iter()
                .filter(|one| Point::of(one.id).is_none())
                // A salvage rolls an unfinished state transfer back, with the snapshots that it has brought.
                .filter(|one| status.catch_up.is_none() || one.at <= status.applied)
                .map(|one| (one.id, one.at, one.size_blocks))
                .collect(),
        }
    }

    /// Orders replicas by how much of the history they have, as Raft's elections do, within each generation.
    pub const fn recency(&self) -> (u8, Term, LogIndex) {
        (generation_of(self.revision.0), self.last.0, self.last.1)
    }

    /// Whether it has stopped because it has lost a part of its map. The rest can still be exported.
    pub fn is_stopped(&self) -> bool {
        self.is_discarded && !self.is_voter() && !self.learners.contains(&self.member)
    }

    /// Whether it was added to its group, and has received nothing yet. It does not even know whether it is a witness.
    pub fn is_empty(&self) -> bool {
        let is_founder: bool = self.spec.members.iter().any(|own| own.replica == self.member.replica);
        !is_founder && self.last.1.get() <= LOG_BASE
    }

    /// Whether it votes, as far as it knows.
    pub fn is_voter(&self) -> bool {
        self.voters.contains(&self.member)
    }
}
