//! `WorkloadRollback`: a request to roll a workload back once, with its data.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::progress::{ClaimRevert, Progress};

#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum WorkloadKind {
    #[default]
    StatefulSet,
    Deployment,
}

/// The workload, and where it goes back to. By default that is the revision before the last rollout.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[kube(
    group = "cairn.storage",
    version = "v1alpha1",
    kind = "WorkloadRollback",
    namespaced,
    category = "cairn",
    status = "WorkloadRollbackStatus",
    derive = "PartialEq",
    doc = "Rolls a workload in its namespace back once, with all its PVCs or none. Deleting it midway undoes it.",
    printcolumn(name = "Workload", type_ = "string", json_path = ".spec.name"),
    printcolumn(name = "Phase", type_ = "string", json_path = ".status.progress.phase"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    printcolumn(
        name = "Message",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"Ready\")].message",
        priority = 1
    )
)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new(
    "self.kind == oldSelf.kind && self.name == oldSelf.name && self.revision == oldSelf.revision && self.to == oldSelf.to \
    && self.force == oldSelf.force && self.allowDifferentInstants == oldSelf.allowDifferentInstants \
    && (self.confirmed || !oldSelf.confirmed)"
).message("a WorkloadRollback can only be confirmed: delete it, or create another one"))]
pub(crate) struct WorkloadRollbackSpec {
    /// The workload's kind.
    pub(crate) kind: WorkloadKind,
    /// Its name.
    #[schemars(length(min = 1, max = 253), regex(pattern = "^[a-z0-9][-.a-z0-9]*$"))]
    pub(crate) name: String,
    /// The number or name of the revision to roll back to.
    #[serde(default)]
    #[schemars(length(max = 253))]
    pub(crate) revision: String,
    /// The time, or the snapshot's name in Cairn, to revert the data to. Without `revision`, the pod template is
    /// unchanged.
    #[serde(default)]
    #[schemars(length(max = 253))]
    pub(crate) to: String,
    /// Go to the previous revision, even if the workload was rolled back from it.
    #[serde(default)]
    pub(crate) force: bool,
    /// With `to`: revert even if the PVCs of a pod return to different points in time. A database on several of them
    /// may then not recover.
    #[serde(default)]
    pub(crate) allow_different_instants: bool,
    /// Execute the plan. Until this is set nothing changes, and after an hour the request fails.
    #[serde(default)]
    pub(crate) confirmed: bool,
}

/// The plan, and how far it is.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct WorkloadRollbackStatus {
    /// Ready: its message says what the rollback is waiting for.
    #[serde(default)]
    pub(crate) conditions: Vec<Condition>,
    /// The rollback's progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) progress: Option<Progress>,
    /// The revisions whose data is known, the newest first.
    #[serde(default)]
    pub(crate) revisions: Vec<RevisionChoice>,
    /// Why the workload was left at zero replicas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) left_stopped: Option<String>,
    /// The planned changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) plan: Option<RollbackPlan>,
}

/// A revision to go back to.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RevisionChoice {
    /// The revision's number, as in `kubectl rollout history`.
    pub(crate) number: u64,
    /// The revision's name, as in the label of its pods.
    pub(crate) name: String,
    /// Its images.
    pub(crate) images: Vec<String>,
    /// When the workload last left this revision, which is the time of its data.
    pub(crate) time: String,
}

/// What a rollback changes.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RollbackPlan {
    /// The revision at the start.
    pub(crate) current: String,
    /// The revision to roll back to; empty if only the data is reverted.
    pub(crate) revision: String,
    /// The revision whose writes are undone.
    pub(crate) undone: String,
    /// The present images.
    pub(crate) images_before: Vec<String>,
    /// The images afterwards.
    pub(crate) images_after: Vec<String>,
    /// The replica count that the workload is scaled up to.
    pub(crate) replicas: u32,
    /// Some pods ran an earlier revision, so a failure leaves the workload at zero replicas.
    #[serde(default)]
    pub(crate) is_mid_rollout: bool,
    /// The revert of each PVC.
    pub(crate) reverts: Vec<ClaimRevert>,
    /// The snapshot of each PVC's content before the rollback. It is deleted after seven days, or with this object.
    pub(crate) undo_snapshot: String,
    /// What to consider before confirming.
    pub(crate) warnings: Vec<String>,
}
