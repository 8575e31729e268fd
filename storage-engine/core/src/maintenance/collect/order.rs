//! Defragmentation: chooses the next blocks of a volume to rewrite sequentially.

use cairn_api::ids::GroupId;

use super::leaves::Groups;
use crate::disk::DiskContext;
use crate::disk::defrag::{VolumePart, is_in_pieces};
use crate::disk::space::segments::Role;
use crate::group::Moving;

/// Of the blocks that would go together, the part, as a divisor, that may lie in the log and so has to stay where it is.
const FIXED_PART: usize = 8;

/// Looks at the next blocks on the list, at most as many as `room` has for their first address, and gives them in the order of the disk if they are worth it. One look a turn: a
/// long list of parts that are not worth it must not keep the disk's clients waiting.
pub(super) fn next(
    context: &mut DiskContext,
    groups: &Groups,
    room: impl Fn(&DiskContext, GroupId, u64) -> u64,
) -> Option<Vec<Moving>> {
    let VolumePart { group, blocks } = context.defrag.first()?;
    let blocks_max: u64 = room(context, group, blocks.start);
    let data = match groups.get(&group) {
        Some(state) => match state.stored_blocks().data_in(blocks.clone()) {
            Ok(data) => data,
            Err(missing) => {
                context.load(group, state.map(), missing);
                return None;
            }
        },
        None => Vec::new(),
    };
    let stretch: Vec<Moving> = data
        .into_iter()
        .take(usize::try_from(blocks_max).unwrap_or(0))
        .collect();
    context.defrag.advance(&blocks, stretch.last().map(|last| last.lba));
    let in_all = stretch.len();
    let is_worth_it = is_in_pieces(in_all as u64, pieces(&stretch));
    let can_move = |moving: &Moving| {
        let segment = context.segments.segment_of(moving.from);
        matches!(context.segments.role(segment), Role::Data | Role::Cold)
    };
    let mut moving: Vec<Moving> = stretch.into_iter().filter(can_move).collect();
    let fixed = in_all - moving.len();
    if fixed > in_all / FIXED_PART {
        if is_worth_it {
            context.defrag.wait_for_log();
        }
        return None;
    }
    if !is_in_pieces(moving.len() as u64, pieces(&moving)) {
        return None;
    }
    moving.sort_unstable_by_key(|moving| moving.from);
    Some(moving)
}

/// In how many places of the disk blocks lie that follow each other in the volume.
fn pieces(moving: &[Moving]) -> u64 {
    let breaks = moving.windows(2).filter(|pair| pair[0].from + 1 != pair[1].from);
    breaks.count() as u64 + u64::from(!moving.is_empty())
}
