//! Defragmentation: chooses the next blocks of a volume to rewrite sequentially.

use cairn_api::ids::GroupId;

use super::leaves::Groups;
use crate::disk::DiskContext;
use crate::disk::defrag::{VolumePart, is_fragmented};
use crate::disk::space::segments::Role;
use crate::group::Moving;

/// A range is defragmented only if at most this fraction (1/n) of its blocks is still in the log, and so cannot move.
const FIXED_PART: usize = 8;

/// Examines the next queued blocks, at most as many as `capacity` returns for their first address. Returns them in disk
/// order if they are worth rewriting. Only one range is examined in a turn, so that a long queue of unsuitable ones
/// does not delay clients.
pub(super) fn next(
    context: &mut DiskContext,
    groups: &Groups,
    capacity: impl Fn(&DiskContext, GroupId, u64) -> u64,
) -> Option<Vec<Moving>> {
    let VolumePart { group, blocks } = context.defrag.first()?;
    let blocks_max: u64 = capacity(context, group, blocks.start);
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
    let is_worth_it = is_fragmented(in_all as u64, pieces(&stretch));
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
    if !is_fragmented(moving.len() as u64, pieces(&moving)) {
        return None;
    }
    moving.sort_unstable_by_key(|moving| moving.from);
    Some(moving)
}

/// The number of contiguous disk runs among these blocks, which are in volume order.
fn pieces(moving: &[Moving]) -> u64 {
    let breaks = moving.windows(2).filter(|pair| pair[0].from + 1 != pair[1].from);
    breaks.count() as u64 + u64::from(!moving.is_empty())
}
