//! Loops over many bytes. This crate is optimised and the suites are not, so such a loop costs them a hundred times as much.

use memchr::memmem;

use crate::rng::Rng;

/// Fills `out` with incompressible bytes that depend only on the seed.
pub fn fill(seed: u64, out: &mut [u8]) {
    let mut rng = Rng::new(seed);
    let (words, rest): (&mut [[u8; 8]], &mut [u8]) = out.as_chunks_mut();
    words.fill_with(|| rng.draw().to_le_bytes());
    rest.copy_from_slice(&rng.draw().to_le_bytes()[..rest.len()]);
}

/// A new buffer of incompressible bytes that depend only on the seed.
pub fn noise(seed: u64, length: usize) -> Vec<u8> {
    let mut bytes: Vec<u8> = vec![0; length];
    fill(seed, &mut bytes);
    bytes
}

pub fn is_zero(bytes: &[u8]) -> bool {
    static ZEROS: [u8; 4096] = [0; 4096];
    bytes.chunks(ZEROS.len()).all(|chunk| *chunk == ZEROS[..chunk.len()])
}

/// How often `pattern` occurs, without overlaps.
pub fn count(bytes: &[u8], pattern: &[u8]) -> usize {
    memmem::find_iter(bytes, pattern).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_byte_is_left_out() {
        assert_eq!(noise(1, 13), noise(1, 16)[..13]);
        assert_ne!(noise(1, 13), noise(2, 13));
        for at in [0, 4095, 4096, 4999] {
            let mut bytes: [u8; 5000] = [0; 5000];
            assert!(is_zero(&bytes));
            bytes[at] = 1;
            assert!(!is_zero(&bytes) && count(&bytes, &[1]) == 1);
        }
    }
}
