//! Which parts of a device are read in search of data.
//!
//! Reading 30 TB takes hours, and no command tells on every kind of device whether a block was ever written. So a listing, which is
//! repeated and has seconds for all devices, reads a few places. Formatting reads at most [`BUDGET_BYTES`]: a small device in full,
//! and of a larger one both ends, the spare metadata of known formats, and evenly spaced samples.
//!
//! A sample begins at each multiple of the size divided by their number. So data of that length is always found, unless it has
//! blocks of zeros. Shorter data between two samples is not.

use std::iter::successors;
use std::ops::Range;

use cairn_api::units::BLOCK_BYTES;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
/// The most that formatting reads: about four seconds on a hard disk or a cloud volume.
const BUDGET_BYTES: u64 = 512 * MIB;
/// How much is read at each end of a device. It covers the spare headers of LUKS, ZFS, LVM, NTFS, GPT and RAID
/// controllers.
const END_BYTES: u64 = 32 * MIB;
/// The total size of the evenly spaced samples.
const SAMPLED_BYTES: u64 = BUDGET_BYTES / 2;
/// The number of samples that take about four seconds: with seeks on a hard disk, and with network latency otherwise.
const SAMPLES_ROTATIONAL: u64 = 512;
const SAMPLES_SOLID: u64 = 4096;
/// How much is read on either side of an expected offset, since formats round their offsets.
const MARGIN_BYTES: u64 = 64 << 10;

/// The few ranges that are read when devices are listed.
pub(super) fn few(size_bytes: u64) -> Vec<Range<u64>> {
    let places = powers(2, MIB, size_bytes).chain(fractions(16, size_bytes));
    settle(places.map(|place| around(place, 0)), size_bytes)
}

/// The ranges that are read before formatting. They include those of [`few`].
pub(super) fn many(size_bytes: u64, is_rotational: bool) -> Vec<Range<u64>> {
    let end_bytes: u64 = if size_bytes <= BUDGET_BYTES {
        size_bytes
    } else {
        END_BYTES
    };
    let ends: [Range<u64>; 2] = [0..end_bytes, size_bytes - end_bytes..size_bytes];
    // Spare superblocks: btrfs has them at powers of two, XFS at even fractions, ext4 in the block groups whose numbers are powers of
    // 3, 5 and 7, and BlueStore at 1, 10, 100 and 1,000 GiB.
    let spares = [(2, MIB), (3, 128 * MIB), (5, 128 * MIB), (7, 128 * MIB), (10, GIB)]
        .into_iter()
        .flat_map(|(base, first)| powers(base, first, size_bytes))
        .chain(fractions(32, size_bytes))
        // Inside a first partition or logical volume, the superblocks lie up to a MiB later.
        .map(|place| around(place, MIB));
    let count: u64 = if is_rotational {
        SAMPLES_ROTATIONAL
    } else {
        SAMPLES_SOLID
    };
    let samples = fractions(count, size_bytes).map(|place| place..place + SAMPLED_BYTES / count);
    settle(ends.into_iter().chain(spares).chain(samples), size_bytes)
}

fn powers(base: u64, first: u64, size_bytes: u64) -> impl Iterator<Item = u64> {
    successors(Some(first), move |place| place.checked_mul(base)).take_while(move |place| *place < size_bytes)
}

fn fractions(count: u64, size_bytes: u64) -> impl Iterator<Item = u64> {
    (1..=count).map(move |part| size_bytes / count * part)
}

fn around(place: u64, more_bytes: u64) -> Range<u64> {
    place.saturating_sub(MARGIN_BYTES)..place + more_bytes + MARGIN_BYTES
}

/// Aligns ranges for direct I/O, sorts them so that a disk's head moves one way, and merges those that overlap.
fn settle(ranges: impl Iterator<Item = Range<u64>>, size_bytes: u64) -> Vec<Range<u64>> {
    let mut all: Vec<Range<u64>> = ranges
        .map(|range| range.start / BLOCK_BYTES * BLOCK_BYTES..range.end.next_multiple_of(BLOCK_BYTES).min(size_bytes))
        .collect();
    all.sort_unstable_by_key(|range| range.start);
    all.dedup_by(|next, kept| {
        let overlaps: bool = next.start <= kept.end;
        if overlaps {
            kept.end = kept.end.max(next.end);
        }
        overlaps
    });
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_device_is_read_in_full() {
        for size in [40 * MIB + 512, BUDGET_BYTES] {
            let ranges = many(size, true);
            assert_eq!((ranges.len(), &ranges[0]), (1, &(0..size)));
        }
    }

    #[test]
    fn a_large_device_costs_the_budget_and_has_no_longer_gap_than_promised() {
        for size in [BUDGET_BYTES + 512, 1_000_204_886_016, 30_000_000_000_000, 1 << 50] {
            for (is_rotational, count) in [(true, 512), (false, 4096)] {
                let ranges = many(size, is_rotational);
                assert!(ranges.iter().map(|range| range.end - range.start).sum::<u64>() <= BUDGET_BYTES);
                assert!(ranges.iter().all(|range| range.start.is_multiple_of(BLOCK_BYTES)));
                let mut end = 0;
                for range in &ranges {
                    assert!(range.start - end + 2 * BLOCK_BYTES <= size / count, "{size}: {range:?}");
                    end = range.end;
                }
                assert_eq!(end, size);
                let is_read =
                    |part: &Range<u64>| ranges.iter().any(|all| all.start <= part.start && part.end <= all.end);
                assert!(few(size).iter().all(is_read), "{size}");
            }
        }
    }

    #[test]
    fn spare_superblocks_are_read_also_in_a_partition() {
        let size = 4_000_787_030_016;
        let ranges = many(size, true);
        for place in [256 * GIB, 49 * 128 * MIB, 243 * 128 * MIB, 100 * GIB, size / 4] {
            for offset in [place, place + MIB] {
                assert!(ranges.iter().any(|range| range.contains(&offset)), "{offset}");
            }
        }
    }
}
