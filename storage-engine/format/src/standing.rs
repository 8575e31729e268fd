//! What a volume's own log says about copies of the catalogue and about connections: which of them are out of date.
//!
//! States and checkpoints have a [`Standing`] only once an entry has recorded one, so every other volume keeps its earlier encoding.

use bytes::{BufMut, BytesMut};
use cairn_api::ids::{Epoch, LogIndex};

use crate::error::FormatError;
use crate::wire::Reader;

/// Three lower bounds. Each only rises, so a record may be repeated, or arrive late. 0 excludes nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Standing {
    /// A revision of the catalogue in which the volume was deleted. Whoever found it in an earlier one has missed that.
    pub deleted_at: LogIndex,
    /// A revision of the catalogue by which the name of a snapshot had ceased to mean that snapshot, although the volume still has it.
    pub snapshot_unnamed_at: LogIndex,
    /// The attachment's epoch under which the content was last replaced, by a revert or by a copy's round.
    pub rewritten_at: Epoch,
}

/// When a connection was opened, by the two clocks that a [`Standing`] uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Opened {
    /// The revision of the catalogue in which its volume was found.
    pub revision: LogIndex,
    /// The attachment's epoch then, whoever held it.
    pub epoch: Epoch,
}

/// A leader's linearizable account of its volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Account {
    /// What is recorded; `None` if nothing ever was.
    pub standing: Option<Standing>,
    /// The attachment's epoch.
    pub epoch: Epoch,
    /// The volume's size.
    pub size_blocks: u64,
    /// Whether a revert or a copy holds the volume.
    pub is_rewriting: bool,
    /// Whether the volume has the snapshot that was asked about.
    pub has_snapshot: bool,
}

impl Standing {
    pub(crate) const BYTES: usize = 24;

    /// The higher of each bound.
    #[must_use]
    pub fn raised_to(self, other: Self) -> Self {
        Self {
            deleted_at: self.deleted_at.max(other.deleted_at),
            snapshot_unnamed_at: self.snapshot_unnamed_at.max(other.snapshot_unnamed_at),
            rewritten_at: self.rewritten_at.max(other.rewritten_at),
        }
    }

    pub(crate) fn encode_into(&self, buffer: &mut BytesMut) {
        for field in [self.deleted_at.0, self.snapshot_unnamed_at.0, self.rewritten_at.0] {
            buffer.put_u64_le(field);
        }
    }

    pub(crate) fn take(reader: &mut Reader<'_>) -> Result<Self, FormatError> {
        Ok(Self {
            deleted_at: LogIndex(reader.u64("revision of the deletion")?),
            snapshot_unnamed_at: LogIndex(reader.u64("revision of a snapshot's deletion")?),
            rewritten_at: Epoch(reader.u64("epoch of the rewrite")?),
        })
    }

    /// That of a structure which has one only if it says so.
    pub(crate) fn take_if(is_present: bool, reader: &mut Reader<'_>) -> Result<Option<Self>, FormatError> {
        is_present.then(|| Self::take(reader)).transpose()
    }
}

impl Opened {
    pub(crate) const BYTES: usize = 16;

    pub(crate) fn encode_into(&self, buffer: &mut BytesMut) {
        buffer.put_u64_le(self.revision.0);
        buffer.put_u64_le(self.epoch.0);
    }

    pub(crate) fn take(reader: &mut Reader<'_>) -> Result<Self, FormatError> {
        Ok(Self {
            revision: LogIndex(reader.u64("revision of the connection")?),
            epoch: Epoch(reader.u64("epoch of the connection")?),
        })
    }
}

impl Account {
    pub(crate) fn encode_into(&self, buffer: &mut BytesMut) {
        buffer.put_u8(u8::from(self.standing.is_some()));
        self.standing.iter().for_each(|standing| standing.encode_into(buffer));
        buffer.put_u64_le(self.epoch.0);
        buffer.put_u64_le(self.size_blocks);
        buffer.put_u8(u8::from(self.is_rewriting));
        buffer.put_u8(u8::from(self.has_snapshot));
    }

    pub(crate) fn take(reader: &mut Reader<'_>) -> Result<Self, FormatError> {
        Ok(Self {
            standing: Standing::take_if(reader.bool("whether a standing is recorded")?, reader)?,
            epoch: Epoch(reader.u64("epoch")?),
            size_blocks: reader.u64("size")?,
            is_rewriting: reader.bool("whether it is being rewritten")?,
            has_snapshot: reader.bool("whether it has the snapshot")?,
        })
    }
}
