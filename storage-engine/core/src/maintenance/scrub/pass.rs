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

/// Stretches that are read together.
pub(super) const STRETCHES_MAX: usize = 16;
/// The blocks of all of them: 256 KiB, little enough not to be felt by who reads beside it.
const BLOCKS_MAX: usize = 64;
/// What a read counts as if it is shorter.
pub(super) const READ_BYTES_MIN: u32 = 16 << 10;

/// Among clients, a pass takes a tenth of the disk's time.
pub(super) const PAUSE_RATIO: u32 = 9;
/// A read that took very long met a stall, and says nothing about its cost.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// What a client may have to wait behind one batch.
pub(super) const BATCH_TIME: Duration = Duration::from_millis(10);

/// What is known of a stretch that is read.
pub(super) enum Found {
    /// It has not come from the disk.
    Nothing,
    Whole,
    /// Some block does not match, or could not be read.
    Damaged(Option<Bytes>),
}

/// Stretches that are read together, in the order of the pass.
pub(super) struct Batch {
    /// The number of the first one's read; those of the others follow.
    pub(super) first: u64,
    pub(super) stretches: VecDeque<(ScrubStretch, Found)>,
}

pub(super) enum ScrubStep {
    Ready,
    /// Of the surface, the structures or the unused space.
    ReadingStructures,
    Reading(Batch),
    /// A block of the first stretch is being repaired.
    Repairing(Batch),
    /// Before a round reads the structures.
    Settling(Ending),
    /// Before it reads the unused space.
    Ending(Ending),
}

/// What a pass reads.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    Disk,
    /// The blocks of one replica, which it verifies.
    Replica(GroupId),
    /// Only the superblocks and the unused space.
    BeforeStop,
}

pub(super) struct Pass {
    pub(super) began: Timestamp,
    pub(super) bytes_per_s: u64,
    pub(super) scope: Scope,
    /// Somebody has asked for it. Later requests join it.
    pub(super) is_requested: bool,
    /// It includes a surface scan.
    pub(super) scans_surface: bool,
    /// The segments in which that has met a bad sector.
    pub(super) bad_segments: u64,
    /// While they are read.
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
    /// The losses that the list could not take before it began.
    pub(super) overflows_before: u64,
    /// The lost blocks that it has met: of volumes, and of the meta group's log.
    pub(super) lost_blocks: u64,
    pub(super) lost_in_log: u64,
    /// The most that any round has found, and those of the last.
    pub(super) corrupt_structures: u64,
    pub(super) corrupt_in_round: u64,
    pub(super) step: ScrubStep,
    /// Nothing is read before.
    pub(super) next: Timestamp,
    /// When the last reads started.
    pub(super) read_at: Timestamp,
    /// How many the next batch may have.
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

    /// The next stretches; none when the pass has come around.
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

    /// So long takes what is read, at the pace of the pass.
    pub(super) fn time_for(&self, bytes: u32) -> Duration {
        Duration::from_secs_f64(f64::from(bytes) / self.bytes_per_s.max(1) as f64)
    }

    /// The last reads have ended. A rebuild may wait for a verification, so that does not yield.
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

    /// Its counts so far, without repairs of structures.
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
