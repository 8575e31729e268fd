//! One pass of a scrub: its position, its pace and its counts.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use cairn_api::ids::GroupId;
use cairn_api::units::Lba;

use super::ending::Ending;
use super::stretch::{MissingLeaves, ScrubPlace, ScrubStretch};
use super::structures::Structures;
use super::surface::SurfaceScan;
use super::unused::UnusedScrub;
use crate::disk::DiskContext;
use crate::event::{DamageCounts, ScrubReport};
use crate::group::Group;
use crate::mutation::mutated;
use crate::time::Timestamp;

/// The limit on stretches (contiguous runs of blocks) that are read together.
pub(super) const STRETCHES_MAX: usize = 16;
/// The limit on blocks in one batch of reads: 256 KiB, too little to delay clients noticeably.
const BLOCKS_MAX: usize = 64;
/// A shorter read counts as this many bytes against the rate limit.
pub(super) const READ_BYTES_MIN: u32 = 16 << 10;

/// On a disk with clients, a pass pauses this many times as long as its reads took, and so uses a tenth of the disk's
/// time.
pub(super) const PAUSE_RATIO: u32 = 9;
/// The limit on that pause. A very slow read has met a stall, and does not reflect the cost of scrubbing.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The target duration of one batch of reads, for which a client may have to wait.
pub(super) const BATCH_TIME: Duration = Duration::from_millis(10);

/// The result of reading one stretch.
pub(super) enum Found {
    /// The read has not completed yet.
    Nothing,
    Whole,
    /// Some block does not match, or could not be read.
    Damaged(Option<Bytes>),
}

/// Stretches that are read together, in the order of the pass.
pub(super) struct Batch {
    /// The serial number of the first stretch's read. The others are numbered consecutively.
    pub(super) first: u64,
    pub(super) stretches: VecDeque<(ScrubStretch, Found)>,
}

pub(super) enum ScrubStep {
    Ready,
    /// A read of the surface, the structures or the unused space is in flight.
    ReadingStructures,
    Reading(Batch),
    /// A block of the first stretch is being repaired.
    Repairing(Batch),
    /// Waits for repairs to be durable before a round reads the structures.
    Settling(Ending),
    /// Waits for repairs to be durable before a round reads the unused space.
    Ending(Ending),
}

/// What a pass reads.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    Disk,
    /// The blocks of one replica, to verify it.
    Replica(GroupId),
    /// Only the superblocks and the unused space.
    BeforeStop,
}

pub(super) struct Pass {
    pub(super) began: Timestamp,
    pub(super) bytes_per_s: u64,
    pub(super) scope: Scope,
    /// The pass was requested, rather than periodic. Later requests join it.
    pub(super) is_requested: bool,
    /// The pass includes a surface scan.
    pub(super) scans_surface: bool,
    /// The number of segments in which the surface scan has met a bad sector.
    pub(super) bad_segments: u64,
    /// The state of each phase of the pass, while that phase runs.
    pub(super) surface: Option<SurfaceScan>,
    pub(super) structures: Option<Structures>,
    pub(super) unused: Option<UnusedScrub>,
    /// The rounds that have begun, and whether a request has come during the last.
    pub(super) rounds: u32,
    pub(super) repeats: bool,
    origin: ScrubPlace,
    at: ScrubPlace,
    has_wrapped: bool,
    pub(super) blocks: u64,
    pub(super) blocks_expected: u64,
    damage_before: DamageCounts,
    /// The overflow count of the list of lost blocks when the pass began.
    pub(super) overflows_before: u64,
    /// The lost blocks that the pass has met in volumes, and in the meta group's log.
    pub(super) lost_blocks: u64,
    pub(super) lost_in_log: u64,
    /// The most corrupt structures that any round has found, and how many the last round has found.
    pub(super) corrupt_structures: u64,
    pub(super) corrupt_in_round: u64,
    pub(super) step: ScrubStep,
    /// The earliest time for the next read.
    pub(super) next: Timestamp,
    /// When the last reads started.
    pub(super) read_at: Timestamp,
    /// How many stretches the next batch may have.
    stretches_max: usize,
}

impl Pass {
    pub(super) fn new(context: &DiskContext, origin: ScrubPlace, bytes_per_s: u64, scope: Scope) -> Self {
        Self {
            began: context.now,
            bytes_per_s,
            scope,
            is_requested: false,
            scans_surface: false,
            bad_segments: 0,
            surface: None,
            structures: None,
            unused: None,
            rounds: 0,
            repeats: false,
            origin,
            at: origin,
            has_wrapped: false,
            blocks: 0,
            blocks_expected: 0,
            damage_before: context.repairs.totals(),
            overflows_before: context.lost.overflows(),
            lost_blocks: 0,
            lost_in_log: 0,
            corrupt_structures: 0,
            corrupt_in_round: 0,
            step: ScrubStep::Ready,
            next: context.now,
            read_at: context.now,
            stretches_max: STRETCHES_MAX,
        }
    }

    /// The next stretches to read; empty once the pass is back at its starting point.
    pub(super) fn next_stretches(
        &mut self,
        groups: &BTreeMap<GroupId, Group>,
    ) -> Result<Vec<ScrubStretch>, MissingLeaves> {
        let last: GroupId = match self.scope {
            Scope::Replica(group) => group,
            Scope::Disk | Scope::BeforeStop => GroupId(u64::MAX),
        };
        loop {
            let mut stretches: Vec<ScrubStretch> = Vec::new();
            let (mut from, mut left) = (self.at, BLOCKS_MAX);
            while stretches.len() < self.stretches_max && left > 0 {
                let found = match ScrubStretch::find(groups, from, last, left) {
                    Err(missing) if stretches.is_empty() => {
                        self.at = missing.searched;
                        return Err(missing);
                    }
                    found => found.ok().flatten(),
                };
                let found = found.and_then(|next| {
                    if self.has_wrapped {
                        next.before(self.origin)
                    } else {
                        Some(next)
                    }
                });
                let Some(stretch) = found else { break };
                from = stretch.end();
                left = left.saturating_sub(stretch.crcs.len());
                stretches.push(stretch);
            }
            if !stretches.is_empty() || self.has_wrapped || self.scope != Scope::Disk {
                return Ok(stretches);
            }
            self.has_wrapped = true;
            self.at = ScrubPlace::in_volume(GroupId(0), Lba(0));
        }
    }

    /// The time that `bytes` take at the rate of the pass.
    pub(super) fn time_for(&self, bytes: u32) -> Duration {
        Duration::from_secs_f64(f64::from(bytes) / self.bytes_per_s.max(1) as f64)
    }

    /// Adapts the pause and the batch size to clients, after a batch has completed. The verification of a replica does
    /// not yield, because a rebuild may wait for it.
    pub(super) fn yield_to_clients(&mut self, context: &DiskContext) {
        let took: Duration = context.now.since(self.read_at);
        let has_clients: bool = context.throttle.has_clients(context.now)
            && self.scope == Scope::Disk
            && !mutated!(context.seeded, ScrubIgnoresClients);
        if has_clients {
            self.next = self.next.max(context.now.after((took * PAUSE_RATIO).min(PAUSE_MAX)));
        }
        self.stretches_max = if has_clients && took > BATCH_TIME {
            self.stretches_max.div_ceil(2)
        } else {
            (self.stretches_max + 1).min(STRETCHES_MAX)
        };
    }

    pub(super) fn advance(&mut self, stretch: &ScrubStretch) {
        self.at = stretch.end();
        self.blocks += stretch.volume_blocks();
    }

    /// The counts of the pass so far, without repairs of structures.
    pub(super) fn report(&self, context: &DiskContext) -> ScrubReport {
        let (before, now): (DamageCounts, DamageCounts) = (self.damage_before, context.repairs.totals());
        ScrubReport {
            blocks: self.blocks,
            damage: DamageCounts {
                found: now.found - before.found + self.corrupt_structures,
                repaired: now.repaired - before.repaired,
                unrepairable: self.lost_blocks + self.lost_in_log,
            },
            took: context.now.since(self.began),
        }
    }
}
