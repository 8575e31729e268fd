//! The pages, and the frame around them. All links are relative, and `maud` escapes all text.

mod action;
mod backups;
mod bin;
mod changes;
mod chart;
mod load;
mod nodes;
mod overview;
mod parts;
mod problem;
mod replicas;
mod replication;
mod slowness;
mod snapshots;
mod space;
mod usage;
mod volume;
mod volumes;
mod what_if;

use axum::http::StatusCode;
use cairn_tls::Identity;
use maud::{DOCTYPE, Markup, html};

use super::source::Cached;
use super::{Dashboard, Fields};
use crate::cluster_state::ClusterState;
use crate::error::CliError;
use crate::views::{ProblemView, span};

/// The age at which a page marks its data as stale.
const STALE_S: u64 = 15;
/// The navigation bar's entries: path and title.
const SECTIONS: [(&str, &str); 9] = [
    ("./", "Overview"),
    ("volumes", "Volumes"),
    ("space", "Capacity"),
    ("nodes", "Nodes"),
    ("backups", "Backups"),
    ("replication", "Replication"),
    ("bin", "Bin"),
    ("usage", "Usage"),
    ("changes", "Audit log"),
];

/// The inputs for rendering a page: the cached cluster state, the request's fields and the user.
struct Scene<'a> {
    dashboard: &'a Dashboard,
    cached: &'a Cached,
    state: &'a ClusterState,
    fields: &'a Fields,
    identity: Option<&'a Identity>,
}

struct Page {
    title: String,
    /// The title of the entry in [`SECTIONS`] that is highlighted for this page.
    section: &'static str,
    status: StatusCode,
    /// Whether the browser refreshes the page every few seconds.
    is_live: bool,
    body: Markup,
}

impl Page {
    fn new(section: &'static str, title: impl Into<String>, body: Markup) -> Self {
        Self {
            title: title.into(),
            section,
            status: StatusCode::OK,
            is_live: true,
            body,
        }
    }

    fn missing(what: &str) -> Self {
        let body: Markup =
            html! { h1 { "Not found" } p { "There is no " (what) ". " a href="./" { "Go to the start page" } "." } };
        Self {
            status: StatusCode::NOT_FOUND,
            ..Self::new("", "Not found", body)
        }
    }
}

pub(super) fn show(dashboard: &Dashboard, name: &str, query: &Fields) -> (StatusCode, String) {
    let page: fn(&Scene<'_>) -> Page = match name {
        "" => overview::page,
        "problem" => problem::page,
        "volumes" => volumes::page,
        "volume" => volume::page,
        "space" => space::page,
        "nodes" => nodes::page,
        "without" => what_if::page,
        "backups" => backups::page,
        "replication" => replication::page,
        "bin" => bin::page,
        "usage" => usage::page,
        "changes" => changes::page,
        "kept" => snapshots::kept,
        "do" => action::form,
        "preview" => action::preview,
        "outcome" => action::outcome,
        _ => |_| Page::missing("such page"),
    };
    render(dashboard, query, page)
}

/// Renders the page for a submitted form that cannot run.
pub(super) fn reject(dashboard: &Dashboard, form: &Fields) -> (StatusCode, String) {
    render(dashboard, form, action::rejected)
}

fn render(dashboard: &Dashboard, fields: &Fields, make: fn(&Scene<'_>) -> Page) -> (StatusCode, String) {
    let (cached, error): (Option<Cached>, Option<CliError>) = dashboard.source.cached();
    let identity: Option<Identity> = dashboard.source.identity();
    let page: Page = match &cached {
        Some(cached) => make(&Scene {
            dashboard,
            cached,
            state: &cached.state,
            fields,
            identity: identity.as_ref(),
        }),
        None => Page::new("Overview", "No cluster", html! { h1 { "No cluster answers yet" } }),
    };
    let cluster: String = cached
        .as_ref()
        .map(|cached| dashboard.cluster_name(&cached.state))
        .unwrap_or_default();
    let whole: Markup = frame(&page, &cluster, identity.as_ref(), cached.as_ref(), error.as_ref());
    (page.status, whole.into_string())
}

fn frame(
    page: &Page,
    cluster: &str,
    identity: Option<&Identity>,
    cached: Option<&Cached>,
    error: Option<&CliError>,
) -> Markup {
    let found: &[ProblemView] = cached.map_or(&[], |cached| &cached.state.problems);
    let problems: usize = found.len();
    let age_s: u64 = cached.map_or(0, |cached| cached.at.elapsed().as_secs());
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { @if problems > 0 { "(" (problems) ") " } (page.title) " · " (cluster) " · Cairn" }
                link rel="icon" href="icon.svg";
                link rel="stylesheet" href="style.css";
                script src="live.js" defer {}
            }
            body .stale[page.is_live && age_s > STALE_S] data-age=[page.is_live.then_some(age_s)] data-stale-after=(STALE_S) {
                a .skip href="#main" { "Skip to the content" }
                header .top {
                    a .brand href="./" { img src="icon.svg" alt="" width="26" height="26"; b { "Cairn" } " " span { (cluster) } }
                    nav aria-label="Pages" {
                        @for (path, name) in SECTIONS {
                            a href=(path) aria-current=[(name == page.section).then_some("page")] {
                                (name)
                                @if let Some(tone) = parts::worst_tone(found).filter(|_| name == "Overview") {
                                    " " span class={ "count " (tone) } { (problems) span .unseen { " to look at" } }
                                }
                            }
                        }
                    }
                    @if page.is_live && cached.is_some() { p .age { "as of " span #age { (span(age_s)) } " ago" } }
                }
                div #trouble role="status" {
                    @if let Some(error) = error { p .banner { b { "The engines do not answer. " } (error.what) } }
                    p #offline .banner hidden { b { "The dashboard does not answer." } " What you see is old." }
                }
                main #main tabindex="-1" { (page.body) }
                @if let Some(identity) = identity { footer { "Signed in as " (identity.name) ", with the role " (identity.role.word()) "." } }
            }
        }
    }
}
