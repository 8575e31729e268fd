//! `SnapshotSchedule`: a cron schedule for snapshots of PVCs, and their retention policy.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, LabelSelector, Time};
use kube::{CustomResource, KubeSchema};
use serde::{Deserialize, Serialize};

/// Scheduled snapshots of PVCs.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[kube(
    group = "cairn.storage",
    version = "v1alpha1",
    kind = "SnapshotSchedule",
    namespaced,
    shortname = "snapsched",
    category = "cairn",
    status = "SnapshotScheduleStatus",
    derive = "PartialEq",
    doc = "Scheduled VolumeSnapshots of the PVCs in its namespace, and their retention. Deleting this object deletes no snapshot.",
    validation = Rule::new("self.metadata.name.size() <= 63").message("the name of a schedule has at most 63 characters"),
    printcolumn(name = "Schedule", type_ = "string", json_path = ".spec.schedule"),
    printcolumn(name = "Ready", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].status"),
    printcolumn(name = "Reason", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].reason"),
    printcolumn(name = "Claims", type_ = "integer", json_path = ".status.claims"),
    printcolumn(name = "Snapshots", type_ = "integer", json_path = ".status.snapshots"),
    printcolumn(name = "Last good", type_ = "date", json_path = ".status.lastSuccess"),
    printcolumn(name = "Message", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].message", priority = 1)
)]
#[cfg_attr(test, kube(cel))]
#[serde(rename_all = "camelCase")]
pub(crate) struct SnapshotScheduleSpec {
    /// The schedule in cron format, as in a CronJob: minute, hour, day of the month, month, day of the week. "0 * * *
    /// *" is every hour, and "30 2 * * 1-5" is 02:30 on weekdays. @hourly, @daily and @weekly also work.
    #[schemars(length(min = 1, max = 200))]
    pub(crate) schedule: String,
    /// The schedule's time zone, such as Europe/Berlin. The default is UTC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub(crate) time_zone: Option<String>,
    /// A label selector for PVCs in this namespace. If it is empty, all PVCs with a Cairn volume are selected. The PVCs
    /// of one pod get a crash-consistent group snapshot.
    #[serde(default)]
    pub(crate) claims: LabelSelector,
    /// The retention policy for each PVC's snapshots. A snapshot is kept if any of the rules selects it.
    #[serde(default)]
    pub(crate) keep: Keep,
    /// The VolumeSnapshotClass of the snapshots.
    #[serde(default = "default_class")]
    #[schemars(length(min = 1, max = 253))]
    pub(crate) snapshot_class: String,
    /// Suspend the schedule: no snapshots are created or deleted while this is true.
    #[serde(default)]
    pub(crate) suspend: bool,
}

fn default_class() -> String {
    "cairn".to_owned()
}

/// The retention policy for each PVC. The newest successful snapshot is always kept.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("self.latest + self.hourly + self.daily + self.weekly + self.monthly > 0")
    .message("say how many snapshots to keep: of latest, hourly, daily, weekly and monthly one at least is more than 0"))]
pub(crate) struct Keep {
    /// Keep the newest N, regardless of their age.
    #[serde(default)]
    #[schemars(range(min = 0, max = 500))]
    pub(crate) latest: u32,
    /// Keep the last one of each hour, for the newest N hours that have one.
    #[serde(default)]
    #[schemars(range(min = 0, max = 500))]
    pub(crate) hourly: u32,
    /// Keep the last one of each day, for the newest N days that have one.
    #[serde(default)]
    #[schemars(range(min = 0, max = 500))]
    pub(crate) daily: u32,
    /// Keep the last one of each week, for the newest N weeks that have one. Weeks begin on Monday.
    #[serde(default)]
    #[schemars(range(min = 0, max = 500))]
    pub(crate) weekly: u32,
    /// Keep the last one of each month, for the newest N months that have one.
    #[serde(default)]
    #[schemars(range(min = 0, max = 500))]
    pub(crate) monthly: u32,
}

impl Default for Keep {
    fn default() -> Self {
        Self {
            latest: 7,
            hourly: 0,
            daily: 0,
            weekly: 0,
            monthly: 0,
        }
    }
}

/// The observed state.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SnapshotScheduleStatus {
    /// The metadata.generation that this status reflects.
    #[serde(default)]
    pub(crate) observed_generation: i64,
    /// The last scheduled time for which snapshots were requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) last_scheduled: Option<Time>,
    /// Every PVC has a ready snapshot from this time or later. For a PVC without one, its creation time counts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) last_success: Option<Time>,
    /// The time of the next scheduled snapshots.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) next: Option<Time>,
    /// The number of selected PVCs.
    #[serde(default)]
    pub(crate) claims: i64,
    /// The number of existing snapshots from this schedule.
    #[serde(default)]
    pub(crate) snapshots: i64,
    /// Ready: snapshots are created on schedule. Recent: each PVC has a snapshot for the last scheduled time.
    #[serde(default)]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub(crate) conditions: Vec<Condition>,
}
