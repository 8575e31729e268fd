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
//! pass may or may not be included. The [`headers`] of the log and the [`chunks`] of the checkpoint are read first.
//! Overwritten payload is not scrubbed: it is read only to catch up a follower, and fetched from a peer if it is corrupt.
//!
//! # Why it is safe
//! It reads the locations in the map, and a block stays intact until its segment is reused. Location and checksum are taken together,
//! so a block that is overwritten meanwhile is compared with its old checksum. The repair module explains why writing back is safe.
//!
//! # Cost
//! Randomly written data lies in stretches of one block. Each is a read, and disks limit IOPS as well as throughput. So a read counts
//! as at least [`READ_BYTES_MIN`] against the rate. Up to [`STRETCHES_MAX`] reads start together, because a wake-up for each would cost
//! a client a fifth of its writes on a machine with two CPUs. A pass pauses while one of its blocks is being repaired.
//!
//! On a disk with clients, a pass also keeps to a share of the disk's time, whatever its rate: it pauses [`PAUSE_RATIO`] times as long as
//! its last reads took, and starts only as many together as take [`BATCH_TIME`].

mod chunks;
mod headers;
mod stretch;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use cairn_api::ids::GroupId;
use cairn_api::units::{BLOCK_BYTES, Lba};
use cairn_format::peer::RepairSource;

use crate::config::ScrubSettings;
use crate::disk::repair::ask::Loss;
use crate::disk::repair::{Consumer, RepairOutcome};
use crate::disk::{ReadPurpose, Shared, blocks_match};
use crate::event::{DamageCounts, DiskFault, ReadRange, Report, ScrubReport, ScrubRequest, ScrubStatus};
use crate::group::Group;
use crate::mutation::mutated;
use crate::time::Timestamp;
use chunks::ChunkScrub;
use headers::HeaderScrub;
use stretch::{MissingLeaves, ScrubPlace, ScrubStretch};

/// Stretches that are read together.
const STRETCHES_MAX: usize = 16;
/// The blocks of all of them: 256 KiB, little enough not to be felt by who reads beside it.
const BLOCKS_MAX: usize = 64;
/// What a read counts as if it is shorter.
const READ_BYTES_MIN: u32 = 16 << 10;
/// The pace of a pass that was asked for where none is set, in bytes a second.
const ASKED_BYTES_PER_S: u64 = 32 << 20;
/// After its start a disk has better things to do.
const FIRST_AFTER: Duration = Duration::from_secs(60);
/// The least time from the beginning of one pass to that of the next, so that an empty disk has nothing to do.
const EVERY_MIN: Duration = Duration::from_secs(1);
/// The pause before a stretch is read again that could not be repaired yet.
const AGAIN_AFTER: Duration = Duration::from_secs(1);
/// A pace is kept over this time: what could not be read in time is made up for no further back.
const CATCH_UP_MAX: Duration = Duration::from_millis(200);

/// Among clients, a pass takes a tenth of the disk's time.
const PAUSE_RATIO: u32 = 9;
/// A read that took very long met a stall, and says nothing about its cost.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// What a client may have to wait behind one batch.
const BATCH_TIME: Duration = Duration::from_millis(10);

/// What is known of a stretch that is read.
enum Found {
    /// It has not come from the disk.
    Nothing,
    Whole,
    /// Some block does not match, or could not be read.
    Damaged(Option<Bytes>),
}

/// Stretches that are read together, in the order of the pass.
struct Batch {
    /// The number of the first one's read; those of the others follow.
    first: u64,
    stretches: VecDeque<(ScrubStretch, Found)>,
}

enum ScrubStep {
    Ready,
    /// Headers of the log are being read.
    ReadingLog,
    ReadingCheckpoint,
    Reading(Batch),
    /// A block of the first stretch is being repaired.
    Repairing(Batch),
}

struct Pass {
    began: Timestamp,
    bytes_per_s: u64,
    headers: HeaderScrub,
    chunks: ChunkScrub,
    origin: ScrubPlace,
    at: ScrubPlace,
    has_wrapped: bool,
    blocks: u64,
    blocks_expected: u64,
    damage_before: DamageCounts,
    step: ScrubStep,
    /// Nothing is read before.
    next: Timestamp,
    /// When the last reads started.
    read_at: Timestamp,
    /// How many the next batch may have.
    stretches_max: usize,
}

/// The scrubbing of one disk.
pub(crate) struct Scrub {
    settings: ScrubSettings,
    pass: Option<Pass>,
    /// The number of the last read: what was begun for a pass that was stopped is nobody's.
    serial: u64,
    /// When the next pass begins by itself.
    due: Timestamp,
    last: Option<(ScrubReport, Timestamp)>,
}

impl Pass {
    /// The next stretches; none when the pass has come around.
    fn next_stretches(&mut self, groups: &BTreeMap<GroupId, Group>) -> Result<Vec<ScrubStretch>, MissingLeaves> {
        loop {
            let mut stretches: Vec<ScrubStretch> = Vec::new();
            let (mut from, mut left) = (self.at, BLOCKS_MAX);
            while stretches.len() < self.stretches_max && left > 0 {
                let found = match ScrubStretch::find(groups, from, left) {
                    Err(missing) if stretches.is_empty() => {
                        self.at = missing.searched;
                        return Err(missing);
                    }
                    found => found.ok().flatten(),
                };
                let Some(stretch) = found.filter(|next| !self.has_wrapped || next.place() < self.origin) else {
                    break;
                };
                from = stretch.end();
                left -= stretch.blocks();
                stretches.push(stretch);
            }
            if !stretches.is_empty() || self.has_wrapped {
                return Ok(stretches);
            }
            self.has_wrapped = true;
            self.at = ScrubPlace::in_volume(GroupId(0), Lba(0));
        }
    }

    /// So long takes what is read, at the pace of the pass.
    fn time_for(&self, stretches: &[ScrubStretch]) -> Duration {
        let bytes = stretches.iter().map(|stretch| stretch.bytes().max(READ_BYTES_MIN));
        Duration::from_secs_f64(f64::from(bytes.sum::<u32>()) / self.bytes_per_s.max(1) as f64)
    }

    /// The last reads have ended.
    fn yield_to_clients(&mut self, shared: &Shared) {
        let took: Duration = shared.now.since(self.read_at);
        let has_clients: bool =
            shared.throttle.has_clients(shared.now) && !mutated!(shared.seeded, ScrubIgnoresClients);
        if has_clients {
            self.next = self.next.max(shared.now.after((took * PAUSE_RATIO).min(PAUSE_MAX)));
        }
        self.stretches_max = if has_clients && took > BATCH_TIME {
            self.stretches_max.div_ceil(2)
        } else {
            (self.stretches_max + 1).min(STRETCHES_MAX)
        };
    }

    fn advance(&mut self, stretch: &ScrubStretch) {
        self.at = stretch.end();
        self.blocks += stretch.blocks() as u64;
    }

    fn report(&self, now: Timestamp, damage: DamageCounts) -> ScrubReport {
        let before = self.damage_before;
        ScrubReport {
            blocks: self.blocks,
            damage: DamageCounts {
                found: damage.found - before.found,
                repaired: damage.repaired - before.repaired,
                unrepairable: damage.unrepairable - before.unrepairable,
            },
            took: now.since(self.began),
        }
    }
}

impl Scrub {
    pub(crate) fn new(settings: ScrubSettings, now: Timestamp) -> Self {
        Self {
            settings,
            pass: None,
            serial: 0,
            due: now.after(FIRST_AFTER.min(settings.every)),
            last: None,
        }
    }

    /// When there is something to do next.
    pub(crate) fn next_deadline(&self) -> Option<Timestamp> {
        match &self.pass {
            Some(pass) => matches!(pass.step, ScrubStep::Ready).then_some(pass.next),
            None => (self.settings.bytes_per_s > 0).then_some(self.due),
        }
    }

    /// Somebody asks for a pass, for another pace, or for the end of it.
    pub(crate) fn ask(&mut self, shared: &mut Shared, groups: &BTreeMap<GroupId, Group>, request: ScrubRequest) {
        match (request, &mut self.pass) {
            (ScrubRequest::Begin { bytes_per_s }, Some(pass)) => {
                pass.bytes_per_s = bytes_per_s.unwrap_or(pass.bytes_per_s);
                pass.next = shared.now;
            }
            (ScrubRequest::Begin { bytes_per_s }, None) => {
                let set = Some(self.settings.bytes_per_s).filter(|set| *set > 0);
                self.begin(shared, groups, bytes_per_s.or(set).unwrap_or(ASKED_BYTES_PER_S));
            }
            (ScrubRequest::Stop, pass) => *pass = None,
        }
    }

    fn begin(&mut self, shared: &mut Shared, groups: &BTreeMap<GroupId, Group>, bytes_per_s: u64) {
        let now = shared.now;
        let chosen = shared.random_below(groups.len() as u64);
        let (group, size) = usize::try_from(chosen)
            .ok()
            .and_then(|chosen| groups.iter().nth(chosen))
            .map_or((GroupId(0), 0), |(number, group)| (*number, group.map().size_blocks()));
        let origin = ScrubPlace::in_volume(group, Lba(shared.random_below(size)));
        self.due = now.after(self.settings.every.max(EVERY_MIN));
        self.pass = Some(Pass {
            began: now,
            bytes_per_s,
            headers: HeaderScrub::new(shared),
            chunks: ChunkScrub::new(shared),
            origin,
            at: origin,
            has_wrapped: false,
            blocks: 0,
            blocks_expected: groups.values().map(|group| group.map().space().stored()).sum(),
            damage_before: shared.repairs.totals(),
            step: ScrubStep::Ready,
            next: now,
            read_at: now,
            stretches_max: STRETCHES_MAX,
        });
    }

    /// Begins what is due: a pass, or its next read.
    pub(crate) fn step(&mut self, shared: &mut Shared, groups: &BTreeMap<GroupId, Group>) {
        let now = shared.now;
        if self.pass.is_none() && self.settings.bytes_per_s > 0 && now >= self.due {
            self.begin(shared, groups, self.settings.bytes_per_s);
        }
        let Some(pass) = self.pass.as_mut().filter(|pass| matches!(pass.step, ScrubStep::Ready)) else {
            return;
        };
        if now < pass.next {
            return;
        }
        pass.read_at = now;
        let since: Timestamp = if now.since(pass.next) > CATCH_UP_MAX {
            now
        } else {
            pass.next
        };
        let of_log = pass.headers.next(shared).map(|range| (range, ScrubStep::ReadingLog));
        if let Some((ReadRange { offset, length }, step)) =
            of_log.or_else(|| Some((pass.chunks.next(shared)?, ScrubStep::ReadingCheckpoint)))
        {
            self.serial += 1;
            pass.step = step;
            pass.next = since.after(Duration::from_secs_f64(
                f64::from(length) / pass.bytes_per_s.max(1) as f64,
            ));
            return shared.read(
                offset,
                length,
                ReadPurpose::Scrub {
                    group: GroupId(0),
                    serial: self.serial,
                },
            );
        }
        let stretches = match pass.next_stretches(groups) {
            Ok(stretches) if stretches.is_empty() => return self.end(shared),
            Ok(stretches) => stretches,
            Err(MissingLeaves { group, leaves, .. }) => {
                if let Some(state) = groups.get(&group) {
                    shared.load(group, state.map(), leaves);
                }
                return;
            }
        };
        pass.next = since.after(pass.time_for(&stretches));
        let first = self.serial + 1;
        for stretch in &stretches {
            self.serial += 1;
            let (group, serial) = (stretch.group, self.serial);
            let purpose = ReadPurpose::Scrub { group, serial };
            shared.read(stretch.block * BLOCK_BYTES, stretch.bytes(), purpose);
        }
        pass.step = ScrubStep::Reading(Batch {
            first,
            stretches: stretches.into_iter().map(|stretch| (stretch, Found::Nothing)).collect(),
        });
    }

    fn end(&mut self, shared: &mut Shared) {
        let Some(pass) = self.pass.take() else { return };
        let report = pass.report(shared.now, shared.repairs.totals());
        let disk = shared.config.disk;
        tracing::info!(
            %disk, blocks = report.blocks, found = report.damage.found, repaired = report.damage.repaired,
            unrepairable = report.damage.unrepairable, took = ?report.took, "scrubbed"
        );
        self.last = Some((report, shared.now));
        shared.report(Report::Scrubbed {
            blocks: 0,
            is_over: true,
        });
    }

    /// A stretch has come from the disk.
    pub(crate) fn read(
        &mut self,
        shared: &mut Shared,
        groups: &BTreeMap<GroupId, Group>,
        serial: u64,
        result: Result<Bytes, DiskFault>,
    ) {
        let Some(pass) = self.pass.as_mut() else { return };
        if matches!(pass.step, ScrubStep::ReadingLog) && serial == self.serial {
            pass.step = ScrubStep::Ready;
            pass.yield_to_clients(shared);
            return pass.headers.read(shared, &result);
        }
        if matches!(pass.step, ScrubStep::ReadingCheckpoint) && serial == self.serial {
            pass.step = ScrubStep::Ready;
            pass.yield_to_clients(shared);
            return pass.chunks.read(shared, &result);
        }
        let ScrubStep::Reading(batch) = &mut pass.step else {
            return;
        };
        let number = serial.checked_sub(batch.first).and_then(|at| usize::try_from(at).ok());
        let Some((stretch, found)) = number.and_then(|at| batch.stretches.get_mut(at)) else {
            return;
        };
        *found = match result {
            Ok(data) if blocks_match(&data, &stretch.crcs) || mutated!(shared.seeded, ScrubUnchecked) => Found::Whole,
            result => Found::Damaged(result.ok()),
        };
        if !batch.stretches.iter().any(|(_, found)| matches!(found, Found::Nothing)) {
            pass.yield_to_clients(shared);
            self.go_on(shared, groups);
        }
    }

    /// Passes over what is whole, up to the first stretch that is not.
    fn go_on(&mut self, shared: &mut Shared, groups: &BTreeMap<GroupId, Group>) {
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
        if blocks > 0 {
            shared.report(Report::Scrubbed { blocks, is_over: false });
        }
        let Some((stretch, found)) = batch.stretches.front_mut() else {
            return;
        };
        let Some(group) = groups.get(&stretch.group) else {
            return;
        };
        let loss = Loss {
            group: stretch.group,
            source: RepairSource::Volume,
            at: stretch.lba.0,
            block: stretch.block,
            crcs: stretch.crcs.clone(),
            data: match found {
                Found::Damaged(data) => data.take(),
                Found::Nothing | Found::Whole => None,
            },
        };
        self.serial += 1;
        let serial = self.serial;
        pass.step = ScrubStep::Repairing(batch);
        group.find_lost(shared, &loss, Consumer::Scrub { serial });
    }

    /// A repair has ended. What is lost is counted and passed over; what could not be found yet is read again.
    pub(crate) fn repaired(
        &mut self,
        shared: &mut Shared,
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
        if *outcome == RepairOutcome::Unanswered {
            pass.step = ScrubStep::Ready;
            pass.next = shared.now.after(AGAIN_AFTER);
            return;
        }
        if let Some((_, found)) = batch.stretches.front_mut() {
            *found = Found::Whole;
        }
        self.go_on(shared, groups);
    }

    /// The group is gone from this disk.
    pub(crate) fn forget(&mut self, group: GroupId) {
        if let Some(pass) = &mut self.pass
            && let ScrubStep::Reading(batch) | ScrubStep::Repairing(batch) = &pass.step
            && batch.stretches.iter().any(|(stretch, _)| stretch.group == group)
        {
            pass.step = ScrubStep::Ready;
        }
    }

    pub(crate) fn status(&self, shared: &Shared) -> ScrubStatus {
        let now = shared.now;
        ScrubStatus {
            running: self.pass.as_ref().map(|pass| pass.report(now, shared.repairs.totals())),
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
