//! The volume list. It is filtered, sorted and paginated on the server, so the page stays small even with 10,000
//! volumes.

use cairn_api::control::Load;
use cairn_api::holder::AttachedTo;
use cairn_api::status::VolumeHealth;
use cairn_api::units::ByteSize;
use maud::{Markup, html};

use super::parts::{NOTHING, health, latency, link, mean_of, number, or_nothing, rate, throughput, volume_link};
use super::{Page, Scene};
use crate::views::VolumeView;

const LENGTH: usize = 50;

type Row<'a> = (&'a VolumeView, Option<&'a Load>);
/// Extracts a row's sort key. The largest value is listed first.
type Key = fn(&Row<'_>) -> Option<f64>;

/// The numeric columns: name in the query, heading, CSS classes and sort key.
const FIGURES: [(&str, &str, &str, Key); 5] = [
    ("requests", "IOPS", "number wide", |(_, load)| {
        load.map(|load| load.reads + load.writes)
    }),
    ("bytes", "Throughput", "number wide", |(_, load)| {
        load.map(|load| load.read_bytes + load.write_bytes)
    }),
    ("latency", "Latency", "number", |(_, load)| mean_of((*load)?)),
    ("data", "Data", "number wide", |(volume, _)| {
        volume.allocated_bytes.map(|bytes| bytes as f64)
    }),
    ("size", "Size", "number wide", |(volume, _)| {
        Some(volume.size_bytes as f64)
    }),
];

/// The rows that match the query's filters, in the requested order. By default, unhealthy volumes come first.
fn select<'a>(scene: &'a Scene<'_>) -> Vec<Row<'a>> {
    let (text, wanted): (String, &str) = (scene.fields.get("q").to_lowercase(), scene.fields.get("health"));
    let has_text = |volume: &VolumeView| {
        let nodes = volume.replicas.iter().map(|replica| &replica.node);
        [&volume.name]
            .into_iter()
            .chain(&volume.claim)
            .any(|name| name.contains(&text))
            || nodes.chain(&volume.attached_to).any(|node| *node == text)
    };
    let all = scene.state.cluster.volumes.iter();
    let mut rows: Vec<Row<'a>> = all
        .filter(|volume| (wanted.is_empty() || volume.health == wanted) && has_text(volume))
        .map(|volume| (volume, scene.state.loads.get(&volume.volume_id)))
        .collect();
    rows.sort_by_key(|(volume, _)| volume.title());
    match (
        scene.fields.get("sort"),
        FIGURES.iter().find(|figure| figure.0 == scene.fields.get("sort")),
    ) {
        (_, Some((.., key))) => {
            rows.sort_by(|one, other| key(other).unwrap_or(-1.0).total_cmp(&key(one).unwrap_or(-1.0)));
        }
        ("name", _) => {}
        _ => {
            rows.sort_by_cached_key(|(volume, _)| VolumeHealth::ALL.iter().position(|health| volume.health == *health));
        }
    }
    rows
}

pub(super) fn page(scene: &Scene<'_>) -> Page {
    let (rows, [text, wanted, sort]) = (
        select(scene),
        ["q", "health", "sort"].map(|name| scene.fields.get(name)),
    );
    let (shown, more): (&[Row<'_>], Markup) = scene.page_of(
        &rows,
        LENGTH,
        "volumes",
        &[("q", text), ("health", wanted), ("sort", sort)],
    );
    let heading = |key: &str, name: &str, class: &str| {
        let order: &str = if key.is_empty() || key == "name" {
            "ascending"
        } else {
            "descending"
        };
        html! {
            th scope="col" class=(class) aria-sort=[(key == sort).then_some(order)] {
                a href=(link("volumes", &[("q", text), ("health", wanted), ("sort", key)])) { (name) }
            }
        }
    };
    let body: Markup = html! {
        div .heading {
            h1 { "Volumes " span .quiet { (number(rows.len())) } }
            div .actions { (scene.action("create", "Create a volume", "", &[])) }
        }
        form .filter action="volumes" role="search" {
            input type="search" name="q" value=(text) placeholder="PVC, volume or node" aria-label="PVC, volume or node";
            select name="health" aria-label="Health" {
                option value="" { "any health" }
                @for health in VolumeHealth::ALL { option selected[health.name() == wanted] { (health.name()) } }
            }
            input type="hidden" name="sort" value=(sort);
            button { "Filter" }
        }
        div .card {
            @if rows.is_empty() {
                p .quiet { @if scene.state.cluster.volumes.is_empty() { "There are no volumes yet." } @else { "No volume matches." } }
            } @else {
                table {
                    thead { tr {
                        (heading("name", "Volume", "")) (heading("", "Health", ""))
                        th .wide scope="col" { "Attached to" }
                        @for (key, name, class, _) in FIGURES { (heading(key, name, class)) }
                    } }
                    tbody { @for one in shown { (row(one)) } }
                }
            }
        }
        (more)
        p { a href="kept" { "Snapshots of deleted volumes" } }
    };
    Page::new("Volumes", "Volumes", body)
}

fn row((volume, load): &Row<'_>) -> Markup {
    let is_limited: bool = load.is_some_and(|load| load.throttled_seconds > 0.0);
    html! {
        tr data-key=(volume.volume_id) {
            th scope="row" { (volume_link(volume)) }
            td { (health(volume)) }
            td .wide { (volume.attached_to.as_deref().map_or(NOTHING, |user| if AttachedTo::of(user) == AttachedTo::Fence { "fenced" } else { user })) }
            td .number .wide { (or_nothing(load.map(|load| rate(load.reads + load.writes)))) }
            td .number .wide { (or_nothing(load.map(|load| throughput(load.read_bytes + load.write_bytes)))) }
            td .number { @if is_limited { span .note { "throttled " } } (or_nothing(load.and_then(mean_of).map(latency))) }
            td .number .wide { (or_nothing(volume.allocated_bytes.map(|bytes| ByteSize(bytes).to_string()))) }
            td .number .wide { (ByteSize(volume.size_bytes)) }
        }
    }
}
