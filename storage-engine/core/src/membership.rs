//! Raft membership: a group's voters and learners at one log index, and the validation and application of changes.
//!
//! Every replica derives the membership deterministically from the same log, so a change that one rejects is rejected
//! by all.

use cairn_api::ids::{DiskId, Epoch, LogIndex, ReplicaId};
use cairn_format::member::{MEMBERS_MAX, Member, MemberChange, has_witness};

/// The top byte of a membership revision or an epoch is the group's generation: how often it was salvaged.
const GENERATION_SHIFT: u32 = 56;

/// The most voters in a group with a voting witness. A quorum without the witness then consists of all the others.
const VOTERS_WITH_WITNESS_MAX: usize = 4;

/// The salvage generation that a membership revision or an epoch belongs to.
pub const fn generation_of(number: u64) -> u8 {
    (number >> GENERATION_SHIFT) as u8
}

/// The lowest membership revision of a salvage generation, above all revisions of earlier ones.
pub const fn first_revision(generation: u8) -> LogIndex {
    LogIndex((generation as u64) << GENERATION_SHIFT)
}

/// The first attachment epoch of a salvage generation.
pub const fn first_epoch(generation: u8) -> Epoch {
    Epoch((generation as u64) << GENERATION_SHIFT)
}

/// A Raft configuration: a group's voters and learners.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Membership {
    /// The index of the last change, plus the generation's [`first_revision`]; 0 where there was none since the creation.
    pub revision: LogIndex,
    /// The members that count for quorums.
    pub voters: Vec<Member>,
    /// The members that receive the log, but count for no quorum.
    pub learners: Vec<Member>,
    /// The highest replica id that the group has ever had. A new replica's must be higher.
    pub replica_last: ReplicaId,
}

/// Whether a valid membership change would alter the current members.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Effect {
    /// The change has been made already.
    Nothing,
    /// The change alters the members.
    Changes,
}

/// Why a membership change is invalid for the current members.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum InvalidChange {
    #[error("replica {0} is no member of the group; members are {known}", known = listed(.1))]
    Unknown(ReplicaId, Vec<ReplicaId>),
    #[error("replica {0} was removed and cannot be promoted: add a new one under a number above {1}")]
    Removed(ReplicaId, ReplicaId),
    #[error("replica {0} is the last voter of the group: promote another one first")]
    LastVoter(ReplicaId),
    #[error("replica {0} is the last voter with the volume's data: promote another one first")]
    LastDataVoter(ReplicaId),
    #[error("replica {0} cannot be demoted: the group has no witness")]
    NoWitness(ReplicaId),
    #[error("replica {0} cannot be promoted: a group has at most {VOTERS_WITH_WITNESS_MAX} voters if one is a witness")]
    TooManyVoters(ReplicaId),
    #[error("replica {0} is on disk {1}, not {2}")]
    OnOtherDisk(ReplicaId, DiskId, DiskId),
    #[error("replica number {0} was used before and is never used again: choose one above {1}")]
    NumberUsed(ReplicaId, ReplicaId),
    #[error("disk {0} holds replica {1} of the group already")]
    DiskTaken(DiskId, ReplicaId),
    #[error("the group has {MEMBERS_MAX} members already: remove one first")]
    TooManyMembers,
}

/// Formats replica ids as a comma-separated list.
pub(crate) fn listed(replicas: &[ReplicaId]) -> String {
    Vec::from_iter(replicas.iter().map(ToString::to_string)).join(", ")
}

/// The highest replica id among `members`.
pub(crate) fn replica_last(members: &[Member]) -> ReplicaId {
    let numbers = members.iter().map(|member| member.replica);
    numbers.max().unwrap_or_default()
}

impl Membership {
    /// The initial membership of a group, in which all `members` vote.
    pub fn of(members: &[Member]) -> Self {
        Self {
            revision: LogIndex(0),
            replica_last: replica_last(members),
            voters: members.to_vec(),
            learners: Vec::new(),
        }
    }

    /// How often the group was salvaged.
    pub const fn generation(&self) -> u8 {
        generation_of(self.revision.0)
    }

    /// Voters and learners.
    pub fn all(&self) -> impl Iterator<Item = &Member> {
        self.voters.iter().chain(&self.learners)
    }

    /// The voter or learner with this id.
    pub fn member(&self, replica: ReplicaId) -> Option<&Member> {
        self.all().find(|member| member.replica == replica)
    }

    /// The member on this disk.
    pub fn on_disk(&self, disk: DiskId) -> Option<&Member> {
        self.all().find(|member| member.disk == disk)
    }

    /// Whether the replica is a voter, and so counts for quorums.
    pub fn is_voter(&self, replica: ReplicaId) -> bool {
        self.voters.iter().any(|member| member.replica == replica)
    }

    /// The voters that store the whole volume.
    pub fn data_voters(&self) -> impl Iterator<Item = &Member> {
        self.voters.iter().filter(|voter| !voter.is_witness())
    }

    /// Whether the replica is a member that is a witness.
    pub fn is_witness(&self, replica: ReplicaId) -> bool {
        self.member(replica).is_some_and(Member::is_witness)
    }

    /// Whether a witness votes.
    pub fn has_voting_witness(&self) -> bool {
        has_witness(&self.voters)
    }

    /// Whether the replica is a former member. Ids only rise, so this needs no list of them.
    pub fn was_removed(&self, replica: ReplicaId) -> bool {
        replica <= self.replica_last && self.member(replica).is_none()
    }

    /// Validates a membership change, and returns whether it would alter the members.
    pub(crate) fn check(&self, change: &MemberChange) -> Result<Effect, InvalidChange> {
        match *change {
            MemberChange::AddLearner(member) => self.check_addition(&member),
            MemberChange::Salvage(salvage) if salvage.generation > self.generation() => Ok(Effect::Changes),
            MemberChange::Salvage(_) => Ok(Effect::Nothing),
            MemberChange::Promote(replica) if self.is_voter(replica) => Ok(Effect::Nothing),
            MemberChange::Promote(replica) if self.member(replica).is_some() => self.check_promotion(replica),
            MemberChange::Promote(replica) if self.was_removed(replica) => {
                Err(InvalidChange::Removed(replica, self.replica_last))
            }
            MemberChange::Promote(replica) => Err(self.unknown(replica)),
            MemberChange::Remove(replica) if self.is_voter(replica) && self.voters.len() == 1 => {
                Err(InvalidChange::LastVoter(replica))
            }
            MemberChange::Remove(replica) | MemberChange::Demote(replica)
                if self.data_voters().all(|voter| voter.replica == replica) =>
            {
                Err(InvalidChange::LastDataVoter(replica))
            }
            MemberChange::Remove(replica) if self.member(replica).is_some() => Ok(Effect::Changes),
            MemberChange::Remove(replica) if self.was_removed(replica) => Ok(Effect::Nothing),
            MemberChange::Demote(replica) if self.is_voter(replica) && has_witness(self.all()) => Ok(Effect::Changes),
            MemberChange::Demote(replica) if self.is_voter(replica) => Err(InvalidChange::NoWitness(replica)),
            MemberChange::Demote(replica) if self.member(replica).is_some() => Ok(Effect::Nothing),
            MemberChange::Remove(replica) | MemberChange::Demote(replica) => Err(self.unknown(replica)),
        }
    }

    fn check_promotion(&self, replica: ReplicaId) -> Result<Effect, InvalidChange> {
        if self.voters.len() >= VOTERS_WITH_WITNESS_MAX && (self.has_voting_witness() || self.is_witness(replica)) {
            return Err(InvalidChange::TooManyVoters(replica));
        }
        Ok(Effect::Changes)
    }

    fn check_addition(&self, new: &Member) -> Result<Effect, InvalidChange> {
        if let Some(present) = self.member(new.replica) {
            return if present == new {
                Ok(Effect::Nothing)
            } else {
                Err(InvalidChange::OnOtherDisk(new.replica, present.disk, new.disk))
            };
        }
        if new.replica <= self.replica_last {
            return Err(InvalidChange::NumberUsed(new.replica, self.replica_last));
        }
        if let Some(present) = self.on_disk(new.disk) {
            return Err(InvalidChange::DiskTaken(new.disk, present.replica));
        }
        if self.all().count() >= MEMBERS_MAX {
            return Err(InvalidChange::TooManyMembers);
        }
        Ok(Effect::Changes)
    }

    fn unknown(&self, replica: ReplicaId) -> InvalidChange {
        InvalidChange::Unknown(replica, self.all().map(|member| member.replica).collect())
    }

    /// Applies the change at this log index. Returns `false`, on all replicas alike, if it is invalid or a no-op.
    pub fn apply(&mut self, index: LogIndex, change: &MemberChange) -> bool {
        if self.check(change) != Ok(Effect::Changes) {
            return false;
        }
        match *change {
            MemberChange::AddLearner(member) => {
                self.learners.push(member);
                self.replica_last = member.replica;
            }
            MemberChange::Promote(replica) => {
                if let Some(place) = self.learners.iter().position(|member| member.replica == replica) {
                    let member = self.learners.remove(place);
                    self.voters.push(member);
                }
            }
            MemberChange::Remove(replica) => {
                self.voters.retain(|member| member.replica != replica);
                self.learners.retain(|member| member.replica != replica);
            }
            MemberChange::Demote(replica) => {
                self.learners
                    .extend(self.voters.extract_if(.., |member| member.replica == replica));
            }
            MemberChange::Salvage(salvage) => {
                (self.voters, self.learners) = (vec![salvage.survivor], Vec::new());
                self.replica_last = self.replica_last.max(salvage.replica_last);
                self.revision = first_revision(salvage.generation);
            }
        }
        self.revision = LogIndex(first_revision(self.generation()).get() + index.get());
        true
    }
}

#[cfg(test)]
mod tests {
    use cairn_api::ids::NodeId;

    use super::*;

    fn member(number: u8) -> Member {
        Member::data(
            ReplicaId(u64::from(number)),
            NodeId::from_bytes([number; 16]),
            DiskId::from_bytes([number; 16]),
        )
    }

    fn of(numbers: &[u8]) -> Membership {
        Membership::of(&numbers.iter().copied().map(member).collect::<Vec<_>>())
    }

    fn refusal(members: &Membership, change: &MemberChange) -> String {
        members.check(change).unwrap_err().to_string()
    }

    fn voters(members: &Membership) -> Vec<u64> {
        members.voters.iter().map(|member| member.replica.get()).collect()
    }

    #[test]
    fn a_member_is_replaced_in_three_steps() {
        let mut members = of(&[1, 2, 3]);
        assert!(members.apply(LogIndex(9), &MemberChange::AddLearner(member(4))));
        assert_eq!(voters(&members), [1, 2, 3], "a learner does not count");
        assert!(members.apply(LogIndex(11), &MemberChange::Remove(ReplicaId(2))));
        assert!(members.apply(LogIndex(12), &MemberChange::Promote(ReplicaId(4))));
        assert_eq!((voters(&members), members.revision), (vec![1, 3, 4], LogIndex(12)));
        assert!(members.was_removed(ReplicaId(2)) && !members.was_removed(ReplicaId(5)));
    }

    #[test]
    fn a_change_that_was_made_changes_nothing() {
        let mut members = of(&[1, 2, 3]);
        for change in [
            MemberChange::AddLearner(member(4)),
            MemberChange::Promote(ReplicaId(4)),
            MemberChange::Remove(ReplicaId(2)),
        ] {
            assert!(members.apply(LogIndex(9), &change));
            let before = members.clone();
            assert_eq!(members.check(&change), Ok(Effect::Nothing));
            assert!(!members.apply(LogIndex(10), &change));
            assert_eq!(members, before);
        }
    }

    #[test]
    fn a_number_is_never_used_again() {
        let mut members = of(&[1, 2, 3]);
        assert!(members.apply(LogIndex(9), &MemberChange::Remove(ReplicaId(3))));
        let again = MemberChange::AddLearner(Member {
            disk: DiskId::from_bytes([9; 16]),
            ..member(3)
        });
        assert!(refusal(&members, &again).contains("above 3"));
        assert!(members.check(&MemberChange::Promote(ReplicaId(3))).is_err());
    }

    #[test]
    fn strangers_doubles_and_the_last_voter_are_refused() {
        let members = of(&[1]);
        assert!(refusal(&members, &MemberChange::Remove(ReplicaId(1))).contains("last voter"));
        assert!(refusal(&members, &MemberChange::Remove(ReplicaId(7))).contains("members are 1"));
        assert!(members.check(&MemberChange::Promote(ReplicaId(7))).is_err());
        let same_disk = MemberChange::AddLearner(Member {
            disk: member(1).disk,
            ..member(7)
        });
        assert!(refusal(&members, &same_disk).contains("holds replica 1"));
    }
}
