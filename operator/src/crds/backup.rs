//! The backup resources: `BackupTarget` and `BackupSchedule`, which users create, and `Backup`, which reports a backup
//! that a schedule has made.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, LabelSelector, Time};
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::schedule::Keep;

/// Where backups are kept.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[kube(
    group = "cairn.storage",
    version = "v1alpha1",
    kind = "BackupTarget",
    category = "cairn",
    doc = "A bucket or a directory that stores backups. Deleting this object deletes no backup.",
    status = "BackupTargetStatus",
    validation = Rule::new("self.metadata.name.size() <= 63").message("the name has at most 63 characters"),
    validation = Rule::new("has(self.spec.url) != has(self.spec.directory)").message("name either the url of a bucket or a directory"),
    printcolumn(name = "URL", type_ = "string", json_path = ".spec.url"),
    printcolumn(name = "Ready", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].status"),
    printcolumn(name = "Reason", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].reason"),
    printcolumn(name = "Backups", type_ = "integer", json_path = ".status.backups"),
    printcolumn(name = "Message", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].message", priority = 1)
)]
#[serde(rename_all = "camelCase")]
pub(crate) struct BackupTargetSpec {
    /// The bucket's URL: `https://HOST/BUCKET/PREFIX` for any S3 store, `s3://BUCKET/PREFIX` on AWS,
    /// `gs://BUCKET/PREFIX` on Google Cloud, or `https://ACCOUNT.blob.core.windows.net/CONTAINER/PREFIX` on Azure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) url: Option<String>,
    /// An S3 bucket's region. The default is us-east-1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) region: Option<String>,
    /// A directory to use instead of a bucket: /backups or a subdirectory of it. The Helm value backups.volume is
    /// mounted there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = "^/backups(/[A-Za-z0-9_-]+)?$"))]
    pub(crate) directory: Option<String>,
    /// Lets volumes sleep in the directory even if it is not on a file server such as NFS. Its disk then has the only
    /// copy of their data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) allow_local_sleep: Option<bool>,
    /// Takes short-lived credentials from the cloud platform instead of the Secret. Workload is the identity of the
    /// service accounts cairn-backup and cairn-csi-controller, and Instance is that of the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) identity: Option<TargetIdentity>,
    /// A Secret in Cairn's namespace. For a bucket without an identity, it has AWS_ACCESS_KEY_ID and
    /// AWS_SECRET_ACCESS_KEY, or GOOGLE_SERVICE_ACCOUNT_KEY, or AZURE_STORAGE_KEY or AZURE_STORAGE_SAS_TOKEN. Its
    /// recoveryKey is read for an existing repository, and written for a new one. It must be listed in the Helm value
    /// backups.secrets. The default is cairn-backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) secret_name: Option<String>,
    /// The scrub period in days. All stored data is read once per period, a part each day. The default is 30, and 0
    /// disables scrubbing. Storage providers may charge for the reads.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) scrub_days: Option<u8>,
    /// Deletes the backup that a volume has slept in once no cluster has marked it as needed for this many days. By
    /// default it is kept. If this cluster was duplicated or may be rolled back, this can destroy a sleeping volume's
    /// only copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 3660))]
    pub(crate) keep_woken_days: Option<u16>,
}

#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TargetIdentity {
    Workload,
    Instance,
}

/// The observed state.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct BackupTargetStatus {
    /// The number of backups in the target, from all clusters.
    #[serde(default)]
    pub(crate) backups: i64,
    /// Time of the last garbage collection and partial scrub.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) last_maintenance: Option<Time>,
    /// The part of the data that is scrubbed next.
    #[serde(default)]
    pub(crate) next_share: u8,
    /// The number of backups that were missing from the target at the last garbage collection, but were not deleted.
    #[serde(default)]
    pub(crate) missing_backups: i64,
    /// The bytes that the last garbage collection kept because missing backups may need them.
    #[serde(default)]
    pub(crate) unaccounted_bytes: i64,
    /// The number of backups of woken volumes that the last garbage collection kept. See spec.keepWokenDays.
    #[serde(default)]
    pub(crate) woken_backups: i64,
    /// This cluster's scheduled backups whose namespace was deleted, for up to 200 volumes. No schedule shows or expires
    /// them, even if the namespace was created again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) orphaned: Vec<OrphanedBackups>,
    /// Ready: the target is reachable, the Secret's recovery key opens it, and none of its backups is known to be
    /// corrupt. Accounted: no data is kept for missing backups.
    #[serde(default)]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub(crate) conditions: Vec<Condition>,
}

/// The backups of one volume.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct OrphanedBackups {
    /// NAMESPACE/NAME of the volume's former PVC.
    pub(crate) claim: String,
    /// Its name in `cairn backup`.
    pub(crate) volume: String,
    /// The number of its backups.
    pub(crate) backups: i64,
}

/// Scheduled backups of PVCs.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[kube(
    group = "cairn.storage",
    version = "v1alpha1",
    kind = "BackupSchedule",
    category = "cairn",
    doc = "Scheduled backups of the PVCs in its namespace, and their retention. Deleting this object deletes no backup.",
    namespaced,
    status = "BackupScheduleStatus",
    validation = Rule::new("self.metadata.name.size() <= 63").message("the name has at most 63 characters"),
    printcolumn(name = "Schedule", type_ = "string", json_path = ".spec.schedule"),
    printcolumn(name = "Target", type_ = "string", json_path = ".spec.target"),
    printcolumn(name = "Ready", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].status"),
    printcolumn(name = "Reason", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].reason"),
    printcolumn(name = "Last good", type_ = "date", json_path = ".status.lastSuccess"),
    printcolumn(name = "Last verified", type_ = "date", json_path = ".status.lastVerified"),
    printcolumn(name = "Message", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].message", priority = 1)
)]
#[serde(rename_all = "camelCase")]
pub(crate) struct BackupScheduleSpec {
    /// The schedule in cron format, as in a CronJob: "30 2 * * *" is every night at 02:30. A PVC's first backup starts
    /// immediately.
    #[schemars(length(min = 1, max = 200))]
    pub(crate) schedule: String,
    /// The schedule's time zone, such as Europe/Berlin. The default is UTC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) time_zone: Option<String>,
    /// The name of a BackupTarget.
    pub(crate) target: String,
    /// A label selector for PVCs in this namespace. If it is empty, all PVCs with a Cairn volume are selected.
    #[serde(default)]
    pub(crate) claims: LabelSelector,
    /// Back up all selected PVCs, at most 64, as one crash-consistent group. Otherwise the PVCs of each pod are a
    /// group.
    #[serde(default)]
    pub(crate) together: bool,
    /// The retention policy for each PVC's backups. The newest backup and the newest verified one are always kept.
    #[serde(default)]
    pub(crate) keep: Keep,
    /// The number of days for which each backup is immutable. A lock cannot be removed. This needs a bucket with object
    /// lock.
    #[serde(default)]
    #[schemars(range(min = 0, max = 3660))]
    pub(crate) lock_days: u32,
    /// How backups are verified.
    #[serde(default)]
    pub(crate) verify: Verify,
    /// The maximum read rate per volume, in MiB/s. By default, it is unlimited on an idle disk, and throttled
    /// otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub(crate) mib_per_second: Option<u64>,
    /// Suspend the schedule: no backups are created or deleted while this is true.
    #[serde(default)]
    pub(crate) suspend: bool,
}

/// How backups are verified.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Verify {
    /// How often a PVC's newest backup is restored into a scratch volume with one replica, and compared.
    #[serde(default)]
    pub(crate) restore: Frequency,
}

#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Frequency {
    Always,
    Daily,
    #[default]
    Weekly,
    Monthly,
    Never,
}

/// The observed state.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct BackupScheduleStatus {
    /// Every PVC has a backup from this time or later. It is absent while a PVC has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) last_success: Option<Time>,
    /// Every PVC has a verified backup from this time or later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) last_verified: Option<Time>,
    /// The time of the next scheduled backups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) next: Option<Time>,
    /// Recent: each PVC has a backup for the last scheduled time. Verified: no test restore is due. Ready: both are
    /// true, and nothing has failed.
    #[serde(default)]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub(crate) conditions: Vec<Condition>,
}

/// A backup.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[kube(
    group = "cairn.storage",
    version = "v1alpha1",
    kind = "Backup",
    shortname = "cairnbackup",
    category = "cairn",
    doc = "A backup that a BackupSchedule has created. Changing or deleting this object changes no data.",
    namespaced,
    printcolumn(name = "Claim", type_ = "string", json_path = ".spec.claim"),
    printcolumn(name = "Created", type_ = "date", json_path = ".spec.created"),
    printcolumn(name = "Verified", type_ = "date", json_path = ".spec.verified"),
    printcolumn(name = "Damaged", type_ = "boolean", json_path = ".spec.damaged"),
    printcolumn(name = "Handle", type_ = "string", json_path = ".spec.handle", priority = 1)
)]
#[serde(rename_all = "camelCase")]
pub(crate) struct BackupSpec {
    /// The backup's name in `cairn backup`, and its snapshotHandle in a VolumeSnapshotContent.
    pub(crate) handle: String,
    /// The PVC that was backed up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) claim: Option<String>,
    /// That PVC's volume mode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) volume_mode: Option<String>,
    /// The volume's size in bytes.
    pub(crate) size_bytes: i64,
    /// The point in time that it captures.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) created: Option<Time>,
    /// When it was last verified in full.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) verified: Option<Time>,
    /// Whether the backup depends on data that was found to be corrupt.
    pub(crate) damaged: bool,
    /// The bytes that the backup lacks, because its volume had lost them. Reads of them fail after a restore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) lost_bytes: Option<i64>,
}
