//! The page that shows what would happen without a node. Each volume is listed under only one outcome, so that the
//! counts add up.

use std::collections::BTreeSet;

use maud::{Markup, html};

use super::parts::{WITNESS, figure, number, volume_link};
use super::{Page, Scene};
use crate::commands::node;
use crate::views::{FindingView, VolumeView, WhatIfView, count};

/// The most volumes that are listed by name for each consequence.
const NAMED_MAX: usize = 50;

/// This page does not refresh automatically, because each request makes the meta leader ask every engine for all its
/// replicas.
pub(super) fn page(scene: &Scene<'_>) -> Page {
    let name: &str = scene.fields.get("node");
    if scene.state.cluster.nodes.iter().all(|node| node.name != name) {
        return Page::missing("such node");
    }
    let title: String = format!("If node {name} fails now");
    let body: Markup = html! {
        div .heading { h1 { (title) } div .actions { (scene.action("drain", "Drain it", "", &[("node", name)])) } }
        (consequences(scene, name))
        (scene.command(&format!("cairn what-if --without {name}")))
    };
    Page {
        is_live: false,
        ..Page::new("Nodes", title, body)
    }
}

/// Volume names, grouped by how the node's failure would affect them.
#[derive(Default, PartialEq, Eq, Debug)]
struct Fates<'a> {
    stopped: Vec<&'a str>,
    degraded: Vec<&'a str>,
    rebuilt: Vec<&'a str>,
    without_witness: Vec<&'a str>,
}

fn volumes(findings: &[FindingView]) -> impl Iterator<Item = &str> {
    findings.iter().filter_map(|finding| finding.volume.as_deref())
}

impl<'a> Fates<'a> {
    fn new(prediction: &'a WhatIfView, loses_witness: impl Fn(&str) -> bool) -> Self {
        let unrestorable: BTreeSet<&str> = volumes(&prediction.unrestorable).collect();
        let (without_witness, others): (Vec<&str>, Vec<&str>) =
            volumes(&prediction.degraded).partition(|name| loses_witness(name));
        let (degraded, rebuilt): (Vec<&str>, Vec<&str>) =
            others.into_iter().partition(|name| unrestorable.contains(name));
        Self {
            stopped: volumes(&prediction.stopped).collect(),
            degraded,
            rebuilt,
            without_witness,
        }
    }
}

fn attached_to<'a>(scene: &'a Scene<'_>, node: &str) -> Vec<&'a str> {
    let is_here = |holder: &str| holder.trim_start_matches(cairn_api::client::FILE_SERVER_PREFIX) == node;
    let all = scene.state.cluster.volumes.iter();
    all.filter(|volume| volume.attached_to.as_deref().is_some_and(is_here))
        .map(|volume| volume.name.as_str())
        .collect()
}

fn list(scene: &Scene<'_>, names: &[&str]) -> Markup {
    html! {
        ul .names {
            @for name in names.iter().take(NAMED_MAX) { li { (scene.volume(name).map_or_else(|| html! { (name) }, volume_link)) } }
            @if names.len() > NAMED_MAX { li { "and " (number(names.len() - NAMED_MAX)) " more" } }
        }
    }
}

pub(super) fn consequences(scene: &Scene<'_>, node: &str) -> Markup {
    let asked = scene
        .dashboard
        .source
        .ask(async |engines| node::without(engines, vec![node.to_owned()]).await);
    let prediction: WhatIfView = match asked {
        Ok(prediction) => prediction,
        Err(error) => return html! { p .card .critical { (error.what) } },
    };
    let has_witness = |volume: &VolumeView| volume.replicas.iter().any(|own| own.witness && own.node == node);
    let fates = Fates::new(&prediction, |name| scene.volume(name).is_some_and(has_witness));
    let witness: String = format!("Both replicas stay, but neither may fail until there is a witness again. {WITNESS}");
    let attached: Vec<&str> = attached_to(scene, node);
    let kinds: [(&str, &str, &str, &[&str]); 5] = [
        (
            "Would stop",
            "critical",
            "They would lose quorum. A drain first moves the replicas that they need.",
            &fates.stopped,
        ),
        (
            "Would stay degraded",
            "warning",
            "They stay available with one replica less, which no other disk can take: add a node, or free up space.",
            &fates.degraded,
        ),
        (
            "Would be rebuilt",
            "",
            "They stay available. If the node stays offline, its replicas are rebuilt on others.",
            &fates.rebuilt,
        ),
        ("Would lose the witness", "", &witness, &fates.without_witness),
        (
            "Attached there",
            "",
            "Their clients have to move to another node.",
            &attached,
        ),
    ];
    let hit: BTreeSet<&str> = kinds.iter().flat_map(|kind| kind.3).copied().collect();
    let all = scene.state.cluster.volumes.iter();
    let unharmed: usize = all.filter(|volume| !hit.contains(volume.name.as_str())).count();
    let has_meta_group = |findings: &[FindingView]| findings.iter().any(|finding| finding.volume.is_none());
    html! {
        p .lead {
            @if prediction.stopped.is_empty() { "Nothing would stop." } @else { b { "Do not stop it without a drain." } }
            @if unharmed > 0 { " " (count(unharmed, "volume")) " would not be affected." }
            @if has_meta_group(&prediction.stopped) {
                " The meta group, which keeps the cluster's catalogue, would stop: nothing could be created, changed or rebuilt."
            } @else if has_meta_group(&prediction.degraded) {
                " The meta group, which keeps the cluster's catalogue, would go on with one member less."
            }
        }
        dl .figures .card { @for (title, .., names) in kinds { (figure(title, &number(names.len()), &html! {})) } }
        @for (title, tone, advice, names) in kinds.into_iter().filter(|kind| !kind.3.is_empty()) {
            section class={ "card " (tone) } { h2 { (title) } p { (advice) } (list(scene, names)) }
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_api::control::{Finding, WhatIfReply};

    use super::*;

    #[test]
    fn each_volume_has_one_fate_and_the_meta_group_is_no_volume() {
        let found = |names: &[&str]| -> Vec<Finding> {
            let finding = |name: &&str| Finding {
                volume: (*name).to_owned(),
                text: String::new(),
            };
            names.iter().map(finding).collect()
        };
        let prediction = WhatIfView::new(WhatIfReply {
            stopped: found(&["single"]),
            degraded: found(&["", "large", "small", "pair"]),
            unrestorable: found(&["", "large", "pair"]),
            ..WhatIfReply::default()
        });
        let expected = Fates {
            stopped: vec!["single"],
            degraded: vec!["large"],
            rebuilt: vec!["small"],
            without_witness: vec!["pair"],
        };
        assert_eq!(Fates::new(&prediction, |name| name == "pair"), expected);
    }
}
