//! The anchor: the pointer to the start of a disk's log and to the table of its last checkpoint.
//!
//! There are two anchors, written alternately so that one is always intact; the one with the higher generation is current. Formatting
//! writes both with generation 0, which means that there is no checkpoint yet and the log starts at its genesis.

use bytes::{BufMut, Bytes};
use cairn_api::ids::DiskId;
use cairn_api::units::BLOCK_SIZE;

use crate::error::FormatError;
use crate::sealed_block;
use crate::wire::Reader;

const STRUCTURE: &str = "anchor";
const MAGIC: u64 = u64::from_le_bytes(*b"CAIRNANC");
const VERSION: u16 = 1;
/// Length of an encoded anchor in bytes.
pub const ANCHOR_BYTES: usize = BLOCK_SIZE as usize;
/// Byte offsets of the two anchors on the disk: in the first MiB, after the superblock, and far enough apart that one
/// misdirected write of a few blocks does not hit both.
pub const ANCHOR_OFFSETS: [u64; 2] = [64 << 10, 128 << 10];

/// The first frame of the log that is still needed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogBeginning {
    /// The segment that starts with this frame.
    pub segment: u32,
    /// The epoch (reuse counter) of that segment.
    pub epoch: u64,
    /// The log's incarnation, which rises each time the log is opened, when the segment was started.
    pub incarnation: u64,
    /// The frame's sequence number.
    pub sequence: u64,
    /// The checksum chain value of the previous frame.
    pub chain_before: u64,
}

/// The location of a checkpoint table's last chunk. Each chunk points to the previous one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TablePlace {
    /// The disk block at which the last chunk starts.
    pub block: u64,
    /// The length of the last chunk, in blocks.
    pub blocks: u32,
    /// The total number of chunks in the table.
    pub chunks: u32,
}

/// The checkpoint that an anchor points to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CheckpointPlace {
    /// The first log frame that recovery must replay.
    pub begins: LogBeginning,
    /// The location of the checkpoint table.
    pub table: TablePlace,
}

/// One of the two anchors of a disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Anchor {
    /// The id of the disk, which tells this anchor from one that an earlier formatting of the device left behind.
    pub disk: DiskId,
    /// The checkpoint's generation, which rises by one with each checkpoint; 0 for a newly formatted disk.
    pub generation: u64,
    /// The checkpoint; `None` with generation 0 only.
    pub checkpoint: Option<CheckpointPlace>,
}

impl Anchor {
    /// The anchor that formatting writes to both locations.
    pub const fn formatted(disk: DiskId) -> Self {
        Self {
            disk,
            generation: 0,
            checkpoint: None,
        }
    }

    /// Byte offset on the disk at which this generation is written.
    pub const fn offset(&self) -> u64 {
        ANCHOR_OFFSETS[(self.generation % 2) as usize]
    }

    /// The 4 KiB to be written; page-aligned.
    ///
    /// # Panics
    /// If generation 0 names a checkpoint or another generation none.
    pub fn encode(&self) -> Bytes {
        assert_eq!(
            self.generation > 0,
            self.checkpoint.is_some(),
            "only a checkpoint raises the generation"
        );
        sealed_block::seal(MAGIC, |block| {
            block.put_u16_le(VERSION);
            block.put_u16_le(0); // flags
            block.put_slice(&self.disk.to_bytes());
            block.put_u64_le(self.generation);
            let Some(CheckpointPlace { begins, table }) = self.checkpoint else {
                return;
            };
            block.put_u32_le(begins.segment);
            for field in [
                begins.epoch,
                begins.incarnation,
                begins.sequence,
                begins.chain_before,
                table.block,
            ] {
                block.put_u64_le(field);
            }
            block.put_u32_le(table.blocks);
            block.put_u32_le(table.chunks);
        })
    }

    /// Decodes an anchor: exactly 4 KiB.
    pub fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        let mut reader = sealed_block::open(STRUCTURE, MAGIC, bytes)?;
        reader.version(VERSION)?;
        reader.no_flags()?;
        let disk = reader.disk("disk")?;
        let generation = reader.u64("generation")?;
        let checkpoint = if generation == 0 {
            None
        } else {
            Some(take_checkpoint(&mut reader)?)
        };
        reader.reserved(reader.remaining())?;
        Ok(Self {
            disk,
            generation,
            checkpoint,
        })
    }
}

fn take_checkpoint(reader: &mut Reader<'_>) -> Result<CheckpointPlace, FormatError> {
    let begins = LogBeginning {
        segment: reader.u32("segment")?,
        epoch: reader.u64("epoch")?,
        incarnation: reader.u64("incarnation")?,
        sequence: reader.u64("first sequence")?,
        chain_before: reader.u64("chain value")?,
    };
    let table = TablePlace {
        block: reader.u64("place of the table")?,
        blocks: reader.u32("length of the table's last chunk")?,
        chunks: reader.u32("chunks of the table")?,
    };
    for (field, value) in [
        ("epoch", begins.epoch),
        ("incarnation", begins.incarnation),
        ("first sequence", begins.sequence),
        ("place of the table", table.block),
        ("length of the table's last chunk", u64::from(table.blocks)),
        ("chunks of the table", u64::from(table.chunks)),
    ] {
        if value == 0 {
            return Err(reader.out_of_range(field, value, "at least 1"));
        }
    }
    Ok(CheckpointPlace { begins, table })
}
