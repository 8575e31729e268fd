//! `StoragePool`: selects the devices that become disks for volumes, or names a directory for a disk on each node.
//!
//! A device is claimed only if the spec sets `claim` or lists it by path.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{CustomResource, KubeSchema};
use serde::{Deserialize, Serialize};

/// Disks on which volumes are placed.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[kube(
    group = "cairn.storage",
    version = "v1alpha1",
    kind = "StoragePool",
    shortname = "spool",
    category = "cairn",
    status = "StoragePoolStatus",
    derive = "PartialEq",
    doc = "A set of disks on which volumes are placed. A pool claims only empty devices, and only with `claim: true` or if `selector.devices` lists them. With `directory`, it allocates a file on each node instead. Deleting this object deletes no data.",
    validation = Rule::new("self.metadata.name.size() <= 63").message("the name of a pool has at most 63 characters"),
    printcolumn(name = "Ready", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].status"),
    printcolumn(name = "Reason", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].reason"),
    printcolumn(name = "Disks", type_ = "integer", json_path = ".status.disks"),
    printcolumn(name = "Nodes", type_ = "integer", json_path = ".status.nodes"),
    printcolumn(name = "Capacity", type_ = "string", json_path = ".status.capacity"),
    printcolumn(name = "Used", type_ = "string", json_path = ".status.used"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    printcolumn(name = "Message", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].message", priority = 1)
)]
#[cfg_attr(test, kube(cel))]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("!has(self.directory) || !((has(self.claim) && self.claim) || has(self.regions) || (has(self.selector) && (has(self.selector.devices) || has(self.selector.models) || has(self.selector.minSize) || has(self.selector.maxSize) || has(self.selector.rotational))))")
    .message("a pool in a directory selects only nodes: remove directory, or else claim, regions and the selector's fields for devices"))]
pub(crate) struct StoragePoolSpec {
    /// Allocate a file in a directory of each selected node as its disk, instead of claiming devices.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) directory: Option<PoolDirectory>,
    /// Claim every empty device that matches the selector, now and later. If this is false, only the devices in
    /// `selector.devices` are claimed, and the status shows which others would be.
    #[serde(default)]
    pub(crate) claim: bool,
    /// The device selector. A device must match every field that is set. An empty selector matches all empty devices.
    #[serde(default)]
    pub(crate) selector: DeviceSelector,
    /// The number of regions into which newly claimed devices are divided, each with its own thread. A volume's data
    /// must fit in one region. By default, only fast devices of 3 TiB or more are divided.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 8))]
    pub(crate) regions: Option<i32>,
}

/// Where a pool's files are, and how large.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PoolDirectory {
    /// A directory that exists on the nodes. The default is /var/lib/cairn-pools/POOL, which is created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 256))]
    #[x_kube(validation = Rule::new("self.matches('^(/[A-Za-z0-9_][A-Za-z0-9._+@-]*)+/?$')")
        .message("write an absolute path of letters, digits and ._+@- such as /mnt/data/cairn"))]
    #[x_kube(validation = Rule::new("!self.matches('^/(bin|boot|dev|etc|lib|lib64|proc|run|sbin|sys|tmp|usr|var/(run|lock|log|tmp|lib/(cairn|containerd|kubelet)))(/|$)|^/var(/lib)?/?$')")
        .message("the system, the kubelet or the engine's state is there: choose a path such as /mnt/data/cairn or /var/lib/cairn-pools/NAME"))]
    pub(crate) path: Option<String>,
    /// Allow a path outside /var/lib/cairn-pools to be on a node's root filesystem. By default, the node waits until another one is
    /// mounted there.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) allow_root_filesystem: bool,
    /// The size of each node's file, such as 100Gi, or a percentage of its filesystem, such as 50%. It can be raised
    /// later, but not lowered.
    #[schemars(length(max = 12))]
    #[x_kube(validation = Rule::new("self.matches('^([1-9][0-9]{0,5}(Mi|Gi|Ti|M|G|T)|[1-9][0-9]?%|100%)$')")
        .message("write a whole number with a unit, such as 100Gi, or a share from 1% to 100%"))]
    pub(crate) size: String,
    /// The free space to leave in the filesystem when a file is created or expanded, as a size or a percentage. The
    /// default is 20%: by default, the kubelet evicts pods when less than 15% is free.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 12))]
    #[x_kube(validation = Rule::new("self.matches('^([0-9]{1,6}(Mi|Gi|Ti|M|G|T)|[0-9]{1,2}%)$')")
        .message("write a whole number with a unit, such as 10Gi, or a share from 0% to 99%"))]
    pub(crate) reserve: Option<String>,
}

/// Selects devices.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DeviceSelector {
    /// Device paths under /dev. A path outside /dev/disk/by-id, such as /dev/sdb, stands for the first device that it claims on each node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 1024), inner(length(max = 256)))]
    #[x_kube(validation = Rule::new("self.all(name, name.startsWith('/dev/'))")
        .message("name devices by their path, such as /dev/disk/by-id/nvme-..."))]
    pub(crate) devices: Vec<String>,
    /// Names of the nodes whose devices match.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 1024))]
    pub(crate) nodes: Vec<String>,
    /// Labels that a device's node must have. Disks stay in the pool if a label is removed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) node_labels: BTreeMap<String, String>,
    /// Device models, with `*` as a wildcard: "Samsung SSD 9*".
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    pub(crate) models: Vec<String>,
    /// Minimum size, such as 100Gi.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 20))]
    #[x_kube(validation = Rule::new("self.matches('^[1-9][0-9]*(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$')")
        .message("write sizes as a whole number with a unit: 100Gi, 2T"))]
    pub(crate) min_size: Option<String>,
    /// Maximum size.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 20))]
    #[x_kube(validation = Rule::new("self.matches('^[1-9][0-9]*(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$')")
        .message("write sizes as a whole number with a unit: 100Gi, 2T"))]
    pub(crate) max_size: Option<String>,
    /// Set this to true to match only HDDs, or to false to match only SSDs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) rotational: Option<bool>,
}

/// The observed state.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct StoragePoolStatus {
    /// The metadata.generation that this status reflects.
    #[serde(default)]
    pub(crate) observed_generation: i64,
    /// The number of disks in the pool.
    #[serde(default)]
    pub(crate) disks: i64,
    /// The number of nodes with disks in the pool.
    #[serde(default)]
    pub(crate) nodes: i64,
    /// Usable capacity of all its disks, before replication.
    #[serde(default)]
    pub(crate) capacity: String,
    /// Used space.
    #[serde(default)]
    pub(crate) used: String,
    /// The largest volume with three replicas that fits now.
    #[serde(default)]
    pub(crate) largest_volume: String,
    /// The pool's disks, up to 4,000.
    #[serde(default)]
    pub(crate) claimed: Vec<ClaimedDevice>,
    /// The device that each listed path outside /dev/disk/by-id stands for, up to 4,000.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) bindings: Vec<DeviceBinding>,
    /// Ready: volumes can be created in the pool. Claimed: every selected device is a disk of the pool.
    #[serde(default)]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub(crate) conditions: Vec<Condition>,
}

/// A disk of the pool.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ClaimedDevice {
    /// The disk's node.
    pub(crate) node: String,
    /// The disk's device path.
    pub(crate) path: String,
    /// The disk's state.
    pub(crate) state: String,
}

/// A listed path that has claimed a device, and claims no other.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DeviceBinding {
    /// The node's name.
    pub(crate) node: String,
    /// The node's id in the storage cluster. Another machine of the same name does not inherit the binding.
    pub(crate) node_id: String,
    /// The path in `selector.devices`.
    pub(crate) name: String,
    /// The device's path in /dev/disk/by-id. It is empty if there is none.
    pub(crate) device: String,
}
