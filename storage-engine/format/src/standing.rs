//! The bounds, recorded in a volume's own log, below which copies of the catalogue and client connections are stale.
//!
//! States and checkpoints have a [`Standing`] only once an entry has recorded one, so every other volume keeps its earlier encoding.

use bytes::{BufMut, BytesMut};
use cairn_api::ids::{Epoch, LogIndex};

use crate::error::FormatError;
use crate::wire::Reader;

/// The bounds below which a catalogue revision or a connection is stale for a volume. Each only rises, so a record may
/// be repeated or arrive late. 0 excludes nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Standing {
    /// A catalogue revision in which the volume is deleted. A lookup in an earlier revision has missed the deletion.
    pub deleted_at: LogIndex,
    /// A catalogue revision by which a snapshot's name had stopped referring to that snapshot, although the volume
    /// still has it.
    pub snapshot_unnamed_at: LogIndex,
    /// The attachment's epoch under which the content was last replaced, by a revert or by a sync cycle of asynchronous
    /// replication.
    pub rewritten_at: Epoch,
}

/// When a client connection was opened, as a catalogue revision and an attachment epoch, to be compared with a
/// [`Standing`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Opened {
    /// The catalogue revision in which the connection's volume was looked up.
    pub revision: LogIndex,
    /// The volume's attachment epoch when the connection was opened, whoever the holder was.
    pub epoch: Epoch,
}

/// A volume's metadata, as its leader has read it linearizably.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Account {
    /// The volume's staleness bounds; `None` if none were ever recorded.
    pub standing: Option<Standing>,
    /// The attachment's epoch.
    pub epoch: Epoch,
    /// The volume's size.
    pub size_blocks: u64,
    /// Whether a revert or asynchronous replication has the volume's attachment, and may be rewriting it.
    pub is_rewriting: bool,
    /// Whether the volume has the snapshot that was asked about.
    pub has_snapshot: bool,
}

impl Standing {
    pub(crate) const BYTES: usize = 24;

    /// The maximum of each bound of `self` and `other`.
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

    /// Reads a standing if the enclosing structure has flagged one as present.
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
