//! `StorageQuota`: limits on what a namespace may use.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A size such as 500Gi.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[schemars(inline)]
pub(crate) struct Size(
    #[schemars(length(max = 20), regex(pattern = "^([0-9]{1,18}|[0-9]{1,6}([KMGT]i|[kMGT]))$"))] pub(crate) String,
);

/// The limits. What is absent is not limited, and sizes are like 500Gi.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[kube(
    group = "cairn.storage",
    version = "v1alpha1",
    kind = "StorageQuota",
    plural = "storagequotas",
    namespaced,
    category = "cairn",
    status = "StorageQuotaStatus",
    derive = "PartialEq",
    doc = "Limits what its namespace may create; it never refuses a write. If there are several, the lowest limit applies.",
    printcolumn(
        name = "Ready",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"Ready\")].status"
    ),
    printcolumn(name = "Volumes", type_ = "string", json_path = ".status.used.volumes"),
    printcolumn(name = "Capacity", type_ = "string", json_path = ".status.used.capacity"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("!has(self.iops) || has(self.defaultIops)").message("iops needs defaultIops"),
    validation = Rule::new("!has(self.bandwidth) || has(self.defaultBandwidth)").message("bandwidth needs defaultBandwidth")
)]
pub(crate) struct StorageQuotaSpec {
    /// The number of volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) volumes: Option<u64>,
    /// Volume size multiplied by the replica count, in all pools.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) capacity: Option<Size>,
    /// Volume size multiplied by the replica count, by pool.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) pools: Option<BTreeMap<String, Size>>,
    /// The number of snapshots.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) snapshots: Option<u64>,
    /// Space that only snapshots use, multiplied by the replica count.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) snapshot_space: Option<Size>,
    /// Space in backup targets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) backup_space: Option<Size>,
    /// The sum of the volumes' IOPS limits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) iops: Option<u64>,
    /// The IOPS limit of volumes without their own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) default_iops: Option<u64>,
    /// The sum of the volumes' bandwidth limits, per second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) bandwidth: Option<Size>,
    /// The bandwidth limit of volumes without their own, per second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) default_bandwidth: Option<Size>,
    /// The StorageClasses and VolumeAttributesClasses that PVCs may name. Volumes are confined to their pools.
    /// It needs the Helm value quotas.enforceClasses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) classes: Option<Vec<String>>,
    /// The only pools that volumes may be created in or moved to, also inline ones. The default is the pools of `classes`, or all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub(crate) allowed_pools: Option<Vec<String>>,
}

/// What the namespace uses.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct StorageQuotaStatus {
    /// The namespace's usage, by resource.
    #[serde(default)]
    pub(crate) used: BTreeMap<String, String>,
    /// Ready: the engines enforce the quota. Headroom: false once usage reaches 80% of a limit.
    #[serde(default)]
    pub(crate) conditions: Vec<Condition>,
}
