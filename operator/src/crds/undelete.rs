//! `VolumeUndelete`: a request to bring deleted PVCs back once.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{CustomResource, KubeSchema};
use serde::{Deserialize, Serialize};

use super::progress::Progress;

/// What to undelete, and whether PVCs and pods may be deleted for it.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[kube(
    group = "cairn.storage",
    version = "v1alpha1",
    kind = "VolumeUndelete",
    namespaced,
    category = "cairn",
    status = "VolumeUndeleteStatus",
    derive = "PartialEq",
    doc = "Recovers deleted and Terminating PVCs of its namespace once, bound to their volumes.",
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
#[x_kube(validation = Rule::new("self.from == oldSelf.from && self.replace == oldSelf.replace && self.dryRun == oldSelf.dryRun \
    && (self.confirmed || !oldSelf.confirmed)"
).message("a VolumeUndelete can only be confirmed: delete it, or create another one"))]
pub(crate) struct VolumeUndeleteSpec {
    /// Selects the deleted PVCs; all by default.
    #[serde(default)]
    pub(crate) from: Deletions,
    /// Delete newer PVCs of the same names. Their volumes go to the bin.
    #[serde(default)]
    pub(crate) replace: bool,
    /// Only plan. Without this, the volumes of Terminating PVCs are retained at once.
    #[serde(default)]
    pub(crate) dry_run: bool,
    /// Allows deleting the PVCs and pods that the plan names. A plan that names none needs no confirmation.
    #[serde(default)]
    pub(crate) confirmed: bool,
}

/// Chooses among deleted PVCs.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Deletions {
    /// The PVCs' namespace, which is created if it is gone. Only a request in Cairn's namespace may name a namespace
    /// other than its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63), regex(pattern = "^[a-z0-9][-a-z0-9]*$"))]
    pub(crate) claim_namespace: Option<String>,
    /// Include PVCs of an earlier namespace of this name. Only a request in Cairn's namespace may set this.
    #[serde(default)]
    pub(crate) adopt: bool,
    /// The PVCs' names.
    #[serde(default)]
    #[schemars(length(max = 1000), inner(length(max = 253)))]
    pub(crate) claims: Vec<String>,
    /// The volumes to use for PVCs that were deleted more than once.
    #[serde(default)]
    #[schemars(length(max = 1000), inner(length(max = 253)))]
    pub(crate) volumes: Vec<String>,
    /// Only what was deleted at this time or later, such as 2026-03-01T11:59:00Z.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub(crate) since: Option<String>,
    /// Only what was deleted before this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub(crate) before: Option<String>,
}

impl Deletions {
    pub(crate) fn includes(&self, claim: &str) -> bool {
        self.claims.is_empty() || self.claims.iter().any(|own| own == claim)
    }
}

/// The plan, and how far it is.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct VolumeUndeleteStatus {
    /// Ready: its message says what the request is waiting for.
    #[serde(default)]
    pub(crate) conditions: Vec<Condition>,
    /// The request's progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) progress: Option<Progress>,
    /// The volumes to recover. After a conflict, the candidates to choose from.
    #[serde(default)]
    pub(crate) volumes: Vec<DeletedVolume>,
    /// Side effects, and what is not recovered.
    #[serde(default)]
    pub(crate) warnings: Vec<String>,
    /// The uid of the namespace that receives the PVCs.
    #[serde(default)]
    pub(crate) owner_uid: String,
}

/// The volume of a deleted PVC.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DeletedVolume {
    /// The PVC's name.
    pub(crate) claim: String,
    /// The volume's name.
    pub(crate) volume: String,
    /// The volume's id.
    pub(crate) id: u64,
    /// The name that its PersistentVolume has, or gets.
    pub(crate) persistent_volume: String,
    /// The volume's size in bytes.
    pub(crate) size_bytes: u64,
    /// The space that its data uses, in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) used_bytes: Option<u64>,
    /// When it was deleted, in Unix seconds.
    pub(crate) deleted: u64,
    /// When it leaves the bin, in Unix seconds; 0 if it has not reached the bin.
    pub(crate) expires: u64,
    /// The PVC's settings, in JSON.
    pub(crate) manifest: String,
    /// The uid of the Terminating or newer PVC that must be deleted first, with its pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) displaces: Option<String>,
}
