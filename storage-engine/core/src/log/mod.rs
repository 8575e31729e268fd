//! The segmented write-ahead log of one disk, with group commit: records are batched into frames, and replayed by
//! recovery.
//!
//! The log knows nothing of Raft. It gives each pushed record a [`Ticket`], and reports up to which ticket a group's
//! records are durable. Each group's records become durable in the order of pushing; different groups take turns.
//!
//! Records queue while a few frames are in flight, and then share the next frame: the busier the disk, the larger the
//! batch. A frame is a single write, which includes the segment header if the frame begins a segment. So a completion
//! always covers the whole frame.
//!
//! The log never copies a payload: it writes the buffers that were pushed.

mod parse;
pub mod recovery;
mod space;
#[cfg(test)]
mod tests;
mod writer;

use bytes::Bytes;
use cairn_api::ids::{DiskId, GroupId, LogIndex, ReplicaId, Term};
use cairn_format::anchor::LogBeginning;
use cairn_format::frame::{MovedRun, genesis_chain};
use cairn_format::portion::Portion;
use cairn_format::superblock::Geometry;
use cairn_format::volume_state::VolumeState;

use crate::event::{GroupSpec, IoId};

pub use parse::{FrameEntry, FrameFault, FrameRead, HeaderRead, parse_frame_entries};
pub use space::{FreeSegments, SegmentEpoch};
pub use writer::LogWriter;

/// Identifies a pushed record, counting from 1. When a record is durable, so are its group's records with lower
/// tickets.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Ticket(pub u64);

/// A record that can be appended to the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Record {
    /// A Raft entry.
    Entry {
        /// The Raft group.
        group: GroupId,
        /// The entry's Raft term.
        term: Term,
        /// The entry's Raft index.
        index: LogIndex,
        /// The encoded [`cairn_format::entry::EntryHeader`]; empty for Raft's own no-op.
        header: Bytes,
        /// The payload: as many whole blocks as the header says. It must be page-aligned to be written without a copy.
        payload: Bytes,
    },
    /// A replica's Raft hard state.
    HardState {
        /// The Raft group.
        group: GroupId,
        /// The current term.
        term: Term,
        /// The replica that got the vote in that term; 0 for none.
        vote: ReplicaId,
        /// The highest index that is known to be committed.
        commit: LogIndex,
    },
    /// Creates a replica of a group on this disk.
    GroupCreated {
        /// What the group was created with.
        spec: GroupSpec,
        /// The replica's id.
        replica: ReplicaId,
        /// The index after which the replica's Raft log starts.
        index: LogIndex,
        /// The term of the entry at `index`.
        term: Term,
    },
    /// Removes the replica of this group from the disk.
    GroupDropped(GroupId),
    /// A replica begins to receive a state transfer (see [`cairn_format::frame::FrameRecord::StageBegin`]).
    StageBegin {
        /// The Raft group.
        group: GroupId,
        /// The Raft index at which the leader captured the transferred state.
        mark: LogIndex,
        /// The term of the entry at `mark`.
        term: Term,
        /// Entries up to this index are committed, and applied to the replica's own map.
        have: LogIndex,
    },
    /// A portion of a state transfer.
    StageBlocks {
        /// The Raft group.
        group: GroupId,
        /// The block map rows of the portion.
        portion: Portion,
        /// The portion's data, in whole blocks.
        payload: Bytes,
    },
    /// The state transfer is complete, and replaces the replica's own state.
    StageDone {
        /// The Raft group.
        group: GroupId,
        /// The transferred state, except for its blocks.
        state: VolumeState,
    },
    /// Garbage collection has copied blocks to a new location, where they are durable.
    Moved {
        /// The Raft group.
        group: GroupId,
        /// The old and new locations; at most [`cairn_format::frame::MOVED_RUNS_MAX`] runs.
        runs: Vec<MovedRun>,
    },
}

/// The disk location of a Raft entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Placed {
    /// The entry's group.
    pub group: GroupId,
    /// The entry's Raft term.
    pub term: Term,
    /// The entry's Raft index.
    pub index: LogIndex,
    /// The first disk block (byte offset / 4096) of the entry's payload; 0 if it has none.
    pub payload_block: u64,
    /// The byte offset of the frame whose header contains the entry's header.
    pub frame_offset: u64,
}

/// The disk location of a portion of a state transfer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PlacedPortion {
    /// The Raft group.
    pub group: GroupId,
    /// The ticket of the portion's record.
    pub ticket: Ticket,
    /// The first disk block of the portion's payload; 0 if it has none.
    pub payload_block: u64,
}

/// A frame that the driver must write durably, as a single write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogWrite {
    /// The frame's sequence.
    pub sequence: u64,
    /// The id of the write.
    pub io: IoId,
    /// Bytes from the start of the disk.
    pub offset: u64,
    /// What to write, in order; each is whole blocks.
    pub buffers: Vec<Bytes>,
    /// The locations of the frame's entries, in the order of pushing.
    pub placed: Vec<Placed>,
    /// The locations of the frame's state transfer portions, in the order of pushing.
    pub portions: Vec<PlacedPortion>,
    /// The last ticket of each group with a record in the frame. Empty for a frame that only vouches for earlier ones.
    pub records: Vec<(GroupId, Ticket)>,
}

/// Bounds of the writer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogSettings {
    /// The limit on frames in flight. Two keep the disk busy while the next batch forms; more would only make batches
    /// smaller. At most [`cairn_format::frame::WINDOW_FRAMES_MAX`].
    pub frames_in_flight_max: usize,
    /// Payload of one frame in blocks, unless a single record has more. At most
    /// [`cairn_format::frame::PAYLOAD_BLOCKS_MAX`].
    pub frame_payload_blocks_max: u32,
    /// Whether groups share the log fairly. Otherwise records are written in order of arrival, as a baseline for
    /// measurements.
    pub is_fair: bool,
}

impl Default for LogSettings {
    fn default() -> Self {
        Self {
            frames_in_flight_max: FRAMES_IN_FLIGHT_MAX,
            frame_payload_blocks_max: FRAME_PAYLOAD_BLOCKS_MAX,
            is_fair: true,
        }
    }
}

/// The default limit on frames in flight.
pub const FRAMES_IN_FLIGHT_MAX: usize = 2;
/// The default limit on a frame's payload in blocks: 1 MiB, a few hundred microseconds of a fast disk's time.
pub const FRAME_PAYLOAD_BLOCKS_MAX: u32 = 256;
/// The limit on payload buffers in one frame. With the headers, it stays below the 1,024 buffers of one system call.
pub(crate) const FRAME_PIECES_MAX: usize = 1000;

/// The end of the log as recovery found it: all that a writer needs to continue the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogTail {
    /// The sequence of the next frame.
    pub next_sequence: u64,
    /// The chain checksum of the last frame.
    pub chain: u64,
    /// Numbers this opening of the log. It is higher than any incarnation found on the disk.
    pub incarnation: u64,
    /// The segments that the log is in, from its beginning on; the last is the open one.
    pub window: Vec<LogBeginning>,
    /// The segment in which the log continues, if there is one.
    pub open: Option<OpenSegment>,
    /// The segments that are free to be written.
    pub free: FreeSegments,
}

/// A segment that frames are being appended to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OpenSegment {
    /// The segment's number.
    pub segment: u32,
    /// The epoch in its header.
    pub epoch: u64,
    /// Byte offset on the disk where the next frame goes.
    pub cursor: u64,
}

impl LogTail {
    /// The tail of a log that was never written to.
    pub fn empty(disk: DiskId, geometry: &Geometry) -> Self {
        Self {
            next_sequence: 1,
            chain: genesis_chain(disk),
            incarnation: 1,
            window: Vec::new(),
            open: None,
            free: FreeSegments::all(geometry),
        }
    }
}
