//! `VolumeCopy`: a standby copy of PVCs in another cluster.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, LabelSelector, Time};
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InitialRole {
    Primary,
    Standby,
}

/// The PVC selector, interval and fenceAfter apply on the primary; pool, replicas and keyName apply on the standby.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[kube(
    group = "cairn.storage",
    version = "v1alpha1",
    kind = "VolumeCopy",
    plural = "volumecopies",
    namespaced,
    category = "cairn",
    derive = "PartialEq",
    status = "VolumeCopyStatus",
    doc = "Replicates PVCs through a backup target to the cluster that has a VolumeCopy of the same namespace and name.",
    printcolumn(name = "Copy", type_ = "string", json_path = ".status.path"),
    printcolumn(name = "Role", type_ = "string", json_path = ".status.role"),
    printcolumn(name = "Lag", type_ = "date", json_path = ".status.standbyTime"),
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
    printcolumn(
        name = "Message",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"Ready\")].message",
        priority = 1
    )
)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("self.target == oldSelf.target").message("the target cannot be changed: create another VolumeCopy"))]
pub(crate) struct VolumeCopySpec {
    /// The BackupTarget. Both clusters need one for the same repository.
    #[schemars(length(min = 1, max = 253), regex(pattern = "^[a-z0-9][-.a-z0-9]*$"))]
    pub(crate) target: String,
    /// Primary creates the copy if the target has none. After that, only `cairn copy demote` and `promote` change the role.
    pub(crate) initial_role: InitialRole,
    /// A label selector for up to 64 PVCs in this namespace. If it is empty, all PVCs with a Cairn volume are selected.
    #[serde(default)]
    pub(crate) claims: LabelSelector,
    /// The interval between sync cycles, from 1s to 24h. The default is 1m.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = "^[0-9]{1,5}[smh]$"))]
    pub(crate) interval: Option<String>,
    /// Fence a primary that cannot reach the target for this long, from 30s to 1h. Its pods then get I/O errors. Never, unless set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = "^[0-9]{1,5}[smh]$"))]
    pub(crate) fence_after: Option<String>,
    /// The pool for new standby volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = "^[a-z0-9][-.a-z0-9]*$"))]
    pub(crate) pool: Option<String>,
    /// The replica count of new standby volumes: 1, 2, 3 or 5. The default is the primary's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 5))]
    pub(crate) replicas: Option<u32>,
    /// The master key of encrypted standby volumes. The default is the key with the same name as on the primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) key_name: Option<String>,
}

/// The observed state.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct VolumeCopyStatus {
    /// Ready: the standby lags by at most the interval plus one minute, and has its PVCs.
    #[serde(default)]
    pub(crate) conditions: Vec<Condition>,
    /// The copy's name in `cairn copy` commands.
    #[serde(default)]
    pub(crate) path: String,
    /// This cluster's role: Primary, Standby, Promoting, Demoting or Demoted.
    #[serde(default)]
    pub(crate) role: String,
    /// The standby has the volumes as of this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) standby_time: Option<Time>,
    /// The primary's interval.
    #[serde(default)]
    pub(crate) interval_seconds: i64,
    /// This cluster's snapshots with writes that a forced promotion did not carry over.
    #[serde(default)]
    pub(crate) diverged: Vec<String>,
}
