//! Crash recovery of the write-ahead log: scans it, passes every valid record to a sink, and finds where the log continues.
//!
//! It runs whenever a disk is opened. It must tell a **torn tail** (unacknowledged writes that a crash interrupted), which is cut off,
//! from **corruption** (acknowledged data that the disk lost), which stops the disk.
//!
//! # What a frame proves
//! Each frame carries `durable_upto`: all frames up to that sequence were durable when it was composed. The frame *vouches* for them.
//! Frames are composed at most one window ahead of what is durable, so a crash can tear only the last few. If a frame that is vouched
//! for is missing, the disk has lost it.
//!
//! # The scan
//! The segment headers are read first: all, or those that the checkpoint does not rule out ([`LogStart::skipped`]).
//! Frames are then read in sequence order. Each is expected where its predecessor ends, or in the
//! segment whose header continues the log at that sequence and chain value. Payload is skipped if a later frame vouches for it, and is
//! verified in the last frames, for which none does. The scan ends at the first frame `n` that is missing or invalid.
//!
//! # The decision
//! This is a summary. `docs/internals/recovery-table.md` names every row, and each recovery reports the rows that decided it ([`Row`]).
//!
//! | at frame `n` | found elsewhere | decision |
//! |---|---|---|
//! | a valid frame, right disk, place, epoch, sequence and chain | - | accept it and continue |
//! | anything, valid frame or not | a segment header that continues at `n` with the right chain, of the same or a later opening of the log | the segment ended here; go on there |
//! | nothing of ours | nothing | clean end |
//! | bad checksum, cut short, or payload that nobody vouches for and that does not match | nothing, or valid frames beyond `n` that vouch only for frames before `n` | torn tail: cut at `n` |
//! | a valid frame that follows another one (an older use of the place) | as above | clean end: what stands there is of the past |
//! | anything, and it or a place that is searched cannot be read | anything | refused: what cannot be read may be there, so try again |
//! | anything | a valid frame that vouches for `n` | the disk lost acknowledged data: stop |
//! | anything | a segment header that vouches for `n` | the disk lost acknowledged data: stop |
//! | anything | a checkpoint that vouches for `n` | the disk lost acknowledged data: stop |
//! | whole, but of a version or kind this build does not know | - | refused by name: never taken for torn |
//! | beyond the end of the device | - | the disk is shorter than its superblock says: stop |
//!
//! Frame `n + window` and all later ones vouch for `n` by construction: the decoder rejects a frame that is more than
//! [`cairn_format::frame::WINDOW_FRAMES_MAX`] ahead of its own `durable_upto`, and the writer uses a smaller window.
//!
//! "Elsewhere" means every segment header that the checkpoint does not rule out; the rest of the
//! segment in which the scan ended, block by block; and, in case their headers are corrupt, the
//! segments that the log would have used next, for as long as frames are found in them.
//!
//! # Resuming
//! Each opening of the log has an **incarnation** number, higher than any that recovery saw. The log resumes at the cut, in the same
//! segment. Frames that an earlier incarnation left after the cut cannot return: they follow a chain value that the log no longer has,
//! and vouch only for frames before the cut. At worst they make a clean end look torn again.
//!
//! # Read errors
//! A failed read proves nothing, because a retry might return an acknowledged frame. So an end of
//! the log is accepted only if everything that could contain `n` or vouch for it was read: the
//! location after `n - 1`, the unvouched payload before it, those segment headers, and whatever
//! else is searched. Otherwise the disk is refused as unreadable, **not** as having lost data, and
//! recovery may be retried. The outcome includes any proof found that `n` was acknowledged, which
//! tells whether a block may be sacrificed. Read errors in vouched payload, or outside the searched
//! area, do not matter here.
//!
//! # Limitation
//! If the disk corrupts the last acknowledged frame before a crash, and nothing vouches for it yet, it looks torn.
//! [`super::LogWriter::vouch`] keeps that window short.

mod evidence;
mod headers;
mod retries;
mod tail;
mod trail;
mod walk;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cairn_api::ids::{DiskId, GroupId, LogIndex, ReplicaId, Term};
use cairn_format::anchor::LogBeginning;
use cairn_format::error::FormatError;
use cairn_format::frame::MovedRun;
use cairn_format::portion::Portion;
use cairn_format::segment::SegmentHeader;
use cairn_format::superblock::Geometry;
use cairn_format::volume_state::VolumeState;

use self::evidence::Evidence;
use self::headers::Headers;
pub(crate) use self::retries::{EndedRead, RetriedReads};
use self::tail::TailCheck;
pub(crate) use self::walk::LONG_FRAME_BYTES;
use self::walk::Walk;
use super::{LogTail, Placed};
use crate::event::{DiskFault, GroupSpec, IoId, ReadRange};
pub use crate::event::{Row, Rows};
use crate::mutation::Seeded;

/// The maximum length of a read during recovery, in bytes.
pub const READ_BYTES_MAX: u32 = 1 << 20;

/// A disk read that recovery requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogRead {
    /// The id of the read.
    pub io: IoId,
    /// Bytes from the start of the disk.
    pub offset: u64,
    /// Bytes: whole blocks, at most [`READ_BYTES_MAX`].
    pub length: u32,
}

/// A record that recovery has found in the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RecoveredRecord {
    /// A Raft entry. Its payload is not read, and stays where it was written.
    Entry {
        /// The entry's identity and disk location.
        placed: Placed,
        /// The encoded entry header. It is a slice that keeps the frame's whole header (about 4 KiB) in memory.
        header: Bytes,
    },
    /// A replica's Raft hard state.
    HardState {
        /// The Raft group.
        group: GroupId,
        /// The current term.
        term: Term,
        /// The replica that got the vote in that term; 0 for none.
        vote: ReplicaId,
        /// The highest index that was known to be committed.
        commit: LogIndex,
    },
    /// A replica of a group was created on this disk.
    GroupCreated {
        /// What the group was created with.
        spec: GroupSpec,
        /// The replica's id.
        replica: ReplicaId,
        /// The index after which the replica's Raft log starts.
        index: LogIndex,
        /// The term of the entry at `index`.
        term: Term,
        /// The sequence of the frame.
        sequence: u64,
    },
    /// The replica of this group was removed from the disk.
    GroupDropped(GroupId),
    /// A replica began to receive a state transfer.
    StageBegin {
        /// The Raft group.
        group: GroupId,
        /// The Raft index at which the leader captured the transferred state.
        mark: LogIndex,
        /// The term of the entry at `mark`.
        term: Term,
        /// Entries up to this index were committed, and applied to the replica's own map.
        have: LogIndex,
    },
    /// A portion of a state transfer.
    StageBlocks {
        /// The Raft group.
        group: GroupId,
        /// The block map rows of the portion.
        portion: Portion,
        /// The first disk block of the portion's data; 0 if it has none.
        payload_block: u64,
    },
    /// A state transfer was completed.
    StageDone {
        /// The Raft group.
        group: GroupId,
        /// The transferred state, except for its blocks.
        state: VolumeState,
    },
    /// Garbage collection copied blocks to a new location.
    Moved {
        /// The Raft group.
        group: GroupId,
        /// The old and new locations of the blocks.
        runs: Vec<MovedRun>,
        /// The sequence of the frame.
        sequence: u64,
    },
}

/// Where recovery begins to read the log.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LogStart {
    /// The log's beginning according to the last checkpoint; `None` to read the log from its very first frame.
    pub begins: Option<LogBeginning>,
    /// The segments that the last checkpoint lists as free; `None` if all are.
    pub free: Option<BTreeSet<u32>>,
    /// The segments in `free` that became free only after that checkpoint was written.
    pub freed: BTreeSet<u32>,
    /// The last checkpoint proves that all frames up to this sequence were durable; 0 for none.
    pub durable_upto: u64,
    /// By segment number, whether the log cannot be in it, so that its header is not read. May omit the last segments.
    pub skipped: Vec<bool>,
}

/// Receives the recovered records in the order in which they were pushed.
pub trait RecoverySink {
    /// Takes the next record.
    fn record(&mut self, record: RecoveredRecord);
}

/// Statistics of a recovery of the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LogSummary {
    /// The number of valid frames.
    pub frames: u64,
    /// The number of Raft entries in the valid frames.
    pub entries: u64,
    /// The number of segments that the log is in.
    pub segments: u32,
    /// The bytes that recovery has read.
    pub bytes_read: u64,
}

/// How recovery ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LogOutcome {
    /// All durable frames are intact, and no write was interrupted.
    Clean {
        /// Where the log continues.
        tail: LogTail,
        /// Statistics of the recovery.
        summary: LogSummary,
    },
    /// All durable frames are intact. Writes that a crash interrupted are cut off.
    TornTail {
        /// Where the log continues.
        tail: LogTail,
        /// Statistics of the recovery.
        summary: LogSummary,
        /// The first frame that was cut off.
        sequence: u64,
        /// What was wrong with that frame, for a message.
        reason: String,
    },
    /// The disk has lost data that it had acknowledged: nothing on it may be relied on any more.
    LostAcknowledged {
        /// The segment that the first lost frame is, or was, in.
        segment: u32,
        /// The first lost frame.
        sequence: u64,
        /// The proof that the frame was acknowledged, for a message.
        evidence: String,
    },
    /// A block that may contain or vouch for a missing frame is unreadable, so the log's end cannot be determined.
    Unreadable {
        /// The byte offset of the first unreadable location.
        offset: u64,
        /// The text of the disk's error.
        words: String,
        /// The first frame that was not found.
        sequence: u64,
        /// The proof that the frame was acknowledged, for a message; `None` if no readable block proves it.
        evidence: Option<String>,
    },
    /// The log contains a format version or record kind that this build does not know.
    Unsupported {
        /// The byte offset of the unknown structure.
        offset: u64,
        /// The decoding error.
        error: FormatError,
    },
    /// The device ends before its last segment.
    DiskTooShort {
        /// The byte offset of the short read.
        offset: u64,
        /// The bytes that were requested.
        asked: u64,
        /// The bytes that were returned.
        done: u64,
    },
}

/// What a step of recovery asks for.
enum ScanStep {
    /// Reads `range`, and passes the result to the phase `then`.
    Read { range: ReadRange, then: ScanPhase },
    /// Begins this phase without a read.
    Next(ScanPhase),
    /// Recovery has ended, as decided by these rows of the decision table.
    End(Box<LogOutcome>, Rows),
}

impl ScanStep {
    fn end(outcome: LogOutcome, rows: Rows) -> Self {
        Self::End(Box::new(outcome), rows)
    }
}

/// The result of a read: the bytes, or why the disk could not read them.
struct Input {
    offset: u64,
    result: Result<Bytes, DiskFault>,
}

enum ScanPhase {
    Walk(Box<Walk>),
    Tail(Box<TailCheck>),
    Evidence(Box<Evidence>),
}

/// Recovers one disk's log. The caller performs the reads that it requests, and passes their results back.
pub struct Recovery {
    disk: DiskId,
    geometry: Geometry,
    start: LogStart,
    headers: Headers,
    phase: Option<ScanPhase>,
    reads: RetriedReads<()>,
    bytes_read: u64,
    rows: Rows,
    seeded: Seeded,
}

/// Read-only inputs that all phases of recovery share.
struct Context<'a> {
    disk: DiskId,
    geometry: &'a Geometry,
    headers: &'a Headers,
    /// The sequence of the log's first frame.
    first_sequence: u64,
    /// [`LogStart::durable_upto`].
    durable_upto: u64,
    /// [`LogStart::freed`].
    freed: &'a BTreeSet<u32>,
    seeded: Seeded,
}

impl Recovery {
    /// Recovery of the log of `disk`.
    pub fn new(disk: DiskId, geometry: Geometry, start: LogStart) -> Self {
        let headers = Headers::new(geometry.segment_count, start.free.clone(), &start.skipped);
        Self {
            disk,
            geometry,
            start,
            headers,
            phase: None,
            reads: RetriedReads::new(),
            bytes_read: 0,
            rows: Rows::none(),
            seeded: Seeded::default(),
        }
    }

    /// Injects a fault for mutation testing, if one is set.
    pub(crate) fn seeded(mut self, seeded: Seeded) -> Self {
        self.seeded = seeded;
        self
    }

    /// Appends the first reads to `out`.
    pub fn start(&mut self, io_ids: &mut impl FnMut() -> IoId, out: &mut Vec<LogRead>) {
        while let Some(segment) = self.headers.next_wanted() {
            self.read_header(segment, io_ids, out);
        }
    }

    /// Handles a completed read. Returns the outcome once nothing is left to read.
    ///
    /// A result for a read that was not asked for is ignored.
    pub fn completed(
        &mut self,
        io: IoId,
        result: Result<Bytes, DiskFault>,
        io_ids: &mut impl FnMut() -> IoId,
        out: &mut Vec<LogRead>,
        sink: &mut impl RecoverySink,
    ) -> Option<LogOutcome> {
        let EndedRead { read, result, .. } = self.reads.ended(io, result, io_ids, out)?;
        self.bytes_read += u64::from(read.length);
        let result = match result {
            Err(DiskFault::Short { done, asked }) => {
                self.rows.insert(Row::DiskTooShort);
                return Some(LogOutcome::DiskTooShort {
                    offset: read.offset,
                    asked,
                    done,
                });
            }
            Ok(bytes) if bytes.len() != read.length as usize => {
                let (asked, done) = (u64::from(read.length), bytes.len() as u64);
                self.rows.insert(Row::DiskTooShort);
                return Some(LogOutcome::DiskTooShort {
                    offset: read.offset,
                    asked,
                    done,
                });
            }
            result => result,
        };
        if self.phase.is_none() {
            if let Some(outcome) = self.header_read(&read, &result) {
                return Some(outcome);
            }
            if let Some(segment) = self.headers.next_wanted() {
                self.read_header(segment, io_ids, out);
                return None;
            }
            if !self.headers.is_complete() {
                return None;
            }
            self.phase = Some(ScanPhase::Walk(Box::new(Walk::new(
                self.disk,
                &self.start,
                &self.geometry,
            ))));
            return self.go_on(None, io_ids, out, sink);
        }
        self.go_on(
            Some(Input {
                offset: read.offset,
                result,
            }),
            io_ids,
            out,
            sink,
        )
    }

    /// The rows of the decision table that decided, once there is an outcome.
    pub fn rows(&self) -> Rows {
        let mut rows = self.rows;
        rows.extend(self.headers.rows);
        rows
    }

    /// The valid headers of this disk's segments.
    pub const fn headers(&self) -> &BTreeMap<u32, SegmentHeader> {
        self.headers.all()
    }

    fn read_header(&mut self, segment: u32, io_ids: &mut impl FnMut() -> IoId, out: &mut Vec<LogRead>) {
        let header = ReadRange {
            offset: self.geometry.segment_offset(segment),
            length: headers::READ_BYTES,
        };
        self.reads.begin(header, (), io_ids, out);
    }

    fn header_read(&mut self, read: &LogRead, result: &Result<Bytes, DiskFault>) -> Option<LogOutcome> {
        let segment = self.geometry.segment_of(read.offset)?;
        match self.headers.take(self.disk, segment, result.as_deref()) {
            Ok(()) => None,
            Err(error) => Some(self.finish(LogOutcome::Unsupported {
                offset: read.offset,
                error,
            })),
        }
    }

    /// Runs the phases until one needs a read, or recovery ends.
    fn go_on(
        &mut self,
        mut input: Option<Input>,
        io_ids: &mut impl FnMut() -> IoId,
        out: &mut Vec<LogRead>,
        sink: &mut impl RecoverySink,
    ) -> Option<LogOutcome> {
        loop {
            let context = Context {
                disk: self.disk,
                geometry: &self.geometry,
                headers: &self.headers,
                first_sequence: self.start.begins.map_or(1, |begins| begins.sequence),
                durable_upto: self.start.durable_upto,
                freed: &self.start.freed,
                seeded: self.seeded,
            };
            let step = match self.phase.take()? {
                ScanPhase::Walk(walk) => walk.step(&context, input.take(), sink),
                ScanPhase::Tail(tail) => tail.step(&context, input.take()),
                ScanPhase::Evidence(evidence) => evidence.step(&context, input.take(), sink),
            };
            match step {
                ScanStep::Read { range, then } => {
                    self.phase = Some(then);
                    self.reads.begin(range, (), io_ids, out);
                    return None;
                }
                ScanStep::Next(phase) => self.phase = Some(phase),
                ScanStep::End(outcome, rows) => {
                    self.rows.extend(rows);
                    return Some(self.finish(*outcome));
                }
            }
        }
    }

    fn finish(&mut self, mut outcome: LogOutcome) -> LogOutcome {
        if matches!(outcome, LogOutcome::Unsupported { .. }) {
            self.rows.insert(Row::NewerBuild);
        }
        if let LogOutcome::Clean { summary, .. } | LogOutcome::TornTail { summary, .. } = &mut outcome {
            summary.bytes_read = self.bytes_read;
        }
        outcome
    }
}
