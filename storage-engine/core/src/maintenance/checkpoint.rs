//! Checkpoints: a consistent copy of the state of all replicas on a disk, written copy-on-write while they keep running.
//!
//! A checkpoint lets the log before it be truncated, empty segments be reused, and dirty map leaves be evicted.
//!
//! # It contains the state at one moment, T
//! At T, the groups' state and the block counts ([`counts`]) are copied into the table, and all maps are frozen (`map::frozen`). So pages
//! and table both show the state at T, as if they had been written atomically, although that takes many turns ([`writer`]).
//!
//! # Recovery needs nothing before the log's new beginning
//! The new beginning is the start of a segment, and the state at T covers everything before it.
//! Each group's next entry to apply is after it, or not yet written. Hard states, group creations
//! and group drops are part of the state as soon as they are pushed. A hard state in the checkpoint
//! may be ahead of the records after the beginning, so replay only ever raises it. Recording a term
//! or vote early is harmless: until it is durable in the log, no peer has been told of it.
//! Recording a commit index early is not, because the committed entries may be in unwritten frames.
//! So the checkpoint records only applied entries as committed.
//!
//! # Nothing is freed before the anchor is durable
//! Pages, directory, table and anchor are written in that order, each durable before the next. Until the anchor is durable, the previous
//! checkpoint and its log stay intact. Only then are Raft logs truncated, and the segments freed that had no live blocks at T. Blocks
//! that became garbage later may still be in the pages of T.
//!
//! # It vouches for the log up to T
//! If a segment's header is lost, recovery looks for its frames in the segments that the checkpoint lists as free. A segment that the
//! log had started by T is not among them. So the anchor waits until every frame composed by T is durable, and a log that ends earlier
//! has lost data.
//!
//! # When it happens
//! A checkpoint starts on request, when the log is too long (`disk::space::window`), when too many leaves have changed, or to free space.
//! Under random writes it rewrites nearly all pages of small maps, however little the log has grown. So a checkpoint to
//! free space is deferred until it frees more segments than writers have left. That is at least half of what garbage
//! collection keeps free, and less as writers come closer to stalling. If freed segments are discarded, a deletion or a
//! large trim causes a checkpoint too.
//!
//! Blocks that are still in the log cannot be defragmented ([`crate::maintenance::collect`]), and those of a volume that is only read
//! would stay there forever. So they also trigger a checkpoint, but rarely. The log first moves to a new segment, and everything before
//! that is truncated, unless another replica still lacks it.
//!
//! A corrupt header in the log would make recovery refuse the disk, although the running core still
//! has the state that it recorded. So the log moves to a new segment if need be, and a checkpoint
//! truncates it past that header as soon as no replica needs that part any more.
//!
//! # It is never aborted
//! An aborted checkpoint would keep the segments that it has filled, and free none. So if a replica is dropped or discards its
//! state after T, the checkpoint keeps the old map ([`RetiredMaps`]) and writes its pages all the same. The record of that event
//! follows T in the log, so recovery finds what it would find had the event come just after the checkpoint.
//!
//! # State transfers
//! The part of a state transfer that a replica has received is in its map, and only checkpoints store it: recovery does
//! not replay it from the log. So recovery could not fall back from such a checkpoint to the previous one, and its
//! anchor is written to both locations.

mod counts;
mod reservation;
mod sweep;
mod walk;
mod writer;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_api::ids::{GroupId, ReplicaId};
use cairn_format::anchor::LogBeginning;
use cairn_format::lost::LostReplica;
use cairn_format::segment::HeadKind;
use cairn_format::table::{LEAF_BYTES, Table};
use cairn_format::transfer::CatchingUp;

use crate::disk::DiskContext;
use crate::disk::space::checkpointed::LogOrigin;
use crate::disk::space::head::Head;
use crate::disk::space::retired::RetiredMaps;
use crate::event::{CheckpointReport, IoId, Report};
use crate::group::Group;
use crate::mutation::mutated;
use crate::time::Timestamp;
use reservation::CheckpointReservation;
use sweep::Listing;
pub(crate) use sweep::Sweep;
use writer::{Index, Plan, Writer};

/// The minimum distance, in log segments, between checkpoints that are due only to the log's length.
const PAUSE_SEGMENTS: u64 = 1;
/// The minimum interval between checkpoints that only serve defragmentation. Each writes up to 12 KiB for every block
/// that was written since the last one.
const ORDER_PAUSE: Duration = Duration::from_secs(60);
/// How long after the last checkpoint a blocked write triggers another, even if that is not known to free anything.
const INDEX_PAUSE: Duration = Duration::from_secs(1);
/// A checkpoint that only gets empty segments discarded runs at most this often, and only if they exceed the fraction
/// 1/`DISCARD_PART` of the disk.
const DISCARD_PAUSE: Duration = Duration::from_secs(10);
const DISCARD_PART: usize = 128;

/// The checkpoints of one disk.
pub(crate) struct Checkpoints {
    /// The generation of the last durable checkpoint.
    generation: u64,
    index: Index,
    under: Option<Writer>,
    /// How many segments the log had started when the last checkpoint began.
    begun_at: u64,
    /// How many segments the log had started when it was last examined for exceeding its usual length.
    held_at: u64,
    is_wanted: bool,
    next_for_index: Timestamp,
    next_for_discards: Timestamp,
    /// The earliest time for another checkpoint that only serves defragmentation.
    next_for_order: Timestamp,
    /// The next checkpoint for defragmentation waits until the log has started this many segments.
    order_waits_for: Option<u64>,
}

/// The disk's groups, and the replica id under which each dropped group was last dropped.
pub(crate) struct Replicas<'a> {
    pub(crate) groups: &'a mut BTreeMap<GroupId, Group>,
    pub(crate) dropped: &'a BTreeMap<GroupId, ReplicaId>,
}

impl Checkpoints {
    /// Continues after the checkpoint `generation`, which recovery loaded. With `is_wanted`, the next begins at once.
    pub(crate) const fn new(generation: u64, sweep: Sweep, is_wanted: bool) -> Self {
        Self {
            generation,
            index: Index {
                head: Head::new(HeadKind::Index),
                reservation: CheckpointReservation::NEW,
                sweep,
                is_starved: false,
            },
            under: None,
            begun_at: 0,
            held_at: 0,
            is_wanted,
            next_for_index: Timestamp::from_nanos(0),
            next_for_discards: Timestamp::from_nanos(0),
            next_for_order: Timestamp::from_nanos(0),
            order_waits_for: None,
        }
    }

    /// Resumes appending to the index at `next_block`, the first block that recovery knows to be unused.
    pub(crate) fn resume_at(&mut self, segment: u32, epoch: u64, next_block: u64) {
        self.index.head.resume_at(segment, epoch, next_block);
    }

    /// Requests a checkpoint.
    pub(crate) const fn ask(&mut self) {
        self.is_wanted = true;
    }

    /// Begins a checkpoint if one is due and `may_begin`, and continues the one in progress.
    pub(crate) fn step(&mut self, context: &mut DiskContext, replicas: &mut Replicas<'_>, may_begin: bool) {
        if may_begin
            && self.under.is_none()
            && context.log.is_open()
            && (is_due_for_damage(context, replicas.groups)
                || self.is_due(context, replicas.groups)
                || self.is_due_for_start(context, replicas.groups)
                || self.is_due_for_order(context, replicas.groups))
        {
            self.begin(context, replicas);
        }
        if let Some(under) = &mut self.under {
            under.step(context, replicas.groups, &mut self.index);
        }
        self.set_aside(context);
    }

    /// Tells the ledger how many free segments the checkpoint in progress, or else the next one, needs.
    pub(crate) fn set_aside(&mut self, context: &mut DiskContext) {
        self.index.reservation.set_aside(context, &self.index.head);
    }

    /// When a pause of the checkpoint in progress ends.
    pub(crate) fn next_deadline(&self) -> Option<Timestamp> {
        self.under.as_ref().map(|under| under.next)
    }

    pub(crate) const fn is_starved(&self) -> bool {
        self.index.is_starved
    }

    fn is_due(&self, context: &DiskContext, groups: &BTreeMap<GroupId, Group>) -> bool {
        let window_max = context.window_segments_max();
        let window = context.log.window_len();
        let is_pausing = context.log.segments_begun() < self.begun_at + PAUSE_SEGMENTS;
        if self.is_wanted
            || context.checkpoint_needs.is_requested()
            || context.checkpointed.is_requested()
            || context.pager.wants_checkpoint()
            || (window > window_max && !is_pausing)
        {
            return true;
        }
        if context.config.limits.space.discards
            && context.now >= self.next_for_discards
            && context.dying_segments() - context.segments.dead_count()
                > context.segments.count() as usize / DISCARD_PART
        {
            return true;
        }
        let free = context.log.free_segments_count();
        if free > context.ledger.low() {
            return false;
        }
        let beyond = free.saturating_sub(context.ledger.needed());
        if context.segments.emptied_count() > beyond && self.freeable(context).len() > beyond {
            return true;
        }
        // Truncating the log frees nothing at once, but gives garbage collection more segments to choose from.
        let cuts_any = || choose_beginning(context, groups).is_some_and(|beginning| beginning.ordinal > 0);
        // Garbage in index segments is counted nowhere, and only a checkpoint collects it.
        let is_last_resort = || context.now >= self.next_for_index && context.is_first_waiter_blocked();
        beyond == 0 && ((window > 2 && cuts_any()) || is_last_resort())
    }

    /// Whether the log exceeds its usual length, and half of that length could be truncated to speed up recovery. This
    /// is checked once for each new segment.
    fn is_due_for_start(&mut self, context: &DiskContext, groups: &BTreeMap<GroupId, Group>) -> bool {
        let (usual, begun): (usize, u64) = (context.window_segments_usual(), context.log.segments_begun());
        context.log.window_len() > usual
            && usual < context.window_segments_max()
            && std::mem::replace(&mut self.held_at, begun) != begun
            && choose_beginning(context, groups).is_some_and(|beginning| beginning.ordinal + 1 >= usual / 2)
    }

    /// Whether a checkpoint would truncate log segments with blocks that await defragmentation. First closes the log's
    /// open segment, so that it can be truncated too.
    fn is_due_for_order(&mut self, context: &mut DiskContext, groups: &BTreeMap<GroupId, Group>) -> bool {
        if !context.defrag.is_held_by_log() {
            return false;
        }
        let log = &mut context.log;
        if let Some(begun) = self.order_waits_for {
            let is_there = log.segments_begun() >= begun && log.beginning(log.window_len() - 1).is_some();
            if !is_there {
                return false;
            }
            self.order_waits_for = None;
            let frees_any = choose_beginning(context, groups).is_some_and(|beginning| beginning.ordinal > 0);
            if !frees_any {
                context.defrag.stop_waiting();
            }
            return frees_any;
        }
        if context.now >= self.next_for_order && log.free_segments_count() > context.ledger.low() {
            self.next_for_order = context.now.after(ORDER_PAUSE);
            self.order_waits_for = Some(log.segments_begun() + 1);
            log.end_segment();
        }
        false
    }

    /// Begins a checkpoint: captures the state of all groups and freezes their maps. This is the moment T.
    fn begin(&mut self, context: &mut DiskContext, replicas: &mut Replicas<'_>) {
        let Some(Beginning { ordinal, begins }) = choose_beginning(context, replicas.groups) else {
            return;
        };
        self.is_wanted = false;
        context.checkpoint_needs.begin();
        context.defrag.stop_waiting();
        self.begun_at = context.log.segments_begun();
        let (generation, index): (u64, &mut Index) = (self.generation + 1, &mut self.index);
        index.reservation.begin(context);
        let listing: Listing = index.sweep.plan(context, |entries| {
            index
                .reservation
                .afford(context, &index.head, (entries * LEAF_BYTES) as u64)
        });
        let is_repair: bool = context.checkpointed.is_damaged();
        context.checkpointed.begin(generation);
        let catching_up: Vec<CatchingUp> = replicas.groups.values().filter_map(Group::catching_up).collect();
        let plan = Plan {
            generation,
            begins,
            listing,
            mirrors: is_repair
                || context.config.limits.space.discards
                || listing != Listing::InTable
                || index.sweep.directory.is_some()
                || !catching_up.is_empty(),
        };
        let mut lost: Vec<LostReplica> = context.lost.save();
        lost.retain(|_| !mutated!(context.seeded, LossNotStored));
        let log = &context.log;
        let is_before = |offset: u64| log.ordinal(offset).is_none_or(|found| found < ordinal);
        let mut table = Table {
            next_sequence: log.next_sequence(),
            vouches: true,
            catching_up,
            lost,
            counts: counts::current(context, replicas.groups, listing != Listing::InTable),
            dropped: replicas
                .dropped
                .iter()
                .map(|(group, replica)| (*group, *replica))
                .collect(),
            ..Table::default()
        };
        let (patch_slots_max, mut since): (usize, BTreeMap<GroupId, u64>) =
            (context.pager.patch_slots_max(), BTreeMap::new());
        for (number, group) in replicas.groups.iter_mut() {
            table.groups.push(group.to_table(is_before));
            since.insert(*number, group.map_mut().freeze(generation));
            group.map_mut().allow_patches(patch_slots_max);
            context.pager.weigh(group.map_mut());
        }
        index.sweep.begin(listing, since);
        let mut unused: BTreeSet<u32> = self.freeable(context).into_iter().collect();
        if mutated!(context.seeded, FreedBeforeDurable) {
            std::mem::take(&mut unused)
                .into_iter()
                .for_each(|segment| context.retire_segment(segment));
        }
        context.retired.begin();
        self.under = Some(Writer::new(context, plan, table, unused));
    }

    /// The segments that nothing durable will refer to once this checkpoint is durable. Index segments are excluded,
    /// because they contain the previous checkpoint.
    fn freeable(&self, context: &DiskContext) -> Vec<u32> {
        let cold: &[u32] = context.checkpoint_needs.cold_segments();
        let freeable = context.segments.emptied().into_iter();
        freeable.filter(|segment| !cold.contains(segment)).collect()
    }

    /// Handles a successful write. Returns whether it was a checkpoint's.
    pub(crate) fn written(&mut self, context: &mut DiskContext, replicas: &mut Replicas<'_>, io: IoId) -> bool {
        let Some(under) = self.under.as_mut().filter(|under| under.is_waiting_for(io)) else {
            return false;
        };
        if under.written(context, replicas.groups)
            && let Some(under) = self.under.take()
        {
            self.install(context, replicas, &under);
        }
        true
    }

    /// Completes a durable checkpoint: truncates the log, and retires what only the previous checkpoint referred to.
    fn install(&mut self, context: &mut DiskContext, replicas: &mut Replicas<'_>, under: &Writer) {
        self.generation = under.plan.generation;
        let origin: Option<LogOrigin> = Some(LogOrigin::new(under.plan.begins, &under.table));
        context
            .checkpointed
            .set(self.generation, &under.chunks, under.table.directory.as_ref(), origin);
        context.losses_recorded();
        self.next_for_index = context.now.after(INDEX_PAUSE);
        self.next_for_discards = context.now.after(DISCARD_PAUSE);
        let cut = context.log.begin_at(under.plan.begins);
        let sequence = context.log.next_sequence();
        context.segments.cut_off(&cut, sequence);
        if context
            .checkpoint_needs
            .forget_damage_if(|first| !context.log.has_frame(*first))
        {
            tracing::info!(disk = %context.config.disk, "the log is cut past its damaged header");
        }
        let retired: RetiredMaps = std::mem::take(&mut context.retired);
        for group in under.table.groups.iter().filter(|group| !retired.has(group.group)) {
            // A replica that was recreated since the checkpoint began has another Raft log.
            if let Some(present) = replicas.groups.get_mut(&group.group)
                && present.created_sequence == group.created_sequence
            {
                present.count_kept(context, group.begins_after.index.get());
                present.cut_log(group.begins_after.index.get());
                if let Some(transfer) = under.table.catching_up(group.group).and_then(|own| own.transfer) {
                    present.transfers().stored(context, &transfer);
                }
            }
        }
        // A map that was discarded after the table was made still has its old pages read. The next checkpoint frees their segments.
        for segment in &under.unused {
            if !context.discarded.has_pages_in(*segment) {
                context.retire_segment(*segment);
            }
        }
        context.discarded.take_over(&context.segments, retired);
        let report = CheckpointReport {
            generation: self.generation,
            pages: under.pages,
            bytes: under.bytes,
            segments_freed: under.unused.len() as u64,
        };
        context.report(Report::Checkpointed(report));
    }
}

/// Whether a checkpoint would truncate a corrupt header from the log. Closes the open segment if the header is in it.
fn is_due_for_damage(context: &mut DiskContext, groups: &BTreeMap<GroupId, Group>) -> bool {
    let Some(damaged) = context
        .checkpoint_needs
        .damaged_frame()
        .map(|first| context.log.ordinal_of(first))
    else {
        return false;
    };
    if damaged + 1 == context.log.window_len() && context.log.free_segments_count() >= context.ledger.reserve() {
        context.log.end_segment();
    }
    choose_beginning(context, groups).is_some_and(|beginning| beginning.ordinal > damaged)
}

/// A segment at which the log may begin after truncation.
struct Beginning {
    /// The segment's index among the log's segments.
    ordinal: usize,
    begins: LogBeginning,
}

/// The segment at which the log may begin once the current state is durable.
fn choose_beginning(context: &DiskContext, groups: &BTreeMap<GroupId, Group>) -> Option<Beginning> {
    let log = &context.log;
    // Recovery looks in the log for the record that creates a replica. A checkpoint that became durable before that
    // record would lose the replica's earlier state, or what it promised.
    if !groups.values().all(|group| log.is_durable(group.created_sequence)) {
        return None;
    }
    // When writers wait for space, or are about to, no log is kept for lagging followers.
    let is_pressing: bool = context.is_pressed();
    let is_for_order =
        context.defrag.is_held_by_log() && !is_pressing && context.checkpoint_needs.damaged_frame().is_none();
    // How many segments to keep in case a follower falls behind, and how many for a follower that lacks them already.
    let (kept, kept_if_lacked): (usize, usize) = match (is_pressing, is_for_order) {
        (true, _) => (1, 1),
        (false, true) => (0, log.window_len()),
        (false, false) => (context.window_segments_usual() / 2, context.window_segments_max() / 2),
    };
    let past_damage: Option<usize> = context
        .checkpoint_needs
        .damaged_frame()
        .map(|first| log.ordinal_of(first) + 1);
    let keeping = |kept: usize| log.window_len().saturating_sub(1 + kept).max(past_damage.unwrap_or(0));
    let ordinal = |offset: u64| log.ordinal(offset).unwrap_or(0);
    let needed = groups.values().filter_map(Group::oldest_frame_needed);
    let marked = groups
        .values()
        .filter(|_| !is_pressing)
        .filter_map(Group::frame_behind_mark)
        .map(|(offset, times)| {
            ordinal(offset).max(keeping(kept_if_lacked.saturating_mul(times).min(log.window_len())))
        });
    let lacked = groups
        .values()
        .filter(|_| kept_if_lacked > kept)
        .filter_map(Group::oldest_frame_lacked)
        .map(|offset| ordinal(offset).max(keeping(kept_if_lacked)));
    let oldest = needed
        .map(ordinal)
        .chain(lacked)
        .chain(marked)
        .fold(keeping(kept), usize::min);
    let staging = groups.values().filter_map(|own| own.catch_up.first_unstaged_frame());
    let oldest = staging
        .map(|sequence| log.ordinal_of(sequence))
        .fold(oldest, usize::min);
    (0..=oldest).rev().find_map(|ordinal| {
        let begins = log.beginning(ordinal)?;
        Some(Beginning { ordinal, begins })
    })
}
