//! Single-pass XTS for CPUs that process two AES blocks per instruction (VAES, since 2019).
//!
//! The `aes` crate uses these instructions too, but the tweaks must be applied before and after it runs. That makes three passes over
//! the data and one over the tweaks, where this module needs one pass and half the time. It has its own key expansion. The `aes` crate
//! still encrypts each data unit's first tweak, and does all the encryption on other CPUs.
//!
//! The code is constant-time: neither the sequence of instructions nor the addresses that it reads depend on keys or data.

use std::arch::x86_64::{
    __m128i, __m256i, _mm_aesimc_si128, _mm_aeskeygenassist_si128, _mm_set_epi64x, _mm_shuffle_epi32, _mm_slli_si128,
    _mm_xor_si128, _mm256_aesdec_epi128, _mm256_aesdeclast_epi128, _mm256_aesenc_epi128, _mm256_aesenclast_epi128,
    _mm256_broadcastsi128_si256, _mm256_castsi256_si128, _mm256_clmulepi64_epi128, _mm256_loadu_si256,
    _mm256_set_epi64x, _mm256_slli_si256, _mm256_srli_epi64, _mm256_storeu_si256, _mm256_xor_si256,
};

use zeroize::{Zeroize as _, Zeroizing};

use crate::tweaks::{REDUCTION, times_alpha};

/// Round keys of AES-256.
const KEYS: usize = 15;

/// Two AES blocks.
const PAIR_BYTES: usize = 32;

/// The number of AES block pairs in flight. Each AES round has a latency of several cycles, which the other pairs fill.
const PAIRS: usize = 8;

/// The round keys for encryption and decryption, each duplicated in both 128-bit lanes. Zeroed when dropped.
pub(super) struct Vaes {
    encrypt: Zeroizing<[__m256i; KEYS]>,
    decrypt: Zeroizing<[__m256i; KEYS]>,
}

impl Vaes {
    /// Expands a key; `None` if this CPU lacks the required instructions.
    pub(super) fn new(key: &[u8; 32]) -> Option<Box<Self>> {
        let has_all = is_x86_feature_detected!("aes")
            && is_x86_feature_detected!("avx2")
            && is_x86_feature_detected!("vaes")
            && is_x86_feature_detected!("vpclmulqdq");
        // SAFETY: the check above has found every CPU feature that `expand` is compiled for.
        has_all.then(|| unsafe { Self::expand(key) })
    }

    /// Encrypts AES blocks, of which the first has this tweak.
    pub(super) fn encrypt(&self, tweak: u128, from: &[u8], to: &mut [u8]) {
        // SAFETY: `new` creates a `Vaes` only if the CPU has every feature that `apply` is compiled for.
        unsafe { self.apply::<false>(tweak, from, to) }
    }

    /// Decrypts AES blocks, of which the first has this tweak.
    pub(super) fn decrypt(&self, tweak: u128, from: &[u8], to: &mut [u8]) {
        // SAFETY: `new` creates a `Vaes` only if the CPU has every feature that `apply` is compiled for.
        unsafe { self.apply::<true>(tweak, from, to) }
    }

    /// The AES key expansion (FIPS 197, section 5.2), and that of the equivalent inverse cipher (section 5.3.5).
    #[target_feature(enable = "aes,avx2")]
    fn expand(key: &[u8; 32]) -> Box<Self> {
        let mut keys = Box::new(Self {
            encrypt: Zeroizing::new([_mm256_set_epi64x(0, 0, 0, 0); KEYS]),
            decrypt: Zeroizing::new([_mm256_set_epi64x(0, 0, 0, 0); KEYS]),
        });
        let (halves, _) = key.as_chunks::<16>();
        let mut last = [halves[0], halves[1]].map(|half| {
            let [low, high] = words(u128::from_le_bytes(half));
            _mm_set_epi64x(high, low)
        });
        for (at, next) in keys.encrypt.iter_mut().enumerate() {
            *next = _mm256_broadcastsi128_si256(last[0]);
            last = [last[1], next_key(at, last)];
        }
        last.zeroize();
        for (at, (key, opposite)) in keys.decrypt.iter_mut().zip(keys.encrypt.iter().rev()).enumerate() {
            let is_outer = at == 0 || at == KEYS - 1;
            *key = if is_outer {
                *opposite
            } else {
                inverse_mix_columns(*opposite)
            };
        }
        keys
    }

    #[target_feature(enable = "avx2,vaes,vpclmulqdq")]
    fn apply<const DECRYPT: bool>(&self, tweak: u128, from: &[u8], to: &mut [u8]) {
        let keys = if DECRYPT { &self.decrypt } else { &self.encrypt };
        let mut tweaks = first_tweaks(tweak);
        let (from, rest) = from.as_chunks::<{ PAIR_BYTES * PAIRS }>();
        assert!(rest.is_empty(), "data units are groups of {PAIRS} pairs of AES blocks");
        let (to, _) = to.as_chunks_mut::<{ PAIR_BYTES * PAIRS }>();
        for (from, to) in from.iter().zip(to) {
            let mut pairs = load(from);
            for (pair, tweak) in pairs.iter_mut().zip(&tweaks) {
                *pair = _mm256_xor_si256(_mm256_xor_si256(*pair, *tweak), keys[0]);
            }
            for key in &keys[1..KEYS - 1] {
                for pair in &mut pairs {
                    *pair = if DECRYPT {
                        _mm256_aesdec_epi128(*pair, *key)
                    } else {
                        _mm256_aesenc_epi128(*pair, *key)
                    };
                }
            }
            for (pair, tweak) in pairs.iter_mut().zip(&mut tweaks) {
                let last = if DECRYPT {
                    _mm256_aesdeclast_epi128(*pair, keys[KEYS - 1])
                } else {
                    _mm256_aesenclast_epi128(*pair, keys[KEYS - 1])
                };
                *pair = _mm256_xor_si256(last, *tweak);
                *tweak = times_alpha_16(*tweak);
            }
            store(pairs, to);
        }
    }
}

/// Derives the next round key from the previous two. `at` is the index of the older one.
#[target_feature(enable = "aes,avx2")]
fn next_key(at: usize, [before, last]: [__m128i; 2]) -> __m128i {
    // The last word of the previous key goes through the S-box. For every second key it is also rotated and XORed with
    // the round constant.
    let rotated = |assisted| _mm_shuffle_epi32::<0xFF>(assisted);
    let taken = match at {
        0 => rotated(_mm_aeskeygenassist_si128::<0x01>(last)),
        2 => rotated(_mm_aeskeygenassist_si128::<0x02>(last)),
        4 => rotated(_mm_aeskeygenassist_si128::<0x04>(last)),
        6 => rotated(_mm_aeskeygenassist_si128::<0x08>(last)),
        8 => rotated(_mm_aeskeygenassist_si128::<0x10>(last)),
        10 => rotated(_mm_aeskeygenassist_si128::<0x20>(last)),
        12 => rotated(_mm_aeskeygenassist_si128::<0x40>(last)),
        _ => _mm_shuffle_epi32::<0xAA>(_mm_aeskeygenassist_si128::<0>(last)),
    };
    // Each word of the key is mixed with all words before it.
    let two = _mm_xor_si128(before, _mm_slli_si128::<4>(before));
    let four = _mm_xor_si128(two, _mm_slli_si128::<8>(two));
    _mm_xor_si128(four, taken)
}

#[target_feature(enable = "aes,avx2")]
fn inverse_mix_columns(key: __m256i) -> __m256i {
    _mm256_broadcastsi128_si256(_mm_aesimc_si128(_mm256_castsi256_si128(key)))
}

/// The tweaks of the first 16 AES blocks of a data unit, two per register.
#[inline]
#[target_feature(enable = "avx2")]
fn first_tweaks(first: u128) -> [__m256i; PAIRS] {
    let mut next = first;
    [(); PAIRS].map(|()| {
        let second = times_alpha(next);
        let ([low, high], [second_low, second_high]) = (words(next), words(second));
        next = times_alpha(second);
        _mm256_set_epi64x(second_high, second_low, high, low)
    })
}

/// Advances both tweaks in a register by 16 AES blocks (one batch), by multiplying them by alpha^16.
#[inline]
#[target_feature(enable = "avx2,vpclmulqdq")]
fn times_alpha_16(tweaks: __m256i) -> __m256i {
    let [reduction, _] = words(REDUCTION);
    let reduction = _mm256_set_epi64x(0, reduction, 0, reduction);
    let leaving = _mm256_srli_epi64::<48>(tweaks);
    // Carry-less multiply the 16 bits that are shifted out of each tweak by the reduction polynomial.
    let reduced = _mm256_clmulepi64_epi128::<0x01>(leaving, reduction);
    _mm256_xor_si256(_mm256_slli_si256::<2>(tweaks), reduced)
}

const _: () = assert!(
    PAIRS * 2 == 16,
    "`times_alpha_16` goes on by as many blocks as are worked on at once"
);

/// Splits a number into its low and high 64 bits.
#[inline]
fn words(number: u128) -> [i64; 2] {
    let bytes = number.to_le_bytes();
    let (halves, _) = bytes.as_chunks::<8>();
    [halves[0], halves[1]].map(i64::from_le_bytes)
}

#[inline]
#[target_feature(enable = "avx2")]
fn load(from: &[u8; PAIR_BYTES * PAIRS]) -> [__m256i; PAIRS] {
    let (from, _) = from.as_chunks::<PAIR_BYTES>();
    // SAFETY: the load reads exactly the 32 bytes of the array, and needs no alignment.
    std::array::from_fn(|at| unsafe { _mm256_loadu_si256(from[at].as_ptr().cast()) })
}

#[inline]
#[target_feature(enable = "avx2")]
fn store(pairs: [__m256i; PAIRS], to: &mut [u8; PAIR_BYTES * PAIRS]) {
    let (to, _) = to.as_chunks_mut::<PAIR_BYTES>();
    for (pair, to) in pairs.into_iter().zip(to) {
        // SAFETY: the store writes exactly the 32 bytes of the array, and needs no alignment.
        unsafe { _mm256_storeu_si256(to.as_mut_ptr().cast(), pair) };
    }
}
