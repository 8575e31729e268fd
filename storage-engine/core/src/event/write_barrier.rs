//! Requests to a leader that quiesces writes for a group snapshot.

use std::time::Duration;

use cairn_api::ids::{GroupId, SnapshotId};

/// The longest that writes stay quiesced. A group snapshot needs a few round trips, and clients only see a pause.
pub const BARRIER_TIME_MAX: Duration = Duration::from_secs(2);

/// A request from the coordinator of a group snapshot to the leader of one of its volumes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BarrierRequest {
    /// The volume.
    pub group: GroupId,
    /// The unique id of the coordinator's attempt.
    pub token: u64,
    /// The step to perform.
    pub step: BarrierStep,
}

/// A step of a group snapshot on one volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BarrierStep {
    /// Quiesce writes. Refused while another attempt has them quiesced.
    Begin,
    /// Create this snapshot, whose id is unique to the attempt, if writes have stayed quiesced since `Begin`. Replies
    /// as [`crate::event::Command::CreateSnapshot`] does, and resumes writes.
    Take(SnapshotId),
    /// Resume writes. Idempotent.
    End,
}
