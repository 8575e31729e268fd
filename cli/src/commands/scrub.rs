//! `cairn disk scrub`: starts a scrub, shows its progress, and optionally waits for it to finish.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use cairn_api::control::{self, ScrubAction};
use cairn_api::units::{BLOCK_BYTES, ByteSize};
use cairn_client::Pauses;
use tonic::Response;

use super::{disk, verify};
use crate::args::ScrubArgs;
use crate::context::Context;
use crate::error::{CliError, Kind, report};
use crate::output::remark;
use crate::progress::ByteBar;
use crate::views::{ClusterView, ScrubListView, ScrubView};

/// `cairn disk scrub`.
pub(crate) async fn scrub(context: &Context, args: &ScrubArgs) -> Result<(), CliError> {
    let Some(disk) = &args.disk else {
        let all: ScrubListView = list(context).await?;
        context.output.show(&all)?;
        refuse_differences(&all)?;
        // Losses that were repaired or overwritten since the last pass must not fail this command for days.
        return refuse_losses(all.disks.iter().filter(|view| !view.lost_volumes.is_empty()));
    };
    let request = control::ScrubDiskRequest {
        disk_id: disk::resolve(context, disk).await?,
        action: match args.stop {
            true => ScrubAction::Stop,
            false if args.surface => ScrubAction::BeginSurface,
            false => ScrubAction::Begin,
        }
        .into(),
        bytes_per_s: args.rate.map_or(0, |rate| rate.0),
    };
    let asked = Instant::now();
    let mut view = ask(context, &request).await?;
    if args.wait {
        view = wait(context, view).await?;
        require_ended(&view, asked)?;
    }
    let one = ScrubListView { disks: vec![view] };
    context.output.show(&one)?;
    if args.wait {
        refuse_differences(&one)?;
    }
    refuse_losses(one.disks.iter().filter(|_| args.wait))
}

/// A pass that was stopped, or whose engine has restarted, says nothing about the disk.
fn require_ended(view: &ScrubView, asked: Instant) -> Result<(), CliError> {
    let waited_s: u64 = asked.elapsed().as_secs();
    if view.last_ended_s_ago.is_some_and(|ago_s| ago_s <= waited_s) {
        return Ok(());
    }
    Err(CliError::failed(
        format!(
            "the scrub of disk {}:{} did not finish: it was stopped, or its engine has restarted",
            view.node, view.path
        ),
        "run the same command again",
    ))
}

/// Fails if the replicas of a volume on any of these disks differ, and names the volumes for which that is not known.
fn refuse_differences(all: &ScrubListView) -> Result<(), CliError> {
    let uncompared: BTreeSet<&String> = all.disks.iter().flat_map(|view| &view.uncompared_volumes).collect();
    for name in uncompared {
        remark(&format!(
            "Not all replicas of volume '{name}' were compared. `cairn volume verify {name}` says why."
        ));
    }
    let volumes = all.disks.iter().flat_map(|view| &view.differing_volumes);
    let volumes: BTreeMap<&String, &Vec<String>> = volumes.collect();
    verify::refuse_differences(
        volumes
            .into_iter()
            .map(|(name, nodes)| (name.as_str(), nodes.join(", "))),
    )
}

/// Fails if the last pass of any of these disks has found blocks that it could not repair, or if the disk lists any.
fn refuse_losses<'a>(disks: impl Iterator<Item = &'a ScrubView>) -> Result<(), CliError> {
    let loss = |view: &ScrubView| {
        let blocks: u64 = view.last.as_ref().map_or(0, |pass| pass.unrepairable);
        if blocks == 0 && view.lost_volumes.is_empty() {
            return None;
        }
        let names: String = Vec::from_iter(view.lost_volumes.iter().map(|name| format!("'{name}'"))).join(", ");
        let whose: String = match view.lost_volumes.len() {
            0 => {
                let damage: ByteSize = ByteSize(blocks * BLOCK_BYTES);
                return Some(format!(
                    "disk {}:{} has {damage} that could not be repaired",
                    view.node, view.path
                ));
            }
            1 => format!(", of volume {names}"),
            _ => format!(", of volumes {names}"),
        };
        let lost: String = match blocks {
            0 => "blocks".to_owned(),
            _ => ByteSize(blocks * BLOCK_BYTES).to_string(),
        };
        Some(format!("disk {}:{} has lost {lost}{whose}", view.node, view.path))
    };
    let losses: Vec<String> = disks.filter_map(loss).collect();
    if losses.is_empty() {
        return Ok(());
    }
    Err(CliError::failed(
        losses.join("; "),
        "`cairn volume show VOLUME` lists the ranges, and `cairn runbook BlocksLost` says what to do; if no volume is named, see `cairn disk list`",
    ))
}

/// The scrub progress of every disk. Disks that cannot be queried are reported on stderr.
async fn list(context: &Context) -> Result<ScrubListView, CliError> {
    let cluster = ClusterView::new(&context.cluster().await?);
    let mut disks = Vec::new();
    let mut skipped = 0;
    for node in &cluster.nodes {
        for disk in &node.disks {
            // Disks of unreachable nodes are skipped, so that they do not delay the list.
            let seen = match node.reachable {
                true => poll(context, &disk.disk_id).await.map_err(|error| report(&error)),
                false => Err(format!(
                    "disk {} of node {} is left out: the node's engine does not answer",
                    disk.disk_id, node.name
                )),
            };
            match seen {
                Ok(view) => disks.push(view),
                Err(reason) => {
                    skipped += 1;
                    remark(&reason);
                }
            }
        }
    }
    if disks.is_empty() && skipped > 0 {
        return Err(CliError::new(
            Kind::Unavailable,
            format!("none of {skipped} disks could be asked"),
            "start their engines; `cairn cluster status` shows which of them run",
        ));
    }
    Ok(ScrubListView { disks })
}

/// Fetches one disk's scrub progress, without retries.
async fn poll(context: &Context, disk: &str) -> Result<ScrubView, CliError> {
    let request = control::ScrubDiskRequest {
        disk_id: disk.to_owned(),
        ..control::ScrubDiskRequest::default()
    };
    let scrub = context
        .engines
        .call_once(
            &format!("cannot get the scrub progress of disk {disk}"),
            async |client| client.scrub_disk(request.clone()).await.map(Response::into_inner),
        )
        .await?;
    Ok(ScrubView::new(&scrub))
}

async fn ask(context: &Context, request: &control::ScrubDiskRequest) -> Result<ScrubView, CliError> {
    let scrub = context
        .call(&format!("cannot scrub disk {}", request.disk_id), async |client| {
            client.scrub_disk(request.clone()).await
        })
        .await?;
    Ok(ScrubView::new(&scrub))
}

/// Waits until the running scrub pass has ended.
async fn wait(context: &Context, begun: ScrubView) -> Result<ScrubView, CliError> {
    let mut view = begun;
    if let Some(pass) = view.running.as_ref().filter(|pass| pass.took_ms >= 1000) {
        remark(&format!(
            "A pass is running already, and does not read its first {} again. For a new one, use --stop first.",
            ByteSize(pass.bytes)
        ));
    }
    let mut bar = None;
    let mut shown = 0;
    let mut pauses = Pauses::start();
    while let Some(pass) = view.running.clone() {
        let what = || format!("reading {}:{}", view.node, view.path);
        bar.get_or_insert_with(|| ByteBar::start(view.expected_bytes, what()))
            .advance(pass.bytes.saturating_sub(shown));
        shown = pass.bytes;
        if context.engines.is_over() {
            return Err(context.engines.too_late(
                &format!("disk {} is being scrubbed but not", view.disk_id),
                &view.state(),
                "the scrub continues in the background; run the same command to keep waiting, with a longer --timeout if needed",
            ));
        }
        pauses.next().await;
        // Errors are ignored, since an engine may be briefly unreachable.
        if let Ok(seen) = poll(context, &view.disk_id).await {
            view = seen;
        }
    }
    Ok(view)
}
