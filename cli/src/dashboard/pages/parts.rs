//! What several pages show: links, figures, states and commands.

use cairn_api::control::DiskCondition;
use cairn_api::control::Load;
use cairn_api::status::VolumeHealth;
use cairn_api::units::ByteSize;
use cairn_client::calls::nature;
use cairn_client::problems::Severity;
use maud::{Markup, html};

use super::Scene;
use crate::dashboard::actions::{self, Action};
use crate::views::{DiskStatus, DiskView, ProblemView, VolumeView};

/// The placeholder for a missing value.
pub(super) const NOTHING: &str = "–";

pub(super) const WITNESS: &str = "A witness is the third vote of a volume with two replicas. It has no copy of the data, and stores only the writes that an offline replica misses.";

/// Renders text, with the parts in backticks as code.
pub(super) fn prose(text: &str) -> Markup {
    html! { @for (index, part) in text.split('`').enumerate() { @if index % 2 == 0 { (part) } @else { code { (part) } } } }
}

/// The relative URL of `page` with a query. Empty fields are left out.
pub(super) fn link(page: &str, fields: &[(&str, &str)]) -> String {
    let mut query = url::form_urlencoded::Serializer::new(String::new());
    query.extend_pairs(fields.iter().filter(|(_, value)| !value.is_empty()));
    format!("{page}?{}", query.finish()).trim_end_matches('?').to_owned()
}

/// Formats a number with commas between thousands.
pub(super) fn number(value: usize) -> String {
    match value {
        ..1000 => value.to_string(),
        _ => format!("{},{:03}", number(value / 1000), value % 1000),
    }
}

#[expect(clippy::cast_possible_truncation, reason = "it is rounded, and saturates")]
pub(super) fn rate(per_s: f64) -> String {
    if per_s > 0.0 && per_s < 9.95 {
        format!("{per_s:.1}")
    } else {
        number(per_s.round() as usize)
    }
}

#[expect(clippy::cast_possible_truncation, reason = "it saturates")]
pub(super) fn bytes(value: f64) -> String {
    ByteSize(value as u64).to_string()
}

/// Bytes per second, in at most three digits.
pub(super) fn throughput(per_s: f64) -> String {
    let (mut value, mut unit): (f64, &str) = (per_s, "B");
    for larger in ["KiB", "MiB", "GiB", "TiB"] {
        if value >= 999.5 {
            (value, unit) = (value / 1024.0, larger);
        }
    }
    format!("{} {unit}/s", rate(value))
}

pub(super) fn latency(seconds: f64) -> String {
    match seconds * 1e3 {
        ms if ms >= 1000.0 => format!("{seconds:.1} s"),
        ms if ms >= 9.95 || ms == 0.0 => format!("{ms:.0} ms"),
        ms if ms >= 1.0 => format!("{ms:.1} ms"),
        ms => format!("{ms:.2} ms"),
    }
}

/// The mean latency in seconds; `None` without requests.
pub(super) fn mean(seconds: f64, requests: f64) -> Option<f64> {
    (requests > 0.0).then(|| seconds / requests)
}

pub(super) fn mean_of(load: &Load) -> Option<f64> {
    mean(load.read_seconds + load.write_seconds, load.reads + load.writes)
}

pub(super) fn or_nothing(text: Option<String>) -> String {
    text.unwrap_or_else(|| NOTHING.to_owned())
}

/// A coloured status label. The word carries the meaning even without the colour.
pub(super) fn badge(tone: &str, word: &str) -> Markup {
    html! { span class={ "badge " (tone) } { (word) } }
}

/// Degraded volumes are red everywhere, although their alert is only a warning.
pub(super) fn problem_tone(id: &str, severity: Severity) -> &'static str {
    if id == "VolumesDegraded" {
        health_tone(VolumeHealth::Degraded.name())
    } else {
        severity.word()
    }
}

/// The colour of the most urgent problem, if there is any.
pub(super) fn worst_tone(problems: &[ProblemView]) -> Option<&'static str> {
    let tones = || {
        problems
            .iter()
            .map(|problem| problem_tone(problem.id, problem.severity))
    };
    tones().find(|tone| *tone == "critical").or_else(|| tones().next())
}

pub(super) fn severity(id: &str, severity: Severity) -> Markup {
    badge(problem_tone(id, severity), severity.word())
}

pub(super) fn health_tone(health: &str) -> &'static str {
    match VolumeHealth::parse(health) {
        Some(VolumeHealth::Healthy) => "good",
        Some(VolumeHealth::Degraded | VolumeHealth::Corrupt) => "critical",
        Some(VolumeHealth::Unavailable) => "critical solid",
        _ => "notice",
    }
}

pub(super) fn health(volume: &VolumeView) -> Markup {
    html! {
        (badge(health_tone(&volume.health), &volume.health))
        @if volume.lost.is_some() { " " (badge("critical solid", "lost blocks")) }
    }
}

pub(super) fn disk_state(disk: &DiskView) -> Markup {
    let words: String = disk.state_words();
    let (word, why): (&str, &str) = words.split_once(": ").unwrap_or((&words, ""));
    let tone: &str = match disk.status {
        _ if disk.given_up.is_some() => "notice",
        DiskStatus::Reported(DiskCondition::Ok) if disk.leaving => "notice",
        DiskStatus::Reported(DiskCondition::Ok) => "good",
        DiskStatus::Reported(DiskCondition::FillingUp) => "warning",
        DiskStatus::Reported(
            DiskCondition::NearlyFull | DiskCondition::Full | DiskCondition::Failed | DiskCondition::Unresponsive,
        )
        | DiskStatus::Missing => "critical",
        _ => "notice",
    };
    html! { (badge(tone, word.trim_start_matches("ok, "))) @if !why.is_empty() { small { (why) } } }
}

/// Renders a path with line break opportunities after its slashes.
pub(super) fn path(text: &str) -> Markup {
    html! { @for part in text.split_inclusive('/') { (part) wbr; } }
}

/// A link to a volume's page, labelled with its PVC if it has one.
pub(super) fn volume_link(volume: &VolumeView) -> Markup {
    html! { a href=(link("volume", &[("name", &volume.name)])) { (path(volume.title())) } }
}

/// A stacked bar of `parts`, each with its colour class. It is decorative: the text beside it has the numbers.
pub(super) fn bar(parts: &[(&str, u64)], whole: u64) -> Markup {
    let percent = |part: u64| format!("{:.1}%", part as f64 * 100.0 / whole.max(1) as f64);
    let starts = parts
        .iter()
        .scan(0, |sum, (_, part)| Some(std::mem::replace(sum, *sum + part)));
    html! {
        svg .bar aria-hidden="true" {
            @for ((tone, part), start) in parts.iter().zip(starts) { rect class=(tone) x=(percent(start)) width=(percent(*part)) height="100%" {} }
        }
    }
}

/// A usage bar that changes colour at 80 % and at 90 %.
pub(super) fn fullness(used: u64, capacity: u64) -> Markup {
    let tone: &str = match (used * 100).checked_div(capacity) {
        Some(90..) => "critical",
        Some(80..) => "warning",
        _ => "first",
    };
    bar(&[(tone, used)], capacity)
}

/// A headline number with its label, and details below it.
pub(super) fn figure(name: &str, value: &str, below: &Markup) -> Markup {
    html! { div { dt { (name) } dd { b { (value) } (below) } } }
}

impl Scene<'_> {
    /// A command, with a button that copies it.
    pub(super) fn command(&self, line: &str) -> Markup {
        let line: String = line
            .strip_prefix("cairn ")
            .map_or_else(|| line.to_owned(), |rest| format!("{} {rest}", self.dashboard.program));
        html! {
            div .command {
                // Each word is a span, so that lines break between words where possible.
                code { @for (index, word) in line.split(' ').enumerate() { @if index > 0 { " " } span { (word) } } }
                button type="button" data-copy aria-label={ "Copy " (line) } { "Copy" }
            }
        }
    }

    pub(super) fn may(&self, action: &Action) -> bool {
        self.identity
            .is_none_or(|identity| nature(action.call).is_for(identity.role))
    }

    /// A button that opens an action's form, if the user's role allows the action. `of` names the subject for screen
    /// readers.
    pub(super) fn action(&self, id: &str, label: &str, of: &str, fields: &[(&str, &str)]) -> Markup {
        let target: String = link("do", &[&[("action", id)], fields].concat());
        html! {
            @if let Some(action) = actions::named(id).filter(|action| self.may(action)) {
                a .button .danger[action.destroys] href=(target) { (label) @if !of.is_empty() { span .unseen { " " (of) } } }
            }
        }
    }

    pub(super) fn volume(&self, name: &str) -> Option<&VolumeView> {
        let volumes: &[VolumeView] = &self.state.cluster.volumes;
        volumes
            .binary_search_by(|volume| volume.name.as_str().cmp(name))
            .ok()
            .map(|index| &volumes[index])
    }

    /// The cluster's disks, except removed ones and those of lost nodes.
    pub(super) fn disks(&self) -> impl Iterator<Item = &DiskView> {
        let nodes = self.state.cluster.nodes.iter().filter(|node| !node.gone);
        nodes
            .flat_map(|node| &node.disks)
            .filter(|disk| disk.status != DiskStatus::Removed)
    }

    /// The mean latency of a disk's durable writes, in seconds.
    pub(super) fn disk_latency(&self, id: &str) -> Option<f64> {
        self.state.disks.get(id)?.write_seconds
    }

    /// One page of a long list, and the links to the previous and next pages. The links keep `query`.
    pub(super) fn page_of<'a, T>(
        &self,
        all: &'a [T],
        length: usize,
        page: &str,
        query: &[(&str, &str)],
    ) -> (&'a [T], Markup) {
        let last: usize = all.len().div_ceil(length).max(1);
        let own: usize = self.fields.get("page").parse().unwrap_or(1).clamp(1, last);
        let (start, end): (usize, usize) = ((own - 1) * length, all.len().min(own * length));
        let to = |other: usize| link(page, &[query, &[("page", &other.to_string())]].concat());
        let links: Markup = html! {
            @if last > 1 {
                nav .pages aria-label="More of this list" {
                    span { (number(start + 1)) " to " (number(end)) " of " (number(all.len())) }
                    @if own > 1 { a .button href=(to(own - 1)) rel="prev" { "Previous" } }
                    @if own < last { a .button href=(to(own + 1)) rel="next" { "Next" } }
                }
            }
        };
        (&all[start..end], links)
    }
}
