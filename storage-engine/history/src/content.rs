//! Self-verifying test data: every 512-byte sector carries a stamp that no other write uses.
//!
//! The rest of the sector is derived from the stamp and the sector's address, so a mixture of two writes or a misplaced sector is detected.

use std::sync::LazyLock;

use memchr::memmem::Finder;

/// The size of a sector, which a disk writes atomically.
pub const SECTOR: usize = 512;

const MARK: u64 = 0x5EC7_0000_0000_0000;
const MARK_MASK: u64 = 0xFFFF_0000_0000_0000;

/// The test data of one sector: the stamp, then words derived from it and from the sector's address `place`.
pub fn sector(stamp: u64, place: u64) -> [u8; SECTOR] {
    assert!(stamp > 0 && stamp < 1 << 48);
    let mut bytes = [0; SECTOR];
    let words: &mut [[u8; 8]] = bytes.as_chunks_mut().0;
    for (i, word) in words.iter_mut().enumerate() {
        *word = mixed(stamp, place, i as u64).to_le_bytes();
    }
    words[0] = (MARK | stamp).to_le_bytes();
    bytes
}

fn mixed(stamp: u64, place: u64, i: u64) -> u64 {
    (stamp.rotate_left(17) ^ place)
        .wrapping_mul(0x9E37_79B9_7F4A_7C15)
        .wrapping_add(i)
}

/// The stamp in a sector's first word; `None` if that word lacks the mark that [`sector`] writes.
pub fn stamp_of(bytes: &[u8]) -> Option<u64> {
    let word = u64::from_le_bytes(bytes[..8].try_into().unwrap());
    (word & MARK_MASK == MARK).then_some(word & !MARK_MASK)
}

/// Searches `bytes`, at any offset, for the start of a sector whose stamp `is_wanted` accepts. A start is a marked
/// word, followed by two words that differ by one.
pub fn find(bytes: &[u8], is_wanted: &dyn Fn(u64) -> bool) -> Option<u64> {
    const WORDS: usize = 24;
    /// The byte offset of the mark in a sector's first word.
    const MARK_AT: usize = 6;
    static FINDER: LazyLock<Finder<'static>> =
        LazyLock::new(|| Finder::new(&MARK.to_le_bytes()[MARK_AT..]).into_owned());
    let word = |window: &[u8], place: usize| u64::from_le_bytes(*window[8 * place..].first_chunk().unwrap());
    let sector = |window: &[u8]| {
        let stamp = stamp_of(window)?;
        let rises = word(window, 1).wrapping_add(1) == word(window, 2);
        // All later words of a sector rise by one too, and may contain the mark by chance.
        let is_first: bool = word(window, 0).wrapping_add(1) != word(window, 1);
        (rises && is_first && is_wanted(stamp)).then_some(stamp)
    };
    FINDER
        .find_iter(bytes.get(MARK_AT..)?)
        .find_map(|at| sector(bytes.get(at..at + WORDS)?))
}

/// Verifies the sector at address `place`, and returns its stamp, or 0 if it is all zeros.
///
/// Panics on anything else: a torn write, a misplaced sector, or garbage.
pub fn check(bytes: &[u8], place: u64) -> u64 {
    assert_eq!(bytes.len(), SECTOR);
    if bytes == [0; SECTOR] {
        return 0;
    }
    let stamp = stamp_of(bytes).unwrap_or_else(|| panic!("sector {place} holds rubbish: {:?}", &bytes[..16]));
    assert!(
        bytes == sector(stamp, place),
        "sector {place} holds a mixture or another sector: stamp {stamp}"
    );
    stamp
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_words_that_have_the_mark_are_no_start() {
        let bytes: Vec<u8> = (7..20).flat_map(|word: u64| (MARK | word).to_le_bytes()).collect();
        assert_eq!(find(&bytes, &|_| true), None);
    }

    #[test]
    fn the_start_of_a_sector_is_found_at_any_offset() {
        for at in 0..=2076 {
            let mut bytes: [u8; 2100] = [0; 2100];
            bytes[at..at + 24].copy_from_slice(&sector(7, 1)[..24]);
            assert_eq!(find(&bytes, &|stamp| stamp == 7), Some(7), "at {at}");
            assert_eq!(find(&bytes, &|stamp| stamp == 8), None);
        }
    }
}
