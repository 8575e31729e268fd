//! `VolumeBranch` asks for another namespace's data, and `VolumeGrant` allows that.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{CustomResource, KubeSchema};
use serde::{Deserialize, Serialize};

/// Who may read what.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[kube(
    group = "cairn.storage",
    version = "v1alpha1",
    kind = "VolumeGrant",
    plural = "volumegrants",
    namespaced,
    category = "cairn",
    derive = "PartialEq",
    status = "VolumeGrantStatus",
    doc = "Lets other namespaces clone this one's PVCs, and restore its VolumeSnapshots and Backups.",
    printcolumn(name = "To", type_ = "string", json_path = ".spec.to")
)]
#[serde(rename_all = "camelCase")]
pub(crate) struct VolumeGrantSpec {
    /// The exact names of the namespaces that are granted access. A name refers to the first namespace that has it, not
    /// to a recreated one.
    #[schemars(
        length(min = 1, max = 1000),
        inner(length(max = 63), regex(pattern = "^[a-z0-9][-a-z0-9]*$"))
    )]
    pub(crate) to: Vec<String>,
    /// The UIDs that the granted namespaces may have. Unless set, each name is bound to the first namespace that has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1000), inner(length(max = 63)))]
    pub(crate) uids: Option<Vec<String>>,
    /// Also grants access to namespaces that are recreated under those names, by anyone. It has no effect with uids.
    #[serde(default)]
    pub(crate) allow_recreated: bool,
    /// Only the PVCs of these names, with their snapshots and backups. All, unless set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1000))]
    pub(crate) claims: Option<Vec<String>>,
}

/// The observed state.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct VolumeGrantStatus {
    /// For each name in spec.to, the UID of the first namespace that has had it.
    #[serde(default)]
    pub(crate) uids: BTreeMap<String, String>,
}

/// The source namespace, and at most one of claims, volumeSnapshot and backup.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[kube(
    group = "cairn.storage",
    version = "v1alpha1",
    kind = "VolumeBranch",
    plural = "volumebranches",
    namespaced,
    category = "cairn",
    derive = "PartialEq",
    status = "VolumeBranchStatus",
    doc = "Creates PVCs in its namespace once, from another namespace that has granted access. Deleting it leaves the PVCs.",
    printcolumn(name = "From", type_ = "string", json_path = ".spec.from"),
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
#[x_kube(
    validation = Rule::new("self == oldSelf").message("a VolumeBranch cannot be changed: create another one"),
    validation = Rule::new("[has(self.claims), has(self.volumeSnapshot), has(self.backup)].filter(x, x).size() <= 1")
        .message("set at most one of claims, volumeSnapshot and backup"),
    validation = Rule::new("!has(self.claimName) || has(self.volumeSnapshot) || has(self.backup)")
        .message("claimName needs volumeSnapshot or backup")
)]
pub(crate) struct VolumeBranchSpec {
    /// The source namespace.
    #[schemars(length(min = 1, max = 253), regex(pattern = "^[a-z0-9][-.a-z0-9]*$"))]
    pub(crate) from: String,
    /// The PVCs to clone as a crash-consistent group. The default is all that have a Cairn volume, up to 64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 64), inner(length(max = 253)))]
    pub(crate) claims: Option<Vec<String>>,
    /// Restore this VolumeSnapshot of the source namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = "^[a-z0-9][-.a-z0-9]*$"))]
    pub(crate) volume_snapshot: Option<String>,
    /// Restore this Backup of the source namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = "^[a-z0-9][-.a-z0-9]*$"))]
    pub(crate) backup: Option<String>,
    /// The name of the restored PVC. The default is its source's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = "^[a-z0-9][-.a-z0-9]*$"))]
    pub(crate) claim_name: Option<String>,
    /// The class of the new PVCs. The default is their sources'; it is required if the source PVC is gone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = "^[a-z0-9][-.a-z0-9]*$"))]
    pub(crate) storage_class_name: Option<String>,
    /// If the source PVC is gone: the access mode that it had. The default is ReadWriteOnce.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    pub(crate) access_mode: Option<String>,
    /// The source PVC's volume mode, if that PVC is gone and its Backup does not record it. The default is Filesystem.
    /// A volume is never created with a different mode from its backup's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    pub(crate) volume_mode: Option<String>,
}

/// One new PVC.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct BranchedVolume {
    /// Its name.
    pub(crate) claim: String,
    /// The name of the source PVC; empty if that is unknown.
    pub(crate) source: String,
    /// The snapshot or backup that it is created from.
    pub(crate) handle: String,
    /// Its manifest, as JSON.
    pub(crate) manifest: String,
}

/// How far the branch is.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct VolumeBranchStatus {
    /// Ready has the reason Branching, WaitingForPods, Branched or BranchFailed. The last two are final.
    #[serde(default)]
    pub(crate) conditions: Vec<Condition>,
    /// The new PVCs.
    #[serde(default)]
    pub(crate) volumes: Vec<BranchedVolume>,
    /// Whether all new PVCs have been created.
    #[serde(default)]
    pub(crate) created: bool,
    /// The source's PVCs that are temporary, or have no Cairn volume.
    #[serde(default)]
    pub(crate) skipped: Vec<String>,
}
