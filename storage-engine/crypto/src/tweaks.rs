//! The tweaks of a data unit: each the one before it, multiplied by alpha in GF(2^128) (IEEE 1619-2018, 5.2).

use aes::cipher::Array;
use aes::cipher::consts::U16;
use cairn_api::units::BLOCK_SIZE;

/// A block of AES, 16 bytes. Not a volume's block.
pub(crate) type AesBlock = Array<u8, U16>;

/// The reduction polynomial of GF(2^128): x^128 = x^7 + x^2 + x + 1.
pub(crate) const REDUCTION: u128 = 0x87;

/// AES blocks of a data unit.
const UNIT_BLOCKS: usize = BLOCK_SIZE as usize / 16;

/// The number of tweaks in a quarter of a data unit. Each tweak depends on the previous one, so the four quarters are
/// computed interleaved.
const QUARTER: usize = UNIT_BLOCKS / 4;

/// All tweaks of a data unit, as little-endian integers. `first` is the unit's encrypted sequence number.
#[inline]
pub(crate) fn tweaks_of_unit(first: u128) -> [u128; UNIT_BLOCKS] {
    let mut tweaks = [0; UNIT_BLOCKS];
    let second = times_alpha_64(first);
    let third = times_alpha_64(second);
    let mut next = [first, second, third, times_alpha_64(third)];
    for at in 0..QUARTER {
        for (quarter, next) in next.iter_mut().enumerate() {
            tweaks[quarter * QUARTER + at] = *next;
            *next = times_alpha(*next);
        }
    }
    tweaks
}

/// Multiplies a tweak by alpha in GF(2^128). It does not branch on the carry, because the tweak's bits are secret.
pub(crate) const fn times_alpha(tweak: u128) -> u128 {
    (tweak << 1) ^ ((tweak >> 127) * REDUCTION)
}

/// Advances a tweak by a quarter of a data unit, by multiplying it by alpha^64.
const fn times_alpha_64(tweak: u128) -> u128 {
    let out = tweak >> 64;
    (tweak << 64) ^ out ^ (out << 1) ^ (out << 2) ^ (out << 7)
}

const _: () = assert!(QUARTER == 64, "the quarters begin 64 tweaks apart");

/// XORs an AES block with its tweak.
#[inline]
pub(crate) fn mix(block: &AesBlock, tweak: u128) -> AesBlock {
    Array((u128::from_le_bytes(block.0) ^ tweak).to_le_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn multiplying_by_alpha_reduces_what_leaves_the_field() {
        let tweaks = tweaks_of_unit(1 << 126 | 5);
        assert_eq!(tweaks[..3], [1 << 126 | 5, 1 << 127 | 10, 20 ^ 0x87]);
    }

    #[test]
    fn each_tweak_is_the_one_before_it_times_alpha() {
        for first in [1, u128::MAX, 0x0123_4567_89AB_CDEF_FEDC_BA98_7654_3210] {
            let tweaks = tweaks_of_unit(first);
            assert_eq!(tweaks[0], first);
            assert!(
                tweaks.windows(2).all(|pair| pair[1] == times_alpha(pair[0])),
                "{first:x}"
            );
        }
    }
}
