//! The header of a replicated entry: what Raft's `Entry.data` holds, a disk frame's record holds, and a peer frame
//! carries. The payload is never in it; it travels beside the header as `Bytes` and is written to the log once.

use std::ops::Range;

use bytes::{BufMut, Bytes, BytesMut};
use cairn_api::history::Point;
use cairn_api::holder::Holder;
use cairn_api::ids::{Epoch, LogIndex, SnapshotId, Term};
use cairn_api::units::{BLOCK_SIZE, Lba};

use crate::checksum::{self, BlockMismatch};
use crate::error::FormatError;
use crate::member::MemberChange;
use crate::reservations;
use crate::standing::Standing;
use crate::wire::Reader;

/// The longest payload of one entry, in blocks (1 MiB). The gateway splits longer requests.
pub const ENTRY_BLOCKS_MAX: u32 = 256;

/// The longest encoded header, in bytes. A full write takes 1,044, and a full table of reservations 1,278.
pub const HEADER_BYTES_MAX: usize = 1280;

/// The longest [`EntryHeader::Command`], in bytes.
pub const COMMAND_BYTES_MAX: u32 = ENTRY_BLOCKS_MAX * BLOCK_SIZE;

/// The exclusive upper bound on a volume's block addresses, so that byte offsets fit in 63 bits.
pub const LBA_END_MAX: u64 = 1 << 51;

/// The version of the encoding: its first byte.
const VERSION: u8 = 1;
const STRUCTURE: &str = "entry header";
const OP_WRITE: u8 = 1;
const OP_ZERO: u8 = 2;
const OP_ATTACH: u8 = 3;
const OP_COMMAND: u8 = 4;
const OP_MEMBERS: u8 = 5;
const OP_RESIZE: u8 = 6;
const OP_SNAPSHOT_CREATE: u8 = 7;
const OP_SNAPSHOT_DELETE: u8 = 8;
const OP_FILL: u8 = 9;
const OP_RESERVATIONS: u8 = 10;
const OP_KEEP: u8 = 11;
const OP_REVERT: u8 = 12;
const OP_ELIDED: u8 = 13;
const OP_STANDING: u8 = 14;
const OPS_KNOWN: &str = "1 write, 2 zero, 3 attach, 4 command, 5 members, 6 resize, 7 snapshot, \
                         8 deletion of a snapshot, 9 fill, 10 reservations, 11 keep, 12 revert, 13 elided, 14 standing";
/// Flag of [`OP_ZERO`]: keep the range allocated.
const FLAG_ALLOCATE: u16 = 1;
/// Flag of an entry that creates or deletes a recovery point. Earlier releases refuse it, instead of using up all
/// snapshot ids.
const FLAG_POINT: u16 = 1;

/// Identifies a Raft log entry. An entry with the same index and another term came from another leader.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct EntryId {
    /// The entry's index in the log.
    pub index: LogIndex,
    /// The term in which the entry was proposed.
    pub term: Term,
}

/// What an entry does when it is applied.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum EntryHeader {
    /// Writes whole blocks. Refused when applied if `epoch` is not the group's.
    Write {
        /// The epoch of the attachment under which the write was issued.
        epoch: Epoch,
        /// First block.
        lba: Lba,
        /// CRC32C of each 4 KiB block of the payload, in order; 1 to [`ENTRY_BLOCKS_MAX`] of them.
        block_crcs: Vec<u32>,
    },
    /// Makes a range read as zeros. No payload.
    Zero {
        /// The epoch of the attachment under which the request was issued.
        epoch: Epoch,
        /// First block.
        lba: Lba,
        /// Blocks, at least 1.
        blocks: u64,
        /// Keep the range allocated instead of leaving a hole.
        allocate: bool,
    },
    /// Attaches the volume to a new holder, and raises the epoch to `epoch`. Refused unless `epoch` is the group's plus
    /// one.
    Attach {
        /// The new attachment's epoch, which fences all earlier ones.
        epoch: Epoch,
        /// The new writer; [`Holder::NOBODY`] detaches.
        holder: Holder,
    },
    /// A command of the meta group's state machine. The payload is `length` bytes, zero-padded to whole blocks.
    Command {
        /// Bytes of the command, without padding; 1 to 1 MiB.
        length: u32,
        /// CRC32C of each 4 KiB block of the padded payload.
        block_crcs: Vec<u32>,
    },
    /// A change of the group's membership. No payload.
    Members {
        /// The membership change.
        change: MemberChange,
    },
    /// Expands the volume. It is idempotent: a volume that is already this large stays unchanged. No payload.
    Resize {
        /// The new size in blocks, 1 to [`LBA_END_MAX`].
        size_blocks: u64,
    },
    /// Takes a snapshot of the volume at this point of the log. It is ignored unless its id is above every id that was
    /// created or deleted before. No payload.
    SnapshotCreate {
        /// The id of the snapshot within its volume.
        snapshot: SnapshotId,
    },
    /// Deletes a snapshot, and prevents any later creation with this id. No payload.
    SnapshotDelete {
        /// The id of the snapshot within its volume.
        snapshot: SnapshotId,
    },
    /// One step of flattening: copies blocks of a clone's base into its holes. It applies only if the clone is
    /// flattened up to exactly `lba`, so duplicated or reordered steps are harmless.
    Fill {
        /// The block up to which the clone was flattened before this entry.
        lba: Lba,
        /// The number of blocks from `lba` on that need no copy.
        skip: u64,
        /// CRC32C of each block of the payload, which goes after the skipped blocks. There are at most
        /// [`ENTRY_BLOCKS_MAX`], and at least one if nothing is skipped.
        block_crcs: Vec<u32>,
    },
    /// Replaces the table of persistent reservations. Refused when applied if `epoch` is not the group's. No payload.
    Reservations {
        /// The epoch of the attachment under which the request was issued.
        epoch: Epoch,
        /// The new table of persistent reservations, as opaque bytes.
        table: Vec<u8>,
    },
    /// Turns a recovery point into an ordinary snapshot with a new id. If the point is gone, the id is still used up.
    /// No payload.
    Keep {
        /// The snapshot id that the recovery point gets.
        snapshot: SnapshotId,
        /// The recovery point to keep.
        point: SnapshotId,
    },
    /// Starts a revert: takes an undo snapshot, and attaches the volume to the revert. If the volume is attached, is
    /// not flattened or lacks the target, only the snapshot's id is used up. No payload.
    Revert {
        /// The id of the snapshot of the present content.
        snapshot: SnapshotId,
        /// The snapshot to write back.
        target: SnapshotId,
    },
    /// What a witness gets in place of a write, a trim or a fill that the data replicas have (`docs/internals/witness.md`). It is never
    /// proposed, and is committed wherever it is found. No payload.
    Elided {
        /// If the entry replaces a flattening step: the range of blocks that the step covers.
        filled: Option<Range<u64>>,
    },
    /// Raises the bounds below which catalogue revisions and connections are stale for this volume. No payload.
    Standing(Standing),
}

impl EntryHeader {
    /// The attachment's epoch, if the entry takes effect only under that one.
    pub const fn epoch(&self) -> Option<Epoch> {
        match self {
            Self::Write { epoch, .. } | Self::Zero { epoch, .. } | Self::Reservations { epoch, .. } => Some(*epoch),
            _ => None,
        }
    }

    /// Blocks of payload that travel with the entry.
    #[allow(clippy::cast_possible_truncation, reason = "bounded by ENTRY_BLOCKS_MAX")]
    pub fn payload_blocks(&self) -> u32 {
        self.block_crcs().len() as u32
    }

    /// CRC32C of each payload block.
    pub fn block_crcs(&self) -> &[u32] {
        match self {
            Self::Write { block_crcs, .. } | Self::Command { block_crcs, .. } | Self::Fill { block_crcs, .. } => {
                block_crcs
            }
            Self::Zero { .. }
            | Self::Attach { .. }
            | Self::Members { .. }
            | Self::Resize { .. }
            | Self::Reservations { .. }
            | Self::Keep { .. }
            | Self::Revert { .. }
            | Self::Elided { .. }
            | Self::Standing(_)
            | Self::SnapshotCreate { .. }
            | Self::SnapshotDelete { .. } => &[],
        }
    }

    /// Length of the encoded header in bytes.
    pub fn encoded_len(&self) -> usize {
        4 + match self {
            Self::Write { block_crcs, .. } | Self::Fill { block_crcs, .. } => 16 + 4 * block_crcs.len(),
            Self::Zero { .. } | Self::Attach { .. } => 24,
            Self::Keep { .. } | Self::Revert { .. } | Self::Elided { filled: Some(_) } => 16,
            Self::Elided { filled: None } => 0,
            Self::Standing(_) => Standing::BYTES,
            Self::Command { block_crcs, .. } => 4 + 4 * block_crcs.len(),
            Self::Reservations { table, .. } => 8 + reservations::encoded_len(table),
            Self::Members { change } => change.encoded_len(),
            Self::Resize { .. } | Self::SnapshotCreate { .. } | Self::SnapshotDelete { .. } => 8,
        }
    }

    /// Encodes into a buffer of its own.
    pub fn encode(&self) -> Bytes {
        let mut buffer = BytesMut::with_capacity(self.encoded_len());
        self.encode_into(&mut buffer);
        buffer.freeze()
    }

    /// Appends the encoded header.
    ///
    /// # Panics
    /// If the header breaks the bounds that its fields state: such an entry must never reach a log.
    pub fn encode_into(&self, buffer: &mut BytesMut) {
        buffer.put_u8(VERSION);
        match self {
            Self::Write { epoch, lba, block_crcs } => {
                assert!(
                    (1..=ENTRY_BLOCKS_MAX as usize).contains(&block_crcs.len()),
                    "a write of 1 to 256 blocks"
                );
                assert!(
                    range_fits(*lba, block_crcs.len() as u64),
                    "a write within the largest volume"
                );
                put_op(buffer, OP_WRITE, 0);
                buffer.put_u64_le(epoch.0);
                buffer.put_u64_le(lba.0);
                put_crcs(buffer, block_crcs);
            }
            Self::Zero {
                epoch,
                lba,
                blocks,
                allocate,
            } => {
                assert!(
                    *blocks > 0 && range_fits(*lba, *blocks),
                    "a range within the largest volume"
                );
                put_op(buffer, OP_ZERO, if *allocate { FLAG_ALLOCATE } else { 0 });
                buffer.put_u64_le(epoch.0);
                buffer.put_u64_le(lba.0);
                buffer.put_u64_le(*blocks);
            }
            Self::Attach { epoch, holder } => {
                put_op(buffer, OP_ATTACH, 0);
                buffer.put_u64_le(epoch.0);
                buffer.put_slice(&holder.to_bytes());
            }
            Self::Command { length, block_crcs } => {
                assert!((1..=COMMAND_BYTES_MAX).contains(length), "a command of 1 byte to 1 MiB");
                assert_eq!(
                    length.div_ceil(BLOCK_SIZE) as usize,
                    block_crcs.len(),
                    "a checksum for each block"
                );
                put_op(buffer, OP_COMMAND, 0);
                buffer.put_u32_le(*length);
                put_crcs(buffer, block_crcs);
            }
            Self::Members { change } => {
                put_op(buffer, OP_MEMBERS, 0);
                change.encode_into(buffer);
            }
            Self::Resize { size_blocks } => put_resize(buffer, *size_blocks),
            Self::SnapshotCreate { snapshot } => put_snapshots(buffer, OP_SNAPSHOT_CREATE, [*snapshot]),
            Self::SnapshotDelete { snapshot } => put_snapshots(buffer, OP_SNAPSHOT_DELETE, [*snapshot]),
            Self::Fill { lba, skip, block_crcs } => put_fill(buffer, *lba, *skip, block_crcs),
            Self::Keep { snapshot, point } => put_snapshots(buffer, OP_KEEP, [*snapshot, *point]),
            Self::Revert { snapshot, target } => put_snapshots(buffer, OP_REVERT, [*snapshot, *target]),
            Self::Elided { filled } => put_elided(buffer, filled.as_ref()),
            Self::Standing(standing) => put_standing(buffer, standing),
            Self::Reservations { epoch, table } => {
                put_op(buffer, OP_RESERVATIONS, 0);
                buffer.put_u64_le(epoch.0);
                reservations::put(buffer, table);
            }
        }
    }

    /// Decodes a header: all of `bytes`.
    pub fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        Ok(match View::decode(bytes)? {
            View::Write { epoch, lba, crcs } => Self::Write {
                epoch,
                lba,
                block_crcs: crcs.iter().collect(),
            },
            View::Zero {
                epoch,
                lba,
                blocks,
                allocate,
            } => Self::Zero {
                epoch,
                lba,
                blocks,
                allocate,
            },
            View::Attach { epoch, holder } => Self::Attach { epoch, holder },
            View::Command { length, crcs } => Self::Command {
                length,
                block_crcs: crcs.iter().collect(),
            },
            View::Reservations { epoch, table } => Self::Reservations {
                epoch,
                table: table.to_vec(),
            },
            View::Members { change } => Self::Members { change },
            View::Resize { size_blocks } => Self::Resize { size_blocks },
            View::SnapshotCreate { snapshot } => Self::SnapshotCreate { snapshot },
            View::SnapshotDelete { snapshot } => Self::SnapshotDelete { snapshot },
            View::Elided(filled) => Self::Elided { filled },
            View::Standing(standing) => Self::Standing(standing),
            View::Keep(snapshot, point) => Self::Keep { snapshot, point },
            View::Revert(snapshot, target) => Self::Revert { snapshot, target },
            View::Fill { lba, skip, crcs } => Self::Fill {
                lba,
                skip,
                block_crcs: crcs.iter().collect(),
            },
        })
    }

    /// Whether an encoded header is a membership change, which Raft handles as a configuration change.
    pub fn is_members(header: &[u8]) -> bool {
        header.get(1) == Some(&OP_MEMBERS)
    }

    /// Whether an encoded header is that of [`Self::Elided`].
    pub fn is_elided(header: &[u8]) -> bool {
        header.get(1) == Some(&OP_ELIDED)
    }

    /// What a witness gets in place of an encoded header; `None` if the entry changes no block.
    pub fn elide(header: &[u8]) -> Option<Bytes> {
        const PLAIN: &[u8] = &[VERSION, OP_ELIDED, 0, 0];
        match *header.get(1)? {
            OP_WRITE | OP_ZERO => Some(Bytes::from_static(PLAIN)),
            OP_FILL => match View::decode(header).ok()? {
                View::Fill { lba, skip, crcs } => {
                    let filled: Option<Range<u64>> = Some(lba.0..lba.0 + skip + u64::from(crcs.count()));
                    Some(Self::Elided { filled }.encode())
                }
                _ => None,
            },
            _ => None,
        }
    }
}

/// A decoded header whose checksums are still in encoded form.
enum View<'a> {
    Write {
        epoch: Epoch,
        lba: Lba,
        crcs: BlockCrcs<'a>,
    },
    Zero {
        epoch: Epoch,
        lba: Lba,
        blocks: u64,
        allocate: bool,
    },
    Attach {
        epoch: Epoch,
        holder: Holder,
    },
    Command {
        length: u32,
        crcs: BlockCrcs<'a>,
    },
    Members {
        change: MemberChange,
    },
    Resize {
        size_blocks: u64,
    },
    SnapshotCreate {
        snapshot: SnapshotId,
    },
    SnapshotDelete {
        snapshot: SnapshotId,
    },
    Fill {
        lba: Lba,
        skip: u64,
        crcs: BlockCrcs<'a>,
    },
    Reservations {
        epoch: Epoch,
        table: &'a [u8],
    },
    Keep(SnapshotId, SnapshotId),
    Revert(SnapshotId, SnapshotId),
    Elided(Option<Range<u64>>),
    Standing(Standing),
}

impl<'a> View<'a> {
    fn decode(bytes: &'a [u8]) -> Result<Self, FormatError> {
        let mut reader = Reader::new(STRUCTURE, bytes);
        let (op, flags) = take_op(&mut reader)?;
        let view = match op {
            OP_WRITE => {
                let epoch = Epoch(reader.u64("epoch")?);
                let lba = Lba(reader.u64("first block")?);
                let crcs = BlockCrcs::take(&mut reader)?;
                check_range(&reader, lba, u64::from(crcs.count()))?;
                Self::Write { epoch, lba, crcs }
            }
            OP_ZERO => {
                let epoch = Epoch(reader.u64("epoch")?);
                let lba = Lba(reader.u64("first block")?);
                let blocks = reader.u64("block count")?;
                check_range(&reader, lba, blocks)?;
                Self::Zero {
                    epoch,
                    lba,
                    blocks,
                    allocate: flags & FLAG_ALLOCATE != 0,
                }
            }
            OP_ATTACH => Self::Attach {
                epoch: Epoch(reader.u64("epoch")?),
                holder: reader.holder("holder")?,
            },
            OP_MEMBERS => Self::Members {
                change: MemberChange::take(&mut reader)?,
            },
            OP_RESIZE => Self::Resize {
                size_blocks: take_size(&mut reader)?,
            },
            OP_SNAPSHOT_CREATE => Self::SnapshotCreate {
                snapshot: take_flagged(&mut reader, flags)?,
            },
            OP_SNAPSHOT_DELETE => Self::SnapshotDelete {
                snapshot: take_flagged(&mut reader, flags)?,
            },
            OP_RESERVATIONS => Self::Reservations {
                epoch: Epoch(reader.u64("epoch")?),
                table: reservations::take(&mut reader)?,
            },
            OP_KEEP => Self::Keep(take_snapshot(&mut reader)?, take_snapshot(&mut reader)?),
            OP_REVERT => Self::Revert(take_snapshot(&mut reader)?, take_snapshot(&mut reader)?),
            OP_FILL => Self::take_fill(&mut reader)?,
            OP_ELIDED => Self::Elided(take_filled(&mut reader)?),
            OP_STANDING => Self::Standing(Standing::take(&mut reader)?),
            _ => {
                let (length, crcs) = take_command(&mut reader)?;
                Self::Command { length, crcs }
            }
        };
        reader.end()?;
        Ok(view)
    }

    fn take_fill(reader: &mut Reader<'a>) -> Result<Self, FormatError> {
        let lba = Lba(reader.u64("first block")?);
        let skip: u64 = reader.u64("blocks skipped")?;
        let crcs: BlockCrcs<'a> = match reader.remaining() {
            0 => BlockCrcs { encoded: &[] },
            _ => BlockCrcs::take(reader)?,
        };
        check_range(reader, lba, skip.saturating_add(u64::from(crcs.count())))?;
        Ok(Self::Fill { lba, skip, crcs })
    }
}

/// The checksums of an entry's payload, still in encoded form: what a receiver needs to check the payload, without an
/// allocation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BlockCrcs<'a> {
    encoded: &'a [u8],
}

impl<'a> BlockCrcs<'a> {
    /// Validates an encoded header and returns its checksums. Raft's own no-op has an empty header and no checksums.
    pub fn of_header(header: &'a [u8]) -> Result<Self, FormatError> {
        if header.is_empty() {
            return Ok(Self { encoded: &[] });
        }
        Ok(match View::decode(header)? {
            View::Write { crcs, .. } | View::Command { crcs, .. } | View::Fill { crcs, .. } => crcs,
            _ => Self { encoded: &[] },
        })
    }

    /// Reads the rest of a header as checksums, of which there must be at least one.
    fn take(reader: &mut Reader<'a>) -> Result<Self, FormatError> {
        let bytes = reader.remaining();
        if !bytes.is_multiple_of(4) || bytes == 0 || bytes > 4 * ENTRY_BLOCKS_MAX as usize {
            return Err(reader.out_of_range("length of the checksums", bytes as u64, "4 to 1,024 bytes, 4 a block"));
        }
        Ok(Self {
            encoded: reader.take("checksums", bytes)?,
        })
    }

    /// Blocks of payload.
    #[allow(clippy::cast_possible_truncation, reason = "bounded by ENTRY_BLOCKS_MAX")]
    pub const fn count(&self) -> u32 {
        (self.encoded.len() / 4) as u32
    }

    /// Each checksum in order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = u32> + Clone + use<'a> {
        self.encoded
            .as_chunks::<4>()
            .0
            .iter()
            .map(|crc| u32::from_le_bytes(*crc))
    }

    /// Verifies each block of a payload against these checksums.
    pub fn verify(&self, payload: &[u8]) -> Result<(), BlockMismatch> {
        checksum::verify_with(payload, self.iter())
    }

    /// Like [`Self::verify`], for payload from another replica, which may contain [placeholders](crate::lost) for lost
    /// blocks.
    pub fn verify_copy(&self, payload: &[u8]) -> Result<(), BlockMismatch> {
        crate::lost::verify_copy(payload, self.iter())
    }
}

fn put_op(buffer: &mut BytesMut, op: u8, flags: u16) {
    buffer.put_u8(op);
    buffer.put_u16_le(flags);
}

fn point_flag(snapshot: SnapshotId) -> u16 {
    Point::of(snapshot).map_or(0, |_| FLAG_POINT)
}

fn put_snapshots<const N: usize>(buffer: &mut BytesMut, op: u8, snapshots: [SnapshotId; N]) {
    put_op(buffer, op, if N == 1 { point_flag(snapshots[0]) } else { 0 });
    for snapshot in snapshots {
        buffer.put_u64_le(snapshot.0);
    }
}

fn put_fill(buffer: &mut BytesMut, lba: Lba, skip: u64, block_crcs: &[u32]) {
    let blocks = block_crcs.len() as u64;
    assert!(blocks <= u64::from(ENTRY_BLOCKS_MAX), "a fill of at most 256 blocks");
    let is_somewhere = skip
        .checked_add(blocks)
        .is_some_and(|all| all > 0 && range_fits(lba, all));
    assert!(is_somewhere, "a fill within the largest volume that gets on");
    put_op(buffer, OP_FILL, 0);
    buffer.put_u64_le(lba.0);
    buffer.put_u64_le(skip);
    put_crcs(buffer, block_crcs);
}

fn put_resize(buffer: &mut BytesMut, size_blocks: u64) {
    assert!((1..=LBA_END_MAX).contains(&size_blocks), "a size of 1 to 2^51 blocks");
    put_op(buffer, OP_RESIZE, 0);
    buffer.put_u64_le(size_blocks);
}

fn put_standing(buffer: &mut BytesMut, standing: &Standing) {
    put_op(buffer, OP_STANDING, 0);
    standing.encode_into(buffer);
}

fn put_elided(buffer: &mut BytesMut, filled: Option<&Range<u64>>) {
    put_op(buffer, OP_ELIDED, 0);
    if let Some(filled) = filled {
        assert!(
            !filled.is_empty() && filled.end <= LBA_END_MAX,
            "a fill within the largest volume that gets on"
        );
        buffer.put_u64_le(filled.start);
        buffer.put_u64_le(filled.end - filled.start);
    }
}

fn take_filled(reader: &mut Reader<'_>) -> Result<Option<Range<u64>>, FormatError> {
    if reader.remaining() == 0 {
        return Ok(None);
    }
    let (first, blocks): (u64, u64) = (reader.u64("first block")?, reader.u64("block count")?);
    check_range(reader, Lba(first), blocks)?;
    Ok(Some(first..first + blocks))
}

fn put_crcs(buffer: &mut BytesMut, crcs: &[u32]) {
    for crc in crcs {
        buffer.put_u32_le(*crc);
    }
}

/// Reads a header's version, operation and flags, and refuses unknown values.
fn take_op(reader: &mut Reader<'_>) -> Result<(u8, u16), FormatError> {
    let version = reader.u8("version")?;
    if version != VERSION {
        let (found, supported) = (u16::from(version), u16::from(VERSION));
        return Err(FormatError::Version {
            structure: STRUCTURE,
            found,
            supported,
        });
    }
    let op = reader.u8("operation")?;
    if !(OP_WRITE..=OP_STANDING).contains(&op) {
        return Err(reader.unknown("operation", u64::from(op), OPS_KNOWN));
    }
    let flags = reader.u16("flags")?;
    let (flags_known, names) = match op {
        OP_ZERO => (FLAG_ALLOCATE, "1 allocate"),
        OP_SNAPSHOT_CREATE | OP_SNAPSHOT_DELETE => (FLAG_POINT, "1 point"),
        _ => (0, "none"),
    };
    if flags & !flags_known != 0 {
        return Err(reader.unknown("flags", u64::from(flags), names));
    }
    Ok((op, flags))
}

fn take_snapshot(reader: &mut Reader<'_>) -> Result<SnapshotId, FormatError> {
    let number = reader.u64("number of the snapshot")?;
    if number == 0 {
        return Err(reader.out_of_range("number of the snapshot", number, "at least 1"));
    }
    Ok(SnapshotId(number))
}

fn take_flagged(reader: &mut Reader<'_>, flags: u16) -> Result<SnapshotId, FormatError> {
    let snapshot: SnapshotId = take_snapshot(reader)?;
    if flags == point_flag(snapshot) {
        return Ok(snapshot);
    }
    Err(reader.contradiction("flags", flags.into(), "the snapshot's id", point_flag(snapshot).into()))
}

/// Reads a command's length and checksums: one for each block, including a partial last block.
fn take_command<'a>(reader: &mut Reader<'a>) -> Result<(u32, BlockCrcs<'a>), FormatError> {
    let length = reader.u32("length of the command")?;
    if !(1..=COMMAND_BYTES_MAX).contains(&length) {
        return Err(reader.out_of_range("length of the command", u64::from(length), "1 to 1,048,576 bytes"));
    }
    let crcs = BlockCrcs::take(reader)?;
    let (found, expected) = (u64::from(crcs.count()), u64::from(length.div_ceil(BLOCK_SIZE)));
    if found == expected {
        Ok((length, crcs))
    } else {
        Err(reader.contradiction("checksum count", found, "the length", expected))
    }
}

fn take_size(reader: &mut Reader<'_>) -> Result<u64, FormatError> {
    let size_blocks = reader.u64("size")?;
    if (1..=LBA_END_MAX).contains(&size_blocks) {
        Ok(size_blocks)
    } else {
        Err(reader.out_of_range("size", size_blocks, "1 to 2^51 blocks"))
    }
}

fn range_fits(lba: Lba, blocks: u64) -> bool {
    lba.0.checked_add(blocks).is_some_and(|end| end <= LBA_END_MAX)
}

fn check_range(reader: &Reader<'_>, lba: Lba, blocks: u64) -> Result<(), FormatError> {
    if blocks == 0 {
        return Err(reader.out_of_range("block count", blocks, "at least 1"));
    }
    if !range_fits(lba, blocks) {
        return Err(reader.out_of_range("first block", lba.0, "a range that ends within 2^51 blocks"));
    }
    Ok(())
}
