//! How many free segments checkpoints need, so that the ledger can keep them from all other consumers.
//!
//! Any leaf may be dirty by then, so the bound is a copy of all maps: 0.5% of the disk while they are within their allowance.
//! It counts whole chunks of the greatest length. Each but the last of the pages lacks less than one page of being full, and
//! the table begins a chunk of its own. The table's part that is not leaves is taken from the last table.

use cairn_api::units::BLOCK_BYTES;
use cairn_format::chunk::CHUNK_HEAD_BYTES;
use cairn_format::page::PAGE_BYTES_MAX;

use crate::capacity::LOG_SEGMENTS_MIN;
use crate::disk::DiskContext;
use crate::disk::space::head::Head;

/// The longest chunk: a write of this length does not delay clients noticeably.
const CHUNK_BYTES: usize = 256 << 10;
const CHUNK_BLOCKS: u64 = CHUNK_BYTES as u64 / BLOCK_BYTES;
pub(super) const BODY_BYTES_MAX: usize = CHUNK_BYTES - CHUNK_HEAD_BYTES;
const BODY_BYTES_MIN: u64 = (BODY_BYTES_MAX - PAGE_BYTES_MAX) as u64;

/// The space that is reserved for what checkpoints have yet to write.
pub(super) struct CheckpointReservation {
    /// An upper bound on the bytes that the checkpoint in progress has yet to write.
    owed_bytes: u64,
    /// The size of the last checkpoint's table, without its leaves and counts.
    groups_bytes: u64,
    /// The number of chunks that the ledger has reserved space for; `None` if the head has moved since.
    funded: Option<u64>,
}

impl CheckpointReservation {
    pub(super) const NEW: Self = Self {
        owed_bytes: 0,
        groups_bytes: 0,
        funded: None,
    };

    /// Brings the ledger up to date. It is called in every turn.
    pub(super) fn set_aside(&mut self, context: &mut DiskContext, head: &Head) {
        let chunks: u64 = chunks_for(self.owed_bytes.max(context.pager.index().bytes() + self.groups_bytes));
        if self.funded.replace(chunks) != Some(chunks) {
            let behind_head: usize = segments_for(context, chunks, head.left(&context.segments));
            context.fund_checkpoint(behind_head, segments_for(context, chunks, 0));
        }
    }

    /// Reserves the worst-case size of a checkpoint that begins.
    pub(super) const fn begin(&mut self, context: &DiskContext) {
        self.owed_bytes = context.pager.index().unwritten_bytes() + self.groups_bytes;
    }

    /// Reserves `bytes` more for optional content of the checkpoint, if they fit. Returns whether they do.
    pub(super) fn afford(&mut self, context: &DiskContext, head: &Head, bytes: u64) -> bool {
        // Payload that is already admitted may use all free segments outside the reserve, and one segment of the
        // reserve.
        let free: usize = context
            .log
            .free_segments_count()
            .min(context.ledger.reserve() - 1)
            .saturating_sub(LOG_SEGMENTS_MIN);
        let fits: bool = segments_for(
            context,
            chunks_for(self.owed_bytes + bytes),
            head.left(&context.segments),
        ) <= free;
        if fits {
            self.owed_bytes += bytes;
        }
        fits
    }

    /// Deducts a chunk with a body of `bytes`, for which space was allocated.
    pub(super) const fn spend(&mut self, bytes: usize) {
        self.owed_bytes = self.owed_bytes.saturating_sub(bytes as u64);
        self.funded = None;
    }

    /// Reduces the reservation to the size of the table, after all pages are written.
    pub(super) const fn table_begun(&mut self, groups_bytes: usize, other_bytes: usize) {
        self.owed_bytes = (groups_bytes + other_bytes) as u64;
        self.groups_bytes = groups_bytes as u64;
    }
}

const fn chunks_for(bytes: u64) -> u64 {
    bytes.div_ceil(BODY_BYTES_MIN) + 1
}

/// How many new segments `chunks` chunks need, after filling the `left_blocks` of the open one.
fn segments_for(context: &DiskContext, chunks: u64, left_blocks: u64) -> usize {
    let in_each: u64 = (context.config.geometry.segment_blocks() - 1) / CHUNK_BLOCKS;
    let segments: u64 = chunks
        .saturating_sub(left_blocks / CHUNK_BLOCKS)
        .div_ceil(in_each.max(1));
    u32::try_from(segments).unwrap_or(u32::MAX) as usize
}
