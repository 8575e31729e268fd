//! The mark: a leader's private snapshot of its state at one index, kept for state transfer while writes continue.
//!
//! It is local and not a log entry: a leader whose only other live voter needs the state cannot commit until that voter has it. Any
//! applied index will do, because applied entries are committed.

use cairn_api::ids::LogIndex;
use cairn_format::volume_state::VolumeState;
use raft::eraftpb::ConfState;

use super::super::storage::OfferedState;
use super::{CatchUp, Transfers};
use crate::map::Marked;

/// See the module.
pub(crate) struct Mark {
    pub(super) state: VolumeState,
    /// Its blocks with data, snapshots included.
    pub(super) blocks: u64,
    marked: Marked,
}

impl CatchUp {
    /// The state at the mark, whose snapshot may have been deleted since.
    pub(in crate::group) fn mark_state(&self) -> Option<&VolumeState> {
        self.mark.as_ref().map(|mark| &mark.state)
    }
}

impl<'a> Transfers<'a> {
    /// Begins to keep the applied state. The previous mark must have been dropped.
    pub(super) fn make_mark(&mut self, state: VolumeState, members: ConfState) {
        let index: LogIndex = state.index;
        let Some(marked) = self.map.mark(index) else { return };
        tracing::info!(group = %self.spec.group, %index, "keeping a state for replicas that are behind the log");
        let offered = OfferedState {
            last: state.last(),
            members,
        };
        self.log.offer(Some(offered));
        let blocks: u64 = self.map.lasting_blocks();
        self.catch_up.mark = Some(Mark { state, blocks, marked });
    }

    /// Ends keeping it.
    pub(in crate::group) fn drop_mark(&mut self) {
        self.log.offer(None);
        if let Some(mark) = self.catch_up.mark.take() {
            self.map.unmark(mark.marked);
        }
    }

    /// The state that is kept. It is not any longer if a user's snapshot kept it and was deleted.
    pub(super) fn marked_state(mut self) -> Option<&'a VolumeState> {
        if self
            .catch_up
            .mark
            .as_ref()
            .is_some_and(|mark| !self.map.is_marked(mark.state.index))
        {
            self.drop_mark();
        }
        self.catch_up.mark_state()
    }
}
