//! `cairn disk replace`: starts a disk replacement, and optionally waits for it to finish. The control API cancels a replacement whose new disk is the old one.

use cairn_api::control;
use cairn_client::Pauses;

use super::disk;
use crate::args::ReplaceArgs;
use crate::context::Context;
use crate::error::{CliError, Kind};
use crate::progress::StepBar;
use crate::views::{CancelledReplacementView, ReplacementView};

/// `cairn disk replace`.
pub(crate) async fn replace(context: &Context, args: &ReplaceArgs) -> Result<(), CliError> {
    let old: String = disk::resolve(context, &args.old).await?;
    let new: String = match args.new.as_ref().filter(|_| !args.cancel) {
        Some(new) => disk::resolve(context, new).await?,
        None => old.clone(),
    };
    if new == old && !args.cancel {
        return Err(CliError::new(
            Kind::Usage,
            format!("disk {old} cannot replace itself"),
            "reformat it to give it a new id; --cancel cancels a replacement",
        ));
    }
    if !args.force && !args.cancel {
        crate::compat::refuse_crowding(&context.cluster().await?, &old, &new)?;
    }
    let old_node: Option<String> = disk::find(context, &old).await.map(|disk| disk.node);
    let request = control::ReplaceDiskRequest {
        old_disk_id: old.clone(),
        new_disk_id: new,
        force: args.force,
    };
    let running: Option<control::Replacement> = match args.cancel {
        true => get(context, &old).await.ok(),
        false => None,
    };
    let doing: String = format!("cannot replace disk {old}");
    let asked = context.call(&doing, async |client| client.replace_disk(request.clone()).await);
    let begun: control::Replacement = match asked.await {
        Err(error) if args.cancel && error.kind == Kind::Usage => cancelled_earlier(context, &old, running).await?,
        answer => answer?,
    };
    if args.cancel {
        return context.output.show(&CancelledReplacementView {
            old_disk_id: old,
            cancelled: true,
            groups_done: begun.groups_done,
        });
    }
    let mut view = ReplacementView::new(&begun);
    if args.wait {
        view = wait(context, view).await?;
    }
    if let Some(name) = old_node {
        view.old_node = name;
    }
    context.output.show(&view)?;
    if view.last_copies.is_empty() {
        return Ok(());
    }
    Err(CliError::failed(
        format!("disk {old} is still needed: {}", view.last_copies.join("; ")),
        "keep it plugged in and its engine running; the same command succeeds once it is no longer needed",
    ))
}

/// Handles the refusal of a cancellation. If the disk's record has changed since `before`, the reply to an earlier attempt
/// was lost. A disk that is lost or being emptied has a record too, which no cancellation changes.
async fn cancelled_earlier(
    context: &Context,
    old: &str,
    before: Option<control::Replacement>,
) -> Result<control::Replacement, CliError> {
    let successor: Option<String> = match get(context, old).await {
        Ok(after) => Some(after.new_disk_id),
        Err(error) if error.kind == Kind::NotFound => None,
        Err(error) => return Err(error),
    };
    before
        .filter(|before| successor.as_ref() != Some(&before.new_disk_id))
        .ok_or_else(|| CliError::new(Kind::NotFound, format!("disk {old} is not being replaced"), ""))
}

/// Waits until no replica is left on the old disk.
async fn wait(context: &Context, begun: ReplacementView) -> Result<ReplacementView, CliError> {
    let mut view = begun;
    let bar = StepBar::start();
    let mut pauses = Pauses::start();
    while !view.done {
        bar.say(u64::from(view.groups_done), u64::from(view.groups), view.progress());
        if context.engines.is_over() {
            let (done, all, progress) = (view.groups_done, view.groups, view.progress());
            return Err(context.engines.too_late(
                &format!("disk {} is being replaced but not", view.old_disk_id),
                &format!("{done} of {all} groups moved; {progress}"),
                "the replacement continues in the background; run the same command to keep waiting, with a longer --timeout if needed",
            ));
        }
        pauses.next().await;
        // Other errors are ignored, since an engine may be briefly unreachable or out of date.
        match get(context, &view.old_disk_id).await {
            Ok(polled) => view = ReplacementView::new(&polled),
            Err(error) if error.kind == Kind::NotFound => {
                return Err(CliError::failed(
                    format!("the replacement of disk {} was cancelled", view.old_disk_id),
                    "`cairn audit` shows whether a user cancelled it; otherwise it was blocking a rebuild",
                ));
            }
            Err(_) => {}
        }
    }
    Ok(view)
}

async fn get(context: &Context, old: &str) -> Result<control::Replacement, CliError> {
    let request = control::GetReplacementRequest {
        old_disk_id: old.to_owned(),
    };
    context
        .call("cannot get the replacement's progress", async |client| {
            client.get_replacement(request.clone()).await
        })
        .await
}
