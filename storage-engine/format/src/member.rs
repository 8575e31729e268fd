//! The members of a Raft group, and the membership changes that are stored in its log.

use bytes::{BufMut, BytesMut};
use cairn_api::ids::{DiskId, NodeId, ReplicaId};

use crate::error::FormatError;
use crate::wire::Reader;

/// The most members of a group: 5 voters, plus headroom for replacements that are being added.
pub const MEMBERS_MAX: usize = 16;
/// Length of an encoded member.
pub(crate) const MEMBER_BYTES: usize = 40;

const CHANGE_ADD_LEARNER: u8 = 1;
const CHANGE_PROMOTE: u8 = 2;
const CHANGE_REMOVE: u8 = 3;
const CHANGE_SALVAGE: u8 = 4;
/// Like [`CHANGE_ADD_LEARNER`], but with a code of its own, so that earlier releases refuse it instead of misreading
/// the member.
const CHANGE_ADD_WITNESS: u8 = 5;
const CHANGE_DEMOTE: u8 = 6;
const CHANGES_KNOWN: &str = "1 add learner, 2 promote, 3 remove, 4 salvage, 5 add witness, 6 demote";
/// Marks a witness in a member's encoded replica id. Every structure that stores a witness also sets a flag that
/// earlier releases refuse.
const WITNESS_BIT: u64 = 1 << 63;

/// Whether a member is a full replica or a witness.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub enum MemberKind {
    /// A full replica, which stores the whole volume.
    #[default]
    Data,
    /// A witness, which stores only the writes that a data replica lacks (`docs/internals/witness.md`).
    Witness,
}

/// A member of a group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Member {
    /// The member's replica id within the group.
    pub replica: ReplicaId,
    /// The node that hosts the replica.
    pub node: NodeId,
    /// The disk that stores the replica, which also determines the core that runs it.
    pub disk: DiskId,
    /// Whether the member is a full replica or a witness. This never changes.
    pub kind: MemberKind,
}

/// Whether any of the members is a witness.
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

    /// Whether the member is a witness rather than a full replica.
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

/// A forced quorum: one replica continues alone, after its group has permanently lost its quorum.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Salvage {
    /// The only member from then on.
    pub survivor: Member,
    /// Every other replica with an id up to this one counts as removed.
    pub replica_last: ReplicaId,
    /// How often the group has been salvaged, including this time.
    pub generation: u8,
}

/// A single change of a Raft group's membership.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MemberChange {
    /// Adds a non-voting replica, with an id that the group has never used.
    AddLearner(Member),
    /// A learner that has caught up becomes a voter.
    Promote(ReplicaId),
    /// Removes a voter or learner. Its id is never reused.
    Remove(ReplicaId),
    /// All members but one are removed, without a quorum.
    Salvage(Salvage),
    /// A voter of a group with a witness becomes a learner again.
    Demote(ReplicaId),
}

impl MemberChange {
    /// The replica that the change applies to.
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
    /// If the replica's id is 0, which is not a valid id.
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
