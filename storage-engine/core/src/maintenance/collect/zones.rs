//! Address zones: divides the disk's data, ordered by volume and address, into ranges of similar size.
//!
//! Garbage collection keeps each zone's blocks in segments of their own. A sequential overwrite then empties whole segments, instead of
//! taking a little from all. Zones are only a hint: any block may be in any segment, and nothing of them is stored. A *census* of the
//! maps' leaves finds about the same bounds after recovery.

use cairn_api::ids::GroupId;

use super::batches::gathered_blocks_max;
use super::leaves::Groups;
use crate::disk::DiskContext;
use crate::map::LEAF_SLOTS;

/// The limit on address zones. A zone then has about 2% of a full disk, and fits the burst pool.
pub(super) const ZONES_MAX: usize = 32;
/// Each zone may cost one block of chunk header for a victim, or for as much of it as fits in memory. The zones are
/// limited so that this is at most this fraction (1/n) of those blocks: half of the minimum gain.
const NAMES_PART: u64 = 64;
/// Each zone's open segment is half empty on average, so there is one zone for this many segments of garbage.
const GARBAGE_SEGMENTS: usize = 3;
/// The census is repeated when the number of live blocks has changed by this fraction (1/n).
const CHANGE_PART: u64 = 16;

/// A volume, and the number of a leaf.
type Place = (GroupId, u64);

/// A walk over all maps' leaves, in bounded steps.
struct Census {
    zones: usize,
    /// The allocated blocks of all volumes, and an estimate of those before `next`.
    blocks: u64,
    counted: f64,
    next: Place,
    bounds: Vec<Place>,
}

#[derive(Default)]
pub(super) struct Zones {
    /// Where each zone but the first begins.
    bounds: Vec<Place>,
    census: Option<Census>,
    /// The target number of zones and the live blocks at the last census, and after how many more victims it is
    /// repeated at the latest.
    aimed: usize,
    live_blocks: u64,
    victims_left: usize,
}

impl Zones {
    pub(super) const fn count(&self) -> usize {
        self.bounds.len() + 1
    }

    pub(super) fn of(&self, group: GroupId, lba: u64) -> usize {
        self.bounds.partition_point(|bound| *bound <= (group, lba / LEAF_SLOTS))
    }

    /// Merges all address ranges into one, until the next scan of the block maps divides them again.
    pub(super) fn merge(&mut self, context: &DiskContext) {
        (self.bounds, self.census) = (Vec::new(), None);
        self.postpone_census(context);
    }

    fn postpone_census(&mut self, context: &DiskContext) {
        (self.aimed, self.live_blocks) = (affordable(context), context.live_blocks());
        // More than the heads that a merge closes, so that collecting those alone brings no census.
        self.victims_left = (context.segments.count() as usize / 4).max(2 * ZONES_MAX);
    }

    /// Starts or continues a census between two victims. Only this and a merge change the zones.
    pub(super) fn update(&mut self, context: &DiskContext, groups: &Groups) {
        let zones: usize = affordable(context);
        self.victims_left = self.victims_left.saturating_sub(1);
        let is_stale: bool = self.victims_left == 0
            || zones.abs_diff(self.aimed) > 1.max(self.aimed / 3)
            || context.live_blocks().abs_diff(self.live_blocks) > self.live_blocks / CHANGE_PART;
        if is_stale && self.census.is_none() {
            self.postpone_census(context);
            let volumes = groups.range(GroupId::FIRST_VOLUME..);
            self.census = Some(Census {
                zones,
                blocks: volumes.map(|(_, group)| group.map().allocated_blocks()).sum(),
                counted: 0.0,
                next: (GroupId::FIRST_VOLUME, 0),
                bounds: Vec::new(),
            });
        }
        if let Some(census) = self.census.take_if(|census| census.step(context, groups)) {
            self.bounds = census.bounds;
        }
    }

    /// Continues a census while a victim is being emptied.
    pub(super) fn step(&mut self, context: &DiskContext, groups: &Groups) {
        if let Some(census) = &mut self.census {
            census.step(context, groups);
        }
    }
}

impl Census {
    /// Visits a bounded number of leaves. Returns whether the census is complete.
    fn step(&mut self, context: &DiskContext, groups: &Groups) -> bool {
        let mut budget: usize = context.pager.step_leaves().max(2 * ZONES_MAX);
        let zone_blocks: f64 = self.blocks.max(1) as f64 / self.zones as f64;
        for (&number, group) in groups.range(self.next.0..) {
            let from: u64 = if number == self.next.0 { self.next.1 } else { 0 };
            let (leaves, count) = group.map().head_leaves_from(from);
            let each: f64 = group.map().allocated_blocks() as f64 / count.max(1) as f64;
            for leaf in leaves {
                if self.bounds.len() + 1 == self.zones {
                    return true;
                }
                if budget == 0 {
                    self.next = (number, leaf);
                    return false;
                }
                if self.counted >= (self.bounds.len() + 1) as f64 * zone_blocks {
                    self.bounds.push((number, leaf));
                }
                (self.counted, budget) = (self.counted + each, budget - 1);
            }
        }
        self.next = (GroupId(u64::MAX), 0);
        true
    }
}

/// The number of zones to use: the configured one, or else as many as the disk's garbage allows.
fn affordable(context: &DiskContext) -> usize {
    let segment_blocks: u64 = context.config.geometry.segment_blocks();
    let garbage: usize = context.unfilled_segments().saturating_sub(context.ledger.low());
    let set: Option<usize> = context.config.limits.space.zones.map(|set| set as usize);
    let most: usize = usize::try_from(segment_blocks.min(gathered_blocks_max(context)) / NAMES_PART)
        .map_or(ZONES_MAX, |most| most.min(ZONES_MAX));
    set.unwrap_or(garbage / GARBAGE_SEGMENTS).clamp(1, most)
}
