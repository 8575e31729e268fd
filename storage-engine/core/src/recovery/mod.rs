//! Recovery of a core at startup: loads the last checkpoint, then replays the log from that checkpoint's beginning.

mod checkpoint;
mod directory;
mod logged_transfer;
mod lost;
mod refusal;
mod replay;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use cairn_api::ids::{DiskId, GroupId, ReplicaId};
use cairn_api::units::BLOCK_BYTES;
use cairn_format::counts::SegmentUse;
use cairn_format::segment::HeadKind;

use self::checkpoint::{Loaded, Loading};
use self::lost::LostReplicas;
pub(crate) use self::refusal::Refusal;
use self::replay::Replay;
use crate::config::CoreConfig;
use crate::disk::page_read::PageRead;
use crate::disk::pager::Arrival;
use crate::disk::repair::lost::LostList;
use crate::disk::space::checkpointed::{CheckpointChunks, LogOrigin};
use crate::event::{CommandError, DiskFault, Event, GroupStatus, IoId, ReadRange, RecoverySummary};
use crate::group::{Group, Recovered};
use crate::log::recovery::{LogOutcome, LogRead, LogStart, LogSummary, Recovery, Rows};
use crate::log::{LogSettings, LogTail, LogWriter, SegmentEpoch};
use crate::maintenance::merge::Merger;
use crate::mutation::Seeded;

use crate::disk::io::IoNumbers;
use crate::disk::space::anchors::Anchors;
use crate::disk::space::discarded::DiscardedMaps;
use crate::disk::space::head::ChunkPlace;
use crate::disk::space::segments::{Role, Segments};
use crate::disk::{DiskContext, MapFootprint};
use crate::maintenance::checkpoint::{Checkpoints, Sweep};
use crate::time::Timestamp;

/// The phase of recovery in which the log is read and replayed.
struct Reading {
    recovery: Recovery,
    /// The generation of the checkpoint from which the log is replayed.
    generation: u64,
    /// A new checkpoint is due at once, because this one has no block counts, or has transfers that the log may have
    /// ended.
    is_to_replace: bool,
    chunks: Vec<ChunkPlace>,
    sweep: Sweep,
    lost_blocks: LostList,
    origin: Option<LogOrigin>,
    /// The checkpoint's record of the segments whose headers are not read.
    uses: Vec<Option<SegmentUse>>,
    /// [`Loaded::segment_count`].
    segment_count: usize,
    /// The segments that the checkpoint lists as free, and as having a bad sector.
    suspects: Vec<u32>,
    replay: Replay,
    /// The reads of map pages that the replay waits for.
    leaves: BTreeMap<IoId, PageRead>,
    /// Completed reads of the log that wait while the replay needs pages.
    waiting: VecDeque<(IoId, Result<Bytes, DiskFault>)>,
    /// The outcome of the log's scan, held until the replay has caught up with it.
    outcome: Option<LogOutcome>,
}

/// A core that is recovering its disk.
pub(crate) struct Recovering {
    loading: Loading,
    reading: Option<Box<Reading>>,
    io: IoNumbers,
    /// Events that have arrived during recovery.
    pub(crate) early: Vec<Event>,
}

/// The recovered state, from which the core starts running.
pub(crate) struct Ready {
    pub(crate) anchors: Anchors,
    pub(crate) context: DiskContext,
    pub(crate) groups: BTreeMap<GroupId, Group>,
    pub(crate) dropped: BTreeMap<GroupId, ReplicaId>,
    /// The replicas that have lost a page, each with a description of the disk's fault.
    pub(crate) lost: Vec<(GroupStatus, String)>,
    pub(crate) checkpoints: Checkpoints,
    pub(crate) merger: Merger,
    pub(crate) summary: RecoverySummary,
    pub(crate) early: Vec<Event>,
}

impl Recovering {
    /// Begins recovery, and appends its first reads to `reads`.
    pub(crate) fn start(config: &CoreConfig, reads: &mut Vec<LogRead>) -> Self {
        let mut loading = Loading::new(config.disk, config.geometry, config.limits.map_bytes_max);
        let mut io = IoNumbers::default();
        loading.start(&mut || io.next(), reads);
        Self {
            loading,
            reading: None,
            io,
            early: Vec::new(),
        }
    }

    /// Handles a completed read. Once nothing is left to read, returns the log's outcome, or why the checkpoint is
    /// unusable.
    pub(crate) fn read(
        &mut self,
        config: &CoreConfig,
        seeded: Seeded,
        io: IoId,
        result: Result<Bytes, DiskFault>,
        reads: &mut Vec<LogRead>,
    ) -> Option<Result<LogOutcome, Refusal>> {
        let numbers = &mut self.io;
        if let Some(reading) = &mut self.reading {
            return reading.read(io, result, numbers, reads).map(Ok);
        }
        let loaded = match self.loading.completed(io, result, &mut || numbers.next(), reads)? {
            checkpoint::LoadOutcome::Refused(reason) => return Some(Err(reason)),
            checkpoint::LoadOutcome::Loaded(loaded) => *loaded,
        };
        let mut reading = Box::new(Reading::new(config, seeded, loaded));
        reading.recovery.start(&mut || numbers.next(), reads);
        self.reading = Some(reading);
        None
    }

    /// The rows of the decision table that were met.
    pub(crate) fn rows(&self) -> Rows {
        let mut rows = self.loading.rows();
        if let Some(reading) = &self.reading {
            rows.extend(reading.recovery.rows());
        }
        rows
    }

    /// Builds the running state after everything is read, or says why the disk cannot be used.
    pub(crate) fn finish(
        self,
        config: &CoreConfig,
        seeded: Seeded,
        now: Timestamp,
        outcome: LogOutcome,
    ) -> Result<Ready, Refusal> {
        let rows = self.rows();
        let UsableLog {
            mut tail,
            summary: found,
            is_torn: torn_tail,
        } = usable(config.disk, outcome)?;
        let (Some(reading), Some(anchors)) = (self.reading, self.loading.anchors()) else {
            return Err(Refusal::LogNotRead(config.disk));
        };
        let (recovery, mut replay) = (reading.recovery, reading.replay);
        if let Some(problem) = replay.problem {
            return Err(Refusal::Contradiction(config.disk, problem));
        }
        if let Some(what) = replay.shortfall() {
            return Err(Refusal::LostAcknowledged(config.disk, what));
        }
        let incarnation = tail.incarnation;
        let dropped = replay.dropped().clone();
        let lost: LostReplicas = std::mem::take(&mut replay.lost);
        let (recovered, mut footprint) = replay.finish();
        let segments = &mut footprint.segments;
        for found in recovered.values() {
            found.kept().for_each(|run| segments.born(run));
        }
        let segment_of = |block: u64| config.geometry.segment_of(block * BLOCK_BYTES);
        let chunks = reading.chunks;
        let of_table: BTreeSet<u32> = chunks.iter().filter_map(|chunk| segment_of(chunk.block)).collect();
        let is_index = |segment: u32| of_table.contains(&segment) || reading.sweep.uses(segment);
        assign_roles(segments, &mut tail, (&recovery, &reading.uses), is_index, &lost.held());
        let last = chunks.first().copied();
        let mut checkpointed = CheckpointChunks::default();
        checkpointed.set(
            reading.generation,
            &chunks,
            reading.sweep.directory.as_ref(),
            reading.origin,
        );
        let mut checkpoints = Checkpoints::new(reading.generation, reading.sweep, reading.is_to_replace);
        if let Some(ChunkPlace { block, blocks }) = last
            && let Some(segment) = segment_of(block)
        {
            checkpoints.resume_at(segment, segments.epoch(segment), block + u64::from(blocks));
        }
        let log = log_from(config, seeded, tail);
        let mut context = DiskContext::new(config.clone(), seeded, log, footprint, now, self.io);
        (context.checkpointed, context.lost) = (checkpointed, reading.lost_blocks);
        recall_suspects(&mut context, &mut checkpoints, reading.segment_count, &reading.suspects);
        let summary = RecoverySummary {
            frames: found.frames,
            entries: found.entries,
            segments: found.segments,
            incarnation,
            torn_tail,
            rows,
            groups: recovered.keys().copied().collect(),
        };
        let (groups, merger) = start_all(recovered, &context)?;
        Ok(Ready {
            lost: lost.statuses(&context)?,
            anchors,
            context,
            groups,
            dropped,
            checkpoints,
            merger,
            summary,
            early: self.early,
        })
    }
}

impl Reading {
    fn new(config: &CoreConfig, seeded: Seeded, loaded: Loaded) -> Self {
        let geometry = config.geometry;
        let footprint = MapFootprint {
            pager: loaded.pager,
            segments: loaded.segments,
            discarded: DiscardedMaps::default(),
        };
        let origin: Option<LogOrigin> = loaded.place.map(|place| LogOrigin::new(place.begins, &loaded.table));
        let mut start: LogStart = origin
            .as_ref()
            .map(|own| own.start(geometry.segment_count))
            .unwrap_or_default();
        let mut replay = Replay::new(seeded, footprint);
        let mut uses: Vec<Option<SegmentUse>> = loaded.uses;
        if let Some(place) = loaded.place {
            for segment in start.free.iter().flatten() {
                uses.get_mut(*segment as usize).map(Option::take);
            }
            start.skipped = uses.iter().map(Option::is_some).collect();
            let dropped = loaded.table.dropped.iter().copied().collect();
            let (begins, next_sequence) = (place.begins.sequence, loaded.table.next_sequence);
            replay = replay.behind(begins, next_sequence, loaded.groups, dropped);
            loaded
                .lost
                .into_iter()
                .for_each(|(group, what)| replay.lose(group, what));
        }
        Self {
            recovery: Recovery::new(config.disk, geometry, start).seeded(seeded),
            generation: loaded.generation,
            is_to_replace: loaded.lacks_counts || !loaded.table.catching_up.is_empty(),
            chunks: loaded.chunks,
            sweep: loaded.sweep,
            lost_blocks: LostList::from_table(&loaded.table.lost),
            origin,
            uses,
            segment_count: loaded.segment_count,
            suspects: loaded.table.suspects,
            replay,
            leaves: BTreeMap::new(),
            waiting: VecDeque::new(),
            outcome: None,
        }
    }

    /// Handles a completed read of the log, or of a map page that the replay waits for.
    fn read(
        &mut self,
        io: IoId,
        result: Result<Bytes, DiskFault>,
        numbers: &mut IoNumbers,
        reads: &mut Vec<LogRead>,
    ) -> Option<LogOutcome> {
        if let Some(page) = self.leaves.remove(&io) {
            match self.replay.page_read(page, result) {
                Arrival::Done => {}
                Arrival::Again(page) => self.read_page(page, numbers, reads),
                Arrival::Lost(what, group) => self.replay.lose(group, what),
            }
        } else {
            self.waiting.push_back((io, result));
        }
        loop {
            self.replay.go_on();
            if let Some(wanted) = self.replay.wanted() {
                for page in wanted {
                    self.read_page(page, numbers, reads);
                }
                return None;
            }
            if let Some(outcome) = self.outcome.take() {
                return Some(outcome);
            }
            let (io, result) = self.waiting.pop_front()?;
            let replay = &mut self.replay;
            self.outcome = self
                .recovery
                .completed(io, result, &mut || numbers.next(), reads, replay);
        }
    }

    fn read_page(&mut self, page: PageRead, numbers: &mut IoNumbers, reads: &mut Vec<LogRead>) {
        let ReadRange { offset, length } = page.range();
        let io = numbers.next();
        self.leaves.insert(io, page);
        reads.push(LogRead { io, offset, length });
    }
}

/// Restores the segments with bad sectors. The `free` ones are withdrawn, as far as the next checkpoint can do without
/// them.
fn recall_suspects(context: &mut DiskContext, checkpoints: &mut Checkpoints, segment_count: usize, free: &[u32]) {
    context.recall_suspects(segment_count);
    for segment in free {
        checkpoints.set_aside(context);
        context.recall_free_suspect(*segment);
    }
}

fn start_all(
    recovered: BTreeMap<GroupId, Recovered>,
    context: &DiskContext,
) -> Result<(BTreeMap<GroupId, Group>, Merger), CommandError> {
    let (mut groups, mut merger): (BTreeMap<GroupId, Group>, Merger) = (BTreeMap::new(), Merger::new(context.now));
    for (number, found) in recovered {
        let group: Group = Group::start(found, false, context)?;
        merger.note(number, &group);
        groups.insert(number, group);
    }
    Ok((groups, merger))
}

/// A writer that continues the log at `tail`.
fn log_from(config: &CoreConfig, seeded: Seeded, tail: LogTail) -> LogWriter {
    let settings = LogSettings {
        is_fair: config.limits.is_fair,
        ..LogSettings::default()
    };
    LogWriter::with_settings(config.disk, config.geometry, tail, settings).seeded(seeded)
}

/// Assigns each segment its role. A segment that was free at the checkpoint is in use if the log has entered it since,
/// if it contains the checkpoint itself, or if blocks were moved there since.
fn assign_roles(
    segments: &mut Segments,
    tail: &mut LogTail,
    (recovery, uses): (&Recovery, &[Option<SegmentUse>]),
    is_index: impl Fn(u32) -> bool,
    held: &BTreeSet<u32>,
) {
    let headers = recovery.headers();
    let of_log: BTreeSet<u32> = tail.window.iter().map(|begins| begins.segment).collect();
    for segment in 0..segments.count() {
        let read: Option<SegmentUse> = headers.get(&segment).map(|header| SegmentUse {
            head: header.head,
            epoch: header.epoch,
            sequence: header.first_sequence,
        });
        let header: Option<SegmentUse> = read.or_else(|| *uses.get(segment as usize)?);
        let (epoch, sequence) = header.map_or((0, 0), |header| (header.epoch, header.sequence));
        let is_alive = segments.live_in(segment) > 0 || held.contains(&segment);
        let head = header.map_or(HeadKind::Hot, |header| header.head);
        let role = if of_log.contains(&segment) {
            Role::Log
        } else if is_index(segment) {
            Role::Index
        } else if tail.free.has(segment) && !is_alive {
            continue;
        } else {
            match head {
                HeadKind::Hot => Role::Data,
                HeadKind::Cold => Role::Cold,
                HeadKind::Index => Role::Index,
            }
        };
        tail.free.remove(segment);
        segments.use_for(SegmentEpoch { segment, epoch }, role, sequence);
    }
}

/// A recovered log that can be continued.
struct UsableLog {
    tail: LogTail,
    summary: LogSummary,
    /// A torn tail was cut off.
    is_torn: bool,
}

/// The recovered log if the disk may be used, or else the reason to refuse the disk.
fn usable(disk: DiskId, outcome: LogOutcome) -> Result<UsableLog, Refusal> {
    match outcome {
        LogOutcome::Clean { tail, summary } => Ok(UsableLog {
            tail,
            summary,
            is_torn: false,
        }),
        LogOutcome::TornTail {
            tail,
            summary,
            sequence,
            reason,
        } => {
            tracing::warn!(%disk, sequence, reason, "a torn tail was cut off: it was never acknowledged");
            Ok(UsableLog {
                tail,
                summary,
                is_torn: true,
            })
        }
        LogOutcome::LostAcknowledged {
            segment,
            sequence,
            evidence,
        } => Err(Refusal::LostAcknowledged(
            disk,
            format!("frame {sequence} in segment {segment}: {evidence}"),
        )),
        LogOutcome::Unreadable {
            offset,
            words,
            sequence,
            evidence,
        } => Err(Refusal::LogUnreadable {
            disk,
            offset,
            words,
            sequence,
            evidence,
        }),
        LogOutcome::Unsupported { offset, error } => Err(Refusal::NewerBuild { disk, offset, error }),
        LogOutcome::DiskTooShort { offset, asked, done } => Err(Refusal::TooShort {
            disk,
            offset,
            asked,
            done,
        }),
    }
}
