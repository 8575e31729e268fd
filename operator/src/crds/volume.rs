//! `Volume`: the status of one volume, as the engines report it.
//!
//! The spec can override the replica count, the pool, and the IOPS and bandwidth limits. Creating the object creates no
//! volume, and deleting it deletes no data.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::{CustomResource, KubeSchema};
use serde::{Deserialize, Serialize};

/// A field that is set overrides classes and `cairn` commands. An absent field changes nothing.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[kube(
    group = "cairn.storage",
    version = "v1alpha1",
    kind = "Volume",
    shortname = "cvol",
    status = "VolumeStatus",
    derive = "PartialEq",
    doc = "A volume as the engines report it. The operator creates one object per volume. Deleting this object deletes no data.",
    printcolumn(name = "Health", type_ = "string", json_path = ".status.health"),
    printcolumn(name = "Size", type_ = "string", json_path = ".status.size"),
    printcolumn(name = "Allocated", type_ = "string", json_path = ".status.allocated"),
    printcolumn(name = "Pool", type_ = "string", json_path = ".status.pool"),
    printcolumn(name = "Claim", type_ = "string", json_path = ".status.claim"),
    printcolumn(name = "Used by", type_ = "string", json_path = ".status.usedBy"),
    printcolumn(name = "Orphaned", type_ = "date", json_path = ".status.orphanedSince"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    printcolumn(
        name = "Message",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"Placed\")].message",
        priority = 1
    )
)]
#[cfg_attr(test, kube(cel))]
#[serde(rename_all = "camelCase")]
pub(crate) struct VolumeSpec {
    /// The replica count: 1, 2, 3 or 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("self in [1, 2, 3, 5]").message("replicas must be 1, 2, 3 or 5"))]
    pub(crate) replicas: Option<u32>,
    /// The volume's StoragePool. Changing it moves the volume online.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63))]
    pub(crate) pool: Option<String>,
    /// The IOPS limit; 0 for no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("self == 0 || (self >= 10 && self <= 10000000)")
        .message("iops must be 10 to 10000000, or 0 for no limit"))]
    pub(crate) iops: Option<u64>,
    /// The bandwidth limit in bytes per second, such as 200Mi; "0" for no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 20))]
    #[x_kube(validation = Rule::new("self.matches('^(0|[1-9][0-9]{0,6}(Mi|Gi|M|G))$')")
        .message("write the bandwidth as a whole number with a unit: 200Mi, 1G"))]
    pub(crate) bandwidth: Option<String>,
    /// Exports the volume over iSCSI. Pods cannot attach it read-write meanwhile.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) iscsi: Option<IscsiSpec>,
}

/// An iSCSI export.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct IscsiSpec {
    /// Whether the volume is exported. Only `false` ends an export; removing the field does not.
    pub(crate) enabled: bool,
    /// A Secret in the operator's namespace with the CHAP entries `user` and `secret`, and optionally `mutual_user` and
    /// `mutual_secret`. The chart's `iscsi.secretNames` must list it.
    #[schemars(length(min = 1, max = 253))]
    pub(crate) secret_name: String,
    /// The iSCSI names of the initiators that may log in. The default is all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    pub(crate) initiators: Vec<String>,
    /// Whether several engines offer a path, instead of redirecting logins to one. It cannot change while exported.
    #[serde(default)]
    pub(crate) multipath: bool,
    /// Whether to export with 512-byte sectors even if the volume has a partition table or filesystem for 4096-byte
    /// sectors, which a host then does not recognise.
    #[serde(default)]
    pub(crate) ignore_sector_size: bool,
}

/// How to reach an iSCSI export.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct IscsiStatus {
    /// The target's iSCSI name.
    pub(crate) target: String,
    /// The addresses of its portals.
    pub(crate) portals: Vec<String>,
    /// A digest of the versions of spec, Secret and engines that were applied.
    pub(crate) applied: String,
}

/// The observed state.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct VolumeStatus {
    /// The metadata.generation that this status reflects.
    #[serde(default)]
    pub(crate) observed_generation: i64,
    /// The volume's name in `cairn` commands.
    #[serde(default)]
    pub(crate) name: String,
    /// The volume's unique id. A later volume with the same name gets another id.
    #[serde(default)]
    pub(crate) id: String,
    /// The volume's health: healthy, degraded, unavailable, creating or deleting.
    #[serde(default)]
    pub(crate) health: String,
    /// The provisioned size.
    #[serde(default)]
    pub(crate) size: String,
    /// The approximate allocated space per replica.
    #[serde(default)]
    pub(crate) allocated: String,
    /// The number of snapshots.
    #[serde(default)]
    pub(crate) snapshots: u64,
    /// The approximate space of overwritten data that snapshots retain.
    #[serde(default)]
    pub(crate) kept_by_snapshots: String,
    /// The pool that the volume is in, or is moving to.
    #[serde(default)]
    pub(crate) pool: String,
    /// NAMESPACE/NAME of the volume's current or last PVC.
    #[serde(default)]
    pub(crate) claim: String,
    /// The node or client that may write to it.
    #[serde(default)]
    pub(crate) used_by: String,
    /// The iSCSI export that the spec asks for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) iscsi: Option<IscsiStatus>,
    /// The time since which the volume has had no PVC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) orphaned_since: Option<Time>,
    /// The current IOPS limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) iops: Option<u64>,
    /// The current bandwidth limit, in bytes per second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) bandwidth: Option<String>,
    /// The volume's replicas.
    #[serde(default)]
    pub(crate) replicas: Vec<ReplicaStatus>,
    /// Placed: the replicas are placed as required. WishesTaken: the engines have accepted the spec. HasRoom: the
    /// filesystem is not known to be nearly full.
    #[serde(default)]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub(crate) conditions: Vec<Condition>,
}

/// A replica of the volume.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ReplicaStatus {
    /// The replica's node.
    #[serde(default)]
    pub(crate) node: String,
    /// The id of its disk.
    #[serde(default)]
    pub(crate) disk: String,
    /// The replica's state: "voting", "witness" (votes, and stores only what a replica lacks), "catching up", "joining",
    /// "leaving", "damaged" (corrupt) or "silent" (unreachable).
    #[serde(default)]
    pub(crate) state: String,
}
