//! The volumes that are copied to or from another cluster, as this cluster's workers have reported them.

use cairn_backup::now_unix_s;
use cairn_client::reports::Replication;
use maud::{Markup, html};

use super::parts::{badge, or_nothing, volume_link};
use super::{Page, Scene};
use crate::views::{VolumeView, span};

const LENGTH: usize = 50;

type Row<'a> = (&'a Replication, &'a VolumeView);

pub(super) fn page(scene: &Scene<'_>) -> Page {
    let volumes = scene.state.cluster.volumes.iter();
    let mut rows: Vec<Row<'_>> = volumes
        .filter_map(|own| Some((own.replication.as_ref()?, own)))
        .collect();
    rows.sort_by_key(|(own, volume)| (&own.copy, volume.title()));
    let (shown, more): (&[Row<'_>], Markup) = scene.page_of(&rows, LENGTH, "replication", &[]);
    let now_s: u64 = now_unix_s();
    let age = |own: &Replication| {
        Some(format!(
            "{} old",
            span(now_s.saturating_sub(own.report?.standby_unix_s?))
        ))
    };
    let body: Markup = html! {
        h1 { "Replication" }
        p .lead { "Copies in another cluster, as this cluster's workers last saw them." }
        div .card {
            @if rows.is_empty() { p .quiet { "No volume is part of a copy." } } @else {
                table {
                    thead { tr { th scope="col" { "Volume" } th scope="col" { "Role here" } th scope="col" { "On the standby" } } }
                    tbody { @for (own, volume) in shown { tr data-key=(volume.volume_id) {
                        th scope="row" { (volume_link(volume)) }
                        td { (own) }
                        td { (or_nothing(age(own))) @if own.report.is_some_and(|it| now_s > it.due_unix_s) { " " (badge("warning", "overdue")) } }
                    } } }
                }
            }
        }
        (more)
        (scene.command("cairn copy status TARGET"))
    };
    Page::new("Replication", "Replication", body)
}
