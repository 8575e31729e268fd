//! The audit log page.

use cairn_api::control::{ListChangesReply, ListChangesRequest};
use maud::{Markup, html};

use super::parts::{badge, link};
use super::{Page, Scene};
use crate::commands::watch;
use crate::views::ChangeListView;

const LENGTH: u32 = 100;

/// This page does not refresh automatically, because each request makes the engines read their audit logs.
pub(super) fn page(scene: &Scene<'_>) -> Page {
    let (name, is_all): (&str, bool) = (scene.fields.get("volume"), !scene.fields.get("all").is_empty());
    let request = ListChangesRequest {
        entries_max: LENGTH,
        within_s: 0,
        volume: name.to_owned(),
        routine: is_all,
    };
    let other: String = link("changes", &[("volume", name), ("all", if is_all { "" } else { "1" })]);
    let body: Markup = html! {
        div .heading {
            h1 { "Audit log" @if !name.is_empty() { " of " (scene.volume(name).map_or(name, |volume| volume.title())) } }
            div .actions { a .button href=(other) { @if is_all { "Hide" } @else { "Show" } " attachments and labels" } }
        }
        p .lead { "The last " (LENGTH) " changes, from the audit logs of all engines." }
        div .card {
            @match scene.dashboard.source.ask(async |engines| watch::changes(engines, request).await) {
                Ok(reply) => (list(scene, reply)),
                Err(error) => p { (error.what) },
            }
        }
        (scene.command("cairn audit --limit 1000"))
    };
    Page {
        is_live: false,
        ..Page::new("Audit log", "Audit log", body)
    }
}

pub(super) fn list(scene: &Scene<'_>, reply: ListChangesReply) -> Markup {
    let view = ChangeListView::new(reply, |name| scene.volume(name)?.claim.clone());
    html! {
        @if view.changes.is_empty() { p .quiet { "Nothing was changed." } }
        ol .changes {
            @for change in &view.changes {
                li {
                    div {
                        b { (change.action()) } " " (change.details())
                        @if let Some((word, why)) = change.setback() { " " (badge("warning", word)) small { (why) } }
                    }
                    small { time datetime=(change.time) title=(change.time) { (change.when()) } ", by " (change.asker()) }
                }
            }
        }
        @if let Some(gap) = view.gap() { p .quiet { (gap) } }
    }
}
