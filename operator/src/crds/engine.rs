//! The parts of a `StorageCluster` that tune its engines and their failover.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::EnvVar;
use kube::KubeSchema;
use serde::{Deserialize, Serialize};

/// Settings of the engines and of their pods. A change replaces the engines, one at a time.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("(has(self.warningPercent) ? self.warningPercent : 80) < (has(self.alarmPercent) ? self.alarmPercent : 90)")
    .message("warningPercent (80 by default) must be below alarmPercent (90 by default)"))]
pub(crate) struct EngineSpec {
    /// Seconds until a missing disk is declared lost, and its replicas are rebuilt elsewhere; 0 for never. The default
    /// is 600.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(max = 604_800))]
    pub(crate) lost_after_seconds: Option<u32>,
    /// How long rebalancing waits after disks have changed; 0 for never. The default is 1800.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(max = 604_800))]
    pub(crate) balance_after_seconds: Option<u32>,
    /// How long a volume with `follow` locality is used on a node before a replica moves there; 0 for never. The
    /// default is 600.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(max = 604_800))]
    pub(crate) follow_after_seconds: Option<u32>,
    /// How long deleted volumes and snapshots stay in the bin; 0 for no bin. The default is three days.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(max = 31_536_000))]
    pub(crate) bin_retention_seconds: Option<u32>,
    /// How long a write waits for space on a full disk before it fails. The default is 60.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(max = 3600))]
    pub(crate) full_wait_seconds: Option<u32>,
    /// The limit on the total size of a pool's replicas, as a percentage of its capacity. The default is 0, for no
    /// limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(max = 10_000))]
    pub(crate) overcommit_percent: Option<u32>,
    /// MiB per second at which each disk is scrubbed; 0 for only on request. The default is 8.
    #[serde(default, rename = "scrubRateMiB", skip_serializing_if = "Option::is_none")]
    #[schemars(range(max = 4096))]
    pub(crate) scrub_rate_mib: Option<u32>,
    /// The rate at which clones are flattened, in MiB/s per disk; 0 for no limit. The default is 32.
    #[serde(default, rename = "flattenRateMiB", skip_serializing_if = "Option::is_none")]
    #[schemars(range(max = 4096))]
    pub(crate) flatten_rate_mib: Option<u32>,
    /// Whether freed space is discarded on devices that support it. The default is true, except on loop devices.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) discard: Option<bool>,
    /// MiB of I/O buffers for each disk or region. The default is 64.
    #[serde(default, rename = "bufferMiB", skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 8, max = 1024))]
    pub(crate) buffer_mib: Option<u32>,
    /// The usage at which a disk is reported as filling up. The default is 80.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 98))]
    pub(crate) warning_percent: Option<u32>,
    /// The usage at which a disk is reported as nearly full. The default is 90.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 2, max = 99))]
    pub(crate) alarm_percent: Option<u32>,
    /// The log format: human, which is the default, or json.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("self in ['human', 'json']").message("logFormat must be human or json"))]
    pub(crate) log_format: Option<String>,
    /// Additional labels of the pods. Cairn's own take precedence.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) labels: BTreeMap<String, String>,
    /// Additional annotations of the pods.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) annotations: BTreeMap<String, String>,
    /// Additional environment variables of the engine's container. Those that the operator sets take precedence.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub(crate) env: Vec<EnvVar>,
}

/// What the operator does about the pods of a failed node.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct FailoverSpec {
    /// If false, the operator does not fail over any pod. It still fences the shared filesystems of a pod that somebody
    /// else deletes on an unreachable node. The default is true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) enabled: Option<bool>,
    /// How long a node's kubelet must have sent no heartbeat before a failover. The default is also the minimum:
    /// kubelets report every 10 seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 12, max = 86_400))]
    pub(crate) delay_seconds: Option<u32>,
}
