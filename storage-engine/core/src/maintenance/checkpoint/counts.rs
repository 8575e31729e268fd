//! The block counts that a checkpoint stores, so that recovery need not read its pages.
//!
//! They must be exactly the sums over the leaves at the checkpoint's moment T, displaced blocks included. Too low a
//! count would free a segment with live blocks, and too high a count would never be corrected. So a checkpoint has none
//! while a discarded map's blocks are still counted, and the next recovery then recounts.

use std::collections::BTreeMap;

use cairn_api::ids::GroupId;
use cairn_format::counts::{Counts, SlotCount};

use crate::disk::DiskContext;
use crate::group::Group;

/// A volume's slot counts can grow with the square of its snapshots. Copying more than this would make the turn in
/// which a checkpoint begins too long.
const SLOT_COUNTS_MAX: usize = 1 << 16;

pub(super) fn current(context: &DiskContext, groups: &BTreeMap<GroupId, Group>, with_uses: bool) -> Option<Counts> {
    let all = groups
        .iter()
        .flat_map(|(number, group)| group.map().slot_counts(*number));
    let slots: Vec<SlotCount> = all.take(SLOT_COUNTS_MAX).collect();
    if slots.len() == SLOT_COUNTS_MAX {
        return None;
    }
    let mut live_blocks: Vec<u32> = context.segments.live_by_segment();
    let mut in_maps: u64 = context.live_blocks();
    for run in groups.values().flat_map(Group::counted_payloads) {
        let live: &mut u32 = &mut live_blocks[context.segments.segment_of(run.block) as usize];
        *live = live.checked_sub(run.count.try_into().ok()?)?;
        in_maps -= run.count;
    }
    // The maps and the segments count independently, and no segment ever counts too few.
    (slots.iter().map(|count| count.slots).sum::<u64>() == in_maps).then(|| Counts {
        live_blocks,
        slots,
        uses: if with_uses { context.segments.uses() } else { Vec::new() },
    })
}
