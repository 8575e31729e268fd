//! A disk's usable capacity: what is reserved and why, and when the disk counts as full.

use cairn_format::entry::ENTRY_BLOCKS_MAX;
use cairn_format::superblock::Geometry;

/// Segments closed to client data. They serve checkpoints, garbage collection, and the records that free space or keep
/// groups alive on a full disk. They are a 128th of the disk; the pages of all block maps take at most a 200th. The
/// minimum is four: the log, the collector and a checkpoint each open at most one segment before a durable checkpoint
/// frees what the collector has emptied, and the fourth is for the log alone.
pub(crate) fn reserve_segments(geometry: &Geometry) -> usize {
    (geometry.segment_count as usize / 128).max(RESERVE_SEGMENTS_MIN)
}

/// Free segments for write bursts that do not count as capacity. With the reserve, they are a 32nd of the disk.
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

/// The disk's usable capacity in blocks. It excludes reserved, spare and open segments, and a sixteenth of the rest is
/// left for garbage. On a fuller disk, collection would copy more than sixteen blocks for each one that it frees.
pub fn capacity_blocks(geometry: &Geometry) -> u64 {
    let kept = needed_segments(geometry) + spare_segments(geometry) + HEADS;
    let segments = (geometry.segment_count as usize).saturating_sub(kept);
    let blocks = segments as u64 * (geometry.segment_blocks() - 1);
    blocks - blocks / 16
}

/// Free blocks that a disk must have beyond a write to admit it, as headroom for other writes in flight.
pub(crate) fn margin_blocks(geometry: &Geometry) -> u64 {
    margin_of(u64::from(geometry.segment_count) * geometry.segment_blocks())
}

fn margin_of(disk_blocks: u64) -> u64 {
    (disk_blocks / 64).min(1024)
}

/// The free capacity of a disk that no write can use while `writers` volumes write to it: the margin, and the shares
/// that are too small for the longest entry. `reserve_blocks` more are left of each share.
pub fn unusable_blocks(disk_blocks: u64, writers: u64, reserve_blocks: u64) -> u64 {
    margin_of(disk_blocks) + (writers + 1) * (u64::from(ENTRY_BLOCKS_MAX) + reserve_blocks)
}

/// What flattening and restores leave to clients of each of the `shares` of a disk's free capacity. Together that is a
/// 64th of the capacity, up to 512 MiB. Each share keeps at least the longest entry.
pub fn background_reserve_blocks(capacity_blocks: u64, shares: u64) -> u64 {
    ((capacity_blocks / 64).min(1 << 17) / shares).max(ENTRY_BLOCKS_MAX.into())
}

/// Flattening and restores may use this fraction (1/n) of what a witness has for their volume.
pub const BACKGROUND_WITNESS_PART: u64 = 4;

/// By how many blocks a witness may grow on a disk with so many `volumes`. Beside others, it never holds more than stays free. So
/// however long its replica is offline, it leaves the next volume as much as it has taken.
pub const fn witness_share_blocks(free_blocks: u64, held_blocks: u64, volumes: usize) -> u64 {
    if volumes > 1 {
        free_blocks.saturating_sub(held_blocks) / 2
    } else {
        free_blocks
    }
}

/// The free segments, beyond the reserve, that are sure to fit [`margin_blocks`] and one more write.
fn margin_segments(geometry: &Geometry) -> usize {
    let blocks = margin_blocks(geometry) + u64::from(ENTRY_BLOCKS_MAX);
    usize::try_from(blocks.div_ceil(promised_blocks(geometry).max(1))).unwrap_or(usize::MAX)
}

/// Payload blocks that are sure to fit into a segment. It assumes the worst case: one frame header for each block, and
/// the space of the longest record unused at the end.
pub(crate) fn promised_blocks(geometry: &Geometry) -> u64 {
    (geometry.segment_blocks() - 1).saturating_sub(RECORD_BLOCKS_MAX) / 2
}

/// The size of the longest record on disk, with its frame header. Up to this much may stay unused at the end of a
/// segment because the next record does not fit.
pub(crate) const RECORD_BLOCKS_MAX: u64 = ENTRY_BLOCKS_MAX as u64 + 1;

/// Segments that at any time have no payload or cannot be collected: two open ones of the log, one for relocated
/// blocks, and one each for the last and the next checkpoint.
pub(crate) const HEADS: usize = 5;
