//! The mark: a leader's private snapshot of its state at one index, kept for state transfer while writes continue.
//!
//! It is local and not a log entry: a leader whose only other live voter needs the state cannot commit until that voter has it. Any
//! applied index will do, because applied entries are committed.

use cairn_api::ids::{LogIndex, Term};
use cairn_format::volume_state::{STATE_SNAPSHOTS_MAX, VolumeState};

use super::super::Group;
use super::super::storage::{OfferedState, conf_state};
use crate::map::Marked;

/// See the module.
pub(crate) struct Mark {
    pub(super) state: VolumeState,
    /// Its blocks with data, snapshots included.
    pub(super) blocks: u64,
    marked: Marked,
}

impl Group {
    /// Begins to keep the state as of what is applied, if none is kept.
    pub(super) fn make_mark(&mut self) {
        let index = LogIndex(self.applied.index());
        if self.catch_up.mark.is_some() {
            return;
        }
        let Some(state) = self.applied_state() else { return };
        let Some(marked) = self.map.mark(index) else { return };
        tracing::info!(group = %self.spec.group, %index, "keeping a state for replicas that are behind the log");
        let offered = OfferedState {
            last: state.last(),
            members: conf_state(self.members.applied()),
        };
        self.node.mut_store().offer(Some(offered));
        let blocks: u64 = self.map.lasting_blocks();
        self.catch_up.mark = Some(Mark { state, blocks, marked });
    }

    /// The state as of what is applied.
    pub(super) fn applied_state(&self) -> Option<VolumeState> {
        if self.map.snapshot_count() > STATE_SNAPSHOTS_MAX {
            tracing::error!(group = %self.spec.group, "more snapshots than a state can name: delete some");
            return None;
        }
        let membership = self.members.applied();
        Some(VolumeState {
            index: LogIndex(self.applied.index()),
            term: Term(self.applied.term()),
            epoch: self.attachment.epoch(),
            holder: self.attachment.holder(),
            reservations: self.attachment.reservations().to_vec(),
            standing: self.attachment.standing(),
            size_blocks: self.map.size_blocks(),
            base: self.map.base(),
            filled_blocks: self.map.filled_blocks(),
            snapshot_last: self.map.snapshot_last(),
            revision: membership.revision,
            replica_last: membership.replica_last,
            voters: membership.voters.clone(),
            learners: membership.learners.clone(),
            snapshots: self.map.state_snapshots().collect(),
        })
    }

    /// Ends keeping it.
    pub(in crate::group) fn drop_mark(&mut self) {
        self.node.mut_store().offer(None);
        if let Some(mark) = self.catch_up.mark.take() {
            self.map.unmark(mark.marked);
        }
    }

    /// The state that is kept. It is not any longer if a user's snapshot kept it and was deleted.
    pub(super) fn marked_state(&mut self) -> Option<&VolumeState> {
        if self
            .catch_up
            .mark
            .as_ref()
            .is_some_and(|mark| !self.map.is_marked(mark.state.index))
        {
            self.drop_mark();
        }
        self.mark_state()
    }

    /// As far as is known.
    pub(in crate::group) fn mark_state(&self) -> Option<&VolumeState> {
        self.catch_up.mark.as_ref().map(|mark| &mark.state)
    }
}
