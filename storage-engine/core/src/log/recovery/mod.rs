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
//! | a valid frame, right disk, place, epoch, sequence and chain | - | it stands; go on |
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

/// The longest read of recovery in bytes.
pub const READ_BYTES_MAX: u32 = 1 << 20;

/// A read that recovery wants.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogRead {
    /// Its name.
    pub io: IoId,
    /// Bytes from the start of the disk.
    pub offset: u64,
    /// Bytes: whole blocks, at most [`READ_BYTES_MAX`].
    pub length: u32,
}

/// A record that stands in the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RecoveredRecord {
    /// A Raft entry. Its payload is where it was written.
    Entry {
        /// Which, and where.
        placed: Placed,
        /// Its encoded header: a slice of its frame's header (4 KiB or little more), which it keeps in memory.
        header: Bytes,
    },
    /// What a replica must not forget.
    HardState {
        /// Its group.
        group: GroupId,
        /// The current term.
        term: Term,
        /// Whom it voted for; 0 for nobody.
        vote: ReplicaId,
        /// The highest index it knew to be committed.
        commit: LogIndex,
    },
    /// The disk holds a replica of this group from here on.
    GroupCreated {
        /// What the group was created with.
        spec: GroupSpec,
        /// The replica's number.
        replica: ReplicaId,
        /// The index that its log starts behind.
        index: LogIndex,
        /// The term of that index.
        term: Term,
        /// The sequence of the frame.
        sequence: u64,
    },
    /// The disk holds no replica of this group from here on.
    GroupDropped(GroupId),
    /// A replica began to receive a state.
    StageBegin {
        /// Its group.
        group: GroupId,
        /// The index of the mark whose state it is.
        mark: LogIndex,
        /// The mark's term.
        term: Term,
        /// Entries up to here were committed, and applied to the map that the replica had.
        have: LogIndex,
    },
    /// A portion of that state.
    StageBlocks {
        /// The group.
        group: GroupId,
        /// The portion.
        portion: Portion,
        /// The disk's block that its data starts at; 0 if it has none.
        payload_block: u64,
    },
    /// The state was complete.
    StageDone {
        /// The group.
        group: GroupId,
        /// All of it but the blocks.
        state: VolumeState,
    },
    /// Collection had copied blocks to another place.
    Moved {
        /// Their group.
        group: GroupId,
        /// From where to where.
        runs: Vec<MovedRun>,
        /// The sequence of the frame.
        sequence: u64,
    },
}

/// Where recovery begins to read the log.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LogStart {
    /// The beginning that the last checkpoint names; `None` for the genesis of the log.
    pub begins: Option<LogBeginning>,
    /// The segments that were free at that checkpoint; `None` for all.
    pub free: Option<BTreeSet<u32>>,
    /// Those among them that were not free yet while it was written.
    pub freed: BTreeSet<u32>,
    /// That checkpoint vouches for all frames up to this sequence; 0 for none.
    pub durable_upto: u64,
    /// Segments that the log cannot be in, so that their headers are not read, by number. It may be shorter than the disk.
    pub skipped: Vec<bool>,
}

/// Takes the records in the order in which they were pushed.
pub trait RecoverySink {
    /// The next record.
    fn record(&mut self, record: RecoveredRecord);
}

/// What recovery read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LogSummary {
    /// Frames that stand.
    pub frames: u64,
    /// Entries in them.
    pub entries: u64,
    /// Segments they are in.
    pub segments: u32,
    /// Bytes read to find out.
    pub bytes_read: u64,
}

/// How recovery ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LogOutcome {
    /// Everything stands that was ever durable, and nothing was under way.
    Clean {
        /// Where to go on.
        tail: LogTail,
        /// What was read.
        summary: LogSummary,
    },
    /// As [`LogOutcome::Clean`], but writes were under way that did not complete; they are cut off.
    TornTail {
        /// Where to go on.
        tail: LogTail,
        /// What was read.
        summary: LogSummary,
        /// The first frame that was cut off.
        sequence: u64,
        /// What was wrong with it, as a sentence.
        reason: String,
    },
    /// The disk has lost data that it had acknowledged: nothing on it may be relied on any more.
    LostAcknowledged {
        /// The segment that the first lost frame is, or was, in.
        segment: u32,
        /// The first lost frame.
        sequence: u64,
        /// What proves that it was acknowledged, as a sentence.
        evidence: String,
    },
    /// What decides cannot be read: it may be there, so nothing is decided.
    Unreadable {
        /// The first place that could not be read, in bytes.
        offset: u64,
        /// The words of the disk's error.
        words: String,
        /// The first frame that was not found.
        sequence: u64,
        /// What proves that it was acknowledged, as a sentence; `None` if nothing that could be read does.
        evidence: Option<String>,
    },
    /// The log holds something that this build does not know.
    Unsupported {
        /// Where on the disk, in bytes.
        offset: u64,
        /// What.
        error: FormatError,
    },
    /// The device ends before its last segment.
    DiskTooShort {
        /// Where the read was, in bytes.
        offset: u64,
        /// Bytes asked for.
        asked: u64,
        /// Bytes that came.
        done: u64,
    },
}

/// What a step of recovery asks for.
enum ScanStep {
    /// The result of this read, for this phase.
    Read { range: ReadRange, then: ScanPhase },
    /// Nothing: this phase begins.
    Next(ScanPhase),
    /// Nothing: recovery is over, by these rows of the table.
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

/// Recovery of one disk's log; see the module. Feed it the results of the reads it asks for.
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

/// What every phase knows of the disk.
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

    /// The same with a seeded fault, if there is one.
    pub(crate) fn seeded(mut self, seeded: Seeded) -> Self {
        self.seeded = seeded;
        self
    }

    /// The first reads.
    pub fn start(&mut self, io_ids: &mut impl FnMut() -> IoId, out: &mut Vec<LogRead>) {
        while let Some(segment) = self.headers.next_wanted() {
            self.read_header(segment, io_ids, out);
        }
    }

    /// A read has ended. Gives the outcome when there is nothing more to read.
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

    /// The headers of this disk's segments, where they are whole.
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

    /// Takes steps until one needs a read or ends it all.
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
