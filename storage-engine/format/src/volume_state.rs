//! A volume's replicated state at one log index, except its blocks: the starting point of a replica that catches up without the log.

use bytes::{BufMut, BytesMut};
use cairn_api::holder::Holder;
use cairn_api::ids::{Epoch, LogIndex, ReplicaId, SnapshotId, Term};

use crate::base::{BASE_BYTES, Base, put_base, take_base};
use crate::entry::{EntryId, LBA_END_MAX};
use crate::error::FormatError;
use crate::member::{MEMBER_BYTES, MEMBERS_MAX, Member};
use crate::reservations;
use crate::standing::Standing;
use crate::wire::{Reader, put_fields};

/// The most snapshots in a volume's state. With this many, a reply with one block of each still fits a peer frame, and
/// their list fits a log record.
pub const STATE_SNAPSHOTS_MAX: usize = 1023;

/// The length of the fixed fields, which precede the members.
const FIXED_BYTES: usize = 84 + BASE_BYTES;
const SNAPSHOT_BYTES: usize = 24;
/// A flag in the snapshot count: the persistent reservations follow the snapshots.
const HAS_RESERVATIONS: u16 = 1 << 15;
/// A flag in the snapshot count: a [`Standing`] ends the state. Earlier releases refuse it.
const HAS_STANDING: u16 = 1 << 14;

/// A snapshot that is part of the state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StateSnapshot {
    /// The snapshot's id within its volume.
    pub id: SnapshotId,
    /// The Raft index of the entry that created the snapshot.
    pub at: LogIndex,
    /// The volume's size when the snapshot was taken, in blocks.
    pub size_blocks: u64,
}

/// A volume's replicated state at one log index, except its blocks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VolumeState {
    /// The index of the last entry that is applied to this state.
    pub index: LogIndex,
    /// The term of the last applied entry.
    pub term: Term,
    /// The attachment's epoch.
    pub epoch: Epoch,
    /// The holder of the attachment, if the volume is attached.
    pub holder: Holder,
    /// The table of persistent reservations; empty if there never was one.
    pub reservations: Vec<u8>,
    /// The bounds below which catalogue revisions and connections are stale, if any were recorded.
    pub standing: Option<Standing>,
    /// The size in blocks; 0 for the meta group, whose state has only the last entry and the members.
    pub size_blocks: u64,
    /// For a clone that is not flattened yet, the snapshot or backup that supplies the blocks it lacks.
    pub base: Option<Base>,
    /// The block up to which the clone has been flattened; 0 for a volume that never was a clone.
    pub filled_blocks: u64,
    /// The highest snapshot id that was ever created or deleted. Ids up to it cannot be used again.
    pub snapshot_last: SnapshotId,
    /// The index of the last change of the members; 0 where there was none.
    pub revision: LogIndex,
    /// The highest id that any replica of the group has ever had.
    pub replica_last: ReplicaId,
    /// The voting members; 1 to [`MEMBERS_MAX`].
    pub voters: Vec<Member>,
    /// The non-voting members; at most [`MEMBERS_MAX`].
    pub learners: Vec<Member>,
    /// The snapshots that are not deleted, oldest first, none newer than `index`; at most [`STATE_SNAPSHOTS_MAX`].
    pub snapshots: Vec<StateSnapshot>,
}

impl VolumeState {
    /// The index and term of the last entry that is applied to this state.
    pub const fn last(&self) -> EntryId {
        EntryId {
            index: self.index,
            term: self.term,
        }
    }

    /// Whether the replica is a member, voter or learner.
    pub fn has_member(&self, replica: ReplicaId) -> bool {
        let mut members = self.voters.iter().chain(&self.learners);
        members.any(|member| member.replica == replica)
    }

    /// Whether the replica is a member that is a witness.
    pub fn is_witness(&self, replica: ReplicaId) -> bool {
        let mut members = self.voters.iter().chain(&self.learners);
        members.any(|member| member.replica == replica && member.is_witness())
    }

    pub(crate) const fn encoded_len(&self) -> usize {
        let members = MEMBER_BYTES * (self.voters.len() + self.learners.len());
        let table: usize = match self.reservations.as_slice() {
            [] => 0,
            table => reservations::encoded_len(table),
        };
        let standing: usize = if self.standing.is_some() { Standing::BYTES } else { 0 };
        FIXED_BYTES + members + SNAPSHOT_BYTES * self.snapshots.len() + table + standing
    }

    /// # Panics
    /// If the members break the bounds that their fields state.
    pub(crate) fn encode_into(&self, buffer: &mut BytesMut) {
        assert!((1..=MEMBERS_MAX).contains(&self.voters.len()), "1 to 16 voters");
        assert!(self.learners.len() <= MEMBERS_MAX, "at most 16 learners");
        put_fields(buffer, [self.index.0, self.term.0, self.epoch.0]);
        buffer.put_slice(&self.holder.to_bytes());
        assert!(
            self.are_snapshots_sound(),
            "at most 1,023 snapshots, in the order of their indices"
        );
        for field in [
            self.size_blocks,
            self.filled_blocks,
            self.snapshot_last.0,
            self.revision.0,
            self.replica_last.0,
        ] {
            buffer.put_u64_le(field);
        }
        put_base(buffer, self.base.as_ref());
        for members in [&self.voters, &self.learners] {
            #[allow(clippy::cast_possible_truncation, reason = "asserted above")]
            buffer.put_u8(members.len() as u8);
        }
        let flags: u16 = HAS_RESERVATIONS * u16::from(!self.reservations.is_empty())
            + HAS_STANDING * u16::from(self.standing.is_some());
        #[allow(clippy::cast_possible_truncation, reason = "asserted above")]
        buffer.put_u16_le(self.snapshots.len() as u16 | flags);
        for member in self.voters.iter().chain(&self.learners) {
            member.encode_into(buffer);
        }
        for snapshot in &self.snapshots {
            put_fields(buffer, [snapshot.id.0, snapshot.at.0, snapshot.size_blocks]);
        }
        if !self.reservations.is_empty() {
            reservations::put(buffer, &self.reservations);
        }
        self.standing.iter().for_each(|standing| standing.encode_into(buffer));
    }

    fn are_snapshots_sound(&self) -> bool {
        let is_rising = self.snapshots.windows(2).all(|pair| pair[0].at < pair[1].at);
        let are_older = self.snapshots.last().is_none_or(|last| last.at <= self.index);
        is_rising && are_older && self.snapshots.len() <= STATE_SNAPSHOTS_MAX
    }

    pub(crate) fn take(reader: &mut Reader<'_>) -> Result<Self, FormatError> {
        let index = LogIndex(reader.u64("index of the state")?);
        let term = Term(reader.u64("term of the state")?);
        let epoch = Epoch(reader.u64("epoch")?);
        let holder = reader.holder("holder")?;
        let size_blocks = reader.u64("size")?;
        if size_blocks > LBA_END_MAX {
            return Err(reader.out_of_range("size", size_blocks, "at most 2^51 blocks"));
        }
        let filled_blocks = reader.u64("blocks filled")?;
        let snapshot_last = SnapshotId(reader.u64("highest snapshot")?);
        let revision = LogIndex(reader.u64("revision of the members")?);
        let replica_last = ReplicaId(reader.u64("highest replica number")?);
        let base = take_base(reader)?;
        let voters = usize::from(reader.u8("voter count")?);
        let learners = usize::from(reader.u8("learner count")?);
        if !(1..=MEMBERS_MAX).contains(&voters) {
            return Err(reader.out_of_range("voter count", voters as u64, "1 to 16"));
        }
        if learners > MEMBERS_MAX {
            return Err(reader.out_of_range("learner count", learners as u64, "at most 16"));
        }
        let flagged: u16 = reader.u16("snapshot count")?;
        let snapshots = usize::from(flagged & !(HAS_RESERVATIONS | HAS_STANDING));
        if snapshots > STATE_SNAPSHOTS_MAX {
            return Err(reader.out_of_range("snapshot count", snapshots as u64, "at most 1,023"));
        }
        let mut take = |count: usize| (0..count).map(|_| Member::take(reader)).collect::<Result<Vec<_>, _>>();
        let (voters, learners) = (take(voters)?, take(learners)?);
        let take = |_| take_snapshot(reader);
        let state = Self {
            index,
            term,
            epoch,
            holder,
            size_blocks,
            base,
            filled_blocks,
            snapshot_last,
            revision,
            replica_last,
            voters,
            learners,
            snapshots: (0..snapshots).map(take).collect::<Result<_, _>>()?,
            reservations: reservations::take_if(flagged & HAS_RESERVATIONS != 0, reader)?,
            standing: Standing::take_if(flagged & HAS_STANDING != 0, reader)?,
        };
        if !state.are_snapshots_sound() {
            let expected = "rising indices, none above that of the state";
            return Err(reader.out_of_range("snapshots", snapshots as u64, expected));
        }
        Ok(state)
    }
}

fn take_snapshot(reader: &mut Reader<'_>) -> Result<StateSnapshot, FormatError> {
    Ok(StateSnapshot {
        id: SnapshotId(reader.u64("snapshot")?),
        at: LogIndex(reader.u64("index of the snapshot")?),
        size_blocks: reader.u64("size of the snapshot")?,
    })
}
