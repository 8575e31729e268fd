//! The log writer: queues records fairly ([`crate::fair`]), batches them into frames, limits the
//! frames in flight, and reports durability in order.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use cairn_api::ids::{DiskId, GroupId};
use cairn_api::units::BLOCK_BYTES;
use cairn_format::anchor::LogBeginning;
use cairn_format::entry::BlockCrcs;
use cairn_format::frame::{
    self, FrameInfo, FrameRecord, HEADER_BLOCKS_MAX, PAYLOAD_BLOCKS_MAX, WINDOW_FRAMES_MAX, header_blocks_for,
};
use cairn_format::portion::Portion;
use cairn_format::segment::{HeadKind, SegmentHeader};
use cairn_format::superblock::Geometry;

use super::{
    FRAME_PAYLOAD_BLOCKS_MAX, FRAME_PIECES_MAX, FreeSegments, LogSettings, LogTail, LogWrite, OpenSegment, Placed,
    PlacedPortion, Record, SegmentEpoch, Ticket,
};
use crate::capacity::{RECORD_BLOCKS_MAX, promised_blocks, reserve_segments};
use crate::event::IoId;
use crate::fair::FairQueue;
use crate::mutation::{Seeded, mutated};

/// Blocks at the end of the last segment that no record may use. Each restart of a full disk needs one for the frame
/// that opens the log, and without it the disk could not even serve reads.
const OPENING_BLOCKS: u64 = 256;

/// A record that waits, ready to be encoded.
#[derive(Debug)]
struct Queued {
    ticket: Ticket,
    record: FrameRecord,
    payload: Bytes,
}

impl Queued {
    fn payload_blocks(&self) -> u32 {
        u32::try_from(self.payload.len() as u64 / BLOCK_BYTES).unwrap_or(u32::MAX)
    }

    fn bytes(&self) -> u64 {
        (self.record.encoded_len() + self.payload.len()) as u64
    }

    const fn group(&self) -> GroupId {
        self.record.group()
    }
}

/// A frame that is being written.
#[derive(Debug)]
struct InFlight {
    io: IoId,
    sequence: u64,
    /// The frame records that all frames up to this sequence were durable.
    durable_upto: u64,
    /// The last ticket of each group with a record in the frame.
    records: Vec<(GroupId, Ticket)>,
    is_done: bool,
}

/// A frame that no later durable frame proves durable yet: its sequence, and its disk blocks.
#[derive(Debug)]
struct Unvouched {
    sequence: u64,
    blocks: Range<u64>,
}

/// Appends records to a disk's log, batched into frames.
#[derive(Debug)]
pub struct LogWriter {
    disk: DiskId,
    geometry: Geometry,
    settings: LogSettings,
    /// The segments that the log is in, from its beginning on; the last is the open one.
    window: VecDeque<LogBeginning>,
    segments_begun: u64,
    open: Option<OpenSegment>,
    free: FreeSegments,
    reserve_segments: usize,
    /// The part of the reserve that no payload may use, not even the meta group's.
    inner_segments: usize,
    next_sequence: u64,
    chain: u64,
    incarnation: u64,
    /// Every frame up to this sequence is durable.
    durable_sequence: u64,
    /// The last frame that contains a record, which a later frame should prove durable.
    vouch_for: u64,
    next_ticket: Ticket,
    queue: FairQueue<Queued>,
    queued_bytes: u64,
    /// An upper bound on the blocks that the queue needs: each record's payload, and one frame header for each.
    queued_blocks: u64,
    /// The same bound as `queued_blocks` for entries that Raft has accepted in this turn, but has not pushed yet.
    reserved_blocks: u64,
    in_flight: VecDeque<InFlight>,
    /// In sequence order. Frames that recovery found are not listed, since the opening frame proves them all durable.
    unvouched: VecDeque<Unvouched>,
    wants_frame: bool,
    /// How many more frames may carry payload of groups that are not `exempt`.
    payload_frames: usize,
    /// The previous frame header, whose buffer is reused once its write has completed.
    last_header: Bytes,
    exempt: Vec<GroupId>,
    is_open: bool,
    seeded: Seeded,
}

impl LogWriter {
    /// A writer with the default settings. Its first frame opens the log: see [`Self::is_open`].
    pub fn new(disk: DiskId, geometry: Geometry, tail: LogTail) -> Self {
        Self::with_settings(disk, geometry, tail, LogSettings::default())
    }

    /// A writer with custom settings.
    ///
    /// # Panics
    /// If a setting is outside its bounds.
    pub fn with_settings(disk: DiskId, geometry: Geometry, tail: LogTail, settings: LogSettings) -> Self {
        assert!(
            (1..=WINDOW_FRAMES_MAX).contains(&(settings.frames_in_flight_max as u64)),
            "1 to 64 frames in flight"
        );
        assert!(
            (1..=PAYLOAD_BLOCKS_MAX).contains(&settings.frame_payload_blocks_max),
            "1 to 1,024 blocks a frame"
        );
        Self {
            disk,
            geometry,
            settings,
            window: tail.window.into(),
            segments_begun: 0,
            open: tail.open,
            free: tail.free,
            reserve_segments: reserve_segments(&geometry),
            inner_segments: reserve_segments(&geometry) / 2,
            next_sequence: tail.next_sequence,
            chain: tail.chain,
            incarnation: tail.incarnation,
            durable_sequence: tail.next_sequence - 1,
            vouch_for: tail.next_sequence - 1,
            next_ticket: Ticket(1),
            queue: FairQueue::new(!settings.is_fair),
            queued_bytes: 0,
            queued_blocks: 0,
            reserved_blocks: 0,
            in_flight: VecDeque::new(),
            unvouched: VecDeque::new(),
            wants_frame: true,
            payload_frames: usize::MAX,
            last_header: Bytes::new(),
            exempt: Vec::new(),
            is_open: false,
            seeded: Seeded::default(),
        }
    }

    /// Injects a fault for mutation testing, if one is set.
    pub(crate) const fn seeded(mut self, seeded: Seeded) -> Self {
        self.seeded = seeded;
        self
    }

    /// Adopts the geometry of an expanded disk. None of the new segments is free yet.
    pub(crate) const fn grow(&mut self, geometry: Geometry) {
        self.geometry = geometry;
    }

    /// Makes frames longer on a disk with slow flushes, which would otherwise spend most of its time on them.
    pub(crate) fn fit_frames_to(&mut self, bytes: u64) {
        let blocks: u32 = u32::try_from(bytes / BLOCK_BYTES).unwrap_or(u32::MAX);
        self.settings.frame_payload_blocks_max = blocks.clamp(FRAME_PAYLOAD_BLOCKS_MAX, PAYLOAD_BLOCKS_MAX);
    }

    /// Queues a record; it goes out with one of the next frames.
    ///
    /// # Panics
    /// If the payload is not as long as the header says: such an entry could never be read back.
    pub fn push(&mut self, record: Record) -> Ticket {
        let (record, payload) = to_frame_record(record);
        let ticket = self.next_ticket;
        self.next_ticket = Ticket(ticket.0 + 1);
        let queued = Queued {
            ticket,
            record,
            payload,
        };
        self.queued_bytes += queued.bytes();
        self.queued_blocks += u64::from(queued.payload_blocks()) + 1;
        let (group, bytes, has_payload) = (queued.group(), queued.bytes(), !queued.payload.is_empty());
        self.queue.push(group, queued, bytes, has_payload);
        ticket
    }

    /// Reserves space for an entry with this payload, which will be pushed in this turn.
    pub(crate) fn reserve(&mut self, payload: &[u8]) {
        self.reserved_blocks += reserved_for(payload);
    }

    /// Releases the space that [`Self::reserve`] took, because the entry is pushed now or never will be.
    pub(crate) fn unreserve(&mut self, payload: &[u8]) {
        self.reserved_blocks -= reserved_for(payload);
    }

    /// Blocks that are queued or reserved, roughly.
    pub(crate) const fn waiting_blocks(&self) -> u64 {
        self.queued_bytes / BLOCK_BYTES + self.reserved_blocks
    }

    /// Whether there is something that [`Self::compose`] would write once the window allows.
    pub fn has_queued(&self) -> bool {
        !self.queue.is_empty() || self.wants_frame
    }

    /// Bytes of headers and payload that wait for a frame.
    pub const fn queued_bytes(&self) -> u64 {
        self.queued_bytes
    }

    /// Bytes of headers and payload of one group that wait for a frame.
    pub fn queued_bytes_of(&self, group: GroupId) -> u64 {
        self.queue.bytes_of(group)
    }

    /// The number of frames that are being written.
    pub fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Whether the frame that opens the log is durable. Until then, nothing that recovery found may be exposed: no
    /// frame proves the last ones durable, so their corruption would be taken for a torn write.
    pub const fn is_open(&self) -> bool {
        self.is_open
    }

    /// Composes frames as far as the window and the disk's space allow.
    pub fn compose(&mut self, io_ids: &mut impl FnMut() -> IoId, out: &mut Vec<LogWrite>) {
        while self.has_queued() && self.in_flight.len() < self.settings.frames_in_flight_max {
            if self.holds_payload() && !self.put_exempt_first() {
                return;
            }
            let Some(write) = self.compose_frame(io_ids) else {
                return;
            };
            out.push(write);
        }
    }

    /// Allows only `frames` more frames with payload, except for the `exempt` groups. Records without payload continue,
    /// unless they are queued behind a held record of their own group.
    pub(crate) fn limit_payload(&mut self, frames: usize, exempt: &[GroupId]) {
        self.payload_frames = frames;
        self.exempt.clear();
        self.exempt.extend_from_slice(exempt);
    }

    /// Moves an exempt group's record to the front if need be. Returns whether the first record may be written although
    /// payload is held back.
    fn put_exempt_first(&mut self) -> bool {
        let may_go = |next: &Queued| next.payload.is_empty() || self.exempt.contains(&next.group());
        self.queue.peek().is_some_and(may_go) || self.queue.promote(&self.exempt)
    }

    const fn holds_payload(&self) -> bool {
        self.payload_frames == 0 && !self.wants_frame
    }

    /// Handles a successful write. If frames have become durable, returns the last ticket of each group in each of
    /// them: the group's records up to that ticket are durable. The list is empty if those frames have no records.
    pub fn completed(&mut self, io: IoId) -> Option<Vec<(GroupId, Ticket)>> {
        let frame = self.in_flight.iter_mut().find(|frame| frame.io == io)?;
        frame.is_done = true;
        let mut durable = mutated!(self.seeded, FramesOutOfOrder).then(|| frame.records.clone());
        while self.in_flight.front().is_some_and(|frame| frame.is_done) {
            let Some(frame) = self.in_flight.pop_front() else { break };
            assert_eq!(
                frame.sequence,
                self.durable_sequence + 1,
                "frames become durable in order"
            );
            self.durable_sequence = frame.sequence;
            self.is_open = true;
            while self
                .unvouched
                .front()
                .is_some_and(|unvouched| unvouched.sequence <= frame.durable_upto)
            {
                self.unvouched.pop_front();
            }
            durable.get_or_insert_default().extend(frame.records);
        }
        durable
    }

    /// Requests an empty frame if the last records are durable, but no later frame says so.
    ///
    /// Corruption of a frame that no later frame vouches for looks like a torn write. A core calls this after a short
    /// idle time, so that only corruption within that time can be misjudged.
    pub fn vouch(&mut self) {
        let is_idle = self.queue.is_empty() && self.in_flight.is_empty() && !self.is_exhausted();
        self.wants_frame |= is_idle && self.vouch_for == self.durable_sequence;
    }

    /// Whether a later durable frame vouches for the frame that contains this disk block, so that recovery does not
    /// verify its payload. Always false before the log is open.
    pub fn is_vouched(&self, block: u64) -> bool {
        self.is_open && !self.unvouched.iter().any(|frame| frame.blocks.contains(&block))
    }

    /// Blocks of payload that can still be pushed, whatever frames they end up in; queued and reserved ones are already subtracted.
    ///
    /// This is a guarantee, so it assumes the worst: every block is in a frame of its own, and the last 1 MiB of every
    /// segment stays unused. It excludes the reserve for records without payload.
    pub fn free_blocks(&self) -> u64 {
        self.free_blocks_beyond(self.reserve_segments)
    }

    /// Like [`Self::free_blocks`], for the meta group, which may use half of the reserve.
    pub fn free_blocks_in_reserve(&self) -> u64 {
        self.free_blocks_beyond(self.inner_segments)
    }

    /// Sets how many segments must stay free after ordinary payload, and after payload that may use the reserve.
    pub(crate) const fn set_floors(&mut self, reserve_segments: usize, inner_segments: usize) {
        (self.reserve_segments, self.inner_segments) = (reserve_segments, inner_segments);
    }

    fn free_blocks_beyond(&self, reserve: usize) -> u64 {
        let Some(segments) = self.free.len().checked_sub(reserve) else {
            return 0;
        };
        let in_open = self.open_segment_blocks().saturating_sub(RECORD_BLOCKS_MAX);
        let sure = segments as u64 * promised_blocks(&self.geometry) + in_open / 2;
        sure.saturating_sub((self.queued_blocks + self.reserved_blocks) / 2)
    }

    /// Whether the queued records, plus one without payload, might not fit. The remaining space is kept for the frames
    /// that open the log. If even that is used up, [`Self::is_open`] never becomes true.
    pub fn is_exhausted(&self) -> bool {
        self.free.is_empty() && self.open_segment_blocks() <= self.queued_blocks + OPENING_BLOCKS
    }

    /// Whether the frame of this sequence is durable.
    pub const fn is_durable(&self, sequence: u64) -> bool {
        sequence <= self.durable_sequence
    }

    /// The sequence up to which all frames are durable.
    pub const fn durable_sequence(&self) -> u64 {
        self.durable_sequence
    }

    /// Whether the frame of this sequence has not been truncated from the log.
    pub fn has_frame(&self, sequence: u64) -> bool {
        self.window.front().is_some_and(|first| first.sequence <= sequence)
    }

    /// How many segments the log is in, from its beginning on.
    pub fn window_len(&self) -> usize {
        self.window.len()
    }

    /// The mean length of the log's frames, assuming that its last segment is full.
    pub(crate) fn frame_bytes_mean(&self) -> u64 {
        let frames: u64 = self
            .window
            .front()
            .map_or(0, |first| self.next_sequence() - first.sequence);
        self.window.len() as u64 * self.geometry.segment_size / frames.max(1)
    }

    /// The index, among the log's segments, of the one that contains `offset`; `None` if it is not part of the log.
    pub fn ordinal(&self, offset: u64) -> Option<usize> {
        let segment = self.geometry.segment_of(offset)?;
        self.window.iter().position(|begins| begins.segment == segment)
    }

    /// The index, among the log's segments, of the one that contains the frame `sequence`. For a frame that is not
    /// composed yet, that is the last segment.
    pub fn ordinal_of(&self, sequence: u64) -> usize {
        let behind = self.window.partition_point(|begins| begins.sequence <= sequence);
        behind.saturating_sub(1)
    }

    /// Where the next frame goes, unless it begins a segment.
    pub(crate) fn end(&self) -> Option<u64> {
        let open: &OpenSegment = self.open.as_ref()?;
        Some(open.cursor).filter(|cursor| *cursor < self.geometry.segment_end(open.segment))
    }

    /// Closes the open segment and requests a frame in a new one, so that a checkpoint can truncate everything before
    /// it.
    pub fn end_segment(&mut self) {
        if let Some(open) = &mut self.open {
            open.cursor = self.geometry.segment_end(open.segment);
            self.wants_frame = true;
        }
    }

    /// The log's beginning if it were truncated before its segment at index `ordinal`; `None` if that segment's first
    /// frame is not durable yet.
    pub fn beginning(&self, ordinal: usize) -> Option<LogBeginning> {
        let begins = *self.window.get(ordinal)?;
        (begins.sequence <= self.durable_sequence).then_some(begins)
    }

    /// Truncates the log before `begins`. Returns the segments that were cut off.
    ///
    /// # Panics
    /// If `begins` is not the start of one of the log's segments.
    pub fn begin_at(&mut self, begins: LogBeginning) -> Vec<SegmentEpoch> {
        assert!(self.window.contains(&begins), "{begins:?} is no place of the log");
        let count = self.window.iter().take_while(|place| **place != begins).count();
        let cut = self.window.drain(..count);
        cut.map(|place| SegmentEpoch {
            segment: place.segment,
            epoch: place.epoch,
        })
        .collect()
    }

    /// Takes a free segment for a use outside the log, if more than `floor` are free. Also returns its encoded header.
    pub fn take_segment(&mut self, head: HeadKind, floor: usize) -> Option<(SegmentEpoch, Bytes)> {
        if self.free.len() <= floor {
            return None;
        }
        let taken = self.free.take_last()?;
        Some((taken, self.segment_header(taken, head)))
    }

    fn segment_header(&self, taken: SegmentEpoch, head: HeadKind) -> Bytes {
        let header = SegmentHeader {
            disk: self.disk,
            segment: taken.segment,
            head,
            epoch: taken.epoch,
            incarnation: self.incarnation,
            first_sequence: self.next_sequence,
            chain_before: self.chain,
            durable_upto: self.durable_sequence,
        };
        header.encode()
    }

    /// Withdraws a free segment until it is released, if more than `floor` segments are free.
    pub(crate) fn withdraw(&mut self, segment: u32, floor: usize) -> Option<SegmentEpoch> {
        (self.free.len() > floor).then(|| self.free.take_this(segment))?
    }

    /// The free segments in the order in which the log will take them.
    pub(crate) fn free_segments_in_order(&self) -> impl Iterator<Item = u32> + '_ {
        self.free.in_order()
    }

    /// Adds a segment to the free ones, with the epoch of its next use.
    pub fn release(&mut self, freed: SegmentEpoch) {
        self.free.add(freed);
    }

    pub(crate) fn is_free(&self, segment: u32) -> bool {
        self.free.has(segment)
    }

    /// The number of free segments.
    pub fn free_segments_count(&self) -> usize {
        self.free.len()
    }

    /// How many segments the log has started since it was opened.
    pub const fn segments_begun(&self) -> u64 {
        self.segments_begun
    }

    /// The sequence of the next frame.
    pub const fn next_sequence(&self) -> u64 {
        self.next_sequence
    }

    /// The free segments in ascending order.
    pub fn free_segments(&self) -> impl Iterator<Item = u32> + '_ {
        self.free.numbers()
    }

    /// Whether the log would continue in this segment if it were free.
    pub(crate) fn would_take_next(&self, segment: u32) -> bool {
        self.free.would_be_next(segment)
    }

    /// The free segments that have been written before.
    pub(crate) fn used_free_segments(&self) -> impl Iterator<Item = u32> + '_ {
        self.free.used()
    }

    /// Bytes from `offset` to the end of its segment, which bound a read of a frame's header.
    pub fn bytes_to_segment_end(&self, offset: u64) -> u32 {
        self.geometry.segment_of(offset).map_or(0, |segment| {
            u32::try_from(self.geometry.segment_end(segment) - offset).unwrap_or(u32::MAX)
        })
    }

    /// Blocks left in the open segment.
    pub(crate) fn open_segment_blocks(&self) -> u64 {
        self.open.map_or(0, |open| {
            (self.geometry.segment_end(open.segment) - open.cursor) / BLOCK_BYTES
        })
    }

    fn compose_frame(&mut self, io_ids: &mut impl FnMut() -> IoId) -> Option<LogWrite> {
        let mut begun = None;
        let is_opening = !self.is_open && self.in_flight.is_empty();
        let needed = self.next_blocks();
        let batch = if self.free.is_empty() && self.open_segment_blocks() < needed + OPENING_BLOCKS {
            if !is_opening || self.open_segment_blocks() == 0 {
                return None;
            }
            Vec::new()
        } else {
            if self.open_segment_blocks() < needed {
                begun = Some(self.begin_segment()?);
            }
            self.take_batch()
        };
        let frame_offset = self.open.map(|open| open.cursor)?;
        let offset = if begun.is_some() {
            frame_offset - BLOCK_BYTES
        } else {
            frame_offset
        };
        let mut last_of: BTreeMap<GroupId, Ticket> = BTreeMap::new();
        for queued in &batch {
            last_of.insert(queued.group(), queued.ticket);
        }
        let records: Vec<(GroupId, Ticket)> = last_of.into_iter().collect();
        let mut buffers: Vec<Bytes> = begun.into_iter().collect();
        let (placed, portions) = self.encode_frame(batch, &mut buffers);
        let io = io_ids();
        let sequence = self.next_sequence;
        if !records.is_empty() {
            self.vouch_for = sequence;
        }
        self.in_flight.push_back(InFlight {
            io,
            sequence,
            durable_upto: self.durable_sequence,
            records: records.clone(),
            is_done: false,
        });
        let end = self.open.map_or(0, |open| open.cursor);
        self.unvouched.push_back(Unvouched {
            sequence,
            blocks: frame_offset / BLOCK_BYTES..end / BLOCK_BYTES,
        });
        self.next_sequence += 1;
        self.wants_frame = false;
        Some(LogWrite {
            sequence,
            io,
            offset,
            buffers,
            placed,
            portions,
            records,
        })
    }

    /// The length in blocks of a frame with only the next queued record, or with no record if the queue is empty.
    fn next_blocks(&mut self) -> u64 {
        self.queue.peek().map_or(1, |next| {
            u64::from(header_blocks_for(next.record.encoded_len())) + u64::from(next.payload_blocks())
        })
    }

    /// Opens the next free segment, and returns its encoded header. `None` if no segment is free.
    fn begin_segment(&mut self) -> Option<Bytes> {
        let SegmentEpoch { segment, epoch } = self.free.take()?;
        self.segments_begun += 1;
        self.window.push_back(LogBeginning {
            segment,
            epoch,
            incarnation: self.incarnation,
            sequence: self.next_sequence,
            chain_before: self.chain,
        });
        self.open = Some(OpenSegment {
            segment,
            epoch,
            cursor: self.geometry.segment_offset(segment) + BLOCK_BYTES,
        });
        Some(self.segment_header(SegmentEpoch { segment, epoch }, HeadKind::Hot))
    }

    /// Takes what fits into one frame from the queue, at least its first record if there is one.
    fn take_batch(&mut self) -> Vec<Queued> {
        let (available, holds_payload): (u64, bool) = (self.open_segment_blocks(), self.holds_payload());
        let (mut records_bytes, mut payload_blocks, mut pieces) = (0, 0_u32, 0);
        let mut batch: Vec<Queued> = Vec::with_capacity(self.queue.len().min(FRAME_PIECES_MAX));
        while (!holds_payload || self.put_exempt_first())
            && let Some(queued) = self.queue.peek()
        {
            let bytes = records_bytes + queued.record.encoded_len();
            let blocks = payload_blocks + queued.payload_blocks();
            let header_blocks = header_blocks_for(bytes);
            let is_first_payload = payload_blocks == 0;
            if header_blocks > HEADER_BLOCKS_MAX
                || (blocks > self.settings.frame_payload_blocks_max && !is_first_payload)
                || pieces == FRAME_PIECES_MAX
                || u64::from(header_blocks) + u64::from(blocks) > available
            {
                break;
            }
            (records_bytes, payload_blocks) = (bytes, blocks);
            pieces += usize::from(!queued.payload.is_empty());
            batch.extend(self.queue.pop());
        }
        assert!(
            !batch.is_empty() || self.queue.is_empty(),
            "a segment has room for any record"
        );
        self.payload_frames = self.payload_frames.saturating_sub(usize::from(payload_blocks > 0));
        for queued in &batch {
            self.queued_bytes -= queued.bytes();
            self.queued_blocks -= u64::from(queued.payload_blocks()) + 1;
        }
        batch
    }

    /// Encodes the batch as a frame at the cursor of the open segment, and advances the cursor past it.
    fn encode_frame(&mut self, batch: Vec<Queued>, buffers: &mut Vec<Bytes>) -> (Vec<Placed>, Vec<PlacedPortion>) {
        let Some(open) = &mut self.open else {
            return (Vec::new(), Vec::new());
        };
        let header_blocks = header_blocks_for(batch.iter().map(|queued| queued.record.encoded_len()).sum());
        let payload_start = open.cursor / BLOCK_BYTES + u64::from(header_blocks);
        let mut records = Vec::with_capacity(batch.len());
        let mut placed = Vec::with_capacity(batch.len());
        let mut portions = Vec::new();
        let mut payloads = Vec::with_capacity(batch.len());
        let mut payload_blocks = 0;
        for mut queued in batch {
            let blocks = queued.payload_blocks();
            let place = payload_start + u64::from(payload_blocks);
            let (offset, payload_block) = if blocks == 0 { (0, 0) } else { (payload_blocks, place) };
            match &mut queued.record {
                FrameRecord::Entry {
                    group,
                    term,
                    index,
                    payload_offset,
                    ..
                } => {
                    *payload_offset = offset;
                    placed.push(Placed {
                        group: *group,
                        term: *term,
                        index: *index,
                        payload_block,
                        frame_offset: open.cursor,
                    });
                }
                FrameRecord::StageBlocks {
                    group, payload_offset, ..
                } => {
                    *payload_offset = offset;
                    portions.push(PlacedPortion {
                        group: *group,
                        ticket: queued.ticket,
                        payload_block,
                    });
                }
                _ => {}
            }
            payloads.extend((blocks > 0).then_some(queued.payload));
            payload_blocks += blocks;
            records.push(queued.record);
        }
        let info = FrameInfo {
            disk: self.disk,
            block: open.cursor / BLOCK_BYTES,
            segment_epoch: open.epoch,
            incarnation: self.incarnation,
            sequence: self.next_sequence,
            previous_chain: self.chain,
            durable_upto: self.durable_sequence,
            payload_blocks,
        };
        let (header, chain) = frame::encode_over(std::mem::take(&mut self.last_header), &info, &records);
        (self.chain, self.last_header) = (chain, header.clone());
        open.cursor += (u64::from(header_blocks) + u64::from(payload_blocks)) * BLOCK_BYTES;
        assert!(
            open.cursor <= self.geometry.segment_end(open.segment),
            "a frame never straddles segments"
        );
        buffers.push(header);
        buffers.append(&mut payloads);
        (placed, portions)
    }
}

/// The blocks to reserve for a payload: its own and one frame header. An entry without payload uses the disk's reserve.
const fn reserved_for(payload: &[u8]) -> u64 {
    match payload.len() as u64 / BLOCK_BYTES {
        0 => 0,
        blocks => blocks + 1,
    }
}

/// Splits a record into its frame format and its payload. The payload's offset is filled in when the frame is encoded.
fn to_frame_record(record: Record) -> (FrameRecord, Bytes) {
    let bare = match record {
        Record::Entry {
            group,
            term,
            index,
            header,
            payload,
        } => {
            check_payload(&header, &payload);
            let payload_offset = 0;
            let entry = FrameRecord::Entry {
                group,
                term,
                index,
                payload_offset,
                header,
            };
            return (entry, payload);
        }
        Record::StageBlocks {
            group,
            portion,
            payload,
        } => return stage_blocks(group, portion, payload),
        Record::HardState {
            group,
            term,
            vote,
            commit,
        } => FrameRecord::HardState {
            group,
            term,
            vote,
            commit,
        },
        Record::GroupCreated {
            spec,
            replica,
            index,
            term,
        } => FrameRecord::GroupCreated {
            group: spec.group,
            size_blocks: spec.size_blocks,
            base: spec.base,
            members: spec.members,
            replica,
            index,
            term,
        },
        Record::GroupDropped(group) => FrameRecord::GroupDropped { group },
        Record::Moved { group, runs } => FrameRecord::Moved { group, runs },
        Record::StageBegin {
            group,
            mark,
            term,
            have,
        } => FrameRecord::StageBegin {
            group,
            mark,
            term,
            have,
        },
        Record::StageDone { group, state } => FrameRecord::StageDone { group, state },
    };
    (bare, Bytes::new())
}

fn check_payload(header: &[u8], payload: &Bytes) {
    let blocks = BlockCrcs::of_header(header).map(|crcs| u64::from(crcs.count()));
    assert_eq!(
        blocks,
        Ok(payload.len() as u64 / BLOCK_BYTES),
        "the payload is what the header says"
    );
    assert!(
        (payload.len() as u64).is_multiple_of(BLOCK_BYTES),
        "a payload of whole blocks"
    );
}

fn stage_blocks(group: GroupId, portion: Portion, payload: Bytes) -> (FrameRecord, Bytes) {
    assert_eq!(
        u64::from(portion.data_blocks()) * BLOCK_BYTES,
        payload.len() as u64,
        "the payload is what the portion says"
    );
    let payload_offset = 0;
    let record = FrameRecord::StageBlocks {
        group,
        payload_offset,
        portion,
    };
    (record, payload)
}
