//! An append point outside the log: where the next chunk of a cold or index segment is written.

use bytes::Bytes;
use cairn_format::segment::HeadKind;

use super::segments::{Role, Segments};
use crate::log::{LogWriter, SegmentEpoch};

/// The location of a chunk on the disk.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct ChunkPlace {
    /// The chunk's first disk block.
    pub(crate) block: u64,
    pub(crate) blocks: u32,
}

/// Where the next chunk goes.
#[derive(Debug)]
pub(crate) struct AppendPlace {
    /// The chunk's first disk block.
    pub(crate) block: u64,
    /// The epoch of the chunk's segment.
    pub(crate) epoch: u64,
    /// The segment's header, if this is its first chunk. It precedes the chunk in the same write.
    pub(crate) header: Option<Bytes>,
}

/// The open segment of a head, and the write position in it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Open {
    segment: u32,
    epoch: u64,
    next_block: u64,
}

/// Appends chunks to cold or index segments, and takes a free segment when one is full.
#[derive(Debug)]
pub(crate) struct Head {
    kind: HeadKind,
    open: Option<Open>,
}

impl Head {
    pub(crate) const fn new(kind: HeadKind) -> Self {
        Self { kind, open: None }
    }

    /// Resumes appending at `next_block`, the first block that recovery knows to be unused.
    pub(crate) fn resume_at(&mut self, segment: u32, epoch: u64, next_block: u64) {
        self.open = Some(Open {
            segment,
            epoch,
            next_block,
        });
    }

    /// Closes the open segment, and leaves the rest of it unused.
    pub(crate) const fn close(&mut self) {
        self.open = None;
    }

    /// The open segment.
    pub(crate) fn segment(&self) -> Option<u32> {
        self.open.map(|open| open.segment)
    }

    /// The free blocks in the open segment.
    pub(crate) fn left(&self, segments: &Segments) -> u64 {
        self.open.map_or(0, |open| {
            segments.blocks_of(open.segment).end.saturating_sub(open.next_block)
        })
    }

    /// Returns the unused end of the last allocation, because its chunk ends at `next_block`.
    pub(crate) fn give_back(&mut self, next_block: u64) {
        if let Some(open) = &mut self.open {
            open.next_block = next_block;
        }
    }

    /// Allocates `blocks` blocks. `None` if that needs a new segment, and no more than `floor` are free.
    pub(crate) fn place(
        &mut self,
        blocks: u32,
        floor: usize,
        log: &mut LogWriter,
        segments: &mut Segments,
    ) -> Option<AppendPlace> {
        let blocks = u64::from(blocks);
        if let Some(open) = &mut self.open
            && open.next_block + blocks <= segments.blocks_of(open.segment).end
        {
            let block = open.next_block;
            open.next_block += blocks;
            let epoch = open.epoch;
            return Some(AppendPlace {
                block,
                epoch,
                header: None,
            });
        }
        let (taken, header) = log.take_segment(self.kind, floor)?;
        let role = match self.kind {
            HeadKind::Index => Role::Index,
            HeadKind::Cold => Role::Cold,
            HeadKind::Hot => Role::Log,
        };
        segments.use_for(taken, role, log.next_sequence());
        let SegmentEpoch { segment, epoch } = taken;
        let block = segments.blocks_of(segment).start + 1;
        self.open = Some(Open {
            segment,
            epoch,
            next_block: block + blocks,
        });
        Some(AppendPlace {
            block,
            epoch,
            header: Some(header),
        })
    }
}
