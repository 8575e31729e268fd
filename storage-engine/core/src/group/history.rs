//! The entries and commands that change a volume's snapshots, and the rules that protect a revert from them (`docs/internals/undo.md`).
//!
//! All conditions are checked when an entry is applied, so they hold whatever a leader knew when it proposed it.

use bytes::Bytes;
use cairn_api::history::Revert;
use cairn_api::holder::Holder;
use cairn_api::ids::{Epoch, LogIndex, SnapshotId};
use cairn_format::entry::EntryHeader;
use cairn_format::peer::GatewayResult;
use cairn_format::standing::Standing;

use super::{ApplyOutcome, Group};
use crate::disk::{DiskContext, Origin};
use crate::event::{CommandId, CommandReply, HistoryStep};
use crate::map::BlockMap;

/// Whether a revert delays an entry: a new snapshot would be of half a revert, and it needs two existing ones.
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

impl Group {
    /// Serves a request of the control plane.
    pub(crate) fn history(&mut self, context: &mut DiskContext, id: CommandId, step: HistoryStep) {
        let origin: Origin = Origin::Command(id);
        if !self.may_propose(context, origin) {
            return;
        }
        if !self.leads_with_all_applied() || self.is_external() {
            return context.reply(self.spec.group, origin, GatewayResult::Retry);
        }
        let header: EntryHeader = match step {
            HistoryStep::TakePoint { point, rollouts } => return self.take_point(context, id, point, &rollouts),
            HistoryStep::DropPoints => {
                self.drop_points(context, self.map.points().collect());
                return context.end_command(id, Ok(CommandReply::Done));
            }
            HistoryStep::Keep { snapshot, point } => EntryHeader::Keep { snapshot, point },
            HistoryStep::Revert { snapshot, target } => EntryHeader::Revert { snapshot, target },
            HistoryStep::Cancel => match self.attachment.revert() {
                None => return context.refuse(id, "it is not being reverted"),
                Some(cancelled) if self.map.snapshot_at(cancelled.begun).is_none() => {
                    return context.end_command(id, Ok(CommandReply::Committed(cancelled.target)));
                }
                Some(revert) => {
                    let (target, begun): (LogIndex, LogIndex) = (revert.begun, self.last_proposed().index.next());
                    self.attachment.pass_to(Revert { target, begun }.into())
                }
            },
        };
        self.propose(context, origin, &header, Bytes::new());
    }
}
