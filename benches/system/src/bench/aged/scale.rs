//! The sizes on aged disks. All are counted in Cairn's segments, and are the same for every system.

use std::ops::Range;

use crate::bench::peers::Shape;

const DISK_SEGMENTS: u64 = 500;
/// 80% of Cairn's capacity.
const DATA_SEGMENTS: u64 = 360;
/// Cairn's burst pool on such a disk.
const POOL_SEGMENTS: u64 = 42;
/// 2.5% and 10% of the capacity.
const BURST_SEGMENTS: u64 = 11;
const GROWTH_SEGMENTS: u64 = 45;
/// Before the first segment.
const SUPERBLOCK_BYTES: u64 = 2 << 20;
/// The disk that these stand in for.
const LARGE_BYTES: u64 = 4 << 40;

#[derive(Debug, Clone, Copy)]
pub(super) struct Scale {
    pub(super) segment_bytes: u64,
}

impl Scale {
    pub(super) const fn shape(self, replicas: usize) -> Shape {
        Shape {
            replicas,
            volume_bytes: self.growth().end,
            disk_bytes: DISK_SEGMENTS * self.segment_bytes + SUPERBLOCK_BYTES,
        }
    }

    /// The part of the volume that is aged. The rest is left for growth.
    pub(super) const fn data_bytes(self) -> u64 {
        DATA_SEGMENTS * self.segment_bytes
    }

    /// A cache of a 4 TiB disk, in the proportion of these.
    pub(super) const fn cache_bytes(self, large_cache_bytes: u64) -> u64 {
        large_cache_bytes / (LARGE_BYTES / (DISK_SEGMENTS * self.segment_bytes))
    }

    /// One round of saturating random writes.
    pub(super) const fn round_bytes(self) -> u64 {
        4 * self.segment_bytes
    }

    /// The long writes of one cluster must not overlap: to overwrite what was written in order frees whole segments at no cost. So the
    /// data has space for a burst and two other long writes.
    pub(super) const fn burst(self) -> Range<u64> {
        self.range(4 * POOL_SEGMENTS + 1, BURST_SEGMENTS)
    }

    /// As long as four burst pools.
    pub(super) const fn sustained(self) -> Range<u64> {
        self.range(0, 4 * POOL_SEGMENTS)
    }

    pub(super) const fn second_sustained(self) -> Range<u64> {
        self.range(DATA_SEGMENTS - 4 * POOL_SEGMENTS, 4 * POOL_SEGMENTS)
    }

    /// Replaces [`Self::second_sustained`]. Snapshots keep its old blocks, so it is only as long as the growth.
    pub(super) const fn under_snapshots(self) -> Range<u64> {
        self.range(DATA_SEGMENTS - GROWTH_SEGMENTS, GROWTH_SEGMENTS)
    }

    pub(super) const fn growth(self) -> Range<u64> {
        self.range(DATA_SEGMENTS, GROWTH_SEGMENTS)
    }

    const fn range(self, first: u64, segments: u64) -> Range<u64> {
        first * self.segment_bytes..(first + segments) * self.segment_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_long_write_repeats_another() {
        let scale: Scale = Scale {
            segment_bytes: 16 << 20,
        };
        for second in [scale.second_sustained(), scale.under_snapshots()] {
            let ranges: [Range<u64>; 4] = [scale.sustained(), scale.burst(), second, scale.growth()];
            assert!(ranges.windows(2).all(|pair| pair[0].end <= pair[1].start), "{ranges:?}");
        }
    }
}
