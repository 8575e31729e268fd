//! What the statuses of rollbacks, undeletions and reverts have in common.

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Succeeded and Failed are final. TakingBack and Restarting follow a refusal, or the deletion of the request.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Phase {
    #[default]
    Planning,
    Planned,
    Stopping,
    Reverting,
    RestoringTemplate,
    Starting,
    Undeleting,
    Binding,
    TakingBack,
    Restarting,
    Succeeded,
    Failed,
}

impl Phase {
    pub(crate) const fn is_final(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed)
    }
}

/// How far a request is.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Progress {
    /// The next step. Succeeded and Failed are final. TakingBack and Restarting follow a refusal, or the deletion of
    /// the request.
    pub(crate) phase: Phase,
    /// When the phase began, in Unix seconds.
    pub(crate) since: u64,
    /// Why the request has failed, or is being undone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) failure: Option<Cause>,
}

/// Why a request has failed.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Cause {
    /// The exit code of `kubectl cairn` for this failure.
    pub(crate) exit_code: u8,
    /// What happened.
    pub(crate) message: String,
    /// What to do about it.
    pub(crate) remedy: String,
}

/// The revert of one PVC.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ClaimRevert {
    /// The PVC's name.
    pub(crate) claim: String,
    /// Its volume.
    pub(crate) volume: String,
    /// The snapshot or recovery point, by its name in Cairn; empty if the PVC stays as it is.
    pub(crate) snapshot: String,
    /// When that snapshot or recovery point was taken.
    pub(crate) time: String,
    /// The bytes that the revert writes.
    pub(crate) write_bytes: u64,
    /// The bytes that the revert discards.
    pub(crate) trim_bytes: u64,
}
