//! The pages of an action: its form, with the equivalent CLI command, and then its outcome.

use std::sync::Arc;

use axum::http::StatusCode;
use maud::{Markup, html};

use super::parts::{link, prose};
use super::{Page, Scene, what_if};
use crate::dashboard::Fields;
use crate::dashboard::actions::{self, Action, Draft, Input, InputKind};
use crate::dashboard::forms::{Form, Sent};
use crate::dashboard::runner::{Complaint, Outcome};
use crate::error::Kind;

fn page(scene: &Scene<'_>, action: &Action, subject: &str, status: StatusCode, content: &Markup) -> Page {
    let body: Markup = html! {
        div .narrow {
            h1 { (action.title) }
            p .lead { @if subject.is_empty() { "In" } @else { (subject) ", in" } " cluster " (scene.dashboard.cluster_name(scene.state)) }
            (content)
        }
    };
    Page {
        status,
        is_live: false,
        ..Page::new(section(action).1, action.title, body)
    }
}

/// The path and title of the navigation section that an action belongs to.
fn section(action: &Action) -> (&'static str, &'static str) {
    match action.given().next() {
        Some("node" | "disk") => ("nodes", "Nodes"),
        Some("entry") => ("bin", "Bin"),
        _ => ("volumes", "Volumes"),
    }
}

/// The link that leaves an action's page: to the volume that it has created, or else back to its subject.
fn back(scene: &Scene<'_>, action: &Action, draft: &Draft<'_>, is_done: bool) -> String {
    let volume: &str = draft.value("volume");
    match (action.id, is_done) {
        ("create" | "restore" | "undelete", true) => link("volume", &[("name", draft.value("new"))]),
        ("delete", true) if draft.value("snapshots") == "keep-snapshots" => "kept".to_owned(),
        ("restore" | "delete-snapshot", _) if scene.volume(volume).is_none() => "kept".to_owned(),
        _ if scene.volume(volume).is_some() => link("volume", &[("name", volume)]),
        _ => section(action).0.to_owned(),
    }
}

fn alert(heading: &str, complaint: &Complaint) -> Markup {
    html! {
        section .card .critical role="alert" {
            h2 { (heading) }
            p { (prose(&complaint.sentence)) }
            @if !complaint.advice.is_empty() {
                details { summary { "What the command said" } @for text in &complaint.advice { p { (prose(text)) } } }
            }
        }
    }
}

/// An error with a "Back" button, shown instead of a form.
fn dead_end(action: &Action, heading: &str, why: &str) -> Markup {
    html! { (alert(heading, &Complaint::new(why))) p { a .button href=(section(action).0) { "Back" } } }
}

fn forbidden(scene: &Scene<'_>, action: &Action) -> Option<Page> {
    let role: &str = scene.identity.filter(|_| !scene.may(action))?.role.word();
    let content: Markup = dead_end(
        action,
        "Not allowed",
        &format!("The role {role} does not allow this action"),
    );
    Some(page(scene, action, "", StatusCode::FORBIDDEN, &content))
}

pub(super) fn form(scene: &Scene<'_>) -> Page {
    match actions::named(scene.fields.get("action")) {
        Some(action) => open(scene, action, scene.fields, None),
        None => Page::missing("such action"),
    }
}

/// Shows a new form, below the reason why the previous submission was refused, if there was one.
fn open(scene: &Scene<'_>, action: &'static Action, fields: &Fields, refusal: Option<&Complaint>) -> Page {
    if let Some(page) = forbidden(scene, action) {
        return page;
    }
    match scene.dashboard.forms.open(&scene.dashboard.source, action, fields) {
        Ok(form) => {
            let content: Markup = html! {
                @if let Some(complaint) = refusal { (alert("Not done", complaint)) }
                (fill_in(scene, &form, &form.draft(fields)))
            };
            let status: StatusCode = refusal.map_or(StatusCode::OK, |_| StatusCode::UNPROCESSABLE_ENTITY);
            page(scene, action, &form.subject.name, status, &content)
        }
        Err(error) => {
            let status: StatusCode = match error.kind {
                Kind::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
                _ => StatusCode::NOT_FOUND,
            };
            let heading: &str = refusal.map_or("Not possible", |_| "Not done");
            page(scene, action, "", status, &dead_end(action, heading, &error.what))
        }
    }
}

fn field(input: &Input, value: &str) -> Markup {
    match input.kind {
        InputKind::Choice(all) => html! {
            fieldset {
                legend { (input.label) }
                @for (own, label) in all { label { input type="radio" name=(input.name) value=(own) checked[*own == value]; (label) } }
            }
        },
        _ => html! {
            label { (input.label) small { (input.hint) } input name=(input.name) value=(value) required autocomplete="off" autocapitalize="none"; }
        },
    }
}

fn fill_in(scene: &Scene<'_>, form: &Form, draft: &Draft<'_>) -> Markup {
    let Form { action, subject, .. } = form;
    let cancel = |label: &str| html! { a .button href=(back(scene, action, draft, false)) { (label) } };
    if let Some(obstacle) = &subject.obstacle {
        return html! { div .card .warning { p { b { (obstacle) } } (cancel("Back")) } };
    }
    html! {
        form .card .critical[action.destroys] method="post" action="do" data-preview {
            p { (action.about) @for remark in &subject.remarks { " " (prose(remark)) } }
            @for term in &subject.terms { p { b { (term) } } }
            input type="hidden" name="action" value=(action.id);
            input type="hidden" name="form" value=(form.token);
            @for input in draft.inputs() { (field(input, draft.value(input.name))) }
            div #preview { (scene.command(&draft.line())) }
            @if scene.dashboard.runner.is_some() {
                @if action.destroys {
                    label { "Type " code { (subject.name) } " to confirm" input name="confirm" required autocomplete="off" autocapitalize="none"; }
                }
                div .buttons { button .primary .danger[action.destroys] { (action.title) } (cancel("Cancel")) }
            } @else {
                p .quiet { "This dashboard is read-only. Copy the command, and run it yourself." }
            }
        }
        @if action.id == "drain" {
            h2 { "Impact of stopping it without a drain" }
            (what_if::consequences(scene, &subject.name))
        }
    }
}

/// The command of a form that is being filled in. No engine is asked for it.
pub(super) fn preview(scene: &Scene<'_>) -> Page {
    match scene.dashboard.forms.find(scene.fields) {
        Some(form) => Page::new(
            "",
            "Command",
            html! { div #preview { (scene.command(&form.draft(scene.fields).line())) } },
        ),
        None => Page::missing("such form"),
    }
}

/// The page for a submitted form that cannot run, because it has expired or the dashboard is read-only.
pub(super) fn rejected(scene: &Scene<'_>) -> Page {
    let Some(action) = actions::named(scene.fields.get("action")) else {
        return Page::missing("such action");
    };
    let (status, why): (StatusCode, &str) = match scene.dashboard.runner {
        None => (StatusCode::FORBIDDEN, "This dashboard is read-only"),
        Some(_) => (
            StatusCode::GONE,
            "This form has expired. If you have sent it before, the audit log has its result",
        ),
    };
    forbidden(scene, action).unwrap_or_else(|| page(scene, action, "", status, &dead_end(action, "Not done", why)))
}

/// The page with the result of a submitted form. Reloading it changes nothing.
pub(super) fn outcome(scene: &Scene<'_>) -> Page {
    let form: Option<Arc<Form>> = scene.dashboard.forms.find(scene.fields);
    let Some((form, Sent { fields, outcome })) = form.as_ref().and_then(|form| Some((form, form.sent.get()?))) else {
        return Page::missing("record of this form here any more, but the audit log has its result");
    };
    let draft: Draft<'_> = form.draft(fields);
    let onward =
        |is_done: bool| html! { a .button .primary href=(back(scene, form.action, &draft, is_done)) { "Continue" } };
    let content: Markup = match outcome {
        Outcome::Refused(complaint) => return open(scene, form.action, fields, Some(complaint)),
        Outcome::Unconfirmed(complaint) => html! {
            (alert("Not confirmed", complaint))
            p { "It may still take effect. Check before you repeat it." }
            p { (onward(false)) }
        },
        Outcome::Done(_) if !scene.fields.get("again").is_empty() => html! {
            section .card .notice {
                h2 { "Already sent" }
                p { "This form has run its command before, and does not repeat it." }
                (scene.command(&draft.line()))
                (onward(true))
            }
        },
        Outcome::Done(printed) => html! {
            section .card .good { h2 { "Done" } (scene.command(&draft.line())) pre tabindex="0" { (printed) } (onward(true)) }
        },
    };
    page(scene, form.action, &form.subject.name, StatusCode::OK, &content)
}
