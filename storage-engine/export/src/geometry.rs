//! Derives the layout of a disk that has lost both superblocks, as it does when a partitioning tool erases its ends.
//!
//! Formatting chooses among few layouts. Each segment that was ever used has a header with its disk, its region and its own number. So the
//! right layout is the one that finds the most headers where it expects them.

use cairn_api::ids::{DiskId, REGIONS_MAX};
use cairn_format::segment::SegmentHeader;
use cairn_format::superblock::{
    SEGMENT_SIZE_MAX, SEGMENT_SIZE_MIN, SEGMENTS_START_DEFAULT, Superblock, segment_size_for,
};

use crate::source::{BLOCK, Device};

/// How many segment headers are sampled per region. The first ones suffice, because segments are allocated in ascending
/// order.
const SEGMENTS_SAMPLED: u32 = 16;
/// How many segments are searched for a first intact header. Segments in which a sector has failed have none.
const SEGMENTS_SEARCHED: u32 = 1024;

/// The superblock that a device of this size would have, without its cluster and node; `None` if it shows no sign of being a disk.
pub fn derive_superblock(device: &dyn Device, device_size: u64) -> Option<Superblock> {
    let header_at = |offset: u64| SegmentHeader::decode(&device.read(offset, BLOCK)?).ok();
    // More than the first segment may be wiped. A header counts only at its own place, since a volume may hold the image of a disk.
    let (disk, first): (DiskId, u32) = (0..SEGMENTS_SEARCHED).find_map(|segment| {
        let sizes = (SEGMENT_SIZE_MIN.ilog2()..=SEGMENT_SIZE_MAX.ilog2()).map(|power| 1_u64 << power);
        let mut headers = sizes.filter_map(|size| header_at(SEGMENTS_START_DEFAULT + size * u64::from(segment)));
        Some((headers.find(|found| found.segment == segment)?.disk.whole(), segment))
    })?;
    let headers_found = |layout: &Superblock| {
        let sampled =
            || (0..SEGMENTS_SAMPLED).chain((first..first + SEGMENTS_SAMPLED).filter(|own| *own >= SEGMENTS_SAMPLED));
        let places = (0..layout.regions).flat_map(|region| sampled().map(move |segment| (region, segment)));
        let is_there = |&(region, segment): &(u8, u32)| {
            segment < layout.geometry.segment_count
                && header_at(layout.region_start(region) + layout.geometry.segment_offset(segment))
                    .is_some_and(|found| (found.disk, found.segment) == (disk.region(region), segment))
        };
        places.filter(is_there).count()
    };
    let layouts = (1..=REGIONS_MAX).flat_map(|regions| {
        let sizes = (SEGMENT_SIZE_MIN.ilog2()..=SEGMENT_SIZE_MAX.ilog2()).map(|power| 1 << power);
        let usual: u64 = segment_size_for(device_size / u64::from(regions));
        let layout = move |size: u64| {
            Superblock::unclaimed(disk, device_size, size, 0)
                .ok()?
                .divided(regions)
                .ok()
        };
        std::iter::once(usual).chain(sizes).filter_map(layout)
    });
    // On a tie the first layout wins, which has the fewest regions and the default segment size.
    layouts.min_by_key(|layout| std::cmp::Reverse(headers_found(layout)))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;
    use cairn_format::segment::HeadKind;

    use super::*;

    const SIZE: u64 = 8 << 30;
    const DISK: DiskId = DiskId::from_bytes([0x47; 16]);

    struct Sparse(BTreeMap<u64, Bytes>);

    impl Device for Sparse {
        fn read(&self, offset: u64, length: usize) -> Option<Bytes> {
            Some(self.0.get(&offset).cloned().unwrap_or_else(|| vec![0; length].into()))
        }
    }

    fn with_used_segments(layout: &Superblock, used: u32) -> Sparse {
        let places = (0..layout.regions).flat_map(|region| (0..used).map(move |segment| (region, segment)));
        let header = |(region, segment): (u8, u32)| {
            let header = SegmentHeader {
                disk: DISK.region(region),
                segment,
                head: HeadKind::Hot,
                epoch: 1,
                incarnation: 1,
                first_sequence: 1,
                chain_before: 0,
                durable_upto: 0,
            };
            (
                layout.region_start(region) + layout.geometry.segment_offset(segment),
                header.encode(),
            )
        };
        Sparse(places.map(header).collect())
    }

    #[test]
    fn regions_and_segments_are_found_from_their_headers() {
        for (regions, segment_mib, used) in [(1, 64, 1), (1, 4, 2), (3, 32, 1), (8, 16, 5), (2, 128, 16)] {
            let whole: Superblock = Superblock::unclaimed(DISK, SIZE, segment_mib << 20, 0).unwrap();
            let layout: Superblock = whole.divided(regions).unwrap();
            assert_eq!(
                derive_superblock(&with_used_segments(&layout, used), SIZE),
                Some(layout)
            );
        }
    }

    #[test]
    fn the_first_segments_may_be_wiped_too() {
        let layout: Superblock = Superblock::unclaimed(DISK, SIZE, 4 << 20, 0).unwrap();
        for (used, wiped_mib) in [(8, 16), (103, 400)] {
            let mut device: Sparse = with_used_segments(&layout, used);
            device.0.retain(|offset, _| *offset > wiped_mib << 20);
            assert_eq!(derive_superblock(&device, SIZE), Some(layout));
        }
    }

    #[test]
    fn a_blank_device_is_no_disk() {
        assert_eq!(derive_superblock(&Sparse(BTreeMap::new()), SIZE), None);
    }
}
