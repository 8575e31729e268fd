//! Nodes with their disks.

use cairn_api::units::ByteSize;
use maud::{Markup, html};

use super::parts::{badge, disk_state, fullness, latency, link, number, or_nothing, path};
use super::{Page, Scene};
use crate::views::{DiskView, NodeView, span};

const LENGTH: usize = 20;

pub(super) fn page(scene: &Scene<'_>) -> Page {
    let name: &str = scene.fields.get("name");
    let mut nodes: Vec<&NodeView> = scene
        .state
        .cluster
        .nodes
        .iter()
        .filter(|node| !node.gone && (name.is_empty() || node.name == name))
        .collect();
    nodes.sort_by_key(|node| node.reachable);
    let (shown, more): (&[&NodeView], Markup) = scene.page_of(&nodes, LENGTH, "nodes", &[]);
    let body: Markup = html! {
        div .heading {
            h1 { "Nodes " span .quiet { (number(nodes.len())) } }
            @if !name.is_empty() { div .actions { a .button href="nodes" { "Show all" } } }
        }
        @for node in shown { (card(scene, node)) }
        (more)
    };
    Page::new("Nodes", "Nodes", body)
}

fn card(scene: &Scene<'_>, node: &NodeView) -> Markup {
    let health = scene.state.health_of(node).cloned().unwrap_or_default();
    let state: Markup = match () {
        () if !node.reachable && health.silent_ms > 0 => badge(
            "critical",
            &format!("unreachable for {}", span(health.silent_ms / 1000)),
        ),
        () if !node.reachable => badge("critical", "unreachable"),
        () if health.isolated_ms > 0 => badge("critical", "no replication network"),
        () if health.retiring => badge("notice", "retiring"),
        () if health.permitted => badge("notice", "drained"),
        () if !health.holders.is_empty() => badge("notice", "being drained"),
        () => badge(if node.state == "ready" { "good" } else { "notice" }, &node.state),
    };
    let leads: bool = scene.state.cluster.meta_leader.as_ref() == Some(&node.name);
    let facts: [Option<String>; 5] = [
        Some(node.control_address.clone()),
        (!health.zone.is_empty()).then(|| format!("zone {}", health.zone)),
        (!health.rack.is_empty()).then(|| format!("rack {}", health.rack)),
        node.meta_member.then(|| {
            if leads {
                "leads the meta group"
            } else {
                "in the meta group"
            }
            .to_owned()
        }),
        node.version
            .as_ref()
            .map(|version| format!("version {version}"))
            .or_else(|| node.trouble().map(str::to_owned)),
    ];
    let own = [("node", node.name.as_str())];
    html! {
        section .card data-key=(node.node_id) {
            div .heading {
                h2 { (node.name) } (state)
                div .actions {
                    a .button href=(link("without", &own)) { "What if it fails?" span .unseen { " " (node.name) } }
                    @if health.holders.is_empty() { (scene.action("drain", "Drain", &node.name, &own)) }
                    @else { (scene.action("return", "End the drain", &node.name, &own)) }
                    (scene.action("add-disk", "Add a disk", &node.name, &own))
                }
            }
            p .quiet { (Vec::from_iter(facts.into_iter().flatten()).join(" · ")) }
            @if node.disks.is_empty() { p .quiet { "It has no disks, and only serves volumes of others." } } @else {
                table .disks {
                    thead { tr {
                        th scope="col" { "Disk" } th scope="col" { "State" } th scope="col" { "Used" }
                        th .number .wide scope="col" { "Replicas" } th .number scope="col" { "Latency" }
                        th scope="col" { span .unseen { "Actions" } }
                    } }
                    tbody { @for one in &node.disks { (disk(scene, one)) } }
                }
            }
        }
    }
}

fn disk(scene: &Scene<'_>, disk: &DiskView) -> Markup {
    let place: String = format!("{}:{}", disk.node, disk.path);
    html! {
        tr {
            th scope="row" { (path(&disk.path)) small { (ByteSize(disk.size_bytes)) @if let Some(pool) = &disk.pool { ", pool " (pool) } } }
            td { (disk_state(disk)) }
            td .gauge {
                (or_nothing(disk.used_percent().map(|percent| format!("{percent} %"))))
                (fullness(disk.used_bytes.unwrap_or(0), disk.capacity_bytes.unwrap_or(0)))
            }
            td .number .wide { (or_nothing(disk.replicas.map(|replicas| number(replicas as usize)))) }
            td .number { (or_nothing(scene.disk_latency(&disk.disk_id).map(latency))) }
            td { @if disk.given_up.is_none() { div .actions { (scene.action("replace-disk", "Replace", &place, &[("disk", &disk.disk_id)])) } } }
        }
    }
}
