//! Time series charts, as SVG. Only the lines are stretched to the page's width. The labels are HTML text, which keeps
//! its size on a phone.

use maud::{Markup, html};

use super::parts::{bytes, latency, rate, throughput};

/// Rows for each series in the table that replaces a chart for screen readers.
const ROWS: usize = 6;
/// A limit above this multiple of the highest value appears only in the caption, not as a line.
const LIMIT_FACTOR_MAX: f64 = 10.0;

/// A series' name, and its points as (seconds ago, value), the newest first.
pub(super) type Series<'a> = (&'a str, Vec<(u64, f64)>);

/// What a chart's values are.
#[derive(Clone, Copy)]
pub(super) enum Unit {
    PerSecond,
    Seconds,
    Bytes,
    BytesPerSecond,
}

impl Unit {
    fn text(self, value: f64) -> String {
        match self {
            Self::PerSecond => rate(value),
            Self::Seconds => latency(value),
            Self::Bytes => bytes(value),
            Self::BytesPerSecond => throughput(value),
        }
    }

    /// Rounds `value` up to a number that is round when printed in this unit.
    fn round_up(self, value: f64) -> f64 {
        let prefix: f64 = match self {
            Self::PerSecond | Self::Seconds => 1.0,
            Self::Bytes | Self::BytesPerSecond => 1024_f64.powf(value.log(1024.0).floor()),
        };
        round_up(value / prefix) * prefix
    }
}

pub(super) struct Chart<'a> {
    pub(super) title: &'a str,
    /// The length of the time axis, which ends at the present.
    pub(super) span_s: u64,
    /// The top of the value axis; `None` for a little above the highest value.
    pub(super) top: Option<f64>,
    /// A QoS limit, drawn as a dashed line unless it is so high that the series would be unreadable.
    pub(super) limit: Option<f64>,
    pub(super) unit: Unit,
    /// The lines to draw; at most two.
    pub(super) series: &'a [Series<'a>],
}

/// Rounds up to 1, 2, 4, 6 or 8 times a power of ten.
fn round_up(value: f64) -> f64 {
    let power: f64 = 10_f64.powf(value.log10().floor());
    [1.0, 2.0, 4.0, 6.0, 8.0]
        .iter()
        .map(|step| step * power)
        .find(|top| *top >= value)
        .unwrap_or(10.0 * power)
}

impl Chart<'_> {
    pub(super) fn render(&self) -> Markup {
        let highest: f64 = self
            .series
            .iter()
            .flat_map(|(_, points)| points)
            .fold(0.0, |most, (_, value)| value.max(most));
        let drawn: Option<f64> = self.limit.filter(|limit| *limit <= highest * LIMIT_FACTOR_MAX);
        let highest: f64 = highest.max(drawn.unwrap_or(0.0));
        let top: f64 = self
            .top
            .unwrap_or_else(|| {
                if highest > 0.0 {
                    self.unit.round_up(highest * 1.05)
                } else {
                    1.0
                }
            })
            .max(highest);
        let x = |ago_s: u64| 1000.0 - ago_s as f64 * 1000.0 / self.span_s.max(1) as f64;
        let line = |points: &[(u64, f64)]| -> String {
            points
                .iter()
                .map(|(ago_s, value)| format!("{:.0},{:.1} ", x(*ago_s), 100.0 - value * 100.0 / top))
                .collect()
        };
        let toned = || self.series.iter().zip(["first", "second"]);
        html! {
            figure .chart {
                figcaption {
                    b { (self.title) }
                    @if self.series.len() > 1 { @for ((name, _), tone) in toned() { span class={ "key " (tone) } { (name) } } }
                    @if let Some(limit) = self.limit { span .limit .key[drawn.is_some()] { "limit " (self.unit.text(limit)) } }
                }
                div .plot aria-hidden="true" {
                    div .values { @for part in [1.0, 0.5, 0.0] { span { (self.unit.text(top * part)) } } }
                    svg viewBox="0 0 1000 100" preserveAspectRatio="none" {
                        path .grid d="M0,0H1000M0,50H1000M0,100H1000" {}
                        @if let Some(limit) = drawn { polyline .limit points=(line(&[(self.span_s, limit), (0, limit)])) {} }
                        @for ((_, points), tone) in toned() {
                            @if let (Some(newest), Some(oldest), 1) = (points.first(), points.last(), self.series.len()) {
                                polygon points={ (line(&[(newest.0, 0.0)])) (line(points)) (line(&[(oldest.0, 0.0)])) } {}
                            }
                            // A polyline needs two points, so a single point is doubled, which draws a dot.
                            @if let [only] = points[..] { polyline class={ "dot " (tone) } points=(line(&[only, only])) {} }
                            @else { polyline class=(tone) points=(line(points)) {} }
                        }
                    }
                    div .times { span { (crate::views::span(self.span_s)) " ago" } span { "now" } }
                }
                div .unseen { (self.table()) }
            }
        }
    }

    fn table(&self) -> Markup {
        html! {
            table {
                tr { th scope="col" { "What" } th scope="col" { "When" } th scope="col" { "Value" } }
                @for (name, points) in self.series {
                    @for (ago_s, value) in points.iter().step_by(points.len().div_ceil(ROWS).max(1)) {
                        tr { td { (name) } td { (crate::views::span(*ago_s)) " ago" } td { (self.unit.text(*value)) } }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_axis_includes_a_limit_that_is_near_and_ends_at_a_round_value() {
        const MIB: f64 = 1024.0 * 1024.0;
        let render = |limit_mib: f64| -> String {
            let chart = Chart {
                title: "",
                span_s: 5,
                top: None,
                limit: Some(limit_mib * MIB),
                unit: Unit::BytesPerSecond,
                series: &[("total", vec![(0, 15.0 * MIB)])],
            };
            chart.render().into_string()
        };
        let (near, far): (String, String) = (render(30.0), render(500.0));
        assert!(
            near.contains(">40 MiB/s<") && near.contains(r#"class="limit" points="0,25.0 1000,25.0 ""#),
            "{near}"
        );
        assert!(near.contains(r#"class="limit key">limit 30 MiB/s"#), "{near}");
        assert!(
            near.contains(r#"class="dot first" points="1000,62.5 1000,62.5 ""#),
            "{near}"
        );
        assert!(far.contains(">20 MiB/s<") && far.contains("limit 500 MiB/s"), "{far}");
        assert!(!far.contains(r#"class="limit" points"#), "{far}");
    }
}
