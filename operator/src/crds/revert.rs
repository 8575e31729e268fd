//! `VolumeRevert`: a request to revert a PVC once.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::{CustomResource, KubeSchema};
use serde::{Deserialize, Serialize};

use super::progress::{ClaimRevert, Progress};

/// The PVC, and exactly one of time, volumeSnapshot and snapshot.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[kube(
    group = "cairn.storage",
    version = "v1alpha1",
    kind = "VolumeRevert",
    namespaced,
    category = "cairn",
    status = "VolumeRevertStatus",
    derive = "PartialEq",
    doc = "Reverts a PVC in its namespace once, as soon as no pod uses it. It fails if that takes more than an hour.",
    printcolumn(name = "Claim", type_ = "string", json_path = ".spec.claim"),
    printcolumn(
        name = "Ready",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"Ready\")].status"
    ),
    printcolumn(
        name = "Reason",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"Ready\")].reason"
    ),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    printcolumn(
        name = "Message",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"Ready\")].message",
        priority = 1
    )
)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("self == oldSelf").message("a VolumeRevert cannot be changed: create another one"),
    validation = Rule::new("[has(self.time), has(self.volumeSnapshot), has(self.snapshot)].exists_one(x, x)")
        .message("set exactly one of time, volumeSnapshot and snapshot")
)]
pub(crate) struct VolumeRevertSpec {
    /// The PVC's name.
    #[schemars(length(min = 1, max = 253), regex(pattern = "^[a-z0-9][-.a-z0-9]*$"))]
    pub(crate) claim: String,
    /// Revert to the last recovery point or snapshot that is not later than this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) time: Option<Time>,
    /// Revert to this VolumeSnapshot of the PVC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = "^[a-z0-9][-.a-z0-9]*$"))]
    pub(crate) volume_snapshot: Option<String>,
    /// Revert to the snapshot that has this name in Cairn, such as the undoSnapshot of an earlier VolumeRevert.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub(crate) snapshot: Option<String>,
    /// Additional PVCs; either all are reverted or none. Each reverts to its own snapshot of that name, or to its own
    /// last recovery point or snapshot by that time. These must be from the same instant, as in a group snapshot.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 100), inner(length(min = 1, max = 253)))]
    pub(crate) other_claims: Vec<String>,
    /// Revert even if the PVCs return to different points in time, or their pod writes to other Cairn PVCs that are not
    /// named. A database on several of them may then not recover.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) allow_different_instants: bool,
    /// Delete the snapshots that this revert takes after this many days, or with this object. The default is 7 with
    /// otherClaims, and otherwise to keep them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 3650))]
    pub(crate) keep_days: Option<u16>,
}

/// How far the revert is.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct VolumeRevertStatus {
    /// Ready has the reason Waiting, Reverting, Reverted or RevertFailed. The last two are final.
    #[serde(default)]
    pub(crate) conditions: Vec<Condition>,
    /// The PVC's volume.
    #[serde(default)]
    pub(crate) volume: String,
    /// The snapshot that was chosen, by its name in Cairn.
    #[serde(default)]
    pub(crate) snapshot: String,
    /// When the chosen snapshot was taken, and what the revert changes.
    #[serde(default)]
    pub(crate) plan: String,
    /// The snapshot of the content before the revert. Another VolumeRevert to it undoes this one.
    #[serde(default)]
    pub(crate) undo_snapshot: String,
    /// The revert's progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) progress: Option<Progress>,
    /// The revert of each PVC.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) reverts: Vec<ClaimRevert>,
}
