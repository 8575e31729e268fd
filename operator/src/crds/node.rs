//! `StorageNode`: the status of one engine, its disks and its machine's devices.
//!
//! The spec only requests maintenance or retirement. Deleting the object deletes nothing else.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{CustomResource, KubeSchema};
use serde::{Deserialize, Serialize};

/// Requests to take the node out of service.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[kube(
    group = "cairn.storage",
    version = "v1alpha1",
    kind = "StorageNode",
    shortname = "snode",
    category = "cairn",
    status = "StorageNodeStatus",
    derive = "PartialEq",
    doc = "A node's engine, its disks, and its block devices with the reason why each is usable or not. The object reports observed state: deleting it deletes no data.",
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
    printcolumn(name = "Disks", type_ = "integer", json_path = ".status.disksReady"),
    printcolumn(name = "Free devices", type_ = "integer", json_path = ".status.devicesFree"),
    printcolumn(name = "Version", type_ = "string", json_path = ".status.version"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    printcolumn(
        name = "Volume device",
        type_ = "string",
        json_path = ".status.volumeDevice",
        priority = 1
    ),
    printcolumn(
        name = "Message",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"Ready\")].message",
        priority = 1
    )
)]
#[serde(rename_all = "camelCase")]
pub(crate) struct StorageNodeSpec {
    /// Request a drain approval, as a cordon does. The MayLeave condition shows when the node may go offline.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) maintenance: bool,
    /// Decommission the node: move all its replicas to other nodes, and place no new ones on it. The MayLeave condition
    /// shows when it is empty.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) retire: bool,
}

/// The observed state.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct StorageNodeStatus {
    /// The metadata.generation that this status reflects.
    #[serde(default)]
    pub(crate) observed_generation: i64,
    /// The address of the engine's control API.
    #[serde(default)]
    pub(crate) address: String,
    /// The node's id in the storage cluster.
    #[serde(default)]
    pub(crate) node_id: String,
    /// The engine's version.
    #[serde(default)]
    pub(crate) version: String,
    /// The number of disks that are online.
    #[serde(default)]
    pub(crate) disks_ready: i64,
    /// The number of devices that a pool could claim.
    #[serde(default)]
    pub(crate) devices_free: i64,
    /// How volumes are attached on this node: nbd, ublk or fuse. FUSE is the slowest.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) volume_device: String,
    /// The disks that the engine uses.
    #[serde(default)]
    pub(crate) disks: Vec<DiskStatus>,
    /// The block devices of the machine.
    #[serde(default)]
    pub(crate) devices: Vec<DeviceStatus>,
    /// Ready: the engine is online. Fenced: the node was unreachable, and its attachments were revoked. MayLeave: the
    /// node may go offline; only present during a drain or retirement.
    #[serde(default)]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub(crate) conditions: Vec<Condition>,
}

impl StorageNodeStatus {
    /// The reason of the condition `Ready` while an engine's pod is there and the engine does not answer.
    pub(crate) const SILENT: &str = "EngineSilent";
}

/// A disk that the engine uses.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DiskStatus {
    /// The id in the disk's superblock. It does not change with the device name.
    pub(crate) id: String,
    /// While the disk is missing: the id that it had.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) missing_id: String,
    /// Its current device path.
    pub(crate) path: String,
    /// The pool that it belongs to.
    #[serde(default)]
    pub(crate) pool: String,
    /// The disk's state: "ok", possibly with its fill level, "recovering", or "failed" with the reason.
    pub(crate) state: String,
    /// Usable capacity.
    pub(crate) capacity: String,
    /// Used space.
    pub(crate) used: String,
    /// Its size in bytes.
    #[serde(default)]
    pub(crate) size_bytes: i64,
    /// If the disk is a file: the size of its filesystem in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) filesystem_bytes: Option<i64>,
    /// Whether it has failed, hangs or is missing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) failed: bool,
    /// Whether it still serves, but is about to fail. `cairn disk list` says why.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) failing: bool,
    /// Whether it was replaced or removed, so that the cluster never uses it again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) removed: bool,
}

/// A block device of the machine.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DeviceStatus {
    /// The device's stable path in /dev/disk/by-id, if it has one.
    pub(crate) path: String,
    /// The kernel's device name, which may change after a reboot.
    #[serde(default)]
    pub(crate) name: String,
    /// Other paths of the device.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) links: Vec<String>,
    /// Vendor and model.
    #[serde(default)]
    pub(crate) model: String,
    /// Its size in bytes.
    pub(crate) size_bytes: i64,
    /// Its size, with a unit.
    pub(crate) size: String,
    /// Whether it is a rotational disk.
    #[serde(default)]
    pub(crate) rotational: bool,
    /// The id in the superblock, if the device is already a Cairn disk.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) disk_id: String,
    /// Whether a pool may claim it.
    pub(crate) usable: bool,
    /// Whether a pool with `claim: true` claims it. A usable device that may have another owner must be listed in a
    /// pool's `selector.devices`.
    #[serde(default)]
    pub(crate) claimable: bool,
    /// Whether it was removed or replaced as a disk of this cluster. Pools skip it until it is formatted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) removed: bool,
    /// If the device is a partition: another partition of the same disk that the machine uses.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) system_partition: String,
    /// Why the device cannot be claimed, or can only be claimed by name.
    #[serde(default)]
    pub(crate) reason: String,
}
