//! The members of a Raft group, and the membership changes that are stored in its log.

use bytes::{BufMut, BytesMut};
use cairn_api::ids::{DiskId, NodeId, ReplicaId};

use crate::error::FormatError;
use crate::wire::Reader;

/// A group has at most so many members (5 voters, and room for replacements on their way).
pub const MEMBERS_MAX: usize = 16;
/// Length of an encoded member.
pub(crate) const MEMBER_BYTES: usize = 40;

const CHANGE_ADD_LEARNER: u8 = 1;
const CHANGE_PROMOTE: u8 = 2;
const CHANGE_REMOVE: u8 = 3;
const CHANGE_SALVAGE: u8 = 4;
const CHANGES_KNOWN: &str = "1 add learner, 2 promote, 3 remove, 4 salvage";

/// A member of a group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Member {
    /// Its number in the group.
    pub replica: ReplicaId,
    /// The node it is on.
    pub node: NodeId,
    /// The disk, and with it the core, that it is on.
    pub disk: DiskId,
}

impl Member {
    pub(crate) fn encode_into(&self, buffer: &mut BytesMut) {
        buffer.put_u64_le(self.replica.0);
        buffer.put_slice(&self.node.to_bytes());
        buffer.put_slice(&self.disk.to_bytes());
    }

    pub(crate) fn take(reader: &mut Reader<'_>) -> Result<Self, FormatError> {
        Ok(Self {
            replica: ReplicaId(reader.u64("replica")?),
            node: reader.node("node")?,
            disk: reader.disk("disk")?,
        })
    }
}

/// One replica goes on alone, after its group has lost its quorum for good.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Salvage {
    /// The only member from then on.
    pub survivor: Member,
    /// Every other replica up to this number counts as removed.
    pub replica_last: ReplicaId,
    /// How often the group has been salvaged, with this time.
    pub generation: u8,
}

/// One step from a group's members to the next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MemberChange {
    /// A new replica, under a number that was never used in the group, learns the log. It does not count yet.
    AddLearner(Member),
    /// A learner that has caught up becomes a voter.
    Promote(ReplicaId),
    /// A voter or learner is no member any more. Its number is never used again.
    Remove(ReplicaId),
    /// All members but one are removed, without a quorum.
    Salvage(Salvage),
}

impl MemberChange {
    /// The replica it is about.
    pub const fn replica(&self) -> ReplicaId {
        match self {
            Self::AddLearner(member) => member.replica,
            Self::Salvage(salvage) => salvage.survivor.replica,
            Self::Promote(replica) | Self::Remove(replica) => *replica,
        }
    }

    pub(crate) const fn encoded_len(&self) -> usize {
        1 + match self {
            Self::AddLearner(_) => MEMBER_BYTES,
            Self::Salvage(_) => MEMBER_BYTES + 9,
            Self::Promote(_) | Self::Remove(_) => 8,
        }
    }

    /// # Panics
    /// If the replica's number is 0, which names nobody.
    pub(crate) fn encode_into(&self, buffer: &mut BytesMut) {
        assert!(self.replica().0 != 0, "a change of a replica that has a number");
        match self {
            Self::AddLearner(member) => {
                buffer.put_u8(CHANGE_ADD_LEARNER);
                member.encode_into(buffer);
            }
            Self::Promote(replica) => {
                buffer.put_u8(CHANGE_PROMOTE);
                buffer.put_u64_le(replica.0);
            }
            Self::Remove(replica) => {
                buffer.put_u8(CHANGE_REMOVE);
                buffer.put_u64_le(replica.0);
            }
            Self::Salvage(salvage) => {
                buffer.put_u8(CHANGE_SALVAGE);
                salvage.survivor.encode_into(buffer);
                buffer.put_u64_le(salvage.replica_last.0);
                buffer.put_u8(salvage.generation);
            }
        }
    }

    pub(crate) fn take(reader: &mut Reader<'_>) -> Result<Self, FormatError> {
        let change = match reader.u8("change of members")? {
            CHANGE_ADD_LEARNER => Self::AddLearner(Member::take(reader)?),
            CHANGE_PROMOTE => Self::Promote(ReplicaId(reader.u64("replica")?)),
            CHANGE_REMOVE => Self::Remove(ReplicaId(reader.u64("replica")?)),
            CHANGE_SALVAGE => Self::Salvage(Salvage {
                survivor: Member::take(reader)?,
                replica_last: ReplicaId(reader.u64("last replica")?),
                generation: reader.u8("generation")?,
            }),
            found => return Err(reader.unknown("change of members", u64::from(found), CHANGES_KNOWN)),
        };
        if change.replica().0 == 0 {
            return Err(reader.out_of_range("replica", 0, "at least 1"));
        }
        Ok(change)
    }
}
