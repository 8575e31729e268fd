//! Requests to a leader that quiesces writes for a group snapshot.

use std::time::Duration;

use cairn_api::ids::{GroupId, SnapshotId};

/// How long a write barrier lasts at most. A coordinator needs a few round trips; what clients notice is a pause.
pub const BARRIER_TIME_MAX: Duration = Duration::from_secs(2);

/// A request of a coordinator, to the leader of a volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BarrierRequest {
    /// The volume.
    pub group: GroupId,
    /// What the coordinator's attempt is called: no other is ever called the same.
    pub token: u64,
    /// What to do.
    pub step: BarrierStep,
}

/// What a coordinator asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BarrierStep {
    /// Quiesce writes; refused while another attempt does.
    Begin,
    /// Make this snapshot, which nobody else ever asks for, if the barrier has lasted since; replies as
    /// [`crate::event::Command::CreateSnapshot`]. That ends the barrier.
    Take(SnapshotId),
    /// Let the writes go on; over already is over.
    End,
}
