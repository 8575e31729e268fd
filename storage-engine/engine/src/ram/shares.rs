//! Divides the memory for block maps among regions, in proportion to their sizes and with a minimum for each. A disk that is not divided
//! is one region.
//!
//! The minimum is the fixed cache size of earlier releases, so that an upgrade shrinks no cache. It may exceed the
//! budget, but not the limit, beyond which the engine would be killed. The maps get at most half of the limit. The rest
//! is headroom, also for the requests of blocked volumes and paused clients (`docs/internals/flow-control.md`). Those are not reserved
//! for here: they grow with the number of such volumes, and would shrink every healthy engine's cache.

use super::Allowance;

const MIB: u64 = 1 << 20;
/// A region's minimum cache size, if the memory limit allows it.
pub(crate) const BASE_BYTES: u64 = 512 * MIB;
/// The minimum cache size under any limit. A smaller cache would evict pages before the requests that loaded them are
/// done.
pub(crate) const LEAST_BYTES: u64 = 16 * MIB;
/// The memory reserved for the control plane, and for the queues of each region.
const ENGINE_BYTES: u64 = 128 * MIB;
const QUEUES_BYTES: u64 = 64 * MIB;
/// A leaf maps 2 MiB. Its directory entry and its patch, about 200 bytes, are never evicted, and should take at most half of the cache.
const LEAF_DATA_BYTES: u64 = 2 * MIB;
const LEAF_NEEDS_BYTES: u64 = 400;

/// What the division needs to know of a region.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Region {
    pub(crate) size_bytes: u64,
    /// The size of the region's registered I/O buffers.
    pub(crate) buffer_bytes: u64,
    /// The region's configured `map_memory`, which it gets whatever the allowance is.
    pub(crate) fixed_bytes: Option<u64>,
}

/// The smallest adequate block map cache for this much data. Very sparse data needs more.
pub(crate) const fn needed_bytes(data_bytes: u64) -> u64 {
    data_bytes / LEAF_DATA_BYTES * LEAF_NEEDS_BYTES
}

/// The cache size of each region, in the same order.
pub(crate) fn divide(allowance: Allowance, regions: &[Region]) -> Vec<u64> {
    let other_bytes: u64 = ENGINE_BYTES
        + regions
            .iter()
            .map(|region| region.buffer_bytes + QUEUES_BYTES)
            .sum::<u64>();
    let ceiling: u64 = allowance
        .limit_bytes
        .saturating_sub(other_bytes)
        .min(allowance.limit_bytes / 2);
    let minimum: u64 = (ceiling / regions.len().max(1) as u64).clamp(LEAST_BYTES, BASE_BYTES);
    let mut shares: Vec<u64> = regions.iter().map(|region| region.fixed_bytes.unwrap_or(0)).collect();
    let mut left: u64 = allowance.map_bytes().min(ceiling).saturating_sub(shares.iter().sum());
    // The smallest regions come first: what they get beyond their proportion is taken from the larger ones.
    let mut open: Vec<usize> = (0..regions.len())
        .filter(|index| regions[*index].fixed_bytes.is_none())
        .collect();
    open.sort_by_key(|index| regions[*index].size_bytes);
    let mut open_size: u128 = open.iter().map(|index| u128::from(regions[*index].size_bytes)).sum();
    for index in open {
        let size: u128 = regions[index].size_bytes.into();
        let proportion: u64 = u64::try_from(u128::from(left) * size / open_size.max(1)).unwrap_or(left);
        shares[index] = proportion.max(minimum) / MIB * MIB;
        left = left.saturating_sub(shares[index]);
        open_size -= size;
    }
    shares
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Memory is in MiB, and sizes are in TiB.
    fn shares(limit: u64, budget: u64, regions: &[(u64, Option<u64>)]) -> Vec<u64> {
        let allowance = Allowance {
            limit_bytes: limit * MIB,
            budget_bytes: budget * MIB,
        };
        let regions: Vec<Region> = Vec::from_iter(regions.iter().map(|(size, fixed)| Region {
            size_bytes: size << 40,
            buffer_bytes: 64 * MIB,
            fixed_bytes: fixed.map(|mib| mib * MIB),
        }));
        divide(allowance, &regions).iter().map(|bytes| bytes / MIB).collect()
    }

    #[test]
    fn half_of_the_budget_is_divided_by_size() {
        assert_eq!(shares(64_000, 16_000, &[(30, None), (10, None)]), [6000, 2000]);
        assert_eq!(shares(64_000, 16_000, &[(30, None), (1, None)]), [7488, 512]);
        assert!(shares(64_000, 16_000, &[]).is_empty());
    }

    #[test]
    fn a_setting_wins_and_the_others_share_the_rest() {
        assert_eq!(
            shares(64_000, 16_000, &[(1, Some(3000)), (1, None), (1, Some(0))]),
            [3000, 5000, 0]
        );
        assert_eq!(shares(4000, 4000, &[(1, Some(9000)), (1, None)]), [9000, 512]);
    }

    #[test]
    fn only_a_limit_takes_a_cache_below_that_of_earlier_releases() {
        assert_eq!(shares(64_000, 0, &[(1, None), (8, None)]), [512, 512]);
        assert_eq!(shares(768, 768, &[(1, None)]), [384]);
        assert_eq!(shares(1024, 1024, &[(1, None), (8, None)]), [256, 256]);
        assert_eq!(shares(100, 100, &[(1, None)]), [16], "0 would mean no limit");
    }

    #[test]
    fn the_maps_get_at_most_half_of_a_limit() {
        assert_eq!(shares(2048, 2048, &[(1, None); 4]), [256; 4]);
        assert_eq!(shares(2048, 0, &[(1, None); 4]), [256; 4]);
    }

    #[test]
    fn a_used_disk_of_30_tb_needs_about_4_gib() {
        assert_eq!(needed_bytes(1 << 40), 200 * MIB);
        assert_eq!(needed_bytes(21_600_000_000_000).div_ceil(1 << 30), 4);
    }
}
