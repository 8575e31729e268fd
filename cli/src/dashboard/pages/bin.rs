//! The bin: deleted volumes and snapshots that can still be undeleted, the newest first.

use cairn_api::control::{BinEntry, ListBinRequest};
use cairn_backup::now_unix_s;
use maud::{Markup, html};

use super::{Page, Scene};
use crate::error::CliError;
use crate::views::{BinEntryView, size, span, time_left};

const LENGTH: usize = 50;

pub(super) fn page(scene: &Scene<'_>) -> Page {
    let listed: Result<Vec<BinEntry>, CliError> = scene.dashboard.source.ask(async |engines| {
        let reply = engines.call_once("The bin cannot be listed", async |client| {
            client.list_bin(ListBinRequest::default()).await
        });
        Ok(reply.await?.into_inner().entries.into_iter().rev().collect())
    });
    let body: Markup = html! {
        h1 { "Bin" }
        p .lead { "Deleted volumes and snapshots stay here until they expire, or until their space is needed." }
        @match listed {
            Ok(all) if all.is_empty() => p .card .quiet { "The bin is empty." },
            Ok(all) => (table(scene, &all)),
            Err(error) => p .card { (error.what) },
        }
        p { "Snapshots that were kept are not in the bin: see " a href="kept" { "Snapshots of deleted volumes" } "." }
    };
    Page::new("Bin", "Bin", body)
}

fn table(scene: &Scene<'_>, all: &[BinEntry]) -> Markup {
    let (shown, more): (&[BinEntry], Markup) = scene.page_of(all, LENGTH, "bin", &[]);
    let now_s: u64 = now_unix_s();
    html! {
        div .card { table .items {
            thead { tr {
                th scope="col" { "Name" } th .wide scope="col" { "Deleted" } th .number .wide scope="col" { "Size" }
                th .number scope="col" { "Expires" } th scope="col" { span .unseen { "Actions" } }
            } }
            tbody { @for entry in shown { (row(scene, &BinEntryView::new(entry), now_s)) } }
        } }
        (more)
        (scene.command("cairn bin list"))
    }
}

fn row(scene: &Scene<'_>, entry: &BinEntryView, now_s: u64) -> Markup {
    let (name, id): (String, String) = (entry.name(), entry.id.to_string());
    let (own, of): ([(&str, &str); 2], String) = ([("entry", &name), ("id", &id)], format!("{name}, ID {id}"));
    let undelete: &str = if entry.snapshot.is_some() {
        "undelete-snapshot"
    } else {
        "undelete"
    };
    html! {
        tr data-key=(of) {
            th scope="row" { (name) small { "ID " (id) @if let Some(claim) = &entry.claim { ", " (claim) } } }
            td .wide { (span(now_s.saturating_sub(entry.deleted_unix_s))) " ago" }
            td .number .wide { (size(Some(entry.size_bytes))) }
            td .number { @if entry.until_unix_s > now_s { "in " (time_left(entry.until_unix_s - now_s)) } @else { "soon" } }
            td { div .actions { (scene.action(undelete, "Undelete", &of, &own)) (scene.action("purge", "Delete permanently", &of, &own)) } }
        }
    }
}
