//! `cairn disk remove`.

use std::time::{Duration, Instant};

use cairn_api::control;

use super::disk;
use crate::args::RemoveDiskArgs;
use crate::context::Context;
use crate::error::{CliError, Kind};
use crate::output::remark;
use crate::progress::Waiting;
use crate::views::{DiskRemovalView, DiskView};

/// The pause between two polls of the removal's progress.
const PAUSE: Duration = Duration::from_millis(500);
/// How long the engine gets to close the disk, once the cluster is done with it.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(4);

/// `cairn disk remove`.
pub(crate) async fn remove(context: &Context, args: &RemoveDiskArgs) -> Result<(), CliError> {
    let request = control::RemoveDiskRequest {
        disk_id: disk::resolve(context, &args.disk).await?,
        cancel: args.cancel,
        force: args.force,
    };
    let id: &str = &request.disk_id;
    let doing: String = format!(
        "cannot {} disk '{}'",
        if args.cancel { "keep" } else { "remove" },
        args.disk
    );
    if id.is_empty() {
        let remedy: &str = "delete its [[disk]] section from the engine's configuration, and restart the engine";
        return Err(CliError::new(
            Kind::NotFound,
            format!("{doing}: it cannot be read, and is not in the cluster"),
            remedy,
        ));
    }
    let ask = || context.call(&doing, async |client| client.remove_disk(request.clone()).await);
    let begun: control::DiskRemoval = ask().await?;
    for volume in &begun.drops_donors_of {
        remark(&format!(
            "warning: volume '{volume}' has lost blocks, and its former replica on this disk is dropped, after a last attempt to read them from it"
        ));
    }
    let mut view = DiskRemovalView::new(&request, begun);
    let waiting = Waiting::start();
    while !view.done && !args.no_wait && !args.cancel {
        waiting.say(view.progress());
        if context.engines.is_over() {
            let remedy: &str = "the removal continues; run the same command to keep waiting, or use --cancel";
            return Err(context.engines.too_late(
                &format!("disk '{}' is not empty", args.disk),
                &view.progress(),
                remedy,
            ));
        }
        tokio::time::sleep(PAUSE).await;
        if is_cancelled(context, id).await {
            return Err(CliError::failed(
                format!("the removal of disk '{}' was cancelled", args.disk),
                "`cairn audit` shows by whom",
            ));
        }
        match ask().await {
            Err(_) if context.engines.is_over() => {}
            answer => view = DiskRemovalView::new(&request, answer?),
        }
    }
    view.closed = view.done && is_closed_soon(context, id).await;
    drop(waiting);
    context.output.show(&view)
}

/// Whether somebody has cancelled the removal. Polling repeats the request, which would then restart it.
async fn is_cancelled(context: &Context, id: &str) -> bool {
    context.cluster().await.is_ok_and(|status| {
        !status.meta_leader.is_empty()
            && !status.leaving_disk_ids.iter().any(|leaving| leaving == id)
            && !status
                .replacements
                .iter()
                .any(|known| known.old_disk_id == id && known.done)
    })
}

async fn is_closed_soon(context: &Context, id: &str) -> bool {
    let begun: Instant = Instant::now();
    while begun.elapsed() < CLOSE_TIMEOUT && !context.engines.is_over() {
        let disk: Option<DiskView> = disk::find(context, id).await;
        if disk.is_none_or(|disk| disk.replicas.is_none()) {
            return true;
        }
        tokio::time::sleep(PAUSE).await;
    }
    false
}
