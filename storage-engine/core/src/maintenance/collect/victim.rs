//! The victim of garbage collection or defragmentation: finds its live blocks and reads them into batches in memory.
//!
//! # When a block's stamp (its birth index and checksum) is trusted
//! If the disk has lost a write, a frame or chunk that a crash had torn may still stand in its place, and describe other blocks. Such a
//! frame does not continue the log's chain. Such a chunk is the first of its segment, and was written together with the segment's header.
//! So stamps are used only if that header is of this epoch, and only as far as the frames are chained to it. A block that does not match
//! its stamp is looked up in the map before it is repaired.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use cairn_api::ids::GroupId;
use cairn_api::units::{BLOCK_BYTES, BLOCK_SIZE};
use cairn_format::chunk::{self, ChunkKind};
use cairn_format::entry::EntryHeader;
use cairn_format::frame::{self, FrameRecord};
use cairn_format::lost::{is_placeholder, placeholder};
use cairn_format::moved::{self, MOVED_BLOCKS_MAX, Stamp};
use cairn_format::peer::RepairSource;
use cairn_format::portion::RowContent;
use cairn_format::segment::{SEGMENT_HEADER_BYTES, SegmentHeader};

use super::batches::Batches;
use super::headroom::Headroom;
use super::leaves::{Groups, Need};
use super::unfinished::Probe;
use super::zones::Zones;
use crate::disk::repair::Consumer;
use crate::disk::repair::loss::Loss;
use crate::disk::space::segments::{Role, Segments};
use crate::disk::{DiskContext, blocks_match};
use crate::event::DiskFault;
use crate::group::{Moving, Named};
use crate::map::{DiskRun, LeafId};
use crate::mutation::mutated;

/// Live blocks with a gap of at most this length are fetched with one read, since the gap takes less time than another
/// read.
const GAP_BLOCKS_MAX: u64 = 16;
/// The limit on reads that start together. Live blocks may be scattered singly, and waiting for each would take a
/// hundred times as long as one sequential read. This many short reads take about as long as one of 1 MiB.
const READS_MAX: usize = 64;

/// The progress of searching the maps for live blocks that the segment's own headers do not list.
enum Search {
    /// The search has not begun.
    Not,
    /// The search continues at this leaf of this group's map.
    From(GroupId, LeafId),
    /// The search is complete, or is not needed.
    Done,
}

/// How a segment is collected. See [`super::unfinished`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Usual,
    /// Space is short, so the live blocks are only read and verified, to learn whether all can be moved.
    Trial,
    /// Space is short, and a trial has shown that all live blocks can be moved.
    AfterTrial,
}

/// The worst corruption found among a victim's live blocks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Damage {
    None,
    /// A block cannot be moved yet.
    Found,
    /// A block is unreadable, and no replica has supplied it.
    Pinning,
}

/// The blocks being moved: the live blocks of a segment, or a part of a volume that is defragmented.
pub(super) struct Victim {
    /// `None` for defragmentation, whose blocks come from many segments.
    pub(super) segment: Option<u32>,
    role: Role,
    /// The space that collecting the segment frees: its garbage when it was chosen. 0 for a trial.
    pub(super) garbage_bytes: f64,
    /// The disk block at which the scan of the segment continues.
    at: u64,
    end: u64,
    /// The chain checksum that the next frame must continue; `None` if the stamps in the headers are not trusted.
    chain: Option<u64>,
    /// The search of the maps, which follows the scan of the segment's own headers.
    search: Search,
    /// Blocks that the headers read last list, and whose liveness is not known yet.
    named: VecDeque<Named>,
    /// Live blocks whose data has not been copied from a read yet.
    wanted: VecDeque<Moving>,
    /// The results of the last reads: the first disk block of each, and its bytes.
    stretches: Vec<(u64, Bytes)>,
    /// A read of live blocks has failed, so from the next read on each block is read on its own.
    pub(super) has_failed: bool,
    reads_apart: bool,
    /// Live blocks with their data: before they are sorted into zones, and after.
    taken: Vec<(Moving, Bytes)>,
    pub(super) batches: Batches,
    pub(super) damage: Damage,
    pub(super) mode: Mode,
    /// The blocks that a trial has found movable.
    checked: u64,
    /// The block to probe first, if this is a retry of a corrupt segment. Cleared once it is read.
    probe: Option<Probe>,
    /// The probe has failed.
    pub(super) has_missed: bool,
}

impl Victim {
    /// A segment that is to be emptied.
    pub(super) fn segment(segments: &Segments, segment: u32, mode: Mode) -> Self {
        let blocks: Range<u64> = segments.blocks_of(segment);
        let garbage: u64 = match mode {
            Mode::Usual | Mode::AfterTrial => blocks.end - blocks.start - u64::from(segments.live_in(segment)),
            Mode::Trial => 0,
        };
        Self {
            segment: Some(segment),
            role: segments.role(segment),
            garbage_bytes: (garbage * BLOCK_BYTES) as f64,
            at: blocks.start,
            end: blocks.end,
            search: Search::Not,
            mode,
            ..Self::fragments(Vec::new())
        }
    }

    /// Makes the victim begin with this probe.
    pub(super) fn probed(self, probe: Option<Probe>) -> Self {
        Self { probe, ..self }
    }

    /// A victim for defragmentation: scattered blocks of one volume, in disk order.
    pub(super) fn fragments(wanted: Vec<Moving>) -> Self {
        Self {
            segment: None,
            role: Role::Cold,
            garbage_bytes: 0.0,
            at: 0,
            end: 0,
            chain: None,
            search: Search::Done,
            named: VecDeque::new(),
            wanted: wanted.into(),
            stretches: Vec::new(),
            has_failed: false,
            reads_apart: false,
            taken: Vec::new(),
            batches: Batches::default(),
            damage: Damage::None,
            mode: Mode::Usual,
            checked: 0,
            probe: None,
            has_missed: false,
        }
    }

    /// Drops the blocks of a group that has left the disk.
    pub(super) fn forget(&mut self, group: GroupId) {
        self.named.retain(|named| named.group != group);
        self.wanted.retain(|moving| moving.group != group);
        self.taken.retain(|(moving, _)| moving.group != group);
        self.batches.retain(|moving| moving.group != group);
    }

    /// Drops the blocks in a segment that is about to be reused.
    pub(super) fn forget_blocks(&mut self, reused: &Range<u64>) {
        self.named.retain(|named| !reused.contains(&named.block));
        self.wanted.retain(|moving| !reused.contains(&moving.from));
        self.taken.retain(|(moving, _)| !reused.contains(&moving.from));
        self.batches.retain(|moving| !reused.contains(&moving.from));
        if self.end == reused.end {
            (self.at, self.search) = (self.end, Search::Done);
        }
    }

    pub(super) fn has_unsifted(&self) -> bool {
        !self.named.is_empty()
    }

    /// Whether the search has paused in the middle of a map, after one turn's worth of work.
    pub(super) fn is_within_a_map(&self) -> bool {
        matches!(self.search, Search::From(_, leaf) if leaf != LeafId::FIRST)
    }

    pub(super) fn is_over(&self) -> bool {
        matches!(self.search, Search::Done) && self.wanted.is_empty()
    }

    pub(super) const fn is_searching(&self) -> bool {
        matches!(self.search, Search::From(..))
    }

    /// The bytes of garbage in the part of the segment that was scanned so far. `None` for defragmentation.
    pub(super) fn gained(&self, context: &DiskContext) -> Option<f64> {
        let left: f64 = self.end.saturating_sub(self.at) as f64 / context.config.geometry.segment_blocks() as f64;
        self.segment.map(|_| self.garbage_bytes * (1.0 - left))
    }

    /// Whether [`Self::next_reads`] would return any read.
    pub(super) fn has_reads(&self, context: &DiskContext) -> bool {
        self.probe.is_some() || !self.wanted.is_empty() || self.has_stretch(context)
    }

    fn has_stretch(&self, context: &DiskContext) -> bool {
        self.at < self.end
            && self
                .segment
                .is_some_and(|segment| context.segments.live_in(segment) > 0)
    }

    /// The reads to start together: live blocks, coalesced where they are close, or else the next range of the segment.
    pub(super) fn next_reads(&mut self, context: &DiskContext) -> Vec<DiskRun> {
        if let Some(probe) = self.probe {
            return vec![DiskRun::new(probe.block, 1)];
        }
        let blocks_max = Headroom::of(context).read_blocks_max();
        if self.wanted.is_empty() {
            let left = self.end.saturating_sub(self.at).min(blocks_max);
            let next = self.has_stretch(context).then_some(DiskRun::new(self.at, left));
            return next.into_iter().collect();
        }
        self.reads_apart |= self.has_failed;
        let mut runs: Vec<DiskRun> = Vec::new();
        // How many more blocks these reads may cover in total.
        let mut left = MOVED_BLOCKS_MAX as u64;
        for moving in &self.wanted {
            let end = moving.from + moving.blocks();
            let last = runs.last().copied().unwrap_or(DiskRun::new(0, 0));
            let behind = last.blocks().end;
            let is_near = !runs.is_empty()
                && (behind..=behind + GAP_BLOCKS_MAX).contains(&moving.from)
                && end - last.block <= blocks_max;
            let more = if is_near { end - behind } else { moving.blocks() };
            if !runs.is_empty() && (more > left || self.reads_apart) {
                break;
            }
            left = left.saturating_sub(more);
            if let Some(run) = runs.last_mut().filter(|_| is_near) {
                run.count += more;
            } else if runs.len() < READS_MAX {
                runs.push(DiskRun::new(moving.from, more));
            } else {
                break;
            }
        }
        runs
    }

    /// Handles a completed read that starts at `block`: a probe, a range of the segment, or live blocks.
    pub(super) fn was_read(
        &mut self,
        context: &mut DiskContext,
        groups: &Groups,
        block: u64,
        result: Result<Bytes, DiskFault>,
    ) {
        if let Some(probe) = self.probe.take() {
            self.has_missed = result.is_err();
            if probe.is_decisive && self.has_missed {
                (self.at, self.search, self.damage, self.has_failed) = (self.end, Search::Done, Damage::Found, true);
            }
            return;
        }
        let is_scanning = self.wanted.is_empty() && block == self.at;
        match result {
            Ok(bytes) => {
                if is_scanning {
                    self.scan_headers(context, block, &bytes);
                }
                self.stretches.push((block, bytes));
            }
            // The segment's headers are unreadable, so its live blocks are found by searching the maps.
            Err(_) if is_scanning => {
                context.note_bad_sector(block);
                self.at = self.end;
            }
            Err(_) if !self.reads_apart => self.has_failed = true,
            Err(_) => {
                if let Some(moving) = self.wanted.pop_front() {
                    self.repair(context, groups, moving, None);
                }
            }
        }
    }

    /// Collects the blocks that the frames or chunks in `bytes` list. `bytes` begins with the segment header, a frame
    /// or a chunk.
    fn scan_headers(&mut self, context: &DiskContext, start: u64, bytes: &Bytes) {
        let blocks = bytes.len() as u64 / BLOCK_BYTES;
        let mut at = start;
        if start + context.config.geometry.segment_blocks() == self.end {
            let header: Option<SegmentHeader> = bytes
                .get(..SEGMENT_HEADER_BYTES)
                .and_then(|bytes| SegmentHeader::decode(bytes).ok());
            let is_own = |header: &SegmentHeader| {
                header.disk == context.config.disk
                    && Some(header.segment) == self.segment
                    && self.is_epoch(context, header.epoch)
            };
            self.chain = header.filter(is_own).map(|header| header.chain_before);
            at += 1;
        }
        while at < start + blocks {
            #[allow(clippy::cast_possible_truncation, reason = "within a read of 1 MiB")]
            let rest = bytes.slice(((at - start) * BLOCK_BYTES) as usize..);
            let found = match self.role {
                Role::Cold => self.chunk_at(context, at, &rest),
                _ => self.frame_at(context, at, &rest),
            };
            match found {
                ScannedItem::Next(next) => at = next,
                ScannedItem::NotRead if at > start => break,
                ScannedItem::NotRead | ScannedItem::Nothing => {
                    self.at = self.end;
                    return;
                }
            }
        }
        self.at = at;
    }

    /// Whether the segment is in use under this epoch.
    fn is_epoch(&self, context: &DiskContext, epoch: u64) -> bool {
        self.segment
            .is_some_and(|segment| context.segments.epoch(segment) == epoch)
    }

    fn frame_at(&mut self, context: &DiskContext, at: u64, rest: &Bytes) -> ScannedItem {
        let Ok(header_bytes) = frame::header_bytes_of(rest) else {
            return ScannedItem::Nothing;
        };
        if header_bytes > rest.len() {
            return ScannedItem::NotRead;
        }
        let frame = match frame::decode(&rest.slice(..header_bytes)) {
            Ok(frame) if frame.info.disk == context.config.disk && frame.info.block == at => frame,
            _ => return ScannedItem::Nothing,
        };
        if !self.is_epoch(context, frame.info.segment_epoch) {
            return ScannedItem::Nothing;
        }
        self.chain = (self.chain == Some(frame.info.previous_chain)).then_some(frame.chain);
        let payload = at + u64::from(frame.header_blocks);
        for record in &frame.records {
            if let FrameRecord::StageBlocks {
                group,
                payload_offset,
                portion,
            } = record
            {
                let mut first = payload + u64::from(*payload_offset);
                for row in &portion.rows {
                    if let RowContent::Data(crcs) = &row.content {
                        self.names(*group, row.lba.0, first, stamps(row.birth.get(), crcs));
                        first += crcs.len() as u64;
                    }
                }
            }
            if let FrameRecord::Entry {
                group,
                index,
                payload_offset,
                header,
                ..
            } = record
                && let Ok(header) = EntryHeader::decode(header)
            {
                let first = payload + u64::from(*payload_offset);
                match &header {
                    EntryHeader::Write { lba, block_crcs, .. } => {
                        self.names(*group, lba.0, first, stamps(index.get(), block_crcs));
                    }
                    EntryHeader::Fill { lba, skip, block_crcs } => {
                        self.names(*group, lba.0 + skip, first, stamps(0, block_crcs));
                    }
                    other => self.names(*group, index.get(), first, other.block_crcs().iter().map(|_| None)),
                }
            }
        }
        ScannedItem::Next(payload + u64::from(frame.info.payload_blocks))
    }

    fn chunk_at(&mut self, context: &DiskContext, at: u64, rest: &Bytes) -> ScannedItem {
        // The header that lists a chunk's blocks, at most 255, takes two blocks at most.
        let Some((info, body, header_blocks)) = (1..=2_u32).find_map(|blocks| {
            let bytes = rest
                .get(..(blocks * BLOCK_SIZE) as usize)
                .map(|bytes| rest.slice_ref(bytes))?;
            chunk::decode(&bytes).ok().map(|(info, body)| (info, body, blocks))
        }) else {
            return if rest.len() < 2 * BLOCK_SIZE as usize && self.end > at + 1 {
                ScannedItem::NotRead
            } else {
                ScannedItem::Nothing
            };
        };
        let is_ours = info.disk == context.config.disk
            && info.block == at
            && info.kind == ChunkKind::Moved
            && self.is_epoch(context, info.epoch);
        let Some((runs, stamps)) = moved::decode_stamped(&body).ok().filter(|_| is_ours) else {
            return ScannedItem::Nothing;
        };
        let mut block = at + u64::from(header_blocks);
        let mut stamps = stamps.into_iter();
        for run in runs {
            self.names(run.group, run.lba, block, (0..run.blocks).map(|_| stamps.next()));
            block += u64::from(run.blocks);
        }
        ScannedItem::Next(block)
    }

    /// Queues a run of blocks, contiguous in the volume and on the disk, for a liveness check: one for each of
    /// `stamps`.
    fn names(&mut self, group: GroupId, lba: u64, first: u64, stamps: impl Iterator<Item = Option<Stamp>>) {
        let stamps = stamps.map(|stamp| self.chain.and(stamp));
        self.named
            .extend(stamps.zip(lba..).zip(first..).map(|((stamp, lba), block)| Named {
                group,
                lba,
                block,
                stamp,
            }));
    }

    /// Determines which of the listed blocks are live. Returns `false` if it has to wait for evicted leaves.
    pub(super) fn sift(&mut self, context: &mut DiskContext, groups: &Groups) -> bool {
        while let Some(named) = self.named.front() {
            if let Some(group) = groups.get(&named.group) {
                match group.stored_blocks().if_live(named, context.segments.bitmap_mut()) {
                    Ok(live) => self.wanted.extend(live),
                    Err(_) => break,
                }
            }
            self.named.pop_front();
        }
        if self
            .named
            .front()
            .is_some_and(|first| !Need::Liveness.is_awaited(context, groups, first))
        {
            for named in &self.named {
                if named.needs_leaves(context.segments.bitmap()) {
                    Need::Liveness.load(context, groups, named);
                }
            }
        }
        self.named.is_empty()
    }

    /// Verifies the live blocks that the last reads contain, and copies them into the batches.
    #[allow(
        clippy::cast_possible_truncation,
        reason = "places within a read of 1 MiB, or beyond it"
    )]
    pub(super) fn take_wanted(&mut self, context: &mut DiskContext, groups: &Groups, zones: &Zones) {
        while let Some(moving) = self.wanted.front() {
            let length = moving.crcs.len() * BLOCK_SIZE as usize;
            let data_in = |(start, bytes): &(u64, Bytes)| {
                let at = (moving.from.checked_sub(*start)? * BLOCK_BYTES) as usize;
                let data = bytes.get(at..at.checked_add(length)?)?;
                Some(bytes.slice_ref(data))
            };
            let Some(data) = self.stretches.iter().find_map(data_in) else {
                break;
            };
            let Some(moving) = self.wanted.pop_front() else { break };
            if blocks_match(&data, &moving.crcs) {
                let copied = context
                    .memory
                    .filled(length, &mut |buffer| buffer.copy_from_slice(&data));
                self.taken.push((moving, copied));
            } else {
                self.repair(context, groups, moving, Some(data));
            }
        }
        self.stretches.clear();
        for item in self.taken.drain(..) {
            if self.mode == Mode::Trial {
                self.checked += item.0.blocks();
            } else {
                self.batches.push(zones.of(item.0.group, item.0.lba), item);
            }
        }
    }

    /// Starts an in-place repair of live blocks that are corrupt or unreadable. Their segment is emptied in a later
    /// attempt. That replaces a lost block with wrong bytes by its placeholder, but only to free the segment. An
    /// unreadable block is never replaced.
    fn repair(&mut self, context: &mut DiskContext, groups: &Groups, moving: Moving, data: Option<Bytes>) {
        if !moving.is_from_map {
            return self.named.push_back(Named {
                stamp: None,
                ..moving.named()
            });
        }
        if self.mode == Mode::Trial && context.has_unwritable(moving.from) {
            self.checked += moving.blocks();
            return;
        }
        if let Some(data) = context.take_unwritable(moving.from, &moving.crcs) {
            return self.taken.push((moving, data));
        }
        let replica = groups.get(&moving.group);
        let Some((group, source)) =
            replica.and_then(|group| Some((group, group.stored_blocks().source_of(moving.lba)?)))
        else {
            self.damage = self.damage.max(Damage::Found);
            return;
        };
        let is_replaced: bool = data.as_ref().is_some_and(|data| is_placeholder(data, moving.crcs[0]));
        if is_replaced {
            context.note_placeholder(moving.group, moving.from);
        }
        let is_in_the_way: bool = data.is_some()
            && (self.mode != Mode::Usual || (self.segment.is_some() && context.has_long_failed(moving.from)));
        let may_replace: bool = source == RepairSource::Volume && (is_replaced || is_in_the_way);
        if may_replace && context.stays_lost(moving.from) && !mutated!(context.seeded, LossPinsSegment) {
            let data: Bytes = placeholder(moving.crcs[0]);
            return self.taken.push((
                Moving {
                    is_lost: true,
                    ..moving
                },
                data,
            ));
        }
        let is_pinning: bool = data.is_none() && context.is_lost(moving.from);
        self.damage = self
            .damage
            .max(if is_pinning { Damage::Pinning } else { Damage::Found });
        let loss = Loss {
            group: moving.group,
            at: if matches!(source, RepairSource::Volume) {
                moving.lba
            } else {
                0
            },
            source,
            block: moving.from,
            crcs: moving.crcs,
            data,
        };
        group.find_lost(context, &loss, Consumer::Later);
    }

    /// Searches the maps for the segment's live blocks that its headers did not list. Returns whether another step can
    /// follow at once.
    pub(super) fn search_maps(&mut self, context: &mut DiskContext, groups: &Groups) -> bool {
        let Some(segment) = self.segment else { return true };
        let (number, from) = match self.search {
            Search::Done => return true,
            Search::From(number, from) => (number, from),
            Search::Not => {
                // The live count may still include blocks of a discarded map, which no search would find.
                let is_known: bool =
                    u64::from(context.segments.live_in(segment)) <= self.checked || !context.discarded.is_settled();
                if self.damage != Damage::None || is_known {
                    self.search = Search::Done;
                    return true;
                }
                (GroupId(0), LeafId::FIRST)
            }
        };
        let Some((next, state)) = groups.range(number..).next() else {
            self.search = Search::Done;
            self.wanted.make_contiguous().sort_unstable_by_key(|moving| moving.from);
            return true;
        };
        let from = if *next == number { from } else { LeafId::FIRST };
        let number = *next;
        let range = context.segments.blocks_of(segment);
        let known: BTreeSet<u64> = self.batches.iter().map(|moving| moving.from).collect();
        let mut found = |moving: Moving| {
            if !known.contains(&moving.from) {
                self.wanted.push_back(moving);
            }
        };
        if from == LeafId::FIRST {
            state.stored_blocks().kept_in(&range, &mut found);
        }
        match state.stored_blocks().live_in(&range, from, &mut found) {
            Ok(Some(next)) => self.search = Search::From(number, next),
            Ok(None) => self.search = Search::From(number.next(), LeafId::FIRST),
            Err(missing) => {
                self.search = Search::From(number, from);
                context.load(number, state.map(), missing);
                return false;
            }
        }
        true
    }
}

fn stamps(birth: u64, crcs: &[u32]) -> impl Iterator<Item = Option<Stamp>> {
    crcs.iter().map(move |&crc| Some(Stamp { birth, crc }))
}

/// What the scan finds at a position in a victim.
enum ScannedItem {
    /// A valid frame or chunk. The next one begins at this disk block.
    Next(u64),
    /// A header that extends past the end of the read.
    NotRead,
    /// No frame or chunk of this use of the segment.
    Nothing,
}
