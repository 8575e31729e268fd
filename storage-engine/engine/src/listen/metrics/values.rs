//! Encodes single values of metrics.

use std::fmt;

use prometheus_client::encoding::{EncodeMetric as _, MetricEncoder};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

pub(super) type Encoded = Result<(), fmt::Error>;

pub(super) fn counter(metric: MetricEncoder<'_>, value: u64) -> Encoded {
    ConstCounter::new(value).encode(metric)
}

pub(super) fn gauge(metric: MetricEncoder<'_>, value: u64) -> Encoded {
    ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX)).encode(metric)
}
