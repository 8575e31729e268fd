//! A clone's base: the snapshot of another volume, or the backup, that supplies the blocks which the clone does not have itself.

use bytes::{BufMut, BytesMut};
use cairn_api::ids::{GroupId, SnapshotId};

use crate::entry::LBA_END_MAX;
use crate::error::FormatError;
use crate::wire::{Reader, put_fields};

/// The encoded length of a base. An absent base is encoded as that many zeros.
pub(crate) const BASE_BYTES: usize = 24;

/// The snapshot or backup from which a clone reads the blocks that it does not have itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Base {
    /// The source volume. Never the clone itself.
    pub group: GroupId,
    /// The source snapshot.
    pub snapshot: SnapshotId,
    /// How many of the clone's first blocks may be read from the base, 1 to [`LBA_END_MAX`]. It is at least the
    /// snapshot's size, unless the clone is smaller.
    pub blocks: u64,
}

impl Base {
    /// The base of a volume that is being restored from a backup. No group has id 0, so an engine that does not know
    /// this marker waits for the base to appear on its disk, and never reads zeros.
    pub const fn backup(blocks: u64) -> Self {
        Self {
            group: GroupId(0),
            snapshot: SnapshotId(1),
            blocks,
        }
    }

    /// Whether the base is a backup rather than a snapshot in this cluster.
    pub const fn is_backup(self) -> bool {
        self.group.0 == 0
    }
}

/// # Panics
/// If the base breaks the bounds that its fields state.
pub(crate) fn put_base(buffer: &mut BytesMut, base: Option<&Base>) {
    let Some(base) = base else {
        return buffer.put_bytes(0, BASE_BYTES);
    };
    assert!(
        base.snapshot.0 > 0 && (1..=LBA_END_MAX).contains(&base.blocks),
        "a base is a snapshot of some size"
    );
    put_fields(buffer, [base.group.0, base.snapshot.0, base.blocks]);
}

pub(crate) fn take_base(reader: &mut Reader<'_>) -> Result<Option<Base>, FormatError> {
    let base = Base {
        group: GroupId(reader.u64("volume of the base")?),
        snapshot: SnapshotId(reader.u64("snapshot of the base")?),
        blocks: reader.u64("size of the base")?,
    };
    match base {
        Base {
            group: GroupId(0),
            snapshot: SnapshotId(0),
            blocks: 0,
        } => Ok(None),
        Base { blocks, .. } if blocks == 0 || blocks > LBA_END_MAX => {
            Err(reader.out_of_range("size of the base", blocks, "1 to 2^51 blocks"))
        }
        Base {
            snapshot: SnapshotId(0),
            ..
        } => Err(reader.out_of_range("snapshot of the base", 0, "at least 1")),
        base => Ok(Some(base)),
    }
}
