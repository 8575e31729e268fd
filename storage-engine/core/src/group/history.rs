//! The entries that change a volume's snapshots, and the rules that protect a revert from them (`docs/internals/undo.md`).
//!
//! All conditions are checked when an entry is applied, so they hold whatever a leader knew when it proposed it.

use cairn_api::history::Revert;
use cairn_api::holder::Holder;
use cairn_api::ids::{Epoch, LogIndex, SnapshotId};
use cairn_format::entry::EntryHeader;
use cairn_format::standing::Standing;

use super::ApplyOutcome;
use crate::map::BlockMap;

/// Whether an entry must wait for a running revert: a new snapshot would be half reverted, and the revert's target and
/// undo snapshot must not be deleted.
pub(super) fn must_wait(header: &EntryHeader, map: &BlockMap, holder: Holder) -> bool {
    holder.revert().is_some_and(|revert| match *header {
        EntryHeader::SnapshotCreate { snapshot } => map.index_of(snapshot).is_none(),
        EntryHeader::SnapshotDelete { snapshot } => map.index_of(snapshot).is_some_and(|at| revert.needs(at)),
        _ => false,
    })
}

/// Applies an entry about snapshots.
pub(super) fn apply(
    header: &EntryHeader,
    index: LogIndex,
    map: &mut BlockMap,
    (epoch, holder): (&mut Epoch, &mut Holder),
    standing: &mut Option<Standing>,
) -> ApplyOutcome {
    let made: Option<LogIndex> = match *header {
        _ if must_wait(header, map, *holder) => return ApplyOutcome::Void,
        EntryHeader::SnapshotCreate { snapshot } => {
            return map
                .create_snapshot(snapshot, index)
                .map_or(ApplyOutcome::Spent, ApplyOutcome::Snapshot);
        }
        EntryHeader::Keep { snapshot, point } => map.keep_point(point, snapshot),
        EntryHeader::Revert { snapshot, .. } if map.is_spent(snapshot) => map.index_of(snapshot),
        EntryHeader::Revert { snapshot, target } => {
            match map
                .index_of(target)
                .filter(|_| holder.is_nobody() && map.base().is_none())
            {
                Some(target) => {
                    (*epoch, *holder) = (epoch.next(), Revert { target, begun: index }.into());
                    if let Some(standing) = standing {
                        standing.rewritten_at = *epoch;
                    }
                    map.create_snapshot(snapshot, index)
                }
                None => spend(map, snapshot),
            }
        }
        EntryHeader::SnapshotDelete { snapshot } => spend(map, snapshot),
        _ => None,
    };
    made.map_or(ApplyOutcome::Done, ApplyOutcome::Snapshot)
}

fn spend(map: &mut BlockMap, snapshot: SnapshotId) -> Option<LogIndex> {
    map.delete_snapshot(snapshot);
    None
}
