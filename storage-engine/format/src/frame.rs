//! The batch frame: the log's unit of writing, durability and recovery. It is a header of whole blocks, followed by the payload.
//!
//! The header consists of the magic number, the chain value, fixed fields, records, and zero padding to the next block boundary. The
//! **chain value** links the frames into a checksum chain. Its low half is the CRC32C of the rest of the header, and its high half is
//! the CRC32C of the previous frame's chain value and that low half. A frame is therefore valid only after the exact frame that it was
//! composed to follow, and a stale frame from an earlier use of the same space cannot be mistaken for it. The payload is covered by one
//! CRC32C per block, stored in the entries' headers.

use bytes::{BufMut, Bytes, BytesMut};
use cairn_api::ids::{DiskId, GroupId, LogIndex, ReplicaId, Term};
use cairn_api::units::BLOCK_SIZE;

use crate::base::{BASE_BYTES, Base, put_base, take_base};
use crate::checksum::{crc32c, crc32c_append};
use crate::entry::{BlockCrcs, HEADER_BYTES_MAX};
use crate::error::FormatError;
use crate::member::{MEMBER_BYTES, MEMBERS_MAX, Member, has_witness};
use crate::portion::{PORTION_BYTES_MAX, Portion};
use crate::sealed_block::aligned;
use crate::volume_state::VolumeState;
use crate::wire::{Reader, put_fields};

const STRUCTURE: &str = "frame";
const RECORD: &str = "frame record";
const MAGIC: u64 = u64::from_le_bytes(*b"CAIRNFRM");
const VERSION: u16 = 1;
/// The header's fixed fields, in bytes.
pub const FIXED_BYTES: usize = 104;
/// The offset at which the checksummed bytes begin, after the magic number and the chain value.
const CHECKED_FROM: usize = 16;
/// The longest header in blocks.
pub const HEADER_BLOCKS_MAX: u32 = 16;
/// The longest header in bytes. Reading this much from a frame's offset is always enough to decode it.
pub const FRAME_HEADER_BYTES_MAX: usize = (HEADER_BLOCKS_MAX * BLOCK_SIZE) as usize;
/// The longest payload in blocks: 4 MiB, so that one frame's write never delays other I/O for long.
pub const PAYLOAD_BLOCKS_MAX: u32 = 1024;
/// The most frames that a writer may have in flight beyond the last durable one.
pub const WINDOW_FRAMES_MAX: u64 = 64;

const RECORD_ENTRY: u8 = 1;
const RECORD_HARD_STATE: u8 = 2;
const RECORD_GROUP_DROPPED: u8 = 4;
/// Builds before the first release used kind 3 for this record, without the replica's id.
const RECORD_GROUP_CREATED: u8 = 5;
const RECORD_STAGE_BEGIN: u8 = 15;
const RECORD_STAGE_BLOCKS: u8 = 16;
const RECORD_STAGE_DONE: u8 = 17;
const RECORD_MOVED: u8 = 20;
const RECORDS_KNOWN: &str = "1 entry, 2 hard state, 4 group dropped, 5 group created, 15 stage begin, 16 stage blocks, \
    17 stage done, 20 moved";
/// Flag of a record whose members include a witness. Earlier releases refuse it.
const FLAG_WITNESS: u8 = 1;
/// Kind, flags and length in front of each record.
const RECORD_HEAD_BYTES: usize = 4;
const ENTRY_FIXED_BYTES: usize = 32;
const HARD_STATE_BYTES: usize = 32;
const GROUP_CREATED_FIXED_BYTES: usize = 42 + BASE_BYTES;
const STAGE_BEGIN_BYTES: usize = 32;
const STAGE_BLOCKS_FIXED_BYTES: usize = 12;
const STAGE_DONE_FIXED_BYTES: usize = 8;
const MOVED_RUN_BYTES: usize = 24;
/// The most runs in one record of moved blocks.
pub const MOVED_RUNS_MAX: usize = 256;

/// One record of a frame.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FrameRecord {
    /// A Raft entry.
    Entry {
        /// The Raft group whose log has the entry.
        group: GroupId,
        /// The entry's Raft term.
        term: Term,
        /// The entry's Raft index.
        index: LogIndex,
        /// The offset of the record's data in the frame's payload, in blocks; 0 if it has no data.
        payload_offset: u32,
        /// The encoded [`crate::entry::EntryHeader`]; empty for Raft's own no-op.
        header: Bytes,
    },
    /// The Raft state that a replica must persist: term, vote and commit index.
    HardState {
        /// The Raft group of the replica.
        group: GroupId,
        /// The current term.
        term: Term,
        /// The replica that it voted for in that term; 0 for none.
        vote: ReplicaId,
        /// The highest index that the replica knows to be committed.
        commit: LogIndex,
    },
    /// A replica of this group was created on the disk.
    GroupCreated {
        /// The Raft group that the record applies to.
        group: GroupId,
        /// Size in blocks; 0 for the meta group.
        size_blocks: u64,
        /// For a clone, the snapshot or backup that supplies the blocks it lacks.
        base: Option<Base>,
        /// The group's members at the beginning of its log.
        members: Vec<Member>,
        /// This replica's id. It is not in `members` if it joined later.
        replica: ReplicaId,
        /// The Raft index after which the replica's log starts.
        index: LogIndex,
        /// The term of that index.
        term: Term,
    },
    /// The disk's replica of this group was deleted.
    GroupDropped {
        /// The Raft group that the record applies to.
        group: GroupId,
    },
    /// A replica starts to receive a state transfer (Raft snapshot).
    StageBegin {
        /// The Raft group of the receiving replica.
        group: GroupId,
        /// The Raft index of the state that is being transferred.
        mark: LogIndex,
        /// The term of the entry at `mark`, or [`crate::transfer::CHECKPOINTED`].
        term: Term,
        /// The entries up to this index are committed, and applied to the replica's own block map.
        have: LogIndex,
    },
    /// One portion of the blocks of a state transfer.
    StageBlocks {
        /// The Raft group that the record applies to.
        group: GroupId,
        /// The offset of the record's data in the frame's payload, in blocks; 0 if it has no data.
        payload_offset: u32,
        /// The block map rows that were received.
        portion: Portion,
    },
    /// The state transfer is complete and replaces the replica's own state. The log continues after it.
    StageDone {
        /// The Raft group that the record applies to.
        group: GroupId,
        /// The transferred state, except its blocks.
        state: VolumeState,
    },
    /// Garbage collection has moved blocks of this group. Block map slots that point to the old location point to the
    /// new one from here on.
    Moved {
        /// The Raft group that the record applies to.
        group: GroupId,
        /// The moved blocks, in 1 to [`MOVED_RUNS_MAX`] runs.
        runs: Vec<MovedRun>,
    },
}

/// A contiguous run of blocks that garbage collection has moved to another contiguous location.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MovedRun {
    /// The volume address of the first block.
    pub lba: u64,
    /// The disk block at which the run started before the move.
    pub from: u64,
    /// The disk block at which the run starts after the move.
    pub to: u64,
    /// Blocks, at least 1.
    pub blocks: u32,
}

impl MovedRun {
    fn encode_into(&self, buffer: &mut BytesMut) {
        assert!(self.blocks > 0, "a run of blocks");
        buffer.put_u64_le(self.lba);
        buffer.put_uint_le(self.from, 6);
        buffer.put_uint_le(self.to, 6);
        buffer.put_u32_le(self.blocks);
    }
}

impl FrameRecord {
    /// The Raft group that the record applies to.
    pub const fn group(&self) -> GroupId {
        match self {
            Self::Entry { group, .. }
            | Self::HardState { group, .. }
            | Self::GroupCreated { group, .. }
            | Self::GroupDropped { group }
            | Self::Moved { group, .. }
            | Self::StageBegin { group, .. }
            | Self::StageBlocks { group, .. }
            | Self::StageDone { group, .. } => *group,
        }
    }

    /// Length of the encoded record in bytes.
    pub fn encoded_len(&self) -> usize {
        RECORD_HEAD_BYTES
            + match self {
                Self::Entry { header, .. } => ENTRY_FIXED_BYTES + header.len(),
                Self::HardState { .. } => HARD_STATE_BYTES,
                Self::GroupCreated { members, .. } => GROUP_CREATED_FIXED_BYTES + MEMBER_BYTES * members.len(),
                Self::GroupDropped { .. } => 8,
                Self::StageBegin { .. } => STAGE_BEGIN_BYTES,
                Self::StageBlocks { portion, .. } => STAGE_BLOCKS_FIXED_BYTES + portion.encoded_len(),
                Self::StageDone { state, .. } => STAGE_DONE_FIXED_BYTES + state.encoded_len(),
                Self::Moved { runs, .. } => 8 + MOVED_RUN_BYTES * runs.len(),
            }
    }

    fn flags(&self) -> u8 {
        FLAG_WITNESS
            * u8::from(match self {
                Self::GroupCreated { members, .. } => has_witness(members),
                Self::StageDone { state, .. } => has_witness(state.voters.iter().chain(&state.learners)),
                _ => false,
            })
    }

    const fn kind(&self) -> u8 {
        match self {
            Self::Entry { .. } => RECORD_ENTRY,
            Self::HardState { .. } => RECORD_HARD_STATE,
            Self::GroupCreated { .. } => RECORD_GROUP_CREATED,
            Self::GroupDropped { .. } => RECORD_GROUP_DROPPED,
            Self::StageBegin { .. } => RECORD_STAGE_BEGIN,
            Self::StageBlocks { .. } => RECORD_STAGE_BLOCKS,
            Self::StageDone { .. } => RECORD_STAGE_DONE,
            Self::Moved { .. } => RECORD_MOVED,
        }
    }

    #[allow(
        clippy::cast_possible_truncation,
        reason = "the lengths are asserted before they are written"
    )]
    fn encode_into(&self, buffer: &mut BytesMut) {
        buffer.put_u8(self.kind());
        buffer.put_u8(self.flags());
        buffer.put_u16_le((self.encoded_len() - RECORD_HEAD_BYTES) as u16);
        match self {
            Self::Entry {
                group,
                term,
                index,
                payload_offset,
                header,
            } => {
                assert!(header.len() <= HEADER_BYTES_MAX, "an entry header within its bound");
                buffer.put_u64_le(group.0);
                buffer.put_u64_le(term.0);
                buffer.put_u64_le(index.0);
                buffer.put_u32_le(*payload_offset);
                buffer.put_u32_le(0); // reserved
                buffer.put_slice(header);
            }
            Self::HardState {
                group,
                term,
                vote,
                commit,
            } => put_fields(buffer, [group.0, term.0, vote.0, commit.0]),
            Self::GroupCreated {
                group,
                size_blocks,
                base,
                members,
                replica,
                index,
                term,
            } => {
                assert!((1..=MEMBERS_MAX).contains(&members.len()), "a group of 1 to 16 members");
                put_fields(buffer, [group.0, *size_blocks, index.0, term.0, replica.0]);
                put_base(buffer, base.as_ref());
                buffer.put_u16_le(members.len() as u16);
                for member in members {
                    member.encode_into(buffer);
                }
            }
            Self::GroupDropped { group } => buffer.put_u64_le(group.0),
            Self::StageBegin {
                group,
                mark,
                term,
                have,
            } => put_fields(buffer, [group.0, mark.0, term.0, have.0]),
            Self::StageBlocks {
                group,
                payload_offset,
                portion,
            } => {
                buffer.put_u64_le(group.0);
                buffer.put_u32_le(*payload_offset);
                portion.encode_into(buffer);
            }
            Self::StageDone { group, state } => {
                buffer.put_u64_le(group.0);
                state.encode_into(buffer);
            }
            Self::Moved { group, runs } => {
                assert!((1..=MOVED_RUNS_MAX).contains(&runs.len()), "1 to 256 runs");
                buffer.put_u64_le(group.0);
                runs.iter().for_each(|run| run.encode_into(buffer));
            }
        }
    }
}

/// The fixed fields of a frame's header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FrameInfo {
    /// The disk that the frame was written to.
    pub disk: DiskId,
    /// The disk block at which the frame was written. A frame found elsewhere is a misdirected write, or part of a disk
    /// image in a volume's data.
    pub block: u64,
    /// The epoch (reuse counter) of the frame's segment.
    pub segment_epoch: u64,
    /// The log's incarnation when the frame was built. It starts at 1, and rises each time the log is opened.
    pub incarnation: u64,
    /// The frame's sequence number: 1 for the first frame, and one more for each that follows.
    pub sequence: u64,
    /// The checksum chain value of the previous frame.
    pub previous_chain: u64,
    /// Every frame up to this sequence was durable when this one was composed.
    pub durable_upto: u64,
    /// Blocks of payload.
    pub payload_blocks: u32,
}

/// A decoded frame header.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Frame {
    /// The fixed fields.
    pub info: FrameInfo,
    /// The frame's own checksum chain value.
    pub chain: u64,
    /// Blocks of header.
    pub header_blocks: u32,
    /// The frame's records, in order.
    pub records: Vec<FrameRecord>,
}

/// The chain value that the first frame of a disk's log follows.
pub fn genesis_chain(disk: DiskId) -> u64 {
    u64::from(crc32c(&disk.to_bytes()))
}

/// The number of header blocks needed for records of `records_bytes` encoded bytes.
pub fn header_blocks_for(records_bytes: usize) -> u32 {
    u32::try_from((FIXED_BYTES + records_bytes).div_ceil(BLOCK_SIZE as usize)).unwrap_or(u32::MAX)
}

/// Encodes a frame header. Returns its page-aligned blocks and the frame's chain value.
///
/// # Panics
/// If the header or the payload is longer than a frame may be: the writer's batches are bounded.
pub fn encode(info: &FrameInfo, records: &[FrameRecord]) -> (Bytes, u64) {
    encode_over(Bytes::new(), info, records)
}

/// Like [`encode`], but reuses the buffer of an earlier header if that is large enough and no longer shared.
///
/// # Panics
/// As [`encode`].
#[allow(
    clippy::cast_possible_truncation,
    reason = "the lengths are asserted before they are written"
)]
pub fn encode_over(former: Bytes, info: &FrameInfo, records: &[FrameRecord]) -> (Bytes, u64) {
    let records_bytes: usize = records.iter().map(FrameRecord::encoded_len).sum();
    let header_blocks = header_blocks_for(records_bytes);
    assert!(
        header_blocks <= HEADER_BLOCKS_MAX,
        "a frame header of at most 16 blocks"
    );
    assert!(
        info.payload_blocks <= PAYLOAD_BLOCKS_MAX,
        "a payload of at most 1,024 blocks"
    );
    assert!(info.durable_upto < info.sequence, "a frame cannot vouch for itself");
    assert!(
        info.sequence - info.durable_upto <= WINDOW_FRAMES_MAX,
        "a frame within the window"
    );
    let header_bytes = (header_blocks * BLOCK_SIZE) as usize;
    let spare = former.try_into_mut().ok().filter(|own| own.capacity() >= header_bytes);
    let mut buffer = spare.unwrap_or_else(|| aligned(header_bytes));
    buffer.clear();
    buffer.put_u64_le(MAGIC);
    buffer.put_u64_le(0); // the chain value, below
    buffer.put_u16_le(VERSION);
    buffer.put_u16_le(0); // flags
    buffer.put_u32_le(header_blocks);
    buffer.put_slice(&info.disk.to_bytes());
    for field in [
        info.block,
        info.segment_epoch,
        info.incarnation,
        info.sequence,
        info.previous_chain,
        info.durable_upto,
    ] {
        buffer.put_u64_le(field);
    }
    buffer.put_u32_le(info.payload_blocks);
    buffer.put_u32_le(records.len() as u32);
    buffer.put_u32_le(records_bytes as u32);
    buffer.put_u32_le(0); // reserved
    assert_eq!(
        buffer.len(),
        FIXED_BYTES,
        "the fixed fields are as long as they are declared"
    );
    for record in records {
        record.encode_into(&mut buffer);
    }
    buffer.resize(header_bytes, 0);
    let chain = chain_value(info.previous_chain, crc32c(&buffer[CHECKED_FROM..]));
    buffer[CHECKED_FROM - 8..CHECKED_FROM].copy_from_slice(&chain.to_le_bytes());
    (buffer.freeze(), chain)
}

fn chain_value(previous: u64, header_crc: u32) -> u64 {
    let linked = crc32c_append(crc32c(&previous.to_le_bytes()), &header_crc.to_le_bytes());
    u64::from(linked) << 32 | u64::from(header_crc)
}

/// The half of a chain value that is the header's checksum.
#[allow(clippy::cast_possible_truncation, reason = "the low half is what is wanted")]
const fn header_crc_in(chain: u64) -> u32 {
    chain as u32
}

/// The header length that a frame's first block announces, which is how much to read for [`decode`]. Only the magic
/// number and the length's bounds are checked.
pub fn header_bytes_of(first_block: &[u8]) -> Result<usize, FormatError> {
    let mut reader = Reader::new(STRUCTURE, first_block);
    reader.magic(MAGIC)?;
    reader.u64("chain value")?;
    reader.u32("version and flags")?;
    take_header_blocks(&mut reader).map(|blocks| (blocks * BLOCK_SIZE) as usize)
}

/// The disk id and the log incarnation in a frame's first block, without verifying the frame.
///
/// This works for torn frames too: on a disk that writes sectors atomically, these fields are intact if the magic
/// number is.
pub fn claims_of(first_block: &[u8]) -> Option<(DiskId, u64)> {
    let mut reader = Reader::new(STRUCTURE, first_block);
    reader.magic(MAGIC).ok()?;
    reader.take("chain value, version, flags, header length", 16).ok()?;
    let disk = reader.disk("disk").ok()?;
    reader.take("block and segment epoch", 16).ok()?;
    Some((disk, reader.u64("incarnation").ok()?))
}

fn take_header_blocks(reader: &mut Reader<'_>) -> Result<u32, FormatError> {
    let blocks = reader.u32("header length")?;
    if (1..=HEADER_BLOCKS_MAX).contains(&blocks) {
        Ok(blocks)
    } else {
        Err(reader.out_of_range("header length", u64::from(blocks), "1 to 16 blocks"))
    }
}

/// Decodes the frame header at the start of `bytes`, and ignores what follows. The records' entry headers are slices of
/// `bytes`, and keep it alive.
pub fn decode(bytes: &Bytes) -> Result<Frame, FormatError> {
    let header_bytes = header_bytes_of(bytes)?;
    let mut reader = Reader::new(STRUCTURE, bytes);
    let mut reader = Reader::new(STRUCTURE, reader.take("header", header_bytes)?);
    reader.magic(MAGIC)?;
    let chain = reader.u64("chain value")?;
    let computed = crc32c(&bytes[CHECKED_FROM..header_bytes]);
    let found = header_crc_in(chain);
    FormatError::compare_crc(STRUCTURE, "the header", found, computed)?;
    reader.version(VERSION)?;
    reader.no_flags()?;
    let header_blocks = take_header_blocks(&mut reader)?;
    let info = take_info(&mut reader)?;
    if chain != chain_value(info.previous_chain, computed) {
        let expected = chain_value(info.previous_chain, computed);
        return Err(reader.contradiction("chain value", chain, "the chain value before", expected));
    }
    let records = take_records(&mut reader, bytes, info.payload_blocks)?;
    reader.reserved(reader.remaining())?;
    Ok(Frame {
        info,
        chain,
        header_blocks,
        records,
    })
}

fn take_info(reader: &mut Reader<'_>) -> Result<FrameInfo, FormatError> {
    let info = FrameInfo {
        disk: reader.disk("disk")?,
        block: reader.u64("block")?,
        segment_epoch: reader.u64("segment epoch")?,
        incarnation: reader.u64("incarnation")?,
        sequence: reader.u64("sequence")?,
        previous_chain: reader.u64("chain value before")?,
        durable_upto: reader.u64("durable sequence")?,
        payload_blocks: reader.u32("payload length")?,
    };
    for (field, value) in [
        ("segment epoch", info.segment_epoch),
        ("incarnation", info.incarnation),
        ("sequence", info.sequence),
    ] {
        if value == 0 {
            return Err(reader.out_of_range(field, value, "at least 1"));
        }
    }
    let ahead = info.sequence.checked_sub(info.durable_upto);
    if !ahead.is_some_and(|ahead| (1..=WINDOW_FRAMES_MAX).contains(&ahead)) {
        return Err(reader.out_of_range("durable sequence", info.durable_upto, "1 to 64 before the sequence"));
    }
    if info.payload_blocks > PAYLOAD_BLOCKS_MAX {
        return Err(reader.out_of_range("payload length", u64::from(info.payload_blocks), "at most 1,024 blocks"));
    }
    Ok(info)
}

fn take_records(reader: &mut Reader<'_>, bytes: &Bytes, payload_blocks: u32) -> Result<Vec<FrameRecord>, FormatError> {
    let count = reader.u32("record count")? as usize;
    let records_bytes = reader.u32("length of the records")? as usize;
    reader.reserved(4)?;
    if count > records_bytes / RECORD_HEAD_BYTES {
        return Err(reader.out_of_range(
            "record count",
            count as u64,
            "no more than fit in the length of the records",
        ));
    }
    let start = reader.position();
    let mut inner = Reader::new(RECORD, reader.take("records", records_bytes)?);
    let mut records = Vec::with_capacity(count);
    for _ in 0..count {
        let kind = inner.u8("kind")?;
        let flags = inner.u8("flags")?;
        if flags & !FLAG_WITNESS != 0 {
            return Err(inner.unknown("flags", u64::from(flags), "1 witness"));
        }
        let length = usize::from(inner.u16("length")?);
        let body_at = start + inner.position();
        let mut body = Reader::new(RECORD, inner.take("record", length)?);
        let record: FrameRecord =
            take_record(&mut body, kind, &bytes.slice(body_at..body_at + length), payload_blocks)?;
        body.end()?;
        if flags != record.flags() {
            return Err(inner.contradiction("flags", flags.into(), "the members", record.flags().into()));
        }
        records.push(record);
    }
    inner.end()?;
    Ok(records)
}

fn take_record(
    body: &mut Reader<'_>,
    kind: u8,
    bytes: &Bytes,
    payload_blocks: u32,
) -> Result<FrameRecord, FormatError> {
    match kind {
        RECORD_ENTRY => {
            let group = GroupId(body.u64("group")?);
            let term = Term(body.u64("term")?);
            let index = LogIndex(body.u64("index")?);
            let payload_offset = body.u32("payload offset")?;
            body.reserved(4)?;
            let length = body.remaining();
            if length > HEADER_BYTES_MAX {
                return Err(body.out_of_range("length of the entry header", length as u64, "at most 1,280 bytes"));
            }
            let header = bytes.slice(body.position()..);
            let blocks = BlockCrcs::of_header(body.take("entry header", length)?)?.count();
            check_payload(body, payload_offset, blocks, payload_blocks)?;
            Ok(FrameRecord::Entry {
                group,
                term,
                index,
                payload_offset,
                header,
            })
        }
        RECORD_HARD_STATE => Ok(FrameRecord::HardState {
            group: GroupId(body.u64("group")?),
            term: Term(body.u64("term")?),
            vote: ReplicaId(body.u64("vote")?),
            commit: LogIndex(body.u64("commit")?),
        }),
        RECORD_GROUP_CREATED => take_group_created(body),
        RECORD_GROUP_DROPPED => Ok(FrameRecord::GroupDropped {
            group: GroupId(body.u64("group")?),
        }),
        RECORD_STAGE_BEGIN => Ok(FrameRecord::StageBegin {
            group: GroupId(body.u64("group")?),
            mark: LogIndex(body.u64("mark")?),
            term: Term(body.u64("term of the mark")?),
            have: LogIndex(body.u64("index at hand")?),
        }),
        RECORD_STAGE_BLOCKS => {
            let group = GroupId(body.u64("group")?);
            let payload_offset = body.u32("payload offset")?;
            let portion = Portion::take(body)?;
            check_payload(body, payload_offset, portion.data_blocks(), payload_blocks)?;
            Ok(FrameRecord::StageBlocks {
                group,
                payload_offset,
                portion,
            })
        }
        RECORD_STAGE_DONE => Ok(FrameRecord::StageDone {
            group: GroupId(body.u64("group")?),
            state: VolumeState::take(body)?,
        }),
        RECORD_MOVED => take_moved(body),
        found => Err(body.unknown("kind", u64::from(found), RECORDS_KNOWN)),
    }
}

/// Checks that a record's data lies within its frame's payload.
fn check_payload(body: &Reader<'_>, offset: u32, blocks: u32, payload_blocks: u32) -> Result<(), FormatError> {
    if offset.checked_add(blocks).is_none_or(|end| end > payload_blocks) {
        return Err(body.out_of_range("payload offset", u64::from(offset), "within the frame's payload"));
    }
    Ok(())
}

const _: () = assert!(
    FIXED_BYTES + RECORD_HEAD_BYTES + STAGE_BLOCKS_FIXED_BYTES + PORTION_BYTES_MAX <= BLOCK_SIZE as usize,
    "a portion with its payload takes no more of a segment than an entry"
);

fn take_moved(body: &mut Reader<'_>) -> Result<FrameRecord, FormatError> {
    let group = GroupId(body.u64("group")?);
    let count = body.remaining() / MOVED_RUN_BYTES;
    if !(1..=MOVED_RUNS_MAX).contains(&count) {
        return Err(body.out_of_range("runs of moved blocks", count as u64, "1 to 256"));
    }
    let mut runs = Vec::with_capacity(count);
    for _ in 0..count {
        let run = MovedRun {
            lba: body.u64("first block")?,
            from: body.u48("old place")?,
            to: body.u48("new place")?,
            blocks: body.u32("blocks")?,
        };
        if run.blocks == 0 {
            return Err(body.out_of_range("blocks", 0, "at least 1"));
        }
        runs.push(run);
    }
    Ok(FrameRecord::Moved { group, runs })
}

fn take_group_created(body: &mut Reader<'_>) -> Result<FrameRecord, FormatError> {
    Ok(FrameRecord::GroupCreated {
        group: GroupId(body.u64("group")?),
        size_blocks: body.u64("size")?,
        index: LogIndex(body.u64("index")?),
        term: Term(body.u64("term")?),
        replica: ReplicaId(body.u64("replica")?),
        base: take_base(body)?,
        members: Member::take_counted(body)?,
    })
}
