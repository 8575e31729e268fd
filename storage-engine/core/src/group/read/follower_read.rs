//! When a replica that does not lead may serve a read of a snapshot: in the background, or because there is no leader.
//!
//! A snapshot never changes, and is the same on every replica that has it, so reading it needs no quorum. There is one exception. A
//! state that was received may contain an incomplete copy of a snapshot that was deleted during the transfer (`catch_up`). That copy
//! goes when the replica applies the deletion.
//!
//! The deletion was committed before the transfer ended. So consider an append that the replica gets afterwards, and which continues
//! from the state. If it is from the leader that sent the state, its commit index is at or beyond the deletion. If it is from a later
//! leader, the deletion precedes every entry of that leader's term. A replica that has applied both that commit index and an entry of
//! that term therefore has only complete snapshots.
//!
//! A replica does not remember across a restart whether it had reached that point, so background reads wait for the first append then,
//! too. Reads without a leader do not, because after a disaster no append will come. That leaves one gap: a client that keeps a deleted
//! snapshot open, of a replica that restarted between the installation and the deletion, and has had no leader since.

use cairn_format::peer::{RaftKind, RaftMessage};
use raft::Raft;

use super::Reads;
use crate::disk::{DiskContext, Origin};
use crate::event::Base;
use crate::group::GroupLog;
use crate::group::apply::Applied;
use crate::map::BlockMap;

/// What is known about the completeness of a replica's snapshots.
#[derive(Debug, Default)]
pub(super) struct Completeness {
    /// A state was installed since the replica started.
    has_installed: bool,
    /// The term and commit index of the first append since the start, or since the last installation.
    first_append: Option<(u64, u64)>,
}

impl Reads {
    pub(in crate::group) const fn note_installation(&mut self) {
        self.completeness = Completeness {
            has_installed: true,
            first_append: None,
        };
    }

    /// Records the term and commit index of the first append since the start or the last state transfer.
    pub(in crate::group) fn note_first_append(&mut self, raft: &Raft<GroupLog>, wire: &RaftMessage) {
        if self.completeness.first_append.is_none()
            && wire.kind == RaftKind::Append
            && wire.term.get() >= raft.term
            && wire.index.get() >= raft.store().truncated()
        {
            self.completeness.first_append = Some((wire.term.get(), wire.commit.get()));
        }
    }

    fn are_snapshots_complete(&self, applied: &Applied) -> bool {
        let is_applied = |(term, commit): (u64, u64)| applied.term() >= term && applied.index() >= commit;
        self.completeness.first_append.is_some_and(is_applied)
    }

    /// Whether a replica that does not lead may answer this reader from its snapshots.
    pub(super) fn trusts_snapshots(
        &self,
        context: &DiskContext,
        origin: Origin,
        has_leader: bool,
        applied: &Applied,
        map: &BlockMap,
    ) -> bool {
        if !has_leader {
            return !self.completeness.has_installed || self.are_snapshots_complete(applied);
        }
        // Only the leader can ask for blocks that are still in a backup.
        origin.is_background()
            && self.are_snapshots_complete(applied)
            && !map.base().is_some_and(Base::is_backup)
            && !context.latency.is_suspect(context.now)
    }
}
