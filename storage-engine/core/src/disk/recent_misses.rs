//! The page cache's admission filter, like the ghost list of 2Q: a direct-mapped table of the leaves that reads have missed lately.
//!
//! A miss replaces another leaf's entry only half of the time. Otherwise two leaves that are read alternately could
//! displace each other for ever.

use cairn_format::page::LeafKey;

/// Bytes of cache for each entry: two of the largest leaves.
const CACHE_BYTES_PER_ENTRY: usize = 16 << 10;
const ENTRIES_MIN: usize = 16;
const ENTRIES_MAX: usize = 1 << 20;
/// 2^64 divided by the golden ratio.
pub(super) const MULTIPLIER: u64 = 0x9E37_79B9_7F4A_7C15;

#[derive(Debug, Default)]
pub(super) struct RecentMisses {
    /// The hash of the leaf in each entry; 0 for an empty entry.
    hashes: Vec<u64>,
    /// A running hash of all misses.
    chance: u64,
}

impl RecentMisses {
    /// Records a miss in a cache of this size. Returns whether it repeats a recent one.
    pub(super) fn repeats(&mut self, key: LeafKey, cache_bytes: usize) -> bool {
        let entries: usize = (cache_bytes / CACHE_BYTES_PER_ENTRY).clamp(ENTRIES_MIN, ENTRIES_MAX);
        self.hashes.resize(entries, 0);
        let hash: u64 = (key.group.0.wrapping_mul(MULTIPLIER) ^ key.leaf).wrapping_mul(MULTIPLIER) | 1;
        let entry: &mut u64 = &mut self.hashes[(hash >> 32) as usize % entries];
        let is_repeated: bool = *entry == hash;
        self.chance = (self.chance ^ hash).wrapping_mul(MULTIPLIER).rotate_left(1);
        if *entry == 0 || self.chance & 1 == 0 {
            *entry = hash;
        }
        is_repeated
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_working_set_that_fits_is_admitted_and_a_scan_is_not() {
        let mut misses = RecentMisses::default();
        let mut repeats = |leaf: u64| misses.repeats(LeafKey { leaf, ..LeafKey::FIRST }, 8 << 20);
        assert!(!(0..3).flat_map(|_| 10_000..50_000).any(&mut repeats));
        let mut uncached: Vec<u64> = (0..1000).collect();
        for _ in 0..128 {
            uncached.retain(|leaf| !repeats(*leaf));
        }
        assert_eq!(uncached, [0; 0]);
    }
}
