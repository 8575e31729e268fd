//! A portion: the unit in which a replica receives and stages a volume's block map when it catches up without the log.
//!
//! It contains rows of slots, with the data that the receiver lacks, and a marker in place of the data that it already has.

use bytes::{BufMut, BytesMut};
use cairn_api::ids::LogIndex;
use cairn_api::units::Lba;

use crate::checksum::BlockMismatch;
use crate::entry::{ENTRY_BLOCKS_MAX, LBA_END_MAX};
use crate::error::FormatError;
use crate::wire::Reader;

/// The longest encoded portion, in bytes: with the fixed fields of a frame and of its record it fits one block.
pub const PORTION_BYTES_MAX: usize = 3800;
/// The most data blocks in a portion. It equals the limit of an entry, so that no log record is longer.
pub const PORTION_BLOCKS_MAX: u32 = ENTRY_BLOCKS_MAX;
/// The most slots in a row: those of 2 MiB, which is what a map's leaf holds.
pub const ROW_SLOTS_MAX: u32 = 512;
/// The encoded length of a row, without its checksums.
const ROW_BYTES: usize = 19;
const FIXED_BYTES: usize = 10;

/// The content of a run of blocks in a state transfer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RowContent {
    /// Data that is sent with the row, and the CRC32C of each block.
    Data(Vec<u32>),
    /// Data that is not sent, because the receiver has it at the same address, written by the same log entry.
    Kept,
    /// Allocated zeros.
    Zero,
    /// Trimmed blocks, which hide a clone's base.
    Trimmed,
}

/// A run of consecutive blocks with the same kind of content, written by the same log entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Row {
    /// The address of the first block.
    pub lba: Lba,
    /// The number of blocks, 1 to [`ROW_SLOTS_MAX`].
    pub slots: u32,
    /// The Raft index of the entry that wrote the blocks.
    pub birth: LogIndex,
    /// Whether the blocks are sent, kept, zeros or trimmed.
    pub content: RowContent,
}

impl Row {
    /// The row's encoded length in bytes.
    pub const fn encoded_len(&self) -> usize {
        match &self.content {
            RowContent::Data(crcs) => ROW_BYTES + 4 * crcs.len(),
            RowContent::Kept | RowContent::Zero | RowContent::Trimmed => ROW_BYTES,
        }
    }

    /// The number of data blocks that are sent with the row.
    pub const fn data_blocks(&self) -> u32 {
        match self.content {
            RowContent::Data(_) => self.slots,
            RowContent::Kept | RowContent::Zero | RowContent::Trimmed => 0,
        }
    }
}

/// One piece of a state transfer: runs of blocks from the live volume, or from one snapshot's delta.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Portion {
    /// The Raft index of the snapshot whose delta has the rows; 0 for the live volume.
    pub owner: LogIndex,
    /// The runs of blocks, in address order.
    pub rows: Vec<Row>,
}

impl Portion {
    /// Length of the encoded portion in bytes.
    pub fn encoded_len(&self) -> usize {
        FIXED_BYTES + self.rows.iter().map(Row::encoded_len).sum::<usize>()
    }

    /// The number of data blocks that are sent with the portion.
    pub fn data_blocks(&self) -> u32 {
        self.rows.iter().map(Row::data_blocks).sum()
    }

    /// The checksums of the portion's data blocks, in order.
    pub fn crcs(&self) -> impl Iterator<Item = u32> + '_ {
        self.rows.iter().flat_map(|row| {
            match &row.content {
                RowContent::Data(crcs) => crcs.as_slice(),
                RowContent::Kept | RowContent::Zero | RowContent::Trimmed => &[],
            }
            .iter()
            .copied()
        })
    }

    /// Verifies the data that came with the portion against its checksums.
    pub fn verify(&self, payload: &[u8]) -> Result<(), BlockMismatch> {
        let crcs: Vec<u32> = self.crcs().collect();
        crate::lost::verify_copy(payload, crcs.iter().copied())
    }

    /// Whether the portion is non-empty, sorted, and within all size and address limits.
    pub fn is_sound(&self) -> bool {
        let is_sound = |row: &Row| {
            let counted = match &row.content {
                RowContent::Data(crcs) => crcs.len() == row.slots as usize,
                RowContent::Kept | RowContent::Zero | RowContent::Trimmed => true,
            };
            let end = row.lba.0.checked_add(u64::from(row.slots));
            counted && (1..=ROW_SLOTS_MAX).contains(&row.slots) && end.is_some_and(|end| end <= LBA_END_MAX)
        };
        let is_rising = |pair: &[Row]| pair[0].lba.0 + u64::from(pair[0].slots) <= pair[1].lba.0;
        let fits = self.encoded_len() <= PORTION_BYTES_MAX && self.data_blocks() <= PORTION_BLOCKS_MAX;
        fits && !self.rows.is_empty() && self.rows.iter().all(is_sound) && self.rows.windows(2).all(is_rising)
    }

    /// # Panics
    /// If the portion breaks its limits, because a receiver or a recovery would refuse it.
    pub(crate) fn encode_into(&self, buffer: &mut BytesMut) {
        assert!(self.is_sound(), "a portion within its bounds");
        buffer.put_u64_le(self.owner.0);
        #[allow(clippy::cast_possible_truncation, reason = "bounded by PORTION_BYTES_MAX")]
        buffer.put_u16_le(self.rows.len() as u16);
        for row in &self.rows {
            buffer.put_u64_le(row.lba.0);
            #[allow(clippy::cast_possible_truncation, reason = "bounded by ROW_SLOTS_MAX")]
            buffer.put_u16_le(row.slots as u16);
            buffer.put_u8(match row.content {
                RowContent::Data(_) => 1,
                RowContent::Kept => 2,
                RowContent::Zero => 3,
                RowContent::Trimmed => 4,
            });
            buffer.put_u64_le(row.birth.0);
            if let RowContent::Data(crcs) = &row.content {
                crcs.iter().for_each(|crc| buffer.put_u32_le(*crc));
            }
        }
    }

    pub(crate) fn take(reader: &mut Reader<'_>) -> Result<Self, FormatError> {
        let owner = LogIndex(reader.u64("owner")?);
        let count = usize::from(reader.u16("row count")?);
        if count == 0 || count > PORTION_BYTES_MAX / ROW_BYTES || count > reader.remaining() / ROW_BYTES {
            return Err(reader.out_of_range("row count", count as u64, "1 to 200, all within the portion"));
        }
        let mut rows = Vec::with_capacity(count);
        for _ in 0..count {
            rows.push(take_row(reader)?);
        }
        let portion = Self { owner, rows };
        if portion.is_sound() {
            Ok(portion)
        } else {
            let expected = "rising rows within 2^51 blocks, at most 256 blocks of data and 3,800 bytes";
            Err(reader.out_of_range("rows of a portion", count as u64, expected))
        }
    }
}

fn take_row(reader: &mut Reader<'_>) -> Result<Row, FormatError> {
    let lba = Lba(reader.u64("first block")?);
    let slots = u32::from(reader.u16("slot count")?);
    if !(1..=ROW_SLOTS_MAX).contains(&slots) {
        return Err(reader.out_of_range("slot count", u64::from(slots), "1 to 512"));
    }
    let kind = reader.u8("kind of row")?;
    let birth = LogIndex(reader.u64("birth")?);
    let content = match kind {
        1 => {
            let crcs = (0..slots).map(|_| reader.u32("checksum")).collect::<Result<_, _>>()?;
            RowContent::Data(crcs)
        }
        2 => RowContent::Kept,
        3 => RowContent::Zero,
        4 => RowContent::Trimmed,
        found => return Err(reader.unknown("kind of row", u64::from(found), "1 data, 2 kept, 3 zero, 4 trimmed")),
    };
    Ok(Row {
        lba,
        slots,
        birth,
        content,
    })
}
