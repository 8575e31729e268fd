//! The page of an action: what it does, the command that it equals, and then what that has printed.

use axum::http::StatusCode;
use cairn_api::labels;
use maud::{Markup, html};

use super::parts::link;
use super::{Page, Scene, nodes};
use crate::dashboard::actions::{self, Action};
use crate::views::{DiskView, VolumeView, size};

fn volume<'a>(scene: &'a Scene<'_>) -> Option<&'a VolumeView> {
    scene.volume(scene.fields.get("volume"))
}

fn disk<'a>(scene: &'a Scene<'_>) -> Option<&'a DiskView> {
    scene.disks().find(|disk| disk.disk_id == scene.fields.get("disk"))
}

/// What people know the thing by that a field names.
fn known_as(scene: &Scene<'_>, field: &str) -> String {
    let known: Option<String> = match field {
        "volume" => volume(scene).map(|volume| volume.title().to_owned()),
        "disk" => disk(scene).map(|disk| format!("{}:{}", disk.node, disk.path)),
        _ => None,
    };
    known.unwrap_or_else(|| scene.fields.get(field).to_owned())
}

/// The fields that have come with the link.
fn given(action: &Action) -> impl Iterator<Item = &'static str> {
    action
        .fields()
        .filter(|name| action.inputs.iter().all(|input| input.name != *name))
}

fn page(scene: &Scene<'_>, action: &Action, status: StatusCode, content: &Markup) -> Page {
    let subject: Vec<String> = given(action).map(|field| known_as(scene, field)).collect();
    let body: Markup = html! {
        div .narrow {
            h1 { (action.title) }
            @if !subject.is_empty() { p .lead { (subject.join("@")) } }
            (content)
        }
    };
    let is_of_nodes: bool = action.fields().any(|name| name == "node" || name == "disk");
    Page {
        status,
        is_live: false,
        ..Page::new(if is_of_nodes { "Nodes" } else { "Volumes" }, action.title, body)
    }
}

/// Where it came from, or what it has made.
fn back(scene: &Scene<'_>, action: &Action, is_done: bool) -> String {
    match (action.id, is_done) {
        ("create" | "restore", true) => link("volume", &[("name", scene.fields.get("new"))]),
        ("create", false) | ("delete", true) => "volumes".to_owned(),
        _ if action.fields().any(|name| name == "volume") => link("volume", &[("name", scene.fields.get("volume"))]),
        _ => "nodes".to_owned(),
    }
}

pub(super) fn form(scene: &Scene<'_>) -> Page {
    match actions::named(scene.fields.get("action")) {
        Some(action) => page(scene, action, StatusCode::OK, &fill_in(scene, action, None)),
        None => Page::missing("such action"),
    }
}

/// What somebody should know before he does this to this volume.
fn caution(scene: &Scene<'_>, action: &Action) -> Markup {
    let Some(volume) = volume(scene) else { return html! {} };
    let is_claimed: bool = volume.claim.is_some() && !volume.labels.contains_key(labels::ORPHANED);
    html! {
        @if action.id == "delete" {
            p { b {
                "It holds " (size(volume.allocated_bytes)) " of data."
                @if let Some(user) = &volume.attached_to { " It is in use on " (user) "." }
            } }
        }
        @if is_claimed && matches!(action.id, "delete" | "grow") {
            p { b { "This volume belongs to a Kubernetes PVC, which would not reflect this change. Change or delete the PVC instead." } }
        }
    }
}

fn fill_in(scene: &Scene<'_>, action: &Action, error: Option<&str>) -> Markup {
    html! {
        @if let Some(error) = error { pre .card .critical role="alert" { (error) } }
        form .card .critical[action.destroys.is_some()] method="post" action="do" data-preview {
            p { (action.about) }
            (caution(scene, action))
            input type="hidden" name="action" value=(action.id);
            @for name in given(action) { input type="hidden" name=(name) value=(scene.fields.get(name)); }
            @for input in action.inputs {
                label { (input.label) small { (input.hint) } input name=(input.name) value=(action.value(input.name, scene.fields)) required autocomplete="off" autocapitalize="none"; }
            }
            div #preview { (scene.command(&action.line(scene.fields))) }
            @if scene.dashboard.runner.is_some() {
                @if let Some(field) = action.destroys {
                    label { "Type " code { (known_as(scene, field)) } " to confirm" input name="confirm" required autocomplete="off" autocapitalize="none"; }
                }
                div .buttons {
                    button .primary .danger[action.destroys.is_some()] { (action.title) }
                    a .button href=(back(scene, action, false)) { "Cancel" }
                }
            } @else {
                p .quiet { "This dashboard is read-only. Copy the command, and run it yourself." }
            }
        }
        // Not while somebody types: it is a question to all engines.
        @if action.id == "drain" && scene.fields.get("preview").is_empty() {
            h2 { "Impact of stopping it without a drain" }
            (nodes::consequences(scene, scene.fields.get("node")))
        }
    }
}

pub(super) fn carry_out(scene: &Scene<'_>) -> Page {
    let Some(action) = actions::named(scene.fields.get("action")) else {
        return Page::missing("such action");
    };
    let refuse = |status: StatusCode, why: &str| page(scene, action, status, &fill_in(scene, action, Some(why)));
    let Some(runner) = &scene.dashboard.runner else {
        return refuse(StatusCode::FORBIDDEN, "Nothing was done.");
    };
    let confirmation: Option<String> = action.destroys.map(|field| known_as(scene, field));
    match action
        .check(scene.fields, confirmation.as_deref())
        .and_then(|words| runner.run(&words))
    {
        Err(why) => refuse(StatusCode::UNPROCESSABLE_ENTITY, &why),
        Ok(printed) => {
            scene.dashboard.source.look_anew();
            let done: Markup = html! {
                section .card .good {
                    h2 { "Done" }
                    (scene.command(&action.line(scene.fields)))
                    pre tabindex="0" { (printed) }
                    a .button .primary href=(back(scene, action, true)) { "Continue" }
                }
            };
            page(scene, action, StatusCode::OK, &done)
        }
    }
}
