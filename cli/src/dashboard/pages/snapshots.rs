//! Snapshots: those of a volume, and those that were kept when their volumes were deleted.

use std::cmp::Reverse;

use cairn_api::control::{ListSnapshotsRequest, Snapshot};
use cairn_backup::now_unix_s;
use maud::{Markup, html};

use super::{Page, Scene};
use crate::error::CliError;
use crate::views::{VolumeView, count, size, span};

const LENGTH: usize = 20;

/// Lists the snapshots of `volume`, or of all volumes if it is empty. The newest come first.
fn list(scene: &Scene<'_>, volume: &str) -> Result<Vec<Snapshot>, CliError> {
    let request = ListSnapshotsRequest {
        volume: volume.to_owned(),
        ..Default::default()
    };
    let mut all: Vec<Snapshot> = scene.dashboard.source.ask(async |engines| {
        let reply = engines.call_once("They cannot be listed", async |client| {
            client.list_snapshots(request.clone()).await
        });
        Ok(reply.await?.into_inner().snapshots)
    })?;
    all.sort_by_key(|snapshot| Reverse(snapshot.snapshot_id));
    Ok(all)
}

pub(super) fn of(scene: &Scene<'_>, volume: &VolumeView) -> Markup {
    let listed: Result<Vec<Snapshot>, CliError> = match volume.snapshots {
        Some(0) => Ok(Vec::new()),
        _ => list(scene, &volume.name),
    };
    match listed {
        Ok(all) if all.is_empty() => html! { p .quiet { "It has none." } },
        Ok(all) => table(scene, &all, Some(&volume.name)),
        Err(error) => html! { p { (error.what) } },
    }
}

/// The page of deleted volumes' snapshots. It does not refresh automatically, because the engines measure every
/// snapshot for it.
pub(super) fn kept(scene: &Scene<'_>) -> Page {
    let is_kept = |own: &Snapshot| {
        scene
            .volume(&own.volume)
            .is_none_or(|volume| volume.volume_id != own.volume_id)
    };
    let body: Markup = html! {
        h1 { "Snapshots of deleted volumes" }
        p .lead { "They never expire. They use space, and their volume's name stays in use until the last one is deleted." }
        div .card {
            @match list(scene, "").map(|all| Vec::from_iter(all.into_iter().filter(is_kept))) {
                Ok(all) if all.is_empty() => p .quiet { "There are none." },
                Ok(all) => (table(scene, &all, None)),
                Err(error) => p { (error.what) },
            }
        }
        (scene.command("cairn snapshot list"))
    };
    Page {
        is_live: false,
        ..Page::new("Volumes", "Snapshots of deleted volumes", body)
    }
}

/// The snapshot table on the page of `volume`, or with `None` on the page of deleted volumes' snapshots.
fn table(scene: &Scene<'_>, all: &[Snapshot], volume: Option<&str>) -> Markup {
    let page: &str = volume.map_or("kept", |_| "volume");
    let (shown, more): (&[Snapshot], Markup) =
        scene.page_of(all, LENGTH, page, &[("name", volume.unwrap_or_default())]);
    let now_s: u64 = now_unix_s();
    html! {
        table .items {
            caption .unseen { (count(all.len(), "snapshot")) }
            thead { tr {
                th scope="col" { "Name" } th .wide scope="col" { "Taken" } th .number scope="col" { "Deleting frees" }
                th scope="col" { span .unseen { "Actions" } }
            } }
            tbody {
                @for snapshot in shown {
                    @let id = snapshot.snapshot_id.to_string();
                    @let own = [("volume", snapshot.volume.as_str()), ("snapshot", snapshot.name.as_str()), ("id", id.as_str())];
                    @let name = volume.map_or_else(|| format!("{}@{}", snapshot.volume, snapshot.name), |_| snapshot.name.clone());
                    tr data-key=(id) {
                        th scope="row" { (name) }
                        td .wide {
                            @if snapshot.created_unix_s == 0 { "unknown" }
                            @else { (span(now_s.saturating_sub(snapshot.created_unix_s))) " ago" }
                        }
                        td .number { (size(snapshot.exclusive_bytes)) }
                        td { div .actions {
                            (scene.action("restore", "Restore", &name, &own)) (scene.action("delete-snapshot", "Delete", &name, &own))
                        } }
                    }
                }
            }
        }
        (more)
    }
}
