//! What the operator tells Prometheus, at `/metrics`. Only the replica that leads says anything about objects.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::Context as _;
use axum::Router;
use axum::http::header;
use axum::routing::get;
use kube::ResourceExt;
use kube::runtime::reflector::Store;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::definitions::SnapshotSchedule;

const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct ScheduleLabels {
    namespace: String,
    schedule: String,
}

/// The objects that there is something to tell of, while this replica leads.
#[derive(Clone, Default)]
pub(crate) struct Metrics {
    schedules: Arc<Mutex<Option<Store<SnapshotSchedule>>>>,
}

/// Ends the telling when it is dropped: another replica knows better from then on.
pub(crate) struct ScheduleMetrics<'a>(&'a Metrics);

impl Drop for ScheduleMetrics<'_> {
    fn drop(&mut self) {
        *self.0.schedules.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }
}

impl Metrics {
    /// Tells of these schedules from now on.
    pub(crate) fn tell(&self, schedules: Store<SnapshotSchedule>) -> ScheduleMetrics<'_> {
        *self.schedules.lock().unwrap_or_else(PoisonError::into_inner) = Some(schedules);
        ScheduleMetrics(self)
    }

    pub(crate) fn text(&self) -> String {
        let schedules = self.schedules.lock().unwrap_or_else(PoisonError::into_inner).clone();
        text(&schedules.map(|schedules| schedules.state()).unwrap_or_default())
    }
}

fn text(schedules: &[Arc<SnapshotSchedule>]) -> String {
    let ages: Family<ScheduleLabels, Gauge> = Family::default();
    for schedule in schedules {
        let last = schedule.status.as_ref().and_then(|status| status.last_success.as_ref());
        let labels = ScheduleLabels {
            namespace: schedule.namespace().unwrap_or_default(),
            schedule: schedule.name_any(),
        };
        if let Some(last) = last {
            ages.get_or_create(&labels).set(last.0.as_second());
        }
    }
    let mut registry = Registry::with_prefix("cairn");
    registry.register(
        "snapshot_schedule_last_success_timestamp_seconds",
        "Every claim of the schedule has a ready snapshot from this Unix time or later",
        ages,
    );
    let mut text = String::new();
    // A string takes everything.
    let _ = encode(&mut text, &registry);
    text
}

/// Answers for ever.
///
/// # Errors
/// If the address cannot be had.
pub(crate) async fn serve(
    address: SocketAddr,
    text: impl Fn() -> String + Clone + Send + Sync + 'static,
) -> anyhow::Result<()> {
    let told = move || async move { ([(header::CONTENT_TYPE, OPENMETRICS)], text()) };
    let router = Router::new()
        .route("/healthz", get(|| async { "ok\n" }))
        .route("/metrics", get(told));
    let mut listener = tokio::net::TcpListener::bind(address).await;
    if listener.is_err() && address.ip() == Ipv6Addr::UNSPECIFIED {
        listener = tokio::net::TcpListener::bind((Ipv4Addr::UNSPECIFIED, address.port())).await;
    }
    let listener = listener.with_context(|| format!("cannot listen on {address} (--metrics)"))?;
    axum::serve(listener, router).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

    use super::*;
    use crate::definitions::{SnapshotScheduleSpec, SnapshotScheduleStatus};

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
        assert!(!Metrics::default().text().contains("nightly"));
    }
}
