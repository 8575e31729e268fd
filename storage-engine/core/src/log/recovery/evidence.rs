//! The last phase of log recovery: searches the disk for proof that the first missing frame was acknowledged.
//!
//! The search ends at a segment that the log never reached. A free segment keeps the frames of its last use, so on a
//! disk that was filled once every free segment has some. Frames from before the log's beginning, under an intact
//! segment header, prove nothing and do not prolong the search. Otherwise recovery would read all free space, and fail
//! on any bad sector in it.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};
use cairn_format::error::FormatError;
use cairn_format::frame::{self, Frame};

use super::trail::{Trail, Unreadable};
use super::walk::End;
use super::{Context, Input, LogOutcome, READ_BYTES_MAX, RecoverySink, Row, ScanPhase, ScanStep};
use crate::event::ReadRange;
use crate::log::LogTail;
use crate::mutation::mutated;

/// A torn frame's incarnation is believed if it is at most this far above the highest known one, since that many
/// openings of the log may have failed in a row. A higher number is itself corrupt.
const INCARNATIONS_TORN_MAX: u64 = 1 << 20;

/// A range of one segment to search, in bytes from the start of the disk.
struct Stretch {
    segment: u32,
    from: u64,
    to: u64,
    /// Up to this offset a long read has failed, so blocks are read singly to get around the unreadable ones.
    careful_to: u64,
    /// The length of the frame header at `from`, if that is known; otherwise 0.
    header_bytes: u64,
}

impl Stretch {
    const fn new(segment: u32, from: u64, to: u64) -> Self {
        Self {
            segment,
            from,
            to,
            careful_to: 0,
            header_bytes: 0,
        }
    }

    /// The next range to read; `None` at the end of the stretch.
    fn next_piece(&self) -> Option<ReadRange> {
        let wanted = match (self.from < self.careful_to, self.header_bytes) {
            (true, 0) => BLOCK_BYTES,
            (true, header_bytes) => header_bytes,
            (false, _) => u64::from(READ_BYTES_MAX),
        };
        let length = wanted.min(self.to.saturating_sub(self.from));
        let length = u32::try_from(length).ok().filter(|length| *length > 0)?;
        let offset = self.from;
        Some(ReadRange { offset, length })
    }

    /// Handles a failed read. Returns the unreadable offset if the read was minimal; a long read is retried block by
    /// block.
    fn failed(&mut self) -> Option<u64> {
        let place = self.from;
        self.header_bytes = 0;
        if place < self.careful_to {
            self.from += BLOCK_BYTES;
            return Some(place);
        }
        self.careful_to = place + u64::from(READ_BYTES_MAX);
        None
    }
}

pub(super) struct Evidence {
    trail: Trail,
    end: End,
    /// The segment that the first missing frame was, or would have been, in.
    segment: u32,
    stretch: Option<Stretch>,
    /// The segments to search after the current stretch, for as long as frames are found.
    candidates: VecDeque<u32>,
    /// Whether the search may end if the current stretch has no frame, and whether it has had one.
    is_last_if_empty: bool,
    has_found: bool,
    /// A later frame was found beyond the log's end, so writes were in flight at the crash.
    was_writing: bool,
    epochs_seen: BTreeMap<u32, u64>,
}

/// The result of searching the bytes of one read.
enum SearchResult {
    /// Continue at `offset`, where a frame header of `header_bytes` starts (0 if unknown).
    GoOn {
        offset: u64,
        header_bytes: u64,
    },
    Proof(Row, String),
    Unsupported {
        offset: u64,
        error: FormatError,
    },
}

impl Evidence {
    pub(super) fn new(mut trail: Trail, end: End, context: &Context<'_>) -> Self {
        if let Some(header) = context.headers.unreadable() {
            let offset = context.geometry.segment_offset(header.segment);
            let words = header.words.clone();
            trail.cannot_read(&Unreadable { offset, words });
        }
        trail.saw(context.headers.incarnation_max());
        if let End::NotNext(row) = end {
            trail.rows.insert(row);
        }
        let stretch = trail
            .at
            .open
            .map(|open| Stretch::new(open.segment, open.cursor, context.geometry.segment_end(open.segment)));
        let candidates: VecDeque<u32> = context.headers.beyond(&trail.path).into();
        let segment = trail
            .at
            .open
            .map_or(candidates.front().copied().unwrap_or(0), |open| open.segment);
        Self {
            trail,
            end,
            segment,
            stretch,
            candidates,
            is_last_if_empty: false,
            has_found: false,
            was_writing: false,
            epochs_seen: BTreeMap::new(),
        }
    }

    pub(super) fn step(
        mut self: Box<Self>,
        context: &Context<'_>,
        input: Option<Input>,
        sink: &mut impl RecoverySink,
    ) -> ScanStep {
        let outcome: Option<LogOutcome> = match input {
            Some(input) => self.take(context, input),
            None => self.vouched_by_header(context),
        };
        if let Some(outcome) = outcome {
            return ScanStep::end(outcome, self.trail.rows);
        }
        loop {
            if let Some(range) = self.stretch.as_ref().and_then(Stretch::next_piece) {
                let then = ScanPhase::Evidence(self);
                return ScanStep::Read { range, then };
            }
            if self.is_last_if_empty && !self.has_found {
                // The log never reached this segment. If it was used for something else, the writer may have skipped it
                // before the last checkpoint freed it, and continued in a segment whose header is lost. If that
                // checkpoint freed it, the writer may also have continued in the first segment that was free before,
                // whose header write was lost.
                let has_header = |segment: &u32| context.headers.all().contains_key(segment);
                let was_used: bool = self
                    .stretch
                    .as_ref()
                    .is_some_and(|stretch| has_header(&stretch.segment));
                let is_freed = |segment: &u32| context.freed.contains(segment);
                let was_freed: bool = self.stretch.as_ref().is_some_and(|stretch| is_freed(&stretch.segment));
                let instead: Option<u32> = self
                    .candidates
                    .iter()
                    .copied()
                    .find(|segment| was_freed && !is_freed(segment));
                self.candidates
                    .retain(|segment| (was_used && !has_header(segment)) || Some(*segment) == instead);
            }
            if !self.begin_candidate(context) {
                return self.conclude(context, sink);
            }
        }
    }

    fn begin_candidate(&mut self, context: &Context<'_>) -> bool {
        let Some(segment) = self.candidates.pop_front() else {
            return false;
        };
        let from = context.geometry.segment_offset(segment) + BLOCK_BYTES;
        self.stretch = Some(Stretch::new(segment, from, context.geometry.segment_end(segment)));
        self.is_last_if_empty = true;
        self.has_found = false;
        true
    }

    fn vouched_by_header(&mut self, context: &Context<'_>) -> Option<LogOutcome> {
        let sequence = self.trail.at.sequence;
        let header = context
            .headers
            .vouching(sequence, &self.trail.path)
            .filter(|_| !mutated!(context.seeded, DamageTakenForTorn))?;
        let evidence = format!(
            "the header of segment {} says that all frames up to {} were durable before its first, {}",
            header.segment, header.durable_upto, header.first_sequence
        );
        Some(self.lost(Row::LostByHeader, &evidence))
    }

    fn take(&mut self, context: &Context<'_>, input: Input) -> Option<LogOutcome> {
        let mut stretch = self.stretch.take()?;
        let outcome = match input.result {
            Ok(bytes) => match self.search(context, &stretch, &bytes) {
                SearchResult::GoOn { offset, header_bytes } => {
                    (stretch.from, stretch.header_bytes) = (offset, header_bytes);
                    None
                }
                SearchResult::Proof(row, evidence) => Some(self.lost(row, &evidence)),
                SearchResult::Unsupported { offset, error } => Some(LogOutcome::Unsupported { offset, error }),
            },
            Err(fault) => {
                if let Some(offset) = stretch.failed() {
                    let words = fault.to_string();
                    self.trail.cannot_read(&Unreadable { offset, words });
                }
                None
            }
        };
        self.stretch = Some(stretch);
        outcome
    }

    /// Searches `bytes`, which were read at `stretch.from`, for frames, block by block.
    fn search(&mut self, context: &Context<'_>, stretch: &Stretch, bytes: &Bytes) -> SearchResult {
        let block_size = BLOCK_SIZE as usize;
        for place in (0..bytes.len()).step_by(block_size) {
            let offset = stretch.from + place as u64;
            let Ok(header_bytes) = frame::header_bytes_of(&bytes[place..]) else {
                continue;
            };
            if place + header_bytes > bytes.len() {
                if offset + header_bytes as u64 <= stretch.to {
                    return SearchResult::GoOn {
                        offset,
                        header_bytes: header_bytes as u64,
                    };
                }
                continue;
            }
            match frame::decode(&bytes.slice(place..place + header_bytes)) {
                Ok(frame) if frame.info.disk == context.disk && frame.info.block == offset / BLOCK_BYTES => {
                    let is_of_last_use: bool = frame.info.sequence < context.first_sequence
                        && context.headers.all().contains_key(&stretch.segment);
                    self.has_found |= !is_of_last_use;
                    if let Some(evidence) = self.saw(stretch.segment, offset, &frame)
                        && !mutated!(context.seeded, DamageTakenForTorn)
                    {
                        // If the segment's header is lost, only its frames show that the log was there.
                        let has_header = context.headers.has(stretch.segment, frame.info.segment_epoch);
                        let row = if has_header {
                            Row::LostByFrame
                        } else {
                            Row::LostSegmentHeader
                        };
                        return SearchResult::Proof(row, evidence);
                    }
                }
                Err(error) if error.is_newer() => return SearchResult::Unsupported { offset, error },
                Ok(_) => self.trail.rows.insert(Row::Stranger),
                Err(_) => self.saw_torn(context, &bytes[place..]),
            }
        }
        SearchResult::GoOn {
            offset: stretch.from + bytes.len() as u64,
            header_bytes: 0,
        }
    }

    /// Records a valid frame of this disk beyond the log's end. Returns a description if it proves the missing frame
    /// durable.
    fn saw(&mut self, segment: u32, offset: u64, frame: &Frame) -> Option<String> {
        let (sequence, info) = (self.trail.at.sequence, &frame.info);
        let is_past = info.incarnation < self.trail.at.incarnation;
        self.was_writing |= info.sequence > sequence && !is_past;
        if info.sequence < sequence || is_past {
            self.trail.rows.insert(Row::Leftover);
        }
        self.trail.saw(info.incarnation);
        let epoch = self.epochs_seen.entry(segment).or_insert(0);
        *epoch = info.segment_epoch.max(*epoch);
        (info.durable_upto >= sequence).then(|| {
            format!(
                "frame {} at byte {offset} says that all frames up to {} were durable before it was written",
                info.sequence, info.durable_upto
            )
        })
    }

    /// Records the incarnation of a torn frame beyond the log's end. The next opening must use a higher one, or its own
    /// torn writes could complete that frame.
    fn saw_torn(&mut self, context: &Context<'_>, first_block: &[u8]) {
        let known = self.trail.incarnation_max;
        if let Some((disk, incarnation)) = frame::claims_of(first_block)
            && disk == context.disk
            && incarnation <= known + INCARNATIONS_TORN_MAX
        {
            self.has_found = true;
            self.trail.saw(incarnation);
        }
    }

    fn lost(&mut self, row: Row, evidence: &str) -> LogOutcome {
        let sequence = self.trail.at.sequence;
        if let Some(Unreadable { offset, words }) = self.trail.unreadable.take() {
            // No data need be lost: the unreadable blocks may contain the missing frame.
            self.trail.rows.insert(Row::UnreadableVouched);
            return LogOutcome::Unreadable {
                offset,
                words,
                sequence,
                evidence: Some(evidence.to_owned()),
            };
        }
        self.trail.rows.insert(row);
        let missing = match &self.end {
            End::Nothing | End::NotNext(_) => "nothing is there".to_owned(),
            End::Torn(_, reason) => reason.clone(),
            End::Unreadable(_) => "it cannot be read".to_owned(),
        };
        let evidence = format!("{evidence}; of frame {sequence} the disk says: {missing}");
        LogOutcome::LostAcknowledged {
            segment: self.segment,
            sequence,
            evidence,
        }
    }

    /// Records the rows of the decision table that explain the end of the log.
    fn note_decision(&mut self) {
        let rows = &mut self.trail.rows;
        match self.end {
            End::Nothing if !self.was_writing => rows.insert(Row::Nothing),
            End::Nothing | End::NotNext(_) => {}
            End::Torn(row, _) => rows.insert(row),
            End::Unreadable(_) => {}
        }
        if self.was_writing {
            rows.insert(Row::Overtaken);
        }
    }

    fn conclude(mut self: Box<Self>, context: &Context<'_>, sink: &mut impl RecoverySink) -> ScanStep {
        let vouched: u64 = context.durable_upto;
        if self.trail.at.sequence <= vouched && !mutated!(context.seeded, DamageTakenForTorn) {
            let evidence = format!("the last checkpoint says that all frames up to {vouched} were durable");
            let outcome: LogOutcome = self.lost(Row::LostByCheckpoint, &evidence);
            return ScanStep::end(outcome, self.trail.rows);
        }
        if let Some(Unreadable { offset, words }) = self.trail.unreadable.take()
            && !mutated!(context.seeded, UnreadableTakenForEnd)
        {
            self.trail.rows.insert(Row::Unreadable);
            let outcome = LogOutcome::Unreadable {
                offset,
                words,
                sequence: self.trail.at.sequence,
                evidence: None,
            };
            return ScanStep::end(outcome, self.trail.rows);
        }
        self.note_decision();
        self.trail.deliver_all(sink);
        let rows = self.trail.rows;
        let (at, summary) = (self.trail.at, self.trail.summary);
        let last_incarnation = self.trail.incarnation_max;
        let incarnation = if last_incarnation > 0 && mutated!(context.seeded, TailUnsealed) {
            last_incarnation
        } else {
            last_incarnation + 1
        };
        let tail = LogTail {
            next_sequence: at.sequence,
            chain: at.chain,
            incarnation,
            window: std::mem::take(&mut self.trail.window),
            open: at.open,
            free: context.headers.free(&self.trail.path, &self.epochs_seen),
        };
        let reason = match self.end {
            End::Nothing | End::NotNext(_) if !self.was_writing => {
                return ScanStep::end(LogOutcome::Clean { tail, summary }, rows);
            }
            End::Nothing | End::NotNext(_) => "it never reached the disk, though a later one did".to_owned(),
            End::Torn(_, reason) => reason,
            End::Unreadable(_) => "it cannot be read".to_owned(),
        };
        let outcome = LogOutcome::TornTail {
            tail,
            summary,
            sequence: at.sequence,
            reason,
        };
        ScanStep::end(outcome, rows)
    }
}
