//! The requests of a worker that restores a volume from a backup.

use std::ops::Range;

use bytes::Bytes;
use cairn_api::holder::Holder;
use cairn_api::units::{BLOCK_BYTES, Lba};

/// Blocks that are fetched together when a client needs one of them: 256 KiB.
pub const CHUNK_BLOCKS: u64 = 64;

/// A restore worker's request to the volume's leader. Each is idempotent, and any number of workers may send it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RestoreStep {
    /// Asks for the chunks that clients wait for.
    Wanted,
    /// Writes blocks of the backup, except where the volume has been written since the restore began.
    Supply(Vec<Supplied>),
    /// The backup has lost this chunk. For some seconds, reads of its unrestored blocks fail instead of waiting.
    Lost(u64),
    /// Marks blocks as lost, because the volume that was backed up had lost them.
    MarkLost {
        /// The lost blocks, at most as many as fit into one log entry.
        blocks: Range<u64>,
        /// With `None`, only unwritten blocks are marked. Otherwise all are, provided that this is the volume's holder.
        standby: Option<Holder>,
    },
    /// All data below a block has been supplied, so the blocks that are still missing there are zeros.
    Complete {
        /// The block below which the restore is complete.
        below: Lba,
        /// The volume's salvage generation when the data was supplied. The step is refused if it has changed.
        generation: u8,
    },
}

/// Consecutive blocks of a backup, at most as many as fit into one log entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Supplied {
    /// The addresses of the blocks in the volume.
    pub blocks: Range<u64>,
    /// The blocks as they are stored, so encrypted if the volume is; empty for zeros.
    pub data: Bytes,
}

impl Supplied {
    /// The given subrange of these blocks, with its data.
    #[allow(clippy::cast_possible_truncation, reason = "it is in memory")]
    pub(crate) fn part(&self, blocks: Range<u64>) -> Self {
        let place = |block: u64| (((block - self.blocks.start) * BLOCK_BYTES) as usize).min(self.data.len());
        Self {
            data: self.data.slice(place(blocks.start)..place(blocks.end)),
            blocks,
        }
    }
}
