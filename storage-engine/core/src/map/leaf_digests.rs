//! Digests of single leaves, of the volume and all its snapshots at once. They are equal on equal replicas that have applied the same
//! entries, and cost one visit of each slot, however many snapshots show it.
//!
//! A digest is the sum of a hash of each slot: its address, birth, kind and checksum, and the newest *time* that shows it, which is the
//! current volume or a user's snapshot. That determines what every time shows. A sum does not depend on how slots are cut into pieces.
//! It leaves out what equal replicas may differ in:
//! - **Places on the disk.**
//! - **Marks, and how far deleted snapshots are merged.** A slot in such a delta counts for the user's snapshot that will inherit it, or
//!   not at all if it will be garbage (rule 4 of [`super`]).
//! - **Tombstones that hide no base**, which a witness's changes leave in place of holes ([`super::witness`]).
//! - **Blocks that were filled from a base beyond the fill position**, which a state transfer may bring early.

use std::ops::Range;

use cairn_format::peer::{COMPARED_LEAVES_MAX, LeafDigests};

use super::chain::NOW;
use super::layer::Owner;
use super::leaf::{Content, LEAF_SLOTS, Piece};
use super::{BlockMap, Missing, Touching};

/// The limit on evicted leaves that are requested at once.
const MISSING_MAX: usize = 32;

/// A bijection in which every bit changes every other: the finaliser of SplitMix64.
pub(crate) const fn mix(mut value: u64) -> u64 {
    value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

impl BlockMap {
    /// The digests of a bounded number of leaves from `first` on, up to the first that is evicted; and the leaves to load for the rest.
    pub(crate) fn leaf_digests(&self, first: u64) -> (LeafDigests, Missing) {
        let mut digests = LeafDigests {
            leaves: Vec::new(),
            next: self.next_leaf(first),
        };
        let mut visited: usize = 0;
        while let Some(number) = digests.next.filter(|_| visited < COMPARED_LEAVES_MAX) {
            let Ok((digest, leaves)) = self.look(|map| map.leaf_digest(number)) else {
                return (digests, self.evicted_next(number));
            };
            visited += leaves.max(1);
            digests.leaves.extend((digest != 0).then_some((number, digest)));
            digests.next = self.next_leaf(number + 1);
        }
        (digests, Missing::new())
    }

    fn evicted_next(&self, first: u64) -> Missing {
        let mut missing = Missing::new();
        for number in self.leaf_numbers(0, first..u64::MAX).take(COMPARED_LEAVES_MAX) {
            missing.extend(self.evicted_for(Touching::All, number * LEAF_SLOTS..(number + 1) * LEAF_SLOTS));
            if missing.len() >= MISSING_MAX {
                break;
            }
        }
        missing
    }

    /// The combined digest of the leaves of this number in all layers, and how many such leaves there are.
    fn leaf_digest(&self, number: u64) -> (u64, usize) {
        let (mut sum, mut leaves): (u64, usize) = (0, 0);
        for (owner, leaf) in self.leaves_at(number, 0) {
            leaves += 1;
            let time: Option<u64> = match owner {
                Owner::Head => Some(NOW),
                Owner::Delta(at) => self.chain.users_in(0..=at).next_back(),
            };
            let Some(time) = time else { continue };
            for piece in leaf.filled().filter(|piece| piece.birth <= time) {
                sum = sum.wrapping_add(self.piece_digest(number, time, &piece));
            }
        }
        (sum, leaves)
    }

    fn piece_digest(&self, number: u64, time: u64, piece: &Piece<'_>) -> u64 {
        let first: u64 = number * LEAF_SLOTS + piece.start as u64;
        let (kind, crcs, counted): (u64, &[u32], Range<u64>) = match piece.content {
            Content::Hole => return 0,
            Content::Trimmed => (1, &[], self.base_range()),
            Content::Zero => (2, &[], 0..u64::MAX),
            Content::Data { crcs, .. } if piece.birth == 0 => (3, crcs, 0..self.filled_blocks()),
            Content::Data { crcs, .. } => (3, crcs, 0..u64::MAX),
        };
        let key: u64 = mix(mix(time) ^ (piece.birth << 2 | kind));
        let slots = (first..).zip(0..piece.slots).filter(|(lba, _)| counted.contains(lba));
        slots.fold(0, |sum: u64, (lba, slot)| {
            let crc: u64 = crcs.get(slot).copied().unwrap_or(0).into();
            sum.wrapping_add(mix(key ^ (crc << 32 | (lba % LEAF_SLOTS))))
        })
    }
}
