//! The data that the loads write: each block repeats a stamp of 16 bytes, which no other write has.
//!
//! That is cheap to generate and to compare, and a modelled disk only has to keep the stamp. Engines neither compress
//! nor deduplicate, so it costs them as much as any other data.

pub(super) const BLOCK_BYTES: usize = 4096;
const STAMP_BYTES: usize = 16;

pub(super) type Stamp = [u8; STAMP_BYTES];

/// The stamp of a block's version. Version 0 is a block that was never written.
pub(super) fn stamp(block: usize, version: u64) -> Stamp {
    match version {
        0 => Stamp::default(),
        _ => ((u128::from(version) << 64) | block as u128).to_le_bytes(),
    }
}

/// Appends the block that has this stamp.
pub(super) fn append(stamp: &Stamp, data: &mut Vec<u8>) {
    data.extend_from_slice(&stamp.repeat(BLOCK_BYTES / STAMP_BYTES));
}

/// The stamp that the whole block repeats, if there is one.
pub(super) fn stamp_of(block: &[u8]) -> Option<Stamp> {
    let (first, rest): (&Stamp, &[u8]) = block.split_first_chunk()?;
    block.starts_with(rest).then_some(*first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_wrong_byte_is_noticed() {
        let mut block: Vec<u8> = Vec::new();
        append(&stamp(3, 7), &mut block);
        assert_eq!(stamp_of(&block), Some(stamp(3, 7)));
        for index in 0..BLOCK_BYTES {
            block[index] ^= 1;
            assert_eq!(stamp_of(&block), None);
            block[index] ^= 1;
        }
    }
}
