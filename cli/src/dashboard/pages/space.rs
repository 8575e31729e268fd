//! The capacity page: the usage of pools and disks, a forecast of when they fill up, and what uses the space.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use cairn_api::control::{GetActivityRequest, SpaceSample};
use cairn_api::units::ByteSize;
use cairn_client::diagnosis::full_in_s;
use maud::{Markup, html};

use super::chart::{Chart, Unit};
use super::parts::{NOTHING, bytes, figure, fullness, link, or_nothing, path, volume_link};
use super::{Page, Scene};
use crate::cluster_state;
use crate::views::{DiskView, VolumeView, count, size};

const DAY_S: u64 = 86_400;
const LISTED: usize = 10;
/// The number of time steps in a chart of used space.
const POINTS: u64 = 120;

/// The total usage and capacity of a set of disks. Unreachable disks add nothing.
#[derive(Default)]
pub(super) struct Space {
    pub(super) used: u64,
    pub(super) capacity: u64,
    /// The growth in bytes per second, if any of the disks has a trend yet.
    growth: Option<f64>,
}

impl Space {
    pub(super) fn of<'a>(scene: &Scene<'_>, disks: impl IntoIterator<Item = &'a DiskView>) -> Self {
        disks.into_iter().fold(Self::default(), |sum, disk| {
            let growth: Option<f64> = scene
                .state
                .disks
                .get(&disk.disk_id)
                .and_then(|it| it.growth_bytes_per_s);
            Self {
                used: sum.used + disk.used_bytes.unwrap_or(0),
                capacity: sum.capacity + disk.capacity_bytes.unwrap_or(0),
                growth: sum.growth.into_iter().chain(growth).reduce(|sum, more| sum + more),
            }
        })
    }

    pub(super) fn percent(&self) -> String {
        or_nothing(
            (self.used * 100)
                .checked_div(self.capacity)
                .map(|percent| format!("{percent} %")),
        )
    }

    /// Says when the disks will be full; `None` until there is a trend.
    pub(super) fn forecast(&self) -> Option<String> {
        let days = |seconds: u64| usize::try_from(seconds / DAY_S).unwrap_or(usize::MAX);
        Some(
            match full_in_s(self.capacity.saturating_sub(self.used), self.growth?).map(days) {
                None => "not growing".to_owned(),
                Some(0) => "full within a day".to_owned(),
                Some(days @ ..=365) => format!("full in about {}", count(days, "day")),
                Some(_) => "not full within a year".to_owned(),
            },
        )
    }
}

pub(super) fn page(scene: &Scene<'_>) -> Page {
    let request = GetActivityRequest {
        with_space: true,
        ..Default::default()
    };
    let activity = scene
        .dashboard
        .source
        .ask(async |engines| Ok(cluster_state::activity(engines, request).await));
    let disks = activity
        .unwrap_or_default()
        .engines
        .into_iter()
        .flat_map(|engine| engine.disks);
    let history: BTreeMap<String, Vec<SpaceSample>> = disks.map(|disk| (disk.disk_id, disk.space)).collect();
    let pools: BTreeSet<Option<&str>> = scene.disks().map(|disk| disk.pool.as_deref()).collect();
    let body: Markup = html! {
        h1 { "Capacity" }
        p .lead { "Each replica counts. Volumes use space only as they are written." }
        @for name in pools { (pool(scene, name, &history)) }
        div .columns {
            section .card { h2 { "Fullest disks" } (fullest(scene)) }
            section .card { h2 { "Largest volumes" } (largest(scene)) p { a href="kept" { "Snapshots of deleted volumes" } } }
        }
    };
    Page::new("Capacity", "Capacity", body)
}

/// A disk's used bytes `ago_s` seconds ago, interpolated between its samples. It is 0 well before the first sample.
fn used_at(samples: &[SpaceSample], now_bytes: u64, ago_s: u64) -> f64 {
    let place: usize = samples.partition_point(|sample| sample.s_ago < ago_s);
    let newer: (u64, u64) = place
        .checked_sub(1)
        .map_or((0, now_bytes), |at| (samples[at].s_ago, samples[at].used_bytes));
    match samples.get(place) {
        _ if ago_s == 0 => now_bytes as f64,
        Some(older) => {
            newer.1 as f64
                + (older.used_bytes as f64 - newer.1 as f64) * (ago_s - newer.0) as f64 / (older.s_ago - newer.0) as f64
        }
        // Engines sample at different times, so the oldest sample is extended back by up to a day.
        None if ago_s - newer.0 < DAY_S => newer.1 as f64,
        None => 0.0,
    }
}

fn pool(scene: &Scene<'_>, name: Option<&str>, history: &BTreeMap<String, Vec<SpaceSample>>) -> Markup {
    let disks: Vec<&DiskView> = scene.disks().filter(|disk| disk.pool.as_deref() == name).collect();
    let (space, unreachable): (Space, usize) = (
        Space::of(scene, disks.iter().copied()),
        disks.iter().filter(|disk| disk.used_bytes.is_none()).count(),
    );
    let volumes = scene
        .state
        .cluster
        .volumes
        .iter()
        .filter(|volume| volume.pool.as_deref() == name);
    let promised: u64 = volumes
        .map(|volume| volume.size_bytes * volume.data_replicas().count() as u64)
        .fold(0, u64::saturating_add);
    let known: Vec<(&[SpaceSample], u64)> = disks
        .iter()
        .filter_map(|disk| Some((&history.get(&disk.disk_id)?[..], disk.used_bytes?)))
        .collect();
    let span_s: u64 = known
        .iter()
        .filter_map(|(samples, _)| samples.last())
        .map(|oldest| oldest.s_ago)
        .max()
        .unwrap_or(0);
    let point = |ago_s: u64| {
        (
            ago_s,
            known.iter().map(|(samples, now)| used_at(samples, *now, ago_s)).sum(),
        )
    };
    let series = [("used", (0..=POINTS).map(|step| point(span_s * step / POINTS)).collect())];
    html! {
        section .card {
            h2 { "Pool " (name.unwrap_or("default")) }
            dl .figures {
                (figure("Used", &space.percent(), &html! { small { (ByteSize(space.used)) " of " (ByteSize(space.capacity)) } }))
                (figure("Provisioned", &ByteSize(promised).to_string(), &html! { small { "if all were written in full" } }))
                @match (space.growth, space.forecast()) {
                    (Some(growth), Some(forecast)) => {
                        (figure("Growth per day", &format!("{}{}", if growth < 0.0 { "−" } else { "" }, bytes(growth.abs() * DAY_S as f64)), &html! { small { (forecast) } }))
                    }
                    _ => (figure("Growth per day", NOTHING, &html! { small { "known after six hours" } })),
                }
            }
            (fullness(space.used, space.capacity))
            @if unreachable > 0 { p { "Without " (count(unreachable, "disk")) " that cannot be asked now." } }
            @if span_s >= 3600 { (Chart { title: "Used space", span_s, top: Some(space.capacity as f64), limit: None, unit: Unit::Bytes, series: &series }.render()) }
        }
    }
}

fn fullest(scene: &Scene<'_>) -> Markup {
    let mut disks: Vec<&DiskView> = scene.disks().collect();
    disks.sort_by_key(|disk| Reverse(disk.used_percent()));
    html! {
        table {
            thead { tr { th scope="col" { "Disk" } th scope="col" { "Used" } } }
            tbody {
                @for disk in disks.into_iter().take(LISTED) {
                    @let space = Space::of(scene, [disk]);
                    tr {
                        th scope="row" { a href=(link("nodes", &[("name", &disk.node)])) { (disk.node) } small { (path(&disk.path)) } }
                        td .gauge { (space.percent()) @if let Some(forecast) = space.forecast() { span .quiet { ", " (forecast) } } (fullness(space.used, space.capacity)) }
                    }
                }
            }
        }
    }
}

fn largest(scene: &Scene<'_>) -> Markup {
    let mut volumes: Vec<&VolumeView> = scene.state.cluster.volumes.iter().collect();
    volumes.sort_by_key(|volume| Reverse(volume.allocated_bytes.unwrap_or(0) + volume.snapshot_bytes.unwrap_or(0)));
    html! {
        @if volumes.is_empty() { p .quiet { "There are no volumes yet." } } @else {
            table {
                thead { tr { th scope="col" { "Volume" } th .number scope="col" { "Data" } th .number scope="col" { "Snapshots" } } }
                tbody {
                    @for volume in volumes.into_iter().take(LISTED) {
                        tr { th scope="row" { (volume_link(volume)) } td .number { (size(volume.allocated_bytes)) } td .number { (size(volume.snapshot_bytes)) } }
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
    fn a_disk_counts_from_its_first_sample_and_evenly_between_two() {
        let samples = [(100, 60), (300, 20)].map(|(s_ago, used_bytes)| SpaceSample { s_ago, used_bytes });
        let at = [0, 50, 100, 200, 300, 400, 2 * DAY_S].map(|ago_s| used_at(&samples, 80, ago_s));
        assert_eq!(at, [80.0, 70.0, 60.0, 40.0, 20.0, 20.0, 0.0]);
    }
}
