//! Prometheus metrics of the backup pod.
//!
//! A schedule without any backup reports the timestamp 0, so that an alert on the backup's age fires then too.

use std::sync::{Arc, Mutex, PoisonError};

use cairn_backup::replication::{INTERVAL_METRIC, STANDBY_METRIC};
use kube::ResourceExt as _;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::crds::{BackupSchedule, BackupScheduleStatus, BackupTarget, VolumeCopy, VolumeCopyStatus};
use crate::metrics::encoded;

type Labels = Vec<(&'static str, String)>;

#[derive(Clone, Default)]
pub(super) struct Metrics(Arc<Mutex<Registry>>, [Family<Labels, Gauge>; 2]);

impl Metrics {
    pub(super) fn set(&self, targets: &[BackupTarget], schedules: &[BackupSchedule]) {
        let [success, verified, ready]: [Family<Labels, Gauge>; 3] = Default::default();
        for schedule in schedules {
            let labels: Labels = vec![
                ("namespace", schedule.namespace().unwrap_or_default()),
                ("schedule", schedule.name_any()),
            ];
            let status: BackupScheduleStatus = schedule.status.clone().unwrap_or_default();
            for (family, last) in [(&success, status.last_success), (&verified, status.last_verified)] {
                family
                    .get_or_create(&labels)
                    .set(last.map_or(0, |last| last.0.as_second()));
            }
        }
        for target in targets {
            let mut conditions = target.status.iter().flat_map(|status| &status.conditions);
            ready.get_or_create(&vec![("target", target.name_any())]).set(
                conditions
                    .any(|condition| condition.type_ == "Ready" && condition.status == "True")
                    .into(),
            );
        }
        let mut registry = Registry::default();
        registry.register(
            "cairn_backup_last_success_timestamp_seconds",
            "Every PVC of the schedule has a backup from this Unix time or later",
            success,
        );
        registry.register(
            "cairn_backup_last_verified_timestamp_seconds",
            "Every PVC of the schedule has a verified backup from this Unix time or later",
            verified,
        );
        registry.register(
            "cairn_backup_target_ready",
            "1 while the target is reachable and has no corrupt backup",
            ready,
        );
        registry.register(
            "cairn_copy_standby_timestamp_seconds",
            STANDBY_METRIC[1],
            self.1[0].clone(),
        );
        registry.register("cairn_copy_interval_seconds", INTERVAL_METRIC[1], self.1[1].clone());
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = registry;
    }

    pub(super) fn set_copies(&self, copies: &[VolumeCopy]) {
        // The lock keeps a scrape from seeing the gauges between clearing and refilling them.
        let _registry = self.0.lock();
        self.1.iter().for_each(Family::clear);
        for copy in copies {
            let labels: Labels = vec![
                ("namespace", copy.namespace().unwrap_or_default()),
                ("copy", copy.name_any()),
            ];
            let status: VolumeCopyStatus = copy.status.clone().unwrap_or_default();
            self.1[0]
                .get_or_create(&labels)
                .set(status.standby_time.map_or(0, |time| time.0.as_second()));
            self.1[1].get_or_create(&labels).set(status.interval_seconds);
        }
    }

    pub(super) fn text(&self) -> String {
        encoded(&self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
