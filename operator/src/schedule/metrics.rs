//! Prometheus metrics of snapshot schedules: the last success, and when the next snapshot is due.

use std::sync::Arc;

use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::{Calendar, served_until};
use crate::crds::{SnapshotSchedule, SnapshotScheduleStatus};
use crate::metrics::encoded;

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct ScheduleLabels {
    namespace: String,
    schedule: String,
}

/// The first scheduled time for which a PVC has no ready snapshot yet. It is in the future while all is well, whatever
/// the schedule's frequency.
pub(super) fn first_due(schedule: &SnapshotSchedule, status: &SnapshotScheduleStatus) -> Option<Timestamp> {
    let since: Timestamp = served_until(schedule, status)?;
    // An invalid schedule takes no snapshots, so it counts as due.
    Calendar::new(&schedule.spec.schedule, schedule.spec.time_zone.as_deref())
        .map_or(Some(since), |calendar| calendar.next(since))
}

pub(super) fn text(schedules: &[Arc<SnapshotSchedule>]) -> String {
    let [ages, dues]: [Family<ScheduleLabels, Gauge>; 2] = Default::default();
    for schedule in schedules {
        let status: SnapshotScheduleStatus = schedule.status.clone().unwrap_or_default();
        let labels = ScheduleLabels {
            namespace: schedule.namespace().unwrap_or_default(),
            schedule: schedule.name_any(),
        };
        if let Some(due) = first_due(schedule, &status) {
            dues.get_or_create(&labels).set(due.as_second());
        }
        if let Some(last) = status.last_success {
            ages.get_or_create(&labels).set(last.0.as_second());
        }
    }
    let mut registry = Registry::default();
    registry.register(
        "cairn_snapshot_schedule_last_success_timestamp_seconds",
        "Every PVC of the schedule has a ready snapshot from this Unix time or later",
        ages,
    );
    registry.register(
        "cairn_snapshot_schedule_due_timestamp_seconds",
        "The first scheduled Unix time for which a PVC has no ready snapshot yet",
        dues,
    );
    encoded(&registry)
}

#[cfg(test)]
mod tests {
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

    use super::*;
    use crate::crds::SnapshotScheduleSpec;

    #[test]
    fn the_age_of_the_last_good_snapshot_can_be_asked_for() {
        let schedule = |name: &str, last: Option<i64>| {
            let mut schedule = SnapshotSchedule::new(name, SnapshotScheduleSpec::default());
            schedule.metadata.namespace = Some("shop".to_owned());
            schedule.status = Some(SnapshotScheduleStatus {
                last_success: last.map(|second| Time(Timestamp::from_second(second).unwrap())),
                ..SnapshotScheduleStatus::default()
            });
            Arc::new(schedule)
        };
        let text = text(&[schedule("nightly", Some(1000)), schedule("empty", None)]);
        let line =
            r#"cairn_snapshot_schedule_last_success_timestamp_seconds{namespace="shop",schedule="nightly"} 1000"#;
        assert!(text.contains(line) && !text.contains("empty"), "{text}");
    }
}
