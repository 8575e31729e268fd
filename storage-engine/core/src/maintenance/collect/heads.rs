//! The cold heads of garbage collection: an open segment for each address zone, and the chunk that is being written to
//! it.
//!
//! # No checkpoint frees a segment under a head
//! A chunk's blocks count as live only once the maps refer to them, so its segment may look empty until then. A head is *busy* from the
//! start of a chunk's write to that moment, and a busy head neither moves on nor closes. So every such chunk is in an open segment, and
//! checkpoints are told of all those. It also leaves no gap between a segment's chunks after a crash.
//!
//! # Many heads need no more space than one
//! While another head has free space, a head takes a segment only from the burst pool. Heads fill at about the same
//! rate, so many need a segment at once. Taking those from the reserve would stall writers until as many victims are
//! emptied. A zone that gets no segment *spills* into another head, so collection needs the reserve only when all heads
//! are full, as it would with one. Garbage in an open segment cannot be collected. So if writers are short of space and
//! no victim is left, all heads but one are closed.

use std::ops::Range;

use bytes::Bytes;
use cairn_format::moved::MOVED_BLOCKS_MAX;
use cairn_format::segment::HeadKind;

use super::chunk::Chunk;
use super::leaves::Groups;
use super::zones::ZONES_MAX;
use crate::disk::DiskContext;
use crate::disk::space::head::Head;
use crate::disk::space::segments::Segments;
use crate::event::IoId;
use crate::group::Moving;
use crate::mutation::mutated;
use crate::time::Timestamp;

/// The blocks that the header of a full chunk needs to list its blocks' addresses.
const NAMES_BLOCKS_MAX: u64 = 2;
/// The rest of an open segment stays unused if it is shorter than this.
const CHUNK_BLOCKS_MIN: u64 = 8;
const CHUNK_BLOCKS_MAX: u64 = MOVED_BLOCKS_MAX as u64;
/// Heads leave writers their margin of free segments beyond the reserve, but no more than this. A margin of many short
/// segments would cause constant spilling, and short segments are soon freed again.
const WRITERS_SEGMENTS_MAX: usize = 2;

/// Where a zone's next chunk goes.
#[derive(Clone, Copy)]
pub(super) struct Target {
    head: usize,
    /// The chunk's maximum length. It is cut to fill the open segment, or the unused rest could cancel what collection
    /// gains.
    pub(super) blocks_max: u64,
    /// The chunk needs a new segment because no head has free space.
    is_last_resort: bool,
}

pub(super) struct ColdHeads {
    heads: [Head; ZONES_MAX],
    /// The chunks in progress, oldest first, each with the index of its head.
    chunks: Vec<(usize, Chunk)>,
}

impl ColdHeads {
    pub(super) fn new() -> Self {
        Self {
            heads: std::array::from_fn(|_| Head::new(HeadKind::Cold)),
            chunks: Vec::new(),
        }
    }

    pub(super) const fn busy_count(&self) -> usize {
        self.chunks.len()
    }

    fn is_busy(&self, head: usize) -> bool {
        self.chunks.iter().any(|(own, _)| *own == head)
    }

    pub(super) fn is_open(&self, segment: u32) -> bool {
        self.heads.iter().any(|head| head.segment() == Some(segment))
    }

    /// The blocks that are left in all open segments.
    pub(super) fn left(&self, segments: &Segments) -> u64 {
        self.heads.iter().map(|head| head.left(segments)).sum()
    }

    /// Chooses the head for a zone's next chunk, which must fit an item of `piece_blocks`. `None` while that head is
    /// busy.
    pub(super) fn target(&self, context: &DiskContext, zone: usize, piece_blocks: u64) -> Option<Target> {
        let capacity = |head: usize| {
            let left: u64 = self.heads[head]
                .left(&context.segments)
                .saturating_sub(NAMES_BLOCKS_MAX);
            (left >= piece_blocks.max(CHUNK_BLOCKS_MIN)).then_some((left, head))
        };
        let floor: usize = context
            .ledger
            .needed()
            .min(context.ledger.reserve() + WRITERS_SEGMENTS_MAX);
        let is_affordable: bool = context.log.free_segments_count() > floor;
        let own: Option<(u64, usize)> = capacity(zone).or(is_affordable.then_some((CHUNK_BLOCKS_MAX, zone)));
        let found: Option<(u64, usize)> = own.or_else(|| (0..ZONES_MAX).filter_map(capacity).max());
        let (blocks, head): (u64, usize) = found.unwrap_or((CHUNK_BLOCKS_MAX, zone));
        (!self.is_busy(head)).then_some(Target {
            head,
            blocks_max: blocks.min(CHUNK_BLOCKS_MAX),
            is_last_resort: found.is_none(),
        })
    }

    /// Starts a chunk's write. Returns its blocks as the error if it needs a segment that collection may not take.
    pub(super) fn write(
        &mut self,
        context: &mut DiskContext,
        target: Target,
        items: Vec<(Moving, Bytes)>,
    ) -> Result<(), Vec<(Moving, Bytes)>> {
        let before: Option<u32> = self.heads[target.head].segment();
        self.chunks
            .push((target.head, Chunk::write(context, &mut self.heads[target.head], items)?));
        if target.is_last_resort {
            // The other heads are full, and their segments can become victims only once they are closed.
            self.close(context, |_| true);
        }
        if mutated!(context.seeded, OpenHeadFreed) {
            context
                .checkpoint_needs
                .set_cold_segments(Vec::from_iter(self.heads[target.head].segment()));
        } else if self.heads[target.head].segment() != before {
            self.announce(context);
        }
        Ok(())
    }

    fn announce(&self, context: &mut DiskContext) {
        let open: Vec<u32> = self.heads.iter().filter_map(Head::segment).collect();
        context.checkpoint_needs.set_cold_segments(open);
    }

    /// Closes the heads that `is_named` selects and that are not busy. Returns whether any was open.
    pub(super) fn close(&mut self, context: &mut DiskContext, is_named: impl Fn(usize) -> bool) -> bool {
        let is_closed = |head: &usize| self.heads[*head].segment().is_some() && is_named(*head) && !self.is_busy(*head);
        let closed: Vec<usize> = (0..ZONES_MAX).filter(is_closed).collect();
        for head in &closed {
            self.heads[*head].close();
        }
        if !closed.is_empty() {
            self.announce(context);
        }
        !closed.is_empty()
    }

    /// Closes all heads but the one with the most free space, which becomes the first zone's. No head may be busy.
    /// Returns whether any was closed.
    pub(super) fn merge(&mut self, context: &mut DiskContext) -> bool {
        let rank = |head: &usize| {
            (
                self.heads[*head].segment().is_some(),
                self.heads[*head].left(&context.segments),
            )
        };
        let emptiest: usize = (0..ZONES_MAX).max_by_key(rank).unwrap_or(0);
        if self.heads.iter().filter_map(Head::segment).count() < 2 {
            return false;
        }
        self.heads.swap(0, emptiest);
        self.close(context, |head| head > 0)
    }

    /// If the write was a chunk's, returns when it began.
    pub(super) fn written(&mut self, io: IoId) -> Option<Timestamp> {
        self.chunks.iter_mut().find_map(|(_, chunk)| chunk.written(io))
    }

    /// Updates the maps for the chunks that are durable. Returns how many blocks were moved.
    pub(super) fn place(&mut self, context: &mut DiskContext, groups: &mut Groups) -> u64 {
        let moved: u64 = self
            .chunks
            .iter_mut()
            .map(|(_, chunk)| chunk.place(context, groups))
            .sum();
        self.chunks.retain(|(_, chunk)| !chunk.is_placed());
        moved
    }

    pub(super) fn forget_blocks(&mut self, reused: &Range<u64>) {
        self.chunks
            .iter_mut()
            .for_each(|(_, chunk)| chunk.forget_blocks(reused));
    }
}
