//! The requests of a worker that restores a volume from a backup.

use std::ops::Range;

use bytes::Bytes;
use cairn_api::holder::Holder;
use cairn_api::units::{BLOCK_BYTES, Lba};

/// Blocks that are fetched together when a client needs one of them: 256 KiB.
pub const CHUNK_BLOCKS: u64 = 64;

/// One request to the leader. Each may be repeated, by any number of workers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RestoreStep {
    /// Asks for the chunks that clients wait for.
    Wanted,
    /// Writes these where the volume has nothing of its own yet.
    Supply(Vec<Supplied>),
    /// The backup has lost this chunk: reads of what is missing there fail, for some seconds.
    Lost(u64),
    /// The backup lacks these blocks, because its volume had lost them. They are lost here too.
    MarkLost {
        /// At most as many as an entry has.
        blocks: Range<u64>,
        /// With `None`, only where the volume has nothing of its own yet. Otherwise everywhere, if this is the volume's holder.
        standby: Option<Holder>,
    },
    /// All data below a block has been supplied: what is still missing there is zeros.
    Complete {
        /// That block.
        below: Lba,
        /// The volume's generation in which all of that data was supplied. Any other refuses the step.
        generation: u8,
    },
}

/// Blocks of a backup, at most as many as an entry has.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Supplied {
    /// Which.
    pub blocks: Range<u64>,
    /// As they are stored, so encrypted if the volume is; empty for zeros.
    pub data: Bytes,
}

impl Supplied {
    /// Some of its blocks.
    #[allow(clippy::cast_possible_truncation, reason = "it is in memory")]
    pub(crate) fn part(&self, blocks: Range<u64>) -> Self {
        let place = |block: u64| (((block - self.blocks.start) * BLOCK_BYTES) as usize).min(self.data.len());
        Self {
            data: self.data.slice(place(blocks.start)..place(blocks.end)),
            blocks,
        }
    }
}
