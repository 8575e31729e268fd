//! What a checkpoint stores of a replica that is catching up by state transfer.
//!
//! A table has these records only while such a replica exists, and says so in a flag. Releases that do not know the flag refuse the
//! disk. They must, because they would take the partly received map for the replica's own.

use bytes::{BufMut, BytesMut};
use cairn_api::ids::{GroupId, LogIndex, SnapshotId, Term};

use crate::entry::EntryId;
use crate::error::FormatError;
use crate::wire::Reader;

/// The id of the snapshots that a replica keeps for a transfer. No user's snapshot has it.
pub const PRIVATE_SNAPSHOT: SnapshotId = SnapshotId(u64::MAX);
/// An address beyond every block, which marks a transfer that has covered the whole volume.
pub const END: u64 = u64::MAX;
/// The term of a `StageBegin` record whose transfer is stored by checkpoints. The `StageBlocks` records after it only carry its data.
pub const CHECKPOINTED: Term = Term(0);
/// The shortest encoded [`CatchingUp`].
pub(crate) const CATCHING_UP_BYTES_MIN: usize = 10;

/// A replica that is receiving a state transfer, or waiting for one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CatchingUp {
    /// The replica's Raft group.
    pub group: GroupId,
    /// If the replica has discarded its own state: the last entry of the leader's state that is to replace it.
    pub floor: Option<EntryId>,
    /// The transfer's progress, if the block map already contains part of the incoming state.
    pub transfer: Option<Transfer>,
}

/// A state that is being merged into a replica's map, in address order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Transfer {
    /// The replica's last applied entry. The block map as of this index is the replica's own state.
    pub have: LogIndex,
    /// The term of the incoming state's last entry.
    pub term: Term,
    /// The leading part of the block map that already has the incoming state.
    pub staged: Prefix,
    /// The leading parts that earlier, superseded transfers had reached, the shortest and newest first. Some may be
    /// empty.
    pub earlier: [Prefix; 3],
    /// The number of data blocks in the part that has been received.
    pub staged_blocks: u64,
    /// An upper bound on the Raft index at which any block in the map was written.
    pub birth_max: LogIndex,
    /// No slot of the map is at or beyond this address.
    pub extent_blocks: u64,
    /// The capacity that is reserved for the replica during the transfer, in blocks.
    pub held_blocks: u64,
    /// If the transfer is being rolled back: the number of the next leaf.
    pub rollback: Option<u64>,
}

/// A leading address range of a block map that matches the volume's state at one Raft index.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Prefix {
    /// The first address after the range, or [`END`].
    pub end: u64,
    /// The Raft index of the state that the range matches.
    pub mark: LogIndex,
    /// The block up to which the clone was flattened in that state.
    pub filled_blocks: u64,
}

impl Transfer {
    /// The last entry of the incoming state, unless the transfer is being rolled back.
    pub fn target(&self) -> Option<EntryId> {
        self.rollback.is_none().then_some(EntryId {
            index: self.staged.mark,
            term: self.term,
        })
    }

    /// The last entry of the incoming state, once the block map contains all of that state.
    pub fn completed(&self) -> Option<EntryId> {
        self.target().filter(|_| self.staged.end == END)
    }

    fn encode_into(&self, buffer: &mut BytesMut) {
        let prefixes = [self.staged]
            .into_iter()
            .chain(self.earlier)
            .flat_map(|own| [own.end, own.mark.0, own.filled_blocks]);
        let rest: [u64; 6] = [
            self.have.0,
            self.term.0,
            self.staged_blocks,
            self.birth_max.0,
            self.extent_blocks,
            self.held_blocks,
        ];
        for field in prefixes.chain(rest) {
            buffer.put_u64_le(field);
        }
        buffer.put_u8(u8::from(self.rollback.is_some()));
        self.rollback.into_iter().for_each(|leaf| buffer.put_u64_le(leaf));
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, FormatError> {
        Ok(Self {
            staged: Prefix::take(reader)?,
            earlier: [Prefix::take(reader)?, Prefix::take(reader)?, Prefix::take(reader)?],
            have: LogIndex(reader.u64("applied index of a transfer")?),
            term: Term(reader.u64("term of a transfer")?),
            staged_blocks: reader.u64("staged blocks")?,
            birth_max: LogIndex(reader.u64("latest birth")?),
            extent_blocks: reader.u64("extent of the map")?,
            held_blocks: reader.u64("held blocks")?,
            rollback: take_optional(reader, "whether it is rolled back", |reader| {
                reader.u64("leaf of the rollback")
            })?,
        })
    }
}

impl Prefix {
    fn take(reader: &mut Reader<'_>) -> Result<Self, FormatError> {
        Ok(Self {
            end: reader.u64("end of a staged part")?,
            mark: LogIndex(reader.u64("index of a staged part")?),
            filled_blocks: reader.u64("blocks filled")?,
        })
    }
}

impl CatchingUp {
    pub(crate) fn encode_into(&self, buffer: &mut BytesMut) {
        buffer.put_u64_le(self.group.0);
        put_optional_entry(buffer, self.floor);
        buffer.put_u8(u8::from(self.transfer.is_some()));
        self.transfer.iter().for_each(|transfer| transfer.encode_into(buffer));
    }

    pub(crate) fn take(reader: &mut Reader<'_>) -> Result<Self, FormatError> {
        Ok(Self {
            group: GroupId(reader.u64("group")?),
            floor: take_optional_entry(reader, "whether there is a floor")?,
            transfer: take_optional(reader, "whether there is a transfer", Transfer::take)?,
        })
    }
}

pub(crate) fn put_optional_entry(buffer: &mut BytesMut, entry: Option<EntryId>) {
    buffer.put_u8(u8::from(entry.is_some()));
    if let Some(EntryId { index, term }) = entry {
        buffer.put_u64_le(index.0);
        buffer.put_u64_le(term.0);
    }
}

pub(crate) fn take_optional_entry(reader: &mut Reader<'_>, flag: &'static str) -> Result<Option<EntryId>, FormatError> {
    take_optional(reader, flag, |reader| {
        Ok(EntryId {
            index: LogIndex(reader.u64("index of the entry")?),
            term: Term(reader.u64("term of the entry")?),
        })
    })
}

fn take_optional<T>(
    reader: &mut Reader<'_>,
    flag: &'static str,
    take: impl FnOnce(&mut Reader<'_>) -> Result<T, FormatError>,
) -> Result<Option<T>, FormatError> {
    reader.bool(flag)?.then(|| take(reader)).transpose()
}
