//! One kind of problem: where the cluster has it, and its runbook.

use cairn_api::status::VolumeHealth;
use cairn_client::problems;
use maud::{Markup, html};

use super::parts::{link, prose, severity};
use super::{Page, Scene};
use crate::views::ProblemView;

const LENGTH: usize = 50;

pub(super) fn page(scene: &Scene<'_>) -> Page {
    let Some(runbook) = problems::named(scene.fields.get("id")) else {
        return Page::missing("such problem");
    };
    let found: Vec<&ProblemView> = scene
        .state
        .problems
        .iter()
        .filter(|problem| problem.id == runbook.id)
        .collect();
    let (shown, more): (&[&ProblemView], Markup) = scene.page_of(&found, LENGTH, "problem", &[("id", &runbook.id)]);
    let next: (String, &str) = match runbook.id.as_str() {
        "VolumesUnavailable" => (
            link("volumes", &[("health", VolumeHealth::Unavailable.name())]),
            "Show these volumes",
        ),
        "VolumesDegraded" => (
            link("volumes", &[("health", VolumeHealth::Degraded.name())]),
            "Show these volumes",
        ),
        "DiskNearlyFull" | "DiskFullSoon" | "NoRoomForReplica" | "PoolFull" => {
            ("space".to_owned(), "Show what takes the space")
        }
        _ => ("nodes".to_owned(), "Show nodes and disks"),
    };
    let body: Markup = html! {
        div .heading { h1 { (runbook.id) } (severity(&runbook.id, runbook.severity)) }
        p .lead { (runbook.sentence) }
        section .card {
            h2 { "In this cluster" }
            @if found.is_empty() {
                p { "The engines do not report this problem now." }
                (scene.command(&runbook.command))
            }
            @for problem in shown { p { b { (problem.sentence) } } (scene.command(&problem.command)) }
            (more)
        }
        section .card {
            h2 { "What to do" }
            p .prose { (prose(&runbook.advice)) }
            p { a .button href=(next.0) { (next.1) } }
        }
    };
    Page::new("Overview", &runbook.id, body)
}
