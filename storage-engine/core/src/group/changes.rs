//! Changed block tracking: lists the differences between two snapshots, one page at a time.
//!
//! A snapshot is immutable and identical on all replicas. So is the difference of two, because slots carry the Raft index of the entry
//! that wrote them ([`crate::map`]). Any replica that has both snapshots may therefore answer, in any role and without a lease or
//! quorum, and each page may come from a different replica. A replica that has not applied a snapshot yet, or has applied its deletion,
//! refuses. Only the full listing of a *clone* that still has a base needs the leader. The difference between two of a clone's
//! snapshots is in its own map.

use cairn_api::block::Allocation;
use cairn_api::ids::{LogIndex, SnapshotId};
use cairn_api::units::Lba;

use super::moving::StoredBlocks;
use crate::disk::base::{self, ShownContent};
use crate::disk::pager::LookupError;
use crate::event::{ChangesPart, ChangesRequest, CommandError, CommandReply};
use crate::map::{Change, ChangeKind, ChangedRows, Maps, View};

/// The most map leaves that one request scans: 256 MiB of a full volume, which hardly delays other work.
const LEAVES_MAX: usize = 128;
/// The most rows in one reply, which take 100 KiB.
const ROWS_MAX: usize = 4096;

impl StoredBlocks<'_> {
    /// One page of the blocks that changed between two snapshots. `may_see_base` is called only if a clone's base must
    /// be read.
    pub(super) fn changes(
        &self,
        groups: &dyn Maps,
        request: ChangesRequest,
        may_see_base: impl FnOnce() -> Result<(), LookupError<CommandError>>,
    ) -> Result<CommandReply, LookupError<CommandError>> {
        let refuse = |reason: String| LookupError::Refused(CommandError::Refused(reason));
        let find = |snapshot: SnapshotId| {
            let view = self.map.snapshot(snapshot);
            view.ok_or_else(|| refuse(format!("this replica has no snapshot {snapshot}")))
        };
        let to = find(request.to)?;
        let from = request.from.map(find).transpose()?;
        if from.is_some_and(|from| !from.is_by(&to)) {
            return Err(refuse(format!(
                "snapshot {} is older than the one that it is compared with",
                request.to
            )));
        }
        let size_blocks = to.size_blocks();
        if request.lba.0 > size_blocks {
            return Err(refuse(format!(
                "block {} is beyond snapshot {}, which has {size_blocks} blocks",
                request.lba, request.to
            )));
        }
        let ChangedRows { rows, next } = if from.is_none() && self.map.base().is_some() {
            may_see_base()?;
            self.allocated(groups, to, request.lba)?
        } else {
            let looked = self
                .map
                .look(|_| to.changes_from(from, request.lba, LEAVES_MAX, ROWS_MAX));
            looked.map_err(|missing| LookupError::Evicted(self.spec.group, missing))?
        };
        Ok(CommandReply::Changes(ChangesPart {
            rows,
            size_blocks,
            next,
        }))
    }

    /// One page of the blocks that a revert to the snapshot `to` would write now.
    pub(super) fn changes_back(
        &self,
        ChangesRequest { to, lba, .. }: ChangesRequest,
        applied: u64,
    ) -> Result<CommandReply, LookupError<CommandError>> {
        let unknown = || LookupError::Refused(CommandError::Refused(format!("this replica has no snapshot {to}")));
        let (target, size_blocks): (View<'_>, u64) =
            (self.map.snapshot(to).ok_or_else(unknown)?, self.map.size_blocks());
        let (begun, lba): (LogIndex, Lba) = (LogIndex(applied), lba.min(Lba(size_blocks)));
        let ChangedRows { rows, next } = self
            .map
            .look(|map| map.now().changes_back(target, begun, lba, LEAVES_MAX, ROWS_MAX))
            .map_err(|missing| LookupError::Evicted(self.spec.group, missing))?;
        Ok(CommandReply::Changes(ChangesPart {
            rows,
            size_blocks,
            next,
        }))
    }

    /// One page of the allocated blocks of a clone's snapshot, including those in its base.
    fn allocated(&self, groups: &dyn Maps, to: View<'_>, lba: Lba) -> Result<ChangedRows, LookupError<CommandError>> {
        let range = base::step_of(groups, to, lba.0..to.size_blocks());
        let (mut rows, mut next): (Vec<Change>, Option<Lba>) =
            (Vec::new(), (range.end < to.size_blocks()).then_some(Lba(range.end)));
        let end = base::walk(groups, (self.spec.group, to), range, &mut |shown| {
            let kind = match shown.content {
                ShownContent::Data { .. } | ShownContent::InBackup => ChangeKind::Data,
                ShownContent::Zeros(Allocation::Zero) => ChangeKind::Zero,
                ShownContent::Zeros(_) => return true,
            };
            let (lba, blocks) = (shown.lba, shown.blocks);
            let is_full = rows.len() == ROWS_MAX;
            match rows.last_mut() {
                Some(last) if last.lba.0 + last.blocks == lba.0 && last.kind == kind => last.blocks += blocks,
                _ if is_full => {
                    next = Some(lba);
                    return false;
                }
                _ => rows.push(Change { lba, blocks, kind }),
            }
            true
        });
        match end {
            Ok(_) => Ok(ChangedRows { rows, next }),
            Err(LookupError::Evicted(group, missing)) => Err(LookupError::Evicted(group, missing)),
            Err(LookupError::Refused(_)) => Err(LookupError::Refused(CommandError::Busy(
                "this replica of the clone's source is behind",
            ))),
        }
    }
}
