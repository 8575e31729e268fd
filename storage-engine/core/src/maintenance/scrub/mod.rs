//! Scrubbing: periodically reads all data of the local replicas at a limited rate, to find corruption while a peer still has a good
//! copy.
//!
//! A block that no client reads can be corrupt unnoticed until the last good replica fails. A pass reads every block in the local maps,
//! a few contiguous ranges (*stretches*) at a time, and verifies its checksum. A corrupt block is counted, repaired and written back as
//! for a client's read ([`crate::disk::repair`]).
//!
//! # What a pass covers
//! It visits groups by id, and in each the volume's blocks by address, then those of each snapshot. It starts at a random position and
//! wraps around, so an engine that restarts more often than a pass takes still covers everything eventually. Blocks written during a
//! pass may or may not be included. The commands in the meta group's log count as its blocks. What recovery reads comes
//! last, because a pass may take days: the [`structures`], and once all repairs are durable ([`ending`]) the space that
//! recovery searches ([`unused`]). That *round* is repeated until it finds nothing, so every repair is read back. After
//! a clean scrub, recovery succeeds.
//! Overwritten payload is not scrubbed: it is read only to catch up a follower, and fetched from a peer if it is corrupt.
//!
//! The space that recovery searches moves with the log, over sectors that only a [`surface`] scan has read. So a short
//! pass reads it again before the engine stops ([`stop`]).
//!
//! # Why it is safe
//! It reads the locations in the map, and a block stays intact until its segment is reused. Location and checksum are taken together,
//! so a block that is overwritten meanwhile is compared with its old checksum. The repair module explains why writing back is safe.
//!
//! # Cost
//! Randomly written data lies in stretches of one block. Each is a read, and disks limit IOPS as well as throughput. So a read counts
//! as at least [`pass::READ_BYTES_MIN`] against the rate. Up to [`pass::STRETCHES_MAX`] reads start together, because a wake-up for each would cost
//! a client a fifth of its writes on a machine with two CPUs. A pass pauses while one of its blocks is being repaired.
//!
//! On a disk with clients, a pass also keeps to a share of the disk's time, whatever its rate: it pauses [`pass::PAUSE_RATIO`] times as long as
//! its last reads took, and starts only as many together as take [`pass::BATCH_TIME`].

mod anchors;
mod chunks;
mod ending;
mod headers;
mod pages;
mod pass;
mod stop;
mod stretch;
mod structures;
pub(crate) mod superblocks;
mod surface;
mod unused;
pub(crate) mod verify;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use cairn_api::ids::GroupId;
use cairn_api::units::{BLOCK_BYTES, Lba};
use cairn_format::peer::RepairSource;

use crate::config::ScrubSettings;
use crate::disk::repair::loss::Loss;
use crate::disk::repair::{Consumer, RepairOutcome};
use crate::disk::{DiskContext, ReadPurpose, blocks_match};
use crate::event::{DamageCounts, DiskFault, ReadRange, Report, ScrubReport, ScrubRequest, ScrubStatus};
use crate::group::Group;
use crate::mutation::mutated;
use crate::time::Timestamp;
use ending::Ending;
use pass::{Batch, Found, Pass, READ_BYTES_MIN, Scope, ScrubStep};
use stop::LogPosition;
use stretch::{MissingLeaves, ScrubPlace, ScrubStretch};
use structures::Structures;
use superblocks::SuperblockScrub;
use surface::SurfaceScan;
use unused::UnusedScrub;

/// The rate of a requested pass if neither the request nor the settings give one, in bytes per second.
const ASKED_BYTES_PER_S: u64 = 32 << 20;
/// The delay before the first periodic pass, because a disk is busy just after startup.
const FIRST_AFTER: Duration = Duration::from_secs(60);
/// The minimum interval between the beginnings of two passes, so that an empty disk is not scrubbed continuously.
const EVERY_MIN: Duration = Duration::from_secs(1);
/// The pause before a stretch is read again that could not be repaired yet.
const REREAD_PAUSE: Duration = Duration::from_secs(1);
/// A pass that has fallen behind its rate catches up by at most this much time.
const CATCH_UP_MAX: Duration = Duration::from_millis(200);

/// The pause of a pass that waits for something other than its reads.
const POLL_AFTER: Duration = Duration::from_millis(2);
/// A pass pauses while this many write-backs are queued, or the queue would overflow and drop some.
const WRITE_BACKS_WAITING_MAX: usize = 1024;
/// Whatever is still corrupt after this many rounds counts as unrepairable: the drive does not remap it.
const ROUNDS_MAX: u32 = 8;

/// Whether recovery could open the disk after a pass.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fitness {
    Fit,
    /// No checkpoint has replaced the corrupt structures.
    NotReplaced,
    /// A block that recovery reads is still bad, although it was rewritten.
    Unreadable,
    /// A bad block could not be rewritten, because its segment is one of the last free ones.
    NotRewritten,
}

/// The scrubbing of one disk.
pub(crate) struct Scrub {
    settings: ScrubSettings,
    pass: Option<Pass>,
    /// The serial number of the last read. Results with other numbers belong to a stopped pass, and are ignored.
    serial: u64,
    /// When the next periodic pass begins.
    due: Timestamp,
    last: Option<(ScrubReport, Timestamp)>,
    /// The log's position when the last round of the pass before a shutdown began.
    before_stop: Option<LogPosition>,
    winding_down_since: Option<Timestamp>,
    pub(crate) superblocks: SuperblockScrub,
}

impl Scrub {
    pub(crate) fn new(settings: ScrubSettings, now: Timestamp) -> Self {
        Self {
            settings,
            pass: None,
            serial: 0,
            due: now.after(FIRST_AFTER.min(settings.every)),
            last: None,
            before_stop: None,
            winding_down_since: None,
            superblocks: SuperblockScrub::new(None, now),
        }
    }

    /// A scrub that verifies a single replica as fast as it can, and numbers its reads from `serial` on.
    fn of_replica(context: &DiskContext, group: GroupId, serial: u64) -> Self {
        let settings = ScrubSettings {
            bytes_per_s: 0,
            ..ScrubSettings::default()
        };
        let origin: ScrubPlace = ScrubPlace::in_volume(group, Lba(0));
        Self {
            pass: Some(Pass::new(context, origin, u64::MAX, Scope::Replica(group))),
            serial,
            ..Self::new(settings, context.now)
        }
    }

    /// When there is something to do next.
    pub(crate) fn next_deadline(&self) -> Option<Timestamp> {
        match &self.pass {
            Some(pass) => {
                let is_timed: bool = matches!(
                    pass.step,
                    ScrubStep::Ready | ScrubStep::Settling(_) | ScrubStep::Ending(_)
                );
                is_timed.then_some(pass.next)
            }
            None => (self.settings.bytes_per_s > 0).then_some(self.due),
        }
    }

    /// Handles a request to begin a pass, to change its rate, or to stop it.
    pub(crate) fn ask(&mut self, context: &mut DiskContext, groups: &BTreeMap<GroupId, Group>, request: ScrubRequest) {
        let (bytes_per_s, scans_surface): (Option<u64>, bool) = match request {
            ScrubRequest::Begin { bytes_per_s } => (bytes_per_s, false),
            ScrubRequest::BeginSurface { bytes_per_s } => (bytes_per_s, true),
            ScrubRequest::Stop => return self.pass = None,
            ScrubRequest::BeforeStop => {
                self.superblocks.begin(context);
                return self.begin_before_stop(context);
            }
        };
        match &mut self.pass {
            Some(pass) if pass.scope == Scope::BeforeStop => {}
            Some(pass) if pass.is_requested && (pass.scans_surface || !scans_surface) => {
                pass.bytes_per_s = bytes_per_s.unwrap_or(pass.bytes_per_s);
                pass.next = context.now;
                // What this round has read is older than the request.
                pass.repeats |= pass.rounds > 0;
            }
            // A periodic pass is replaced: it may have read a block days before the damage that the request is about.
            _ => {
                let set = Some(self.settings.bytes_per_s).filter(|set| *set > 0);
                let bytes_per_s: u64 = bytes_per_s.or(set).unwrap_or(ASKED_BYTES_PER_S);
                self.begin(context, groups, bytes_per_s, scans_surface).is_requested = true;
            }
        }
    }

    fn begin(
        &mut self,
        context: &mut DiskContext,
        groups: &BTreeMap<GroupId, Group>,
        bytes_per_s: u64,
        scans_surface: bool,
    ) -> &mut Pass {
        let now = context.now;
        let chosen = context.random_below(groups.len() as u64);
        let (group, size) = usize::try_from(chosen)
            .ok()
            .and_then(|chosen| groups.iter().nth(chosen))
            .map_or((GroupId(0), 0), |(number, group)| (*number, group.map().size_blocks()));
        let origin = ScrubPlace::in_volume(group, Lba(context.random_below(size)));
        self.due = now.after(self.settings.every.max(EVERY_MIN));
        let mut pass = Pass::new(context, origin, bytes_per_s, Scope::Disk);
        pass.blocks_expected = groups.values().map(|group| group.map().space().stored()).sum();
        pass.blocks_expected += u64::from(scans_surface) * SurfaceScan::blocks(context);
        pass.scans_surface = scans_surface;
        self.superblocks.damage = DamageCounts::default();
        self.pass.insert(pass)
    }

    /// Starts whatever is due: a pass, its next read or its end. `stopped` counts the replicas that have lost a map
    /// page.
    #[inline]
    pub(crate) fn step(&mut self, context: &mut DiskContext, groups: &BTreeMap<GroupId, Group>, stopped: usize) {
        if self.pass.is_none() && self.settings.bytes_per_s > 0 && context.now >= self.due {
            self.begin(
                context,
                groups,
                self.settings.bytes_per_s,
                context.repairs.is_surface_owed(),
            );
        }
        if self.pass.as_ref().is_some_and(|pass| context.now >= pass.next) {
            self.read_next(context, groups, stopped as u64);
            self.go_on_if_durable(context, stopped as u64);
        }
    }

    fn read_next(&mut self, context: &mut DiskContext, groups: &BTreeMap<GroupId, Group>, stopped: u64) {
        let now = context.now;
        let Some(pass) = self.pass.as_mut().filter(|pass| matches!(pass.step, ScrubStep::Ready)) else {
            return;
        };
        if pass.surface.as_ref().is_some_and(|scan| scan.is_waiting(context)) {
            pass.next = now.after(POLL_AFTER);
            return;
        }
        pass.read_at = now;
        let since: Timestamp = if now.since(pass.next) > CATCH_UP_MAX {
            now
        } else {
            pass.next
        };
        let structure: Option<ReadRange> = pass.structures.as_mut().and_then(|own| own.next(context, groups));
        let surface = || pass.surface.as_ref()?.next(context);
        if let Some(ReadRange { offset, length }) = structure.or_else(|| pass.unused.as_ref()?.next()).or_else(surface)
        {
            self.serial += 1;
            (pass.step, pass.next) = (ScrubStep::ReadingStructures, since.after(pass.time_for(length)));
            let (group, serial): (GroupId, u64) = (GroupId(0), self.serial);
            return context.read(offset, length, ReadPurpose::Scrub { group, serial });
        }
        if let Some(surface) = pass.surface.take() {
            pass.bad_segments = surface.end(context);
            context.repairs.end_surface_scan();
            return self.begin_round(context, true);
        }
        if let Some(unused) = pass.unused.take() {
            let has_found: bool = unused.has_found() || pass.corrupt_in_round > 0;
            return match has_found {
                true if pass.rounds >= ROUNDS_MAX && unused.is_withheld => {
                    self.end(context, Fitness::NotRewritten, stopped);
                }
                true if pass.rounds >= ROUNDS_MAX => self.end(context, Fitness::Unreadable, stopped),
                false if !pass.repeats && pass.scans_surface && context.free_suspect().is_some() => {
                    self.end(context, Fitness::NotRewritten, stopped);
                }
                false if !pass.repeats => self.end(context, Fitness::Fit, stopped),
                _ => self.begin_round(context, has_found),
            };
        }
        if pass.structures.take_if(|structures| structures.is_done()).is_some() {
            pass.step = ScrubStep::Ending(Ending::new(now));
            return;
        }
        if pass.structures.is_some() || context.repairs.write_backs() > WRITE_BACKS_WAITING_MAX {
            pass.next = now.after(POLL_AFTER);
            return;
        }
        self.read_stretches(context, groups, since);
    }

    /// Reads the next blocks of volumes, charging the rate limit from `since`. After the last, begins the pass's next
    /// phase.
    fn read_stretches(&mut self, context: &mut DiskContext, groups: &BTreeMap<GroupId, Group>, since: Timestamp) {
        let Some(pass) = &mut self.pass else { return };
        let now: Timestamp = context.now;
        let stretches = match pass.next_stretches(groups) {
            Ok(stretches) if stretches.is_empty() && pass.scans_surface => {
                (pass.surface, pass.next) = (Some(SurfaceScan::default()), now.after(POLL_AFTER));
                return;
            }
            Ok(stretches) if stretches.is_empty() && pass.scope == Scope::Disk => {
                return self.begin_round(context, true);
            }
            Ok(stretches) if stretches.is_empty() => {
                pass.step = ScrubStep::Ending(Ending::new(now));
                return;
            }
            Ok(stretches) => stretches,
            Err(MissingLeaves { group, leaves, .. }) => {
                if let Some(state) = groups.get(&group) {
                    context.load(group, state.map(), leaves);
                }
                return;
            }
        };
        let bytes = stretches.iter().map(|stretch| stretch.bytes().max(READ_BYTES_MIN));
        pass.next = since.after(pass.time_for(bytes.sum()));
        let first = self.serial + 1;
        for stretch in &stretches {
            self.serial += 1;
            let (group, serial) = (stretch.group, self.serial);
            let purpose = ReadPurpose::Scrub { group, serial };
            context.read(stretch.block * BLOCK_BYTES, stretch.bytes(), purpose);
        }
        let unread = |stretch: ScrubStretch| (stretch, Found::Nothing);
        pass.step = ScrubStep::Reading(Batch {
            first,
            stretches: stretches.into_iter().map(unread).collect(),
        });
    }

    /// Begins a round over the structures. `counts` is false for a round that is repeated only for a request, which
    /// does not count towards `ROUNDS_MAX`.
    fn begin_round(&mut self, context: &mut DiskContext, counts: bool) {
        let Some(pass) = &mut self.pass else { return };
        if std::mem::take(&mut pass.repeats) || pass.rounds == 0 {
            self.superblocks.begin(context);
            context.retry_unwritable();
        }
        (pass.rounds, pass.corrupt_in_round) = (pass.rounds + u32::from(counts), 0);
        // The checkpoint that the last round requested must be durable first, or this round would find the same
        // corruption.
        pass.step = ScrubStep::Settling(Ending::new(context.now));
    }

    fn go_on_if_durable(&mut self, context: &mut DiskContext, stopped: u64) {
        let Some(pass) = &mut self.pass else { return };
        let (ScrubStep::Settling(ending) | ScrubStep::Ending(ending)) = &mut pass.step else {
            return;
        };
        let Some(is_repaired) = ending
            .outcome(context, stopped == 0)
            .filter(|_| !self.superblocks.is_busy())
        else {
            pass.next = context.now.after(POLL_AFTER);
            return;
        };
        if pass.scope == Scope::BeforeStop {
            (pass.unused, pass.step) = (Some(UnusedScrub::from_end_of_log(context)), ScrubStep::Ready);
            self.before_stop = Some(LogPosition::of(context));
        } else if matches!(pass.step, ScrubStep::Settling(_)) {
            if pass.scans_surface {
                context.mark_suspects();
            }
            (pass.structures, pass.step) = (Some(Structures::new(context)), ScrubStep::Ready);
        } else if is_repaired && pass.scope == Scope::Disk {
            (pass.unused, pass.step) = (Some(UnusedScrub::new(context)), ScrubStep::Ready);
        } else {
            self.end(context, Fitness::NotReplaced, stopped);
        }
    }

    fn end(&mut self, context: &mut DiskContext, fitness: Fitness, stopped: u64) {
        let Some(pass) = self.pass.take().filter(|pass| pass.scope == Scope::Disk) else {
            return;
        };
        if pass.overflows_before == context.lost.overflows() {
            context.lost.complete();
        }
        let mut report: ScrubReport = pass.report(context);
        // A block may have been repaired since the pass met it, such as from another local version.
        let unlisted: u64 = pass.lost_blocks.saturating_sub(context.lost.blocks());
        report.damage.unrepairable -= unlisted.min(report.damage.repaired);
        let repaired: u64 = pass.corrupt_structures - pass.corrupt_in_round;
        let is_unreadable: bool = matches!(fitness, Fitness::Unreadable | Fitness::NotRewritten);
        let unreadable: u64 = u64::from(is_unreadable && pass.corrupt_in_round == 0);
        let unrepaired: u64 =
            (pass.corrupt_structures - repaired).max(context.checkpoint_needs.damaged_frame().is_some().into());
        let unwritable: u64 = context.repairs.unwritable_blocks();
        let superblocks: DamageCounts = self.superblocks.damage;
        report.damage.found += superblocks.found + unreadable + stopped;
        report.damage.repaired += superblocks.repaired + repaired;
        report.damage.unrepairable += superblocks.unrepairable + unrepaired + unreadable + stopped + unwritable;
        report.damage.found += pass.bad_segments;
        report.damage.repaired += pass.bad_segments.saturating_sub(report.damage.unrepairable);
        let disk = context.config.disk;
        tracing::info!(
            %disk, blocks = report.blocks, found = report.damage.found, repaired = report.damage.repaired,
            unrepairable = report.damage.unrepairable, took = ?report.took, "scrubbed"
        );
        self.last = Some((report, context.now));
        let has_failed: Option<bool> = match fitness {
            // The drive has no spare sectors, so the next bad one may be under the log.
            _ if unwritable > 0 => Some(true),
            Fitness::Fit => Some(false),
            Fitness::Unreadable => Some(true),
            Fitness::NotReplaced | Fitness::NotRewritten => None,
        };
        self.superblocks.conclude(context, has_failed);
        context.report(Report::Scrubbed {
            blocks: 0,
            is_over: true,
        });
    }

    /// Handles a completed scrub read. Ignores a read of another pass.
    pub(crate) fn read(
        &mut self,
        context: &mut DiskContext,
        groups: &mut BTreeMap<GroupId, Group>,
        serial: u64,
        result: &Result<Bytes, DiskFault>,
    ) {
        let Some(pass) = self.pass.as_mut() else { return };
        if matches!(pass.step, ScrubStep::ReadingStructures) && serial == self.serial {
            pass.step = ScrubStep::Ready;
            pass.yield_to_clients(context);
            let is_corrupt: bool = pass
                .structures
                .as_mut()
                .is_some_and(|own| own.read(context, groups, result));
            pass.corrupt_in_round += u64::from(is_corrupt);
            pass.corrupt_structures = pass.corrupt_structures.max(pass.corrupt_in_round);
            pass.unused.iter_mut().for_each(|own| own.read(context, result));
            pass.blocks += pass.surface.as_mut().map_or(0, |own| own.read(context, result));
            return;
        }
        let ScrubStep::Reading(batch) = &mut pass.step else {
            return;
        };
        let number = serial.checked_sub(batch.first).and_then(|at| usize::try_from(at).ok());
        let Some((stretch, found)) = number.and_then(|at| batch.stretches.get_mut(at)) else {
            return;
        };
        *found = match result {
            Ok(data) if blocks_match(data, &stretch.crcs) || mutated!(context.seeded, ScrubUnchecked) => {
                if context.lost.has(stretch.group) {
                    context.note_intact(&stretch.loss(None));
                }
                Found::Whole
            }
            result => Found::Damaged(result.as_ref().ok().cloned()),
        };
        if !batch.stretches.iter().any(|(_, found)| matches!(found, Found::Nothing)) {
            pass.yield_to_clients(context);
            self.go_on(context, groups);
        }
    }

    /// Advances the pass over the intact stretches of the batch, and starts a repair of the first corrupt one.
    fn go_on(&mut self, context: &mut DiskContext, groups: &BTreeMap<GroupId, Group>) {
        let Some(pass) = &mut self.pass else { return };
        let (ScrubStep::Reading(mut batch) | ScrubStep::Repairing(mut batch)) =
            std::mem::replace(&mut pass.step, ScrubStep::Ready)
        else {
            return;
        };
        let before = pass.blocks;
        while let Some((stretch, Found::Whole)) = batch.stretches.front() {
            pass.advance(stretch);
            batch.stretches.pop_front();
        }
        let blocks = pass.blocks - before;
        if blocks > 0 && pass.scope == Scope::Disk {
            context.report(Report::Scrubbed { blocks, is_over: false });
        }
        let Some((stretch, found)) = batch.stretches.front_mut() else {
            return;
        };
        let Some(group) = groups.get(&stretch.group) else {
            return;
        };
        let loss: Loss = stretch.loss(match found {
            Found::Damaged(data) => data.take(),
            Found::Nothing | Found::Whole => None,
        });
        self.serial += 1;
        let (serial, is_verifying): (u64, bool) = (self.serial, pass.scope != Scope::Disk);
        pass.step = ScrubStep::Repairing(batch);
        group.find_lost(context, &loss, Consumer::Scrub { serial, is_verifying });
    }

    /// Handles the end of a repair. Lost blocks are counted and skipped. After an unanswered repair, the blocks are
    /// reread.
    pub(crate) fn repaired(
        &mut self,
        context: &mut DiskContext,
        groups: &BTreeMap<GroupId, Group>,
        serial: u64,
        outcome: &RepairOutcome,
    ) {
        let Some(pass) = self.pass.as_mut().filter(|_| serial == self.serial) else {
            return;
        };
        let ScrubStep::Repairing(batch) = &mut pass.step else {
            return;
        };
        let visible: Option<&ScrubStretch> = batch.stretches.front().map(|(own, _)| own).filter(|own| own.is_visible);
        match outcome {
            RepairOutcome::Unanswered => {
                pass.step = ScrubStep::Ready;
                pass.next = context.now.after(REREAD_PAUSE);
                return;
            }
            RepairOutcome::Lost { count, .. } => match visible.map(|own| own.source) {
                Some(RepairSource::Volume) => pass.lost_blocks += count,
                Some(_) => pass.lost_in_log += count,
                None => {}
            },
            RepairOutcome::Found(_) => {}
        }
        if let Some((_, found)) = batch.stretches.front_mut() {
            *found = Found::Whole;
        }
        self.go_on(context, groups);
    }

    /// Abandons the current batch if it has blocks of a group that has left this disk.
    pub(crate) fn forget(&mut self, group: GroupId) {
        if let Some(pass) = &mut self.pass
            && let ScrubStep::Reading(batch) | ScrubStep::Repairing(batch) = &pass.step
            && batch.stretches.iter().any(|(stretch, _)| stretch.group == group)
        {
            pass.step = ScrubStep::Ready;
        }
    }

    pub(crate) fn status(&self, context: &DiskContext) -> ScrubStatus {
        let now = context.now;
        ScrubStatus {
            running: self.pass.as_ref().map(|pass| pass.report(context)),
            bytes_per_s: self
                .pass
                .as_ref()
                .map_or(self.settings.bytes_per_s, |pass| pass.bytes_per_s),
            blocks_expected: self
                .pass
                .as_ref()
                .map_or(0, |pass| pass.blocks_expected.max(pass.blocks)),
            last: self.last.map(|(report, ended)| (report, now.since(ended))),
            next_in: (self.pass.is_none() && self.settings.bytes_per_s > 0).then(|| self.due.since(now)),
        }
    }
}
