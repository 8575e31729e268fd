//! A disk's usable capacity: what is reserved and why, and when the disk counts as full.

use cairn_format::entry::ENTRY_BLOCKS_MAX;
use cairn_format::superblock::Geometry;

/// Segments that take no payload of clients: for what frees space or keeps groups alive when the disk is full, for
/// checkpoints, and for the collector. A 128th of the disk, of which the pages of all maps take at most a two-hundredth. At
/// least four: the log, the collector and a checkpoint each begin at most one segment before the checkpoint is durable that
/// frees what the collector has emptied, and one is the log's alone.
pub(crate) fn reserve_segments(geometry: &Geometry) -> usize {
    (geometry.segment_count as usize / 128).max(RESERVE_SEGMENTS_MIN)
}

/// The part of the burst pool that the capacity leaves out. With the reserve, it is a thirty-second of the disk.
pub(crate) fn spare_segments(geometry: &Geometry) -> usize {
    (geometry.segment_count as usize / 32).saturating_sub(reserve_segments(geometry))
}

pub(crate) const RESERVE_SEGMENTS_MIN: usize = 4;
/// Free segments that only the log itself may take.
pub(crate) const LOG_SEGMENTS_MIN: usize = 1;

/// With fewer free segments than this, writers wait.
pub(crate) fn needed_segments(geometry: &Geometry) -> usize {
    reserve_segments(geometry) + margin_segments(geometry)
}

/// Blocks of payload that a disk takes at most: of what is beyond the reserve, and beyond the segments that are being written, a
/// sixteenth is left to be garbage. Collection would have to write more than sixteen blocks for each one that it gains.
pub(crate) fn capacity_blocks(geometry: &Geometry) -> u64 {
    let kept = needed_segments(geometry) + spare_segments(geometry) + HEADS;
    let segments = (geometry.segment_count as usize).saturating_sub(kept);
    let blocks = segments as u64 * (geometry.segment_blocks() - 1);
    blocks - blocks / 16
}

/// Room in blocks that a disk must have beyond a write for it to count as able to take it: for writes that are under way
/// elsewhere.
pub(crate) fn margin_blocks(geometry: &Geometry) -> u64 {
    let blocks = u64::from(geometry.segment_count) * geometry.segment_blocks();
    (blocks / 64).min(1024)
}

/// Free segments beyond the reserve in which that room, and a write, are sure to be found.
fn margin_segments(geometry: &Geometry) -> usize {
    let blocks = margin_blocks(geometry) + u64::from(ENTRY_BLOCKS_MAX);
    usize::try_from(blocks.div_ceil(promised_blocks(geometry).max(1))).unwrap_or(usize::MAX)
}

/// Blocks of payload that are sure to fit into a segment, whatever frames they end up in: every block in a frame of its own,
/// and what the longest record takes left over at the end.
pub(crate) fn promised_blocks(geometry: &Geometry) -> u64 {
    (geometry.segment_blocks() - 1).saturating_sub(RECORD_BLOCKS_MAX) / 2
}

/// What one record can at most take on the disk, its own frame header included: what may be left over at the end of a
/// segment because the next record does not fit.
pub(crate) const RECORD_BLOCKS_MAX: u64 = ENTRY_BLOCKS_MAX as u64 + 1;

/// Segments that hold no payload, or cannot be collected, at any time: two of the log, one of moved blocks, and two of checkpoints,
/// the last one's and the next one's.
pub(crate) const HEADS: usize = 5;
