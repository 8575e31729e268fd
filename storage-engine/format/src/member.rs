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
/// As [`CHANGE_ADD_LEARNER`], so that earlier releases refuse it instead of misreading the member.
const CHANGE_ADD_WITNESS: u8 = 5;
const CHANGE_DEMOTE: u8 = 6;
const CHANGES_KNOWN: &str = "1 add learner, 2 promote, 3 remove, 4 salvage, 5 add witness, 6 demote";
/// In the encoded number of a member. Whatever stores such a member also has a flag that earlier releases refuse.
const WITNESS_BIT: u64 = 1 << 63;

/// What a member stores.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub enum MemberKind {
    /// The whole volume.
    #[default]
    Data,
    /// Only what a data replica lacks (`docs/internals/witness.md`).
    Witness,
}

/// A member of a group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Member {
    /// Its number in the group.
    pub replica: ReplicaId,
    /// The node it is on.
    pub node: NodeId,
    /// The disk, and with it the core, that it is on.
    pub disk: DiskId,
    /// What it stores. It never changes.
    pub kind: MemberKind,
}

/// Whether one of these is a witness.
pub fn has_witness<'a>(members: impl IntoIterator<Item = &'a Member>) -> bool {
    members.into_iter().any(Member::is_witness)
}

impl Member {
    /// A member that stores the whole volume.
    pub const fn data(replica: ReplicaId, node: NodeId, disk: DiskId) -> Self {
        Self {
            replica,
            node,
            disk,
            kind: MemberKind::Data,
        }
    }

    /// Whether it stores only what a data replica lacks.
    pub const fn is_witness(&self) -> bool {
        matches!(self.kind, MemberKind::Witness)
    }

    pub(crate) fn encode_into(&self, buffer: &mut BytesMut) {
        assert!(self.replica.0 < WITNESS_BIT, "a replica's number has 63 bits");
        buffer.put_u64_le(self.replica.0 | (WITNESS_BIT * u64::from(self.is_witness())));
        buffer.put_slice(&self.node.to_bytes());
        buffer.put_slice(&self.disk.to_bytes());
    }

    pub(crate) fn take(reader: &mut Reader<'_>) -> Result<Self, FormatError> {
        let number: u64 = reader.u64("replica")?;
        Ok(Self {
            replica: ReplicaId(number & !WITNESS_BIT),
            kind: match number & WITNESS_BIT {
                0 => MemberKind::Data,
                _ => MemberKind::Witness,
            },
            node: reader.node("node")?,
            disk: reader.disk("disk")?,
        })
    }

    /// Decodes a 16-bit count, 1 to [`MEMBERS_MAX`], and that many members.
    pub(crate) fn take_counted(reader: &mut Reader<'_>) -> Result<Vec<Self>, FormatError> {
        let count = usize::from(reader.u16("member count")?);
        if !(1..=MEMBERS_MAX).contains(&count) {
            return Err(reader.out_of_range("member count", count as u64, "1 to 16"));
        }
        (0..count).map(|_| Self::take(reader)).collect()
    }

    fn take_of(kind: MemberKind, reader: &mut Reader<'_>) -> Result<Self, FormatError> {
        match Self::take(reader)? {
            member if member.kind == kind => Ok(member),
            member => Err(reader.contradiction("kind of member", member.kind as u64, "the change", kind as u64)),
        }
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
    /// A voter of a group with a witness becomes a learner again.
    Demote(ReplicaId),
}

impl MemberChange {
    /// The replica it is about.
    pub const fn replica(&self) -> ReplicaId {
        match self {
            Self::AddLearner(member) => member.replica,
            Self::Salvage(salvage) => salvage.survivor.replica,
            Self::Promote(replica) | Self::Remove(replica) | Self::Demote(replica) => *replica,
        }
    }

    pub(crate) const fn encoded_len(&self) -> usize {
        1 + match self {
            Self::AddLearner(_) => MEMBER_BYTES,
            Self::Salvage(_) => MEMBER_BYTES + 9,
            Self::Promote(_) | Self::Remove(_) | Self::Demote(_) => 8,
        }
    }

    /// # Panics
    /// If the replica's number is 0, which names nobody.
    pub(crate) fn encode_into(&self, buffer: &mut BytesMut) {
        assert!(self.replica().0 != 0, "a change of a replica that has a number");
        match self {
            Self::AddLearner(member) => {
                buffer.put_u8(match member.kind {
                    MemberKind::Data => CHANGE_ADD_LEARNER,
                    MemberKind::Witness => CHANGE_ADD_WITNESS,
                });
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
            Self::Demote(replica) => {
                buffer.put_u8(CHANGE_DEMOTE);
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
            CHANGE_ADD_LEARNER => Self::AddLearner(Member::take_of(MemberKind::Data, reader)?),
            CHANGE_ADD_WITNESS => Self::AddLearner(Member::take_of(MemberKind::Witness, reader)?),
            CHANGE_DEMOTE => Self::Demote(ReplicaId(reader.u64("replica")?)),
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
