//! AES-256-XTS over whole blocks (IEEE 1619-2018).
//!
//! A data unit is one 4 KiB block of a volume, and its sequence number is the block's address in the volume, so a block at the wrong
//! address does not decrypt to its plaintext. A data unit is exactly 256 AES blocks, so ciphertext stealing is not needed.
//!
//! All AES blocks of a data unit are passed to the cipher in one call, so that the CPU can process as many in parallel as its
//! instructions allow; one at a time takes more than twice as long. On CPUs with VAES, the `vaes` module applies the tweaks in the same
//! pass.

use std::fmt;

use aes::Aes256;
use aes::cipher::{Array, BlockCipherDecrypt as _, BlockCipherEncrypt as _, KeyInit as _};
use cairn_api::units::{BLOCK_SIZE, Lba};

use crate::data_key::{DATA_KEY_BYTES, DataKey};
use crate::tweaks::{AesBlock, mix, tweaks_of_unit};

const UNIT_BYTES: usize = BLOCK_SIZE as usize;
const AES_BYTES: usize = 16;

/// A volume's expanded data key: encrypts and decrypts its blocks. It is zeroed when dropped, and `Debug` does not
/// print it.
pub struct VolumeCipher {
    data: Box<Aes256>,
    tweak: Box<Aes256>,
    #[cfg(target_arch = "x86_64")]
    vaes: Option<Box<vaes::Vaes>>,
}

impl VolumeCipher {
    /// Computes the AES key schedules of a data key.
    pub fn new(key: &DataKey) -> Self {
        let (data, tweak) = key.expose().split_at(DATA_KEY_BYTES / 2);
        let expand = |half: &[u8]| {
            let mut key = Array::default();
            key.copy_from_slice(half);
            let cipher = Box::new(Aes256::new(&key));
            zeroize::Zeroize::zeroize(&mut key.0);
            cipher
        };
        Self {
            data: expand(data),
            tweak: expand(tweak),
            #[cfg(target_arch = "x86_64")]
            vaes: data.try_into().ok().and_then(vaes::Vaes::new),
        }
    }

    /// Encrypts whole blocks, of which the first is block `first` of the volume, from `plain` to `out`.
    ///
    /// # Panics
    /// If `plain` is not whole blocks or `out` is of another length.
    pub fn encrypt(&self, first: Lba, plain: &[u8], out: &mut [u8]) {
        self.each_block(first, plain, out, Self::encrypt_unit);
    }

    /// Decrypts whole blocks, of which the first is block `first` of the volume, from `secret` to `out`.
    ///
    /// # Panics
    /// If `secret` is not whole blocks or `out` is of another length.
    pub fn decrypt(&self, first: Lba, secret: &[u8], out: &mut [u8]) {
        self.each_block(first, secret, out, Self::decrypt_unit);
    }

    fn each_block(&self, first: Lba, from: &[u8], to: &mut [u8], one: impl Fn(&Self, u128, &[u8], &mut [u8])) {
        assert!(
            from.len().is_multiple_of(UNIT_BYTES) && from.len() == to.len(),
            "whole blocks: {} bytes to {}",
            from.len(),
            to.len()
        );
        let blocks = from
            .as_chunks::<UNIT_BYTES>()
            .0
            .iter()
            .zip(to.as_chunks_mut::<UNIT_BYTES>().0);
        for (number, (from, to)) in (u128::from(first.0)..).zip(blocks) {
            one(self, number, from, to);
        }
    }

    fn encrypt_unit(&self, number: u128, from: &[u8], to: &mut [u8]) {
        let tweak = self.first_tweak(number);
        #[cfg(target_arch = "x86_64")]
        if let Some(vaes) = &self.vaes {
            return vaes.encrypt(tweak, from, to);
        }
        masked(tweak, from, to, |blocks| self.data.encrypt_blocks(blocks));
    }

    fn decrypt_unit(&self, number: u128, from: &[u8], to: &mut [u8]) {
        let tweak = self.first_tweak(number);
        #[cfg(target_arch = "x86_64")]
        if let Some(vaes) = &self.vaes {
            return vaes.decrypt(tweak, from, to);
        }
        masked(tweak, from, to, |blocks| self.data.decrypt_blocks(blocks));
    }

    fn first_tweak(&self, number: u128) -> u128 {
        let mut tweak: AesBlock = Array(number.to_le_bytes());
        self.tweak.encrypt_block(&mut tweak);
        u128::from_le_bytes(tweak.0)
    }
}

/// Masks each AES block with its tweak, applies the cipher to all of them, and masks them again.
#[inline]
fn masked(first: u128, from: &[u8], to: &mut [u8], apply: impl FnOnce(&mut [AesBlock])) {
    let (from, rest) = AesBlock::slice_as_chunks(from);
    assert!(rest.is_empty(), "whole AES blocks of {AES_BYTES} bytes");
    let (to, _) = AesBlock::slice_as_chunks_mut(to);
    let tweaks = tweaks_of_unit(first);
    for ((from, to), tweak) in from.iter().zip(to.iter_mut()).zip(&tweaks) {
        *to = mix(from, *tweak);
    }
    apply(to);
    for (block, tweak) in to.iter_mut().zip(&tweaks) {
        *block = mix(block, *tweak);
    }
}

impl fmt::Debug for VolumeCipher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("VolumeCipher(aes-256-xts)")
    }
}

#[cfg(target_arch = "x86_64")]
#[allow(
    unsafe_code,
    reason = "instructions of some processors, and data to and from their registers"
)]
mod vaes;

#[cfg(test)]
mod tests;
