//! The bin: deleted volumes and snapshots that can still be undeleted, the newest first.

use cairn_api::control::{BinEntry, ListBinRequest};
use cairn_backup::now_unix_s;
use maud::{Markup, html};

use super::{Page, Scene};
use crate::error::CliError;
use crate::views::{size, span};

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
    };
    Page::new("Bin", "Bin", body)
}

fn table(scene: &Scene<'_>, all: &[BinEntry]) -> Markup {
    let (shown, more): (&[BinEntry], Markup) = scene.page_of(all, LENGTH, "bin", &[]);
    let now_s: u64 = now_unix_s();
    html! {
        div .card { table {
            thead { tr {
                th scope="col" { "Name" } th .wide scope="col" { "Deleted" } th scope="col" { "Expires" } th .number scope="col" { "Size" }
            } }
            tbody { @for entry in shown { tr {
                th scope="row" { (entry.volume) @if !entry.snapshot.is_empty() { "@" (entry.snapshot) } small { (entry.claim) } }
                td .wide { (span(now_s.saturating_sub(entry.deleted_unix_s))) " ago" }
                td { "in " (span(entry.until_unix_s.saturating_sub(now_s))) }
                td .number { (size(Some(entry.size_bytes))) }
            } } }
        } }
        (more)
        (scene.command("cairn volume undelete VOLUME"))
        (scene.command("cairn snapshot undelete VOLUME@SNAPSHOT"))
    }
}
