//! The state that a surviving replica reports to a salvage: its members, the end of its log, its size and its
//! snapshots.

use cairn_api::history::Point;
use cairn_api::ids::{LogIndex, SnapshotId, Term};
use cairn_core::LOG_BASE;
use cairn_core::event::{GroupSpec, GroupStatus, Member, MemberKind};
use cairn_core::map::SnapshotSpace;
use cairn_core::membership::generation_of;

/// The state of a surviving replica, as it is reported for a salvage.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Remains {
    /// The replica's group, as it was created.
    pub spec: GroupSpec,
    /// The replica's id, kind and location.
    pub member: Member,
    /// The voters according to the replica's log.
    pub voters: Vec<Member>,
    /// The learners according to the replica's log.
    pub learners: Vec<Member>,
    /// The revision of the membership change that set those voters and learners.
    pub revision: LogIndex,
    /// The term and index of the last entry of its log.
    pub last: (Term, LogIndex),
    /// The volume's size at the end of the replica's log.
    pub size_blocks: u64,
    /// Whether the replica is of a clone, and still reads from its source.
    pub has_base: bool,
    /// Whether the replica has discarded its data for a rebuild.
    pub is_discarded: bool,
    /// The replica's snapshots, each with the index of the entry that took it and its size in blocks.
    pub snapshots: Vec<(SnapshotId, LogIndex, u64)>,
}

impl Remains {
    /// Builds the report from the replica's status in the core.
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

    /// Whether the replica has stopped because it has lost a part of its block map. The rest can still be exported.
    pub fn is_stopped(&self) -> bool {
        self.is_discarded && !self.is_voter() && !self.learners.contains(&self.member)
    }

    /// Whether the replica was added to its group but has received nothing, not even whether it is a witness.
    pub fn is_empty(&self) -> bool {
        let is_founder: bool = self.spec.members.iter().any(|own| own.replica == self.member.replica);
        !is_founder && self.last.1.get() <= LOG_BASE
    }

    /// Whether the replica is a voter according to its own log.
    pub fn is_voter(&self) -> bool {
        self.voters.contains(&self.member)
    }
}
