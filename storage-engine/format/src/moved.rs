//! The body of a chunk of blocks that garbage collection has moved: the volumes and addresses of those blocks, in order.
//!
//! It is a list of runs. The blocks themselves, as many as the runs name, directly follow the chunk, and are covered by the checksums
//! in the block maps.
//!
//! On a disk with large maps, a run of zero bytes and a [`Stamp`] for each block follow the list. Earlier releases cannot decode such
//! a body, and search the maps for the chunk's blocks instead.

use bytes::{BufMut, BytesMut};
use cairn_api::ids::GroupId;

use crate::error::FormatError;
use crate::wire::Reader;

const STRUCTURE: &str = "names of moved blocks";
/// Bytes of an encoded run.
const RUN_BYTES: usize = 20;
/// The most blocks that one chunk of moved blocks describes, which equals the limit of one log entry.
pub const MOVED_BLOCKS_MAX: usize = 256;

/// A run of consecutive blocks of one volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MovedBlocks {
    /// The volume. For the meta group, `lba` is the index of a log entry instead of an address.
    pub group: GroupId,
    /// The address of the first block.
    pub lba: u64,
    /// Blocks, at least 1.
    pub blocks: u32,
}

/// A moved block's write index and checksum. With them, the block can be verified and moved again without reading its
/// block map leaf.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stamp {
    /// The Raft index of the entry that wrote the block; at most 48 bits.
    pub birth: u64,
    /// The block's CRC32C.
    pub crc: u32,
}

/// Encodes runs of moved blocks, followed by `stamps`, which has either one stamp per block or none.
pub fn encode_stamped(runs: &[MovedBlocks], stamps: &[Stamp]) -> BytesMut {
    let mut body: BytesMut = encode(runs);
    if !stamps.is_empty() {
        body.put_bytes(0, RUN_BYTES);
    }
    for stamp in stamps {
        body.put_uint_le(stamp.birth, 6);
        body.put_u32_le(stamp.crc);
    }
    body
}

/// Decodes runs of moved blocks, and their stamps if there are any.
pub fn decode_stamped(body: &[u8]) -> Result<(Vec<MovedBlocks>, Vec<Stamp>), FormatError> {
    let Some(count @ 1..) = body.chunks(RUN_BYTES).position(|run| run == [0; RUN_BYTES]) else {
        return Ok((decode(body)?, Vec::new()));
    };
    let runs: Vec<MovedBlocks> = decode(&body[..count * RUN_BYTES])?;
    let mut reader = Reader::new(STRUCTURE, &body[(count + 1) * RUN_BYTES..]);
    let take = |_| {
        Ok(Stamp {
            birth: reader.u48("birth")?,
            crc: reader.u32("checksum")?,
        })
    };
    let stamps: Vec<Stamp> = runs
        .iter()
        .flat_map(|run| 0..run.blocks)
        .map(take)
        .collect::<Result<_, FormatError>>()?;
    reader.end()?;
    Ok((runs, stamps))
}

/// Encodes runs of moved blocks, without stamps.
pub fn encode(runs: &[MovedBlocks]) -> BytesMut {
    let mut body = BytesMut::with_capacity(RUN_BYTES * runs.len());
    for run in runs {
        body.put_u64_le(run.group.0);
        body.put_u64_le(run.lba);
        body.put_u32_le(run.blocks);
    }
    body
}

/// Decodes runs of moved blocks from a body without stamps.
pub fn decode(body: &[u8]) -> Result<Vec<MovedBlocks>, FormatError> {
    let mut reader = Reader::new(STRUCTURE, body);
    let mut runs = Vec::with_capacity(body.len() / RUN_BYTES);
    let mut blocks = 0_u64;
    while reader.remaining() > 0 {
        let run = MovedBlocks {
            group: GroupId(reader.u64("group")?),
            lba: reader.u64("first block")?,
            blocks: reader.u32("blocks")?,
        };
        blocks += u64::from(run.blocks);
        if run.blocks == 0 || blocks > MOVED_BLOCKS_MAX as u64 {
            return Err(reader.out_of_range("blocks", u64::from(run.blocks), "1 to 256 in all"));
        }
        runs.push(run);
    }
    Ok(runs)
}
