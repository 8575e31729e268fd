//! Lost blocks: the placeholder that is copied in place of one, and the list of them in a checkpoint (`docs/internals/repair.md`).
//!
//! A placeholder names the checksum of the block that it stands for, and never has that checksum itself. So every reader refuses it as
//! it would refuse the corrupt block, and no data is mistaken for one: data has the checksum that it is stored under.

use bytes::{BufMut, Bytes, BytesMut};
use cairn_api::ids::{GroupId, LogIndex};
use cairn_api::units::BLOCK_SIZE;

use crate::checksum::{self, BlockMismatch, crc32c};
use crate::entry::LBA_END_MAX;
use crate::error::FormatError;
use crate::sealed_block;
use crate::table::{put_count, take_list};
use crate::wire::{Reader, put_fields};

const MAGIC: u64 = u64::from_le_bytes(*b"CAIRNLST");
const BLOCK: usize = BLOCK_SIZE as usize;
/// The number of consecutive addresses that one [`LostWord`] covers.
pub const WORD_BLOCKS: u64 = u64::BITS as u64;
const WORD_BYTES: usize = 32;
/// The checksum of a block that a backup lacks. Nobody knows the real one, so only a write or a trim ends such a loss.
pub const CRC_UNKNOWN: u32 = u32::from_le_bytes(*b"LOST");
pub(crate) const REPLICA_BYTES_MIN: usize = 13;

/// The 4 KiB that stand for a lost block with this checksum.
pub fn placeholder(crc: u32) -> Bytes {
    let mut salt: u32 = 0;
    loop {
        let block: Bytes = sealed_block::seal(MAGIC, |block| {
            block.put_u32_le(crc);
            block.put_u32_le(salt);
        });
        if crc32c(&block) != crc {
            return block;
        }
        salt += 1;
    }
}

/// Whether a block is the placeholder for this checksum.
pub fn is_placeholder(block: &[u8], crc: u32) -> bool {
    block.starts_with(&MAGIC.to_le_bytes()) && placeholder(crc) == block
}

/// A fast pre-check for placeholders of lost blocks. It reads only the first eight bytes of each block.
#[inline]
pub fn may_have_placeholder(payload: &[u8]) -> bool {
    let (blocks, _): (&[[u8; BLOCK]], &[u8]) = payload.as_chunks();
    blocks.iter().any(|block| block.starts_with(&MAGIC.to_le_bytes()))
}

/// The positions of the placeholders in a payload with these checksums.
pub fn placeholders(payload: &[u8], crcs: impl Iterator<Item = u32>) -> impl Iterator<Item = u64> {
    let blocks = payload.as_chunks::<BLOCK>().0.iter().zip(crcs).zip(0..);
    blocks.filter_map(|((block, crc), position)| is_placeholder(block, crc).then_some(position))
}

/// Whether a block is as a replica would have written it: data with this checksum, or its placeholder.
pub fn is_as_written(block: &[u8], crc: u32) -> bool {
    crc32c(block) == crc || is_placeholder(block, crc)
}

/// Checks payload that one replica copies to another, which may have placeholders. A client's payload must not.
#[inline]
pub fn verify_copy(payload: &[u8], crcs: impl ExactSizeIterator<Item = u32> + Clone) -> Result<(), BlockMismatch> {
    match checksum::verify_with(payload, crcs.clone()) {
        Err(BlockMismatch::Checksum { .. }) if is_all_as_written(payload, crcs) => Ok(()),
        result => result,
    }
}

#[cold]
fn is_all_as_written(payload: &[u8], crcs: impl Iterator<Item = u32>) -> bool {
    let mut blocks = payload.as_chunks::<BLOCK>().0.iter().zip(crcs);
    blocks.all(|(block, crc)| is_as_written(block, crc))
}

/// The lost blocks of one replica.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LostReplica {
    /// The replica's Raft group.
    pub group: GroupId,
    /// Whether more blocks are lost than `words` lists.
    pub is_truncated: bool,
    /// Bitmaps of the lost blocks, sorted by address, then by the Raft index of their write.
    pub words: Vec<LostWord>,
}

/// A bitmap of the lost blocks that one log entry wrote, among [`WORD_BLOCKS`] consecutive addresses. An address and
/// that entry's index identify a block on every replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LostWord {
    /// The first address; a multiple of [`WORD_BLOCKS`].
    pub lba: u64,
    /// The Raft index of the entry that wrote the blocks; 0 for blocks that a clone has copied from its base.
    pub birth: u64,
    /// One bit for each address, the lowest for the first.
    pub mask: u64,
    /// The block map may not contain these blocks until the entry at this index is applied.
    pub entry: LogIndex,
}

impl LostReplica {
    pub(crate) fn encode_into(&self, buffer: &mut BytesMut) {
        buffer.put_u64_le(self.group.0);
        buffer.put_u8(u8::from(self.is_truncated));
        put_count(buffer, self.words.len());
        for word in &self.words {
            put_fields(buffer, [word.lba, word.birth, word.mask, word.entry.0]);
        }
    }

    pub(crate) fn take(reader: &mut Reader<'_>) -> Result<Self, FormatError> {
        Ok(Self {
            group: GroupId(reader.u64("group")?),
            is_truncated: reader.bool("whether the list of lost blocks is truncated")?,
            words: take_list(reader, "count of lost blocks", WORD_BYTES, take_word)?,
        })
    }
}

fn take_word(reader: &mut Reader<'_>) -> Result<LostWord, FormatError> {
    const FIELD: &str = "address of lost blocks";
    let lba: u64 = reader.u64(FIELD)?;
    if !lba.is_multiple_of(WORD_BLOCKS) || lba >= LBA_END_MAX {
        return Err(reader.out_of_range(FIELD, lba, "a multiple of 64 within 2^51 blocks"));
    }
    Ok(LostWord {
        lba,
        birth: reader.u64("birth of lost blocks")?,
        mask: reader.u64("mask of lost blocks")?,
        entry: LogIndex(reader.u64("entry of lost blocks")?),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_placeholder_passes_between_replicas_and_never_as_data() {
        let data: Vec<u8> = vec![7; BLOCK];
        let crcs: [u32; 2] = [crc32c(&data), 99];
        let payload: Vec<u8> = [&data[..], &placeholder(99)].concat();
        assert!(may_have_placeholder(&payload) && !may_have_placeholder(&data));
        assert_eq!(Vec::from_iter(placeholders(&payload, crcs.into_iter())), [1]);
        assert_eq!(verify_copy(&payload, crcs.into_iter()), Ok(()));
        assert!(checksum::verify(&payload, &crcs).is_err());
    }

    #[test]
    fn a_corrupt_or_misplaced_placeholder_is_refused() {
        let mut block: Vec<u8> = placeholder(99).to_vec();
        assert!(verify_copy(&block, [98].into_iter()).is_err());
        block[4000] ^= 1;
        assert!(verify_copy(&block, [99].into_iter()).is_err());
    }

    #[test]
    fn a_volume_may_store_the_bytes_of_a_placeholder() {
        let block: Bytes = placeholder(99);
        assert_eq!(placeholders(&block, [crc32c(&block)].into_iter()).count(), 0);
    }
}
