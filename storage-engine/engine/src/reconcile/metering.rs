//! On the meta leader: samples what all volumes use, once in each interval of the wall clock.
//!
//! A sample stands for the time since the last one, but for three intervals at most. So an outage or a jump of the clock shows as time
//! that was not metered, and makes no volume look idle for long.

use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::features::Feature;
use cairn_api::holder::Holder;
use cairn_api::quota::SNAPSHOT_SPACE;
use cairn_catalogue::codec::COMMAND_BYTES_MAX;
use cairn_catalogue::{Catalogue, Reading, Sample, TenancyCommand};
use jiff::Timestamp;
use jiff::tz::Offset;
use prost::Message as _;
use tonic::Status;

use crate::clock::now_unix_s;
use crate::peers::survey::{self, Survey};
use crate::peers::traffic::ClusterTraffic;
use crate::peers::{feature_gates, snapshot_space};
use crate::state::Engine;

const INTERVALS_MAX: u64 = 3;
const QUOTA_INTERVAL_S: u64 = 3600;
/// With short intervals, a sample may still span a change of leader.
const SPAN_S_MIN: u64 = 300;

/// The sampling interval; `None` if nothing needs samples. A quota for snapshot space does, even if metering is off.
fn interval_s(configured_s: u64, catalogue: &Catalogue) -> Option<u64> {
    let mut quotas = catalogue.accounts.quotas.values();
    Some(configured_s).filter(|seconds| *seconds > 0).or_else(|| {
        quotas
            .any(|quota| quota.limits.contains_key(SNAPSHOT_SPACE))
            .then_some(QUOTA_INTERVAL_S)
    })
}

pub(super) async fn run(engine: &Arc<Engine>) {
    let (configured_s, started_s): (u64, u64) = (engine.config.usage_interval_s, now_unix_s());
    while !engine.signals.is_draining() {
        tokio::time::sleep(Duration::from_secs(if configured_s > 0 { 1 } else { 60 })).await;
        let (view, now_s): (Arc<Catalogue>, u64) = (engine.meta.view(), now_unix_s());
        let Some(interval_s) = interval_s(configured_s, &view) else {
            continue;
        };
        // The first sample stands for an interval that has ended while this engine ran.
        let has_begun: bool = view.accounts.meters.is_some()
            || (!view.volumes.is_empty() && now_s / interval_s != started_s / interval_s);
        if has_begun
            && engine.meta.is_leader()
            && let Some(sample) = due(view.accounts.sampled_unix_s(), now_s, interval_s)
            && let Err(status) = take(engine, sample).await
        {
            tracing::debug!(%status, "usage was not sampled");
            tokio::time::sleep(Duration::from_secs(interval_s / 60)).await;
        }
    }
}

fn due(after_unix_s: u64, now_s: u64, interval_s: u64) -> Option<Sample> {
    let (unix_s, span_s): (u64, u64) = (now_s - now_s % interval_s, (interval_s * INTERVALS_MAX).max(SPAN_S_MIN));
    let seconds: u64 = match unix_s.checked_sub(after_unix_s) {
        _ if after_unix_s == 0 => interval_s,
        Some(seconds @ 1..) => seconds.min(span_s),
        // An earlier leader's clock was far ahead.
        None if after_unix_s - unix_s > span_s => 0,
        _ => return None,
    };
    let date: jiff::civil::DateTime = Offset::UTC.to_datetime(Timestamp::from_second(unix_s.cast_signed() - 1).ok()?);
    let month: u32 = u32::from(date.year().unsigned_abs()) * 100 + u32::from(date.month().unsigned_abs());
    Some(Sample {
        after_unix_s,
        unix_s,
        seconds,
        month,
        ..Sample::default()
    })
}

async fn take(engine: &Arc<Engine>, mut sample: Sample) -> Result<(), Status> {
    let view: Arc<Catalogue> = engine.meta.barrier().await?;
    let (seen, mut traffic): (Survey, ClusterTraffic) = tokio::join!(
        survey::survey_with_snapshots(engine, &view, None),
        ClusterTraffic::gather(engine)
    );
    sample.has_all_engines = traffic.has_all_engines;
    sample.by_labels = feature_gates::are_known(engine, &view, Feature::UsageByLabels);
    let mut bytes: usize = 0;
    for volume in view.volumes.values() {
        let mut reading: Reading = traffic.volumes.remove(&volume.group.get()).unwrap_or_default();
        let leader: Option<&api::ReplicaStatus> = survey::leader_of(volume, &seen).map(|(_, status)| status);
        if let Some(status) = leader {
            reading.stored_bytes = Some(status.allocated_bytes);
            reading.snapshot_bytes = snapshot_space::for_bill(&view, volume.group, status);
            reading.quota_bytes = snapshot_space::for_quota(&view, volume.group, status);
            (reading.is_open, reading.epoch) = (
                reading.is_open || !Holder::from_api(&status.holder).is_nobody(),
                status.epoch,
            );
        }
        // The idle time before archiving counts from the end of a recall, a restore or a stay in the bin.
        reading.is_open |= volume.is_restoring() || volume.binned.is_some();
        bytes += reading.encoded_len() + 16;
        sample.readings.insert(volume.group.get(), reading);
        if bytes > COMMAND_BYTES_MAX / 4 {
            engine
                .meta
                .execute(&TenancyCommand::Sample(sample.clone()).into())
                .await?;
            (sample.readings, bytes) = Default::default();
        }
    }
    engine
        .meta
        .execute(
            &TenancyCommand::Sample(Sample {
                is_last: true,
                ..sample
            })
            .into(),
        )
        .await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_an_interval_only_a_quota_for_snapshot_space_is_sampled() {
        let with = |resource: &str| {
            let (mut catalogue, mut quota): (Catalogue, cairn_catalogue::Quota) = Default::default();
            quota.limits.insert(resource.to_owned(), 1);
            catalogue.accounts.quotas.insert("shop".to_owned(), quota.into());
            [0, 5].map(|configured_s| interval_s(configured_s, &catalogue))
        };
        assert_eq!(with("volumes"), [None, Some(5)]);
        assert_eq!(with(SNAPSHOT_SPACE), [Some(3600), Some(5)]);
    }

    #[test]
    fn a_wrong_clock_costs_at_most_three_intervals() {
        let (new_year, hour): (u64, u64) = (1_798_761_600, 3600);
        let at = |now_s: u64| due(new_year - hour, now_s, hour).map(|sample| (sample.month, sample.seconds));
        assert_eq!(at(new_year + 5), Some((202_612, hour)));
        assert_eq!([at(new_year - 1), at(new_year - 2 * hour)], [None, None]);
        assert_eq!(at(new_year + 900 * hour), Some((202_702, 3 * hour)));
        assert_eq!(at(new_year - 90 * hour), Some((202_612, 0)));
    }
}
