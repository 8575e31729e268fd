//! A chunk: a self-describing extent of a cold or index segment, written as one unit.
//!
//! Its first block holds the magic number, the checksum and the fixed fields. The body follows directly, padded with zeros to whole
//! blocks. The checksum covers everything after the checksum field. A chunk is trusted only because a durable anchor or frame points to
//! it; its own fields (disk, address, epoch, kind) detect misdirected writes and reads.

use bytes::{BufMut, Bytes, BytesMut};
use cairn_api::ids::DiskId;
use cairn_api::units::BLOCK_SIZE;

use crate::checksum::crc32c;
use crate::error::FormatError;
use crate::sealed_block::aligned;
use crate::wire::Reader;

const STRUCTURE: &str = "chunk";
const MAGIC: u64 = u64::from_le_bytes(*b"CAIRNCHK");
const VERSION: u16 = 1;
const CHECKED_FROM: usize = 12;
/// The fixed fields, in bytes: where the body begins.
pub const CHUNK_HEAD_BYTES: usize = 80;
/// The longest chunk in blocks: 1 MiB, as the longest read and write elsewhere.
pub const CHUNK_BLOCKS_MAX: u32 = 256;
/// The longest body in bytes.
pub const CHUNK_BODY_BYTES_MAX: usize = CHUNK_BLOCKS_MAX as usize * BLOCK_SIZE as usize - CHUNK_HEAD_BYTES;

/// The type of a chunk's content.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChunkKind {
    /// Leaf pages of block maps.
    Pages,
    /// A piece of a checkpoint table.
    Table,
    /// The volumes and addresses of the blocks that garbage collection has written after this chunk.
    Moved,
    /// Entries of the directory, which locates the leaf pages of block maps.
    Directory,
}

/// The fields of a chunk's header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChunkInfo {
    /// The disk that the chunk was written to.
    pub disk: DiskId,
    /// The disk block at which the chunk starts.
    pub block: u64,
    /// The epoch (reuse counter) of the chunk's segment.
    pub epoch: u64,
    /// The type of the chunk's content.
    pub kind: ChunkKind,
    /// The generation of the checkpoint that it was written for; 0 for moved blocks.
    pub generation: u64,
    /// The disk block of the same table's previous chunk; 0 if there is none.
    pub previous_block: u64,
    /// The length of the previous chunk, in blocks.
    pub previous_blocks: u32,
}

/// The length in blocks of a chunk whose body has `body_bytes` bytes.
#[allow(clippy::cast_possible_truncation, reason = "bodies are at most 1 MiB")]
pub const fn chunk_blocks(body_bytes: usize) -> u32 {
    (CHUNK_HEAD_BYTES + body_bytes).div_ceil(BLOCK_SIZE as usize) as u32
}

/// Encodes a chunk: whole blocks, page-aligned.
///
/// # Panics
/// If the body is longer than [`CHUNK_BODY_BYTES_MAX`].
#[allow(clippy::cast_possible_truncation, reason = "the body is bounded above")]
pub fn encode(info: &ChunkInfo, body: &[u8]) -> Bytes {
    assert!(body.len() <= CHUNK_BODY_BYTES_MAX, "a chunk of at most 1 MiB");
    let length = (chunk_blocks(body.len()) * BLOCK_SIZE) as usize;
    let mut buffer: BytesMut = aligned(length);
    buffer.put_u64_le(MAGIC);
    buffer.put_u32_le(0); // the checksum, below
    buffer.put_u16_le(VERSION);
    buffer.put_u16_le(match info.kind {
        ChunkKind::Pages => 1,
        ChunkKind::Table => 2,
        ChunkKind::Moved => 3,
        ChunkKind::Directory => 4,
    });
    buffer.put_slice(&info.disk.to_bytes());
    for field in [info.block, info.epoch, info.generation, info.previous_block] {
        buffer.put_u64_le(field);
    }
    buffer.put_u32_le(info.previous_blocks);
    buffer.put_u32_le(body.len() as u32);
    buffer.put_u64_le(0); // reserved
    assert_eq!(
        buffer.len(),
        CHUNK_HEAD_BYTES,
        "the fields are as long as they are declared"
    );
    buffer.put_slice(body);
    buffer.resize(length, 0);
    let crc = crc32c(&buffer[CHECKED_FROM..]);
    buffer[CHECKED_FROM - 4..CHECKED_FROM].copy_from_slice(&crc.to_le_bytes());
    buffer.freeze()
}

/// Whether the bytes start with a chunk's magic number. Nothing else is verified.
pub fn is_chunk(bytes: &Bytes) -> bool {
    bytes.starts_with(&MAGIC.to_le_bytes())
}

/// Decodes a chunk from exactly its blocks. Returns its header, and its body as a slice of `bytes`.
pub fn decode(bytes: &Bytes) -> Result<(ChunkInfo, Bytes), FormatError> {
    let mut reader = Reader::new(STRUCTURE, bytes);
    reader.magic(MAGIC)?;
    let found = reader.u32("checksum")?;
    let computed = crc32c(&bytes[CHECKED_FROM..]);
    FormatError::compare_crc(STRUCTURE, "the chunk", found, computed)?;
    reader.version(VERSION)?;
    let kind = match reader.u16("kind")? {
        1 => ChunkKind::Pages,
        2 => ChunkKind::Table,
        3 => ChunkKind::Moved,
        4 => ChunkKind::Directory,
        found => {
            return Err(reader.unknown(
                "kind",
                u64::from(found),
                "1 pages, 2 table, 3 moved blocks, 4 directory",
            ));
        }
    };
    let info = ChunkInfo {
        disk: reader.disk("disk")?,
        block: reader.u64("block")?,
        epoch: reader.u64("epoch")?,
        kind,
        generation: reader.u64("generation")?,
        previous_block: reader.u64("block of the chunk before")?,
        previous_blocks: reader.u32("length of the chunk before")?,
    };
    let body_bytes = reader.u32("length of the body")? as usize;
    reader.reserved(8)?;
    if body_bytes > reader.remaining() || chunk_blocks(body_bytes) as usize * BLOCK_SIZE as usize != bytes.len() {
        return Err(reader.out_of_range("length of the body", body_bytes as u64, "what its blocks hold"));
    }
    let body = bytes.slice(CHUNK_HEAD_BYTES..CHUNK_HEAD_BYTES + body_bytes);
    reader.take("body", body_bytes)?;
    reader.reserved(reader.remaining())?;
    Ok((info, body))
}

/// The length in blocks that a chunk of a table announces in its first block. Nothing is verified: it says how much to [`decode`].
pub fn table_blocks_of(first_block: &[u8]) -> Option<u32> {
    let mut reader = Reader::new(STRUCTURE, first_block);
    reader.magic(MAGIC).ok()?;
    reader.take("checksum and version", 6).ok()?;
    let is_table: bool = reader.u16("kind").ok()? == 2;
    reader.take("disk, places, epoch and generation", 52).ok()?;
    let body_bytes: usize = reader.u32("length of the body").ok()? as usize;
    (is_table && body_bytes <= CHUNK_BODY_BYTES_MAX).then(|| chunk_blocks(body_bytes))
}
