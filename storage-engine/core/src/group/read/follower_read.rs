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

use cairn_api::ids::SnapshotId;
use cairn_format::peer::{RaftKind, RaftMessage};

use super::Reads;
use crate::disk::base::Query;
use crate::disk::{DiskContext, Origin};
use crate::event::Base;
use crate::group::Group;
use crate::mutation::mutated;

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
}

impl Group {
    /// A message is about to be stepped, with the commit index that its sender gave it.
    pub(in crate::group) fn note_first_append(&mut self, wire: &RaftMessage) {
        if self.reads.completeness.first_append.is_none()
            && wire.kind == RaftKind::Append
            && wire.term.get() >= self.term()
            && wire.index.get() >= self.node.store().truncated()
        {
            self.reads.completeness.first_append = Some((wire.term.get(), wire.commit.get()));
        }
    }

    fn are_snapshots_complete(&self) -> bool {
        let is_applied = |(term, commit): (u64, u64)| self.applied.term() >= term && self.applied.index() >= commit;
        self.reads.completeness.first_append.is_some_and(is_applied)
    }

    /// Whether this replica answers a query without asking a quorum or holding a lease.
    pub(in crate::group) fn serves_snapshot_alone(&self, context: &DiskContext, origin: Origin, query: Query) -> bool {
        let snapshot: SnapshotId = match query {
            Query::Blocks { snapshot: Some(id), .. } | Query::Status { snapshot: Some(id), .. } => id,
            _ => return false,
        };
        let lacks_data: bool = self.map.is_witness() && !mutated!(context.seeded, WitnessServesReads);
        let may_differ: bool = self.is_itself_set_aside() || self.awaits_findings(context);
        if self.is_leader() || lacks_data || may_differ || self.map.snapshot(snapshot).is_none() {
            return false;
        }
        if self.leader().is_none() {
            return !self.reads.completeness.has_installed || self.are_snapshots_complete();
        }
        // Only the leader can ask for blocks that are still in a backup.
        origin.is_background()
            && self.are_snapshots_complete()
            && !self.map.base().is_some_and(Base::is_backup)
            && !context.latency.is_suspect(context.now)
    }
}
