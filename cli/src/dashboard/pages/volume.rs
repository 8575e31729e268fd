//! One volume: its load and what slows it, its space, its replicas, its snapshots and its recovery points.

use cairn_api::control::{EngineActivity, GetActivityRequest, GetVolumeRequest, Load, RecoveryPoint};
use cairn_api::holder::AttachedTo;
use cairn_api::status::VolumeHealth;
use cairn_api::units::ByteSize;
use cairn_backup::time_text;
use maud::{Markup, html};

use super::parts::{bar, figure, health, latency, link, mean, or_nothing, rate, throughput};
use super::{Page, Scene, backups, load, replicas, slowness, snapshots};
use crate::cluster_state;
use crate::error::CliError;
use crate::views::{LostView, VolumeView, count, size};

pub(super) fn page(scene: &Scene<'_>) -> Page {
    let Some(volume) = scene.volume(scene.fields.get("name")) else {
        return Page::missing("such volume");
    };
    let load: Load = scene.state.loads.get(&volume.volume_id).copied().unwrap_or_default();
    let id: String = volume.volume_id.to_string();
    let (causes, own) = (
        slowness::causes(scene, volume, &load),
        [("volume", volume.name.as_str()), ("id", id.as_str())],
    );
    let traffic = |name: &str, requests: f64, moved: f64, seconds: f64| {
        figure(
            name,
            &rate(requests),
            &html! { small { (throughput(moved)) @if let Some(each) = mean(seconds, requests) { ", " (latency(each)) " mean" } } },
        )
    };
    let body: Markup = html! {
        div .heading {
            h1 { (volume.title()) } (health(volume))
            div .actions {
                (scene.action("snapshot", "Snapshot", "", &own)) (scene.action("grow", "Expand", "", &own))
                (scene.action("limit", "Limit", "", &own)) (scene.action("delete", "Delete", "", &own))
            }
        }
        p .lead { (summary(volume)) }
        @if let Some(lost) = &volume.lost { (losses(scene, lost)) }
        @if !causes.is_empty() {
            section class={ "card " (if volume.health == VolumeHealth::Unavailable { "critical" } else { "warning" }) } {
                h2 { "Performance bottlenecks" }
                @for (sentence, command) in &causes { p { b { (sentence) } } (scene.command(command)) }
            }
        }
        section .card {
            h2 { "Load" }
            dl .figures {
                (traffic("Read IOPS", load.reads, load.read_bytes, load.read_seconds))
                (traffic("Write IOPS", load.writes, load.write_bytes, load.write_seconds))
                (figure("p99 latency", &or_nothing(load.p99_seconds.map(latency)), &html! {}))
                @let limits = volume.limits.words().unwrap_or_else(|| "none".to_owned());
                @let (first, second) = limits.split_once(", ").unwrap_or((&limits, ""));
                (figure("QoS limits", first, &html! { small { (second) } }))
            }
            (charts(scene, volume))
        }
        div .columns {
            section .card { h2 { "Space of each replica" } (space(volume)) }
            section .card { h2 { "Replicas" } (replicas::table(scene, volume)) }
        }
        section .card { h2 { "Snapshots" } (snapshots::of(scene, volume)) }
        section .card { h2 { "Recovery points" } (points(scene, volume, &own)) }
        p { a href=(link("changes", &own[..1])) { "Audit log of this volume" } }
    };
    Page::new("Volumes", volume.title(), body)
}

fn summary(volume: &VolumeView) -> String {
    let user: String = match volume.attached_to.as_deref() {
        None => "not attached".to_owned(),
        Some(user) if AttachedTo::of(user) == AttachedTo::Fence => "fenced".to_owned(),
        Some(user) => format!("attached to {user}"),
    };
    let parts: [Option<String>; 8] = [
        Some(ByteSize(volume.size_bytes).to_string()),
        volume.leader.is_some().then_some(user),
        volume
            .origin
            .as_ref()
            .and_then(|own| (own.backup && !own.whole).then(|| own.progress())),
        volume.replication.as_ref().map(ToString::to_string),
        volume.pool.as_ref().map(|pool| format!("pool {pool}")),
        volume.encryption.as_ref().map(|_| "encrypted".to_owned()),
        backups::age(volume).map(|age| format!("backed up {age}")),
        volume.claim.as_ref().map(|_| volume.name.clone()),
    ];
    Vec::from_iter(parts.into_iter().flatten()).join(" · ")
}

/// The card of lost blocks. The cached volume list has only the first ranges of each volume.
fn losses(scene: &Scene<'_>, lost: &LostView) -> Markup {
    let shown_bytes: u64 = lost.ranges.iter().map(|range| range.length_bytes).sum();
    html! {
        section .card .critical {
            h2 { "Lost blocks" }
            p { b { (lost.summary()) } ". No replica has an intact copy, so reads of these ranges fail." }
            table {
                caption .unseen { (count(lost.ranges.len(), "lost range")) }
                thead { tr { th .number scope="col" { "At byte" } th .number scope="col" { "Length" } th scope="col" { "In" } } }
                tbody {
                    @for range in &lost.ranges {
                        tr { td .number { (range.offset_bytes) } td .number { (ByteSize(range.length_bytes)) } td { (range.places()) } }
                    }
                }
            }
            @if shown_bytes < lost.bytes { p .quiet { "There are more: " code { "cairn volume show" } " lists them." } }
            (scene.command("cairn runbook BlocksLost"))
        }
    }
}

fn charts(scene: &Scene<'_>, volume: &VolumeView) -> Markup {
    let request = GetActivityRequest {
        volume_id: volume.volume_id,
        ..Default::default()
    };
    let activity = scene
        .dashboard
        .source
        .ask(async |engines| Ok(cluster_state::activity(engines, request).await));
    let engines: Vec<EngineActivity> = activity.unwrap_or_default().engines;
    load::charts(&load::merge(engines.iter().map(|engine| &engine.recent)), Some(volume))
}

/// The bar of a volume's space. Snapshots add to the data, so the total may exceed the volume's size.
fn space(volume: &VolumeView) -> Markup {
    let (data, kept): (u64, u64) = (volume.allocated_bytes.unwrap_or(0), volume.snapshot_bytes.unwrap_or(0));
    html! {
        (bar(&[("first", data), ("second", kept)], volume.size_bytes.max(data + kept)))
        dl .facts {
            dt { span .key .first { "Data" } } dd { (size(volume.allocated_bytes)) }
            dt { span .key .second { "Kept by snapshots" } } dd { (size(volume.snapshot_bytes)) }
            dt { "Size" } dd { (ByteSize(volume.size_bytes)) }
        }
    }
}

fn points(scene: &Scene<'_>, volume: &VolumeView, own: &[(&str, &str)]) -> Markup {
    if !volume.recovery_points {
        return html! {
            p .quiet { "They are off. With them, the volume can be reverted to an earlier minute without a snapshot." }
            (scene.action("points", "Turn them on", "", own))
        };
    }
    let request = GetVolumeRequest {
        name: volume.name.clone(),
    };
    let listed: Result<Vec<RecoveryPoint>, CliError> = scene.dashboard.source.ask(async |engines| {
        let reply = engines.call_once("They cannot be listed", async |client| {
            client.list_points(request.clone()).await
        });
        Ok(reply.await?.into_inner().points)
    });
    match listed.as_deref() {
        Err(error) => html! { p { (error.what) } },
        Ok(all) => html! {
            dl .facts {
                dt { "Points" } dd { (all.len()) }
                @for (name, point) in [("Oldest", all.first()), ("Newest", all.last())] {
                    dt { (name) } dd { (or_nothing(point.map(|point| time_text(point.unix_s)))) }
                }
                dt { "They keep" } dd { (ByteSize(all.iter().map(|point| point.kept_bytes).sum())) }
            }
            (scene.command(&format!("cairn volume points {}", volume.word())))
        },
    }
}
