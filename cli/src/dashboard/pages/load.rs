//! Charts of the last five minutes of load: IOPS, throughput and latency, for a volume or for the whole cluster.

use cairn_api::control::Load;
use maud::{Markup, html};

use super::chart::{Chart, Series, Unit};
use super::parts::mean_of;
use crate::cluster_state;
use crate::views::VolumeView;

/// The length of the intervals in which engines measure load.
const WINDOW_S: u64 = 5;

/// Sums the load histories of several engines, interval by interval. Each history has its newest interval first.
pub(super) fn merge<'a>(histories: impl Iterator<Item = &'a Vec<Load>>) -> Vec<Load> {
    let mut windows: Vec<Load> = Vec::new();
    for history in histories {
        windows.resize(windows.len().max(history.len()), Load::default());
        windows
            .iter_mut()
            .zip(history)
            .for_each(|(sum, more)| cluster_state::add_load(sum, more));
    }
    windows
}

/// Draws the charts, with the QoS limits of `volume`. Those apply to reads and writes together, so the first series is
/// the total.
pub(super) fn charts(windows: &[Load], volume: Option<&VolumeView>) -> Markup {
    if windows.iter().all(|load| load.reads + load.writes == 0.0) {
        return html! { p .quiet { "No reads or writes were recorded in the last five minutes." } };
    }
    let series = |name: &'static str, value: fn(&Load) -> Option<f64>| -> Series<'static> {
        let points = (0..)
            .zip(windows)
            .filter_map(|(number, load)| Some((number * WINDOW_S, value(load)?)));
        (name, points.collect())
    };
    let chart = |title: &str, unit: Unit, limit: Option<u64>, series: &[Series<'_>]| -> Markup {
        let chart = Chart {
            title,
            span_s: windows.len() as u64 * WINDOW_S,
            top: None,
            limit: limit.map(|limit| limit as f64),
            unit,
            series,
        };
        chart.render()
    };
    html! {
        div .charts {
            (chart("IOPS", Unit::PerSecond, volume.and_then(|volume| volume.limits.iops), &[
                series("total", |load| Some(load.reads + load.writes)),
                series("writes", |load| Some(load.writes)),
            ]))
            (chart("Throughput", Unit::BytesPerSecond, volume.and_then(|volume| volume.limits.bytes_per_s), &[
                series("total", |load| Some(load.read_bytes + load.write_bytes)),
                series("writes", |load| Some(load.write_bytes)),
            ]))
            (chart("Latency", Unit::Seconds, None, &[series("mean", mean_of), series("p99", |load| load.p99_seconds)]))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_add_up_and_the_highest_percentile_counts() {
        let load = |writes: f64, p99_seconds: Option<f64>| Load {
            writes,
            p99_seconds,
            ..Load::default()
        };
        let histories: [Vec<Load>; 3] = [
            vec![load(1.0, Some(0.5))],
            vec![load(2.0, Some(0.1)), load(8.0, None)],
            vec![load(4.0, None)],
        ];
        assert_eq!(merge(histories.iter()), [load(7.0, Some(0.5)), load(8.0, None)]);
    }
}
