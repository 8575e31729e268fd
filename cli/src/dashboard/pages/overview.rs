//! The overview page: the cluster's health, and the remedy for each problem.

use cairn_api::control::Load;
use cairn_api::status::VolumeHealth;
use cairn_api::units::ByteSize;
use maud::{Markup, html};

use super::parts::{
    badge, fullness, health_tone, latency, link, mean_of, number, or_nothing, problem_tone, rate, severity, throughput,
    volume_link, worst_tone,
};
use super::space::Space;
use super::{Page, Scene, changes, load, replicas};
use crate::cluster_state;
use crate::views::{ProblemView, VolumeView, count};

/// Problems shown on one page. An outage causes one for each node, so the list is paginated.
const PROBLEMS_MAX: usize = 12;
const BUSIEST: usize = 8;

pub(super) fn page(scene: &Scene<'_>) -> Page {
    let problems: &[ProblemView] = &scene.state.problems;
    let (shown, more): (&[ProblemView], Markup) = scene.page_of(problems, PROBLEMS_MAX, "./", &[]);
    let body: Markup = html! {
        @if let Some(tone) = worst_tone(problems) {
            h1 class={ "verdict " (tone) } { (count(problems.len(), "problem")) }
            ul .problems { @for one in shown { (problem(scene, one)) } }
            (more)
        } @else {
            h1 .verdict .good { "All is well" }
            p .lead { "All nodes are online, and no volume is degraded." }
        }
        (tiles(scene))
        (replicas::rebuilds(&scene.state.cluster.volumes))
        section .card {
            h2 { "Load" }
            (load::charts(&load::merge(scene.state.engines.iter().map(|engine| &engine.total)), None))
        }
        div .columns {
            section .card { h2 { "Busiest volumes" } (busiest(scene)) }
            section .card {
                h2 { "Changes of the last day" }
                (changes::list(scene, scene.cached.changes()))
                p { a href="changes" { "Full audit log" } }
            }
        }
    };
    Page::new("Overview", "Overview", body)
}

fn problem(scene: &Scene<'_>, problem: &ProblemView) -> Markup {
    html! {
        li class={ "card " (problem_tone(problem.id, problem.severity)) } {
            p { (severity(problem.id, problem.severity)) " " b { (problem.sentence) } }
            (scene.command(&problem.command))
            a href=(link("problem", &[("id", problem.id)])) { "What to do about " (problem.id) }
        }
    }
}

fn tiles(scene: &Scene<'_>) -> Markup {
    let volumes: &[VolumeView] = &scene.state.cluster.volumes;
    let states: Vec<Markup> = VolumeHealth::ALL
        .iter()
        .map(|health| health.name())
        .map(|health| (volumes.iter().filter(|volume| volume.health == health).count(), health))
        .filter(|(found, _)| *found > 0)
        .map(|(found, health)| badge(health_tone(health), &format!("{} {health}", number(found))))
        .collect();
    let nodes = || scene.state.cluster.nodes.iter().filter(|node| !node.gone);
    let (space, mut load): (Space, Load) = (Space::of(scene, scene.disks()), Load::default());
    scene
        .state
        .loads
        .values()
        .for_each(|more| cluster_state::add_load(&mut load, more));
    let tile = |to: &str, name: &str, value: &str, below: Markup| html! { li { a .card .tile href=(to) { span { (name) } b { (value) } (below) } } };
    html! {
        ul .tiles {
            (tile("volumes", "Volumes", &number(volumes.len()), html! { small { @for state in &states { (state) " " } } }))
            (tile("space", "Capacity used", &space.percent(), html! {
                (fullness(space.used, space.capacity))
                small { (space.forecast().unwrap_or_else(|| format!("{} of {}", ByteSize(space.used), ByteSize(space.capacity)))) }
            }))
            (tile("nodes", "Nodes online", &format!("{} of {}", nodes().filter(|node| node.reachable).count(), nodes().count()), html! {
                small { (count(scene.disks().count(), "disk")) }
            }))
            (tile("volumes?sort=requests", "IOPS", &rate(load.reads + load.writes), html! {
                small { (throughput(load.read_bytes + load.write_bytes)) @if let Some(each) = mean_of(&load) { ", " (latency(each)) " mean" } }
            }))
        }
    }
}

fn busiest(scene: &Scene<'_>) -> Markup {
    let all = scene.state.cluster.volumes.iter();
    let mut busy: Vec<(&VolumeView, &Load)> = all
        .filter_map(|volume| Some((volume, scene.state.loads.get(&volume.volume_id)?)))
        .collect();
    busy.sort_by(|(_, one), (_, other)| (other.reads + other.writes).total_cmp(&(one.reads + one.writes)));
    html! {
        @if busy.is_empty() { p .quiet { "No volume is being read or written." } } @else {
            table {
                thead { tr { th scope="col" { "Volume" } th .number scope="col" { "IOPS" } th .number scope="col" { "Latency" } th .number .wide scope="col" { "p99" } } }
                tbody {
                    @for (volume, load) in busy.iter().take(BUSIEST) {
                        tr {
                            th scope="row" { (volume_link(volume)) }
                            td .number { (rate(load.reads + load.writes)) }
                            td .number { (or_nothing(mean_of(load).map(latency))) }
                            td .number .wide { (or_nothing(load.p99_seconds.map(latency))) }
                        }
                    }
                }
            }
        }
    }
}
