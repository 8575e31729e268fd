//! `StorageCluster`: declares which Kubernetes nodes run engines and how they are configured, and reports their status.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{ResourceRequirements, Toleration};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{CustomResource, KubeSchema};
use serde::{Deserialize, Serialize};

use super::{EngineSpec, FailoverSpec};

/// An IPv4 or IPv6 prefix.
const PREFIX: &str = r"^(([0-9]{1,3}\.){3}[0-9]{1,3}/([12]?[0-9]|3[0-2])|[0-9a-fA-F]*:[0-9a-fA-F:]+/[0-9]{1,3})$";

/// A cluster of storage engines, one on each node. Deleting this object removes neither data nor the engines' membership.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[kube(
    group = "cairn.storage",
    version = "v1alpha1",
    kind = "StorageCluster",
    shortname = "scl",
    category = "cairn",
    status = "StorageClusterStatus",
    derive = "PartialEq",
    doc = "A cluster of storage engines, one on each node. Deleting this object deletes no data.",
    validation = Rule::new("self.metadata.name == 'cairn'")
        .message("a Kubernetes cluster has one storage cluster; name it cairn"),
    printcolumn(name = "Ready", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].status"),
    printcolumn(name = "Reason", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].reason"),
    printcolumn(name = "Nodes", type_ = "string", json_path = ".status.nodes"),
    printcolumn(name = "Volumes", type_ = "integer", json_path = ".status.volumes"),
    printcolumn(name = "Version", type_ = "string", json_path = ".status.version"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    printcolumn(name = "Message", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].message", priority = 1)
)]
#[cfg_attr(test, kube(cel))]
#[serde(rename_all = "camelCase")]
pub(crate) struct StorageClusterSpec {
    /// The number of nodes with disks that are required to form the cluster: 1, 3 or 5. A cluster of 3 tolerates the
    /// loss of one node, and a cluster of 5 the loss of two. The field has no effect once the cluster is formed: later
    /// nodes join automatically.
    #[serde(default = "members_default")]
    #[x_kube(validation = Rule::new("self in [1, 3, 5]").message("members must be 1, 3 or 5"))]
    pub(crate) members: i32,
    /// The engines' image. The default is the operator's image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("self != '' && !self.endsWith(':latest')")
        .message("name the image with a tag or digest that stays the same, not :latest"))]
    pub(crate) image: Option<String>,
    /// Names of image pull Secrets in the operator's namespace.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) image_pull_secrets: Vec<String>,
    /// Labels of the nodes that run an engine. The default is all nodes. Every node whose pods use volumes needs an
    /// engine, even without disks. A running engine stays until no volume needs its node.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) node_selector: BTreeMap<String, String>,
    /// Tolerations of the engines; if empty, all taints are tolerated. An engine on a node with another taint stays while it is needed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) tolerations: Vec<Toleration>,
    /// Nodes that never return from a drain, as in a managed node pool that is upgraded by replacing machines.
    /// Cordoning such a node moves all replicas off it. A node matches if it has all labels of one entry; `[{}]`
    /// matches all nodes, and `[]` none. If unset, nodes with the node pool label of a known provider match, such as
    /// GKE, EKS, AKS or Karpenter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub(crate) replaceable_nodes: Option<Vec<BTreeMap<String, String>>>,
    /// Resource requests and limits of each engine. Half of the memory request caches block maps. Unless they are set, a
    /// new installation requests an eighth of the smallest node's memory and CPU, at most 2Gi and 500m.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) resources: Option<ResourceRequirements>,
    /// Log level of the engines: error, warn, info, debug or trace.
    #[serde(default = "log_level_default")]
    #[x_kube(validation = Rule::new("self in ['error', 'warn', 'info', 'debug', 'trace']")
        .message("logLevel must be error, warn, info, debug or trace"))]
    pub(crate) log_level: String,
    /// The source of the master keys. Encrypted volumes require it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) encryption: Option<Encryption>,
    /// The OpenTelemetry collector to which engines send traces of API calls: `http://HOST:4317`. Tracing is off by
    /// default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("self.startsWith('http://')").message("name the collector as http://HOST:4317"))]
    pub(crate) tracing_endpoint: Option<String>,
    /// The port on which engines serve iSCSI, usually 3260. iSCSI is off by default. A Volume's `iscsi` field exports it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("self >= 1 && self <= 65535 && !(self in [7400, 7401, 7402])")
        .message("iscsiPort must be 1 to 65535, and none of the engines' ports 7400 to 7402"))]
    pub(crate) iscsi_port: Option<i32>,
    /// Prefixes of a storage network for iSCSI portals. A node without an address in one of them serves no iSCSI.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 16),
        inner(
            length(max = 43),
            regex(
                pattern = PREFIX
            )
        )
    )]
    pub(crate) iscsi_network: Vec<String>,
    /// Prefixes of a network for replication, such as 10.1.0.0/24. Every node needs an address in one of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 16),
        inner(
            length(max = 43),
            regex(
                pattern = PREFIX
            )
        )
    )]
    pub(crate) replication_network: Vec<String>,
    /// A rolling replacement of the engines pauses after this many have been replaced. To continue, raise or remove
    /// this field, or undo the change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) pause_upgrade_after: Option<u16>,
    /// Seconds between two samples of usage; never if absent or 0. Usage reports and the policies for cold data need samples, and 3600 suits both.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(max = 3600))]
    pub(crate) usage_interval_seconds: Option<u16>,
    /// Settings of the engines and of their pods. A change replaces the engines, one at a time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) engine: Option<EngineSpec>,
    /// Failover of the pods of a failed node. A change takes effect immediately.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) failover: Option<FailoverSpec>,
}

/// The services that wrap the keys of encrypted volumes.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.secretName) || has(self.vault) || has(self.kms)")
    .message("name a Secret with master keys, or a Vault or KMS"))]
pub(crate) struct Encryption {
    /// The master key of new volumes.
    #[serde(default = "key_name_default")]
    #[x_kube(validation = Rule::new("self.matches('^[A-Za-z0-9._-]{1,63}$')")
        .message("a master key's name has 1 to 63 letters, digits, '.', '_' and '-'"))]
    pub(crate) key_name: String,
    /// A Secret in the operator's namespace. Its entry `keys` has one line `NAME VERSION KEY` for each version of each
    /// master key. Engines pick up a change within two minutes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub(crate) secret_name: Option<String>,
    /// Vault's Transit secrets engine. If secretName is also set, Vault wraps data keys, and the Secret's keys only
    /// unwrap.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) vault: Option<Vault>,
    /// AWS KMS. If it is set, it wraps new data keys, and the other services only unwrap the keys that they wrapped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) kms: Option<Kms>,
}

/// A Vault with a Transit engine.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Vault {
    /// Vault's address: `https://HOST:PORT`.
    #[x_kube(validation = Rule::new("self.startsWith('https://')").message("engines speak with a Vault by https only"))]
    pub(crate) address: String,
    /// The mount path of the Transit engine. The default is `transit`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) mount: Option<String>,
    /// The Vault namespace, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) namespace: Option<String>,
    /// A Secret in the operator's namespace with the entries `token` and `ca.pem`, the CA of Vault's certificate.
    #[schemars(length(min = 1, max = 253))]
    pub(crate) secret_name: String,
}

/// AWS KMS. The master key NAME is the key with the alias alias/NAME.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Kms {
    /// The keys' region.
    #[schemars(regex(pattern = "^[a-z0-9-]+$"))]
    pub(crate) region: String,
    /// The service's URL, if it is not the region's public one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = "^https://[^/@?]+/?$"))]
    pub(crate) endpoint: Option<String>,
    /// A Secret whose key `credentials` has a credentials file of the AWS CLI. Without it, engines use their node's role.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub(crate) secret_name: Option<String>,
}

fn key_name_default() -> String {
    "main".to_owned()
}

fn members_default() -> i32 {
    3
}

fn log_level_default() -> String {
    "info".to_owned()
}

impl Default for StorageClusterSpec {
    fn default() -> Self {
        Self {
            members: members_default(),
            image: None,
            image_pull_secrets: Vec::new(),
            node_selector: BTreeMap::new(),
            tolerations: Vec::new(),
            replaceable_nodes: None,
            resources: None,
            log_level: log_level_default(),
            encryption: None,
            tracing_endpoint: None,
            iscsi_port: None,
            iscsi_network: Vec::new(),
            replication_network: Vec::new(),
            pause_upgrade_after: None,
            usage_interval_seconds: None,
            engine: None,
            failover: None,
        }
    }
}

/// The observed state.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct StorageClusterStatus {
    /// The metadata.generation that this status reflects.
    #[serde(default)]
    pub(crate) observed_generation: i64,
    /// The cluster's id, once it is formed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cluster_id: Option<String>,
    /// The number of ready nodes, out of the desired number.
    #[serde(default)]
    pub(crate) nodes: String,
    /// The number of volumes.
    #[serde(default)]
    pub(crate) volumes: i64,
    /// The engines' version, or several versions during a rolling upgrade.
    #[serde(default)]
    pub(crate) version: String,
    /// Ready: volumes can be created and used. EnginesRunning: each node has a running engine. Founded: the engines
    /// have formed a cluster. UpToDate: all engines run with the desired image and settings. Placed: engines run on the
    /// selected nodes. SelfHealing: nothing blocks the rebuild or placement of replicas. Protected: no drain or node
    /// pool upgrade is known to endanger a volume. Healthy: `cairn status` finds no problem.
    #[serde(default)]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub(crate) conditions: Vec<Condition>,
}
