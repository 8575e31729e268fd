//! Why a reconciliation loop could not take a step. The loop logs the message once, and tries again in its next pass.

use cairn_api::ids::ReplicaId;
use cairn_core::event::CommandReply;
use tonic::Status;

use crate::disks::AskError;

/// Why a replica, a membership change or a snapshot has to wait.
#[derive(Debug, thiserror::Error)]
pub(super) enum StepError {
    #[error("its disk does not serve")]
    DiskNotServing,
    #[error("{}", .0.message())]
    NoCatalogue(Status),
    #[error(transparent)]
    Core(#[from] AskError),
    #[error("not made: {0}")]
    NotCreated(AskError),
    #[error("not attached: {0}")]
    NotAttached(AskError),
    #[error("not dropped: {0}")]
    NotDropped(AskError),
    #[error("not reported: {}", .0.message())]
    NotReported(Status),
    #[error("its salvage is incomplete")]
    SalvageIncomplete,
    #[error("the core answered a snapshot with {0:?}")]
    UnexpectedReply(Box<CommandReply>),
    #[error("the snapshot is not there any more")]
    SnapshotGone,
}

/// A failed step, with the name of the group that it was for.
#[derive(Debug, thiserror::Error)]
pub(super) enum DutyError {
    #[error("replica {0} of {1}: {2}")]
    Replica(ReplicaId, String, StepError),
    #[error("the members of {0}: {1}")]
    Members(String, StepError),
}
