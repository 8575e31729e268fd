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

/// A leader's private snapshot at one log index, which it keeps as the source of state transfers.
pub(crate) struct Mark {
    pub(super) state: VolumeState,
    /// The number of data blocks in the state, including those of its snapshots.
    pub(super) blocks: u64,
    marked: Marked,
}

impl CatchUp {
    /// The metadata of the transfer snapshot. Its blocks may be gone, if they were a user's snapshot that was deleted.
    pub(in crate::group) fn mark_state(&self) -> Option<&VolumeState> {
        self.mark.as_ref().map(|mark| &mark.state)
    }
}

impl<'a> Transfers<'a> {
    /// Takes the private snapshot for state transfers at the applied index. The previous one must have been dropped.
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

    /// Deletes the private snapshot for state transfers, if there is one.
    pub(in crate::group) fn drop_mark(&mut self) {
        self.log.offer(None);
        if let Some(mark) = self.catch_up.mark.take() {
            self.map.unmark(mark.marked);
        }
    }

    /// The metadata of the transfer snapshot. Drops that first if it relied on a user's snapshot which was deleted.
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
