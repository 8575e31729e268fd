//! The usage page: a month by tenant, and the volumes that nobody uses.

use cairn_api::control::UsageReport;
use maud::{Markup, html};

use super::parts::{link, number, volume_link};
use super::{Page, Scene};
use crate::args::Grouping;
use crate::commands::usage;
use crate::error::CliError;
use crate::views::usage::{NOT_METERED, UsageView, month_text};
use crate::views::{VolumeView, size, span};

const LENGTH: usize = 100;
const IDLE_DAYS: [u64; 3] = [1, 7, 30];

pub(super) fn page(scene: &Scene<'_>) -> Page {
    let month: Option<u32> = scene.fields.get("month").parse().ok();
    let report: Result<UsageReport, CliError> = scene
        .dashboard
        .source
        .ask(async |engines| usage::report(engines, month).await);
    let body: Markup = html! {
        h1 { "Usage" }
        @match report.and_then(|report| Ok((UsageView::new(&report, &Grouping::Tenant, None)?, report))) {
            Ok((view, report)) => { (tenants(scene, &view, &report)) (unused(scene, &report)) },
            Err(error) => p { (error.what) },
        }
    };
    Page {
        is_live: false,
        ..Page::new("Usage", "Usage", body)
    }
}

fn tenants(scene: &Scene<'_>, view: &UsageView, report: &UsageReport) -> Markup {
    html! {
        p .lead { (view.note()) }
        div .actions {
            @for month in report.months.iter().rev().filter(|month| **month != report.month) {
                a .button href=(link("usage", &[("month", &month.to_string())])) { (month_text(*month)) }
            }
        }
        div .card {
            table {
                thead { tr {
                    th scope="col" { "Tenant" }
                    @for title in ["Provisioned", "Stored"] { th .number scope="col" { (title) } }
                    @for title in ["Snapshots", "Backups", "Requests", "Transferred"] {
                        th .number .wide scope="col" { (title) }
                    }
                } }
                tbody { @for row in view.rows.iter().take(LENGTH).chain([&view.total]) { tr {
                    th scope="row" { (row.title()) }
                    @for (place, cell) in row.cells(2).iter().enumerate() { td .number .wide[place > 1] { (cell) } }
                } } }
            }
            @if view.rows.len() > LENGTH { p .quiet { "and " (number(view.rows.len() - LENGTH)) " more" } }
        }
        (scene.command(&format!("cairn usage --month {} --by volume -o csv", view.month)))
    }
}

fn unused(scene: &Scene<'_>, report: &UsageReport) -> Markup {
    let days: u64 = scene.fields.get("days").parse().unwrap_or(IDLE_DAYS[2]);
    let idle = report
        .idle
        .iter()
        .filter(|own| own.idle_s > 0 && own.idle_s / 86_400 >= days);
    let mut all: Vec<(&VolumeView, u64)> = idle
        .filter_map(|own| Some((scene.volume(&own.volume)?, own.idle_s)))
        .collect();
    all.sort_by_key(|(volume, _)| std::cmp::Reverse(volume.allocated_bytes));
    let (shown, more) = scene.page_of(&all, LENGTH, "usage", &[("days", &days.to_string())]);
    html! {
        div .heading {
            h2 { "Volumes without a request for " (days) " d" }
            div .actions { @for other in IDLE_DAYS.into_iter().filter(|other| *other != days) {
                a .button href=(link("usage", &[("days", &other.to_string())])) { (other) " d" }
            } }
        }
        div .card {
            @if report.metered_s == 0 && shown.is_empty() { p .quiet { (NOT_METERED) } }
            @else if shown.is_empty() { p .quiet { "There are none." } } @else {
                table {
                    thead { tr {
                        th scope="col" { "Volume" } th .wide scope="col" { "Tenant" }
                        th scope="col" { "Idle for" } th .number scope="col" { "Data" }
                    } }
                    tbody { @for (volume, idle_s) in shown { tr {
                        th scope="row" { (volume_link(volume)) }
                        td .wide { (volume.terms.tenant.as_deref().unwrap_or_default()) }
                        td { (span(*idle_s)) }
                        td .number { @if volume.terms.asleep { "asleep" } @else { (size(volume.allocated_bytes)) } }
                    } } }
                }
            }
        }
        (more)
    }
}
