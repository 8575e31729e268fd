//! `cairn snapshot …`: requests a change, then waits until it has taken effect.

use cairn_api::control::{self, SnapshotState};
use cairn_client::{Client, Pauses};
use std::cell::RefCell;

use super::{bin, creation, wait};
use crate::args::{Compared, SnapshotArgs, SnapshotCreateArgs, SnapshotDeleteArgs, SnapshotDiffArgs, SnapshotListArgs};
use crate::context::Context;
use crate::error::{CliError, Kind};
use crate::progress::Waiting;
use crate::views::{SnapshotDeletedView, SnapshotDiffView, SnapshotListView, SnapshotView};

/// Adds to a "not found" error the commands that list snapshots and volumes.
fn list_remedy(error: CliError) -> CliError {
    if error.kind == Kind::NotFound {
        error.with_remedy("`cairn snapshot list` shows the snapshots there are, `cairn volume list` the volumes")
    } else {
        error
    }
}

/// `cairn snapshot create`.
pub(crate) async fn create(context: &Context, args: &SnapshotCreateArgs) -> Result<(), CliError> {
    let name = &args.name;
    let [volume] = &args.volumes[..] else {
        return create_together(context, args).await;
    };
    let request = control::CreateSnapshotRequest {
        volume: volume.clone(),
        name: name.clone(),
        freeze: freeze(args).into(),
        request_id: creation::snapshot_request(context, volume, name, args.keep_existing).await?,
        ..Default::default()
    };
    let what = format!("cannot make snapshot '{name}' of volume '{volume}'");
    let created = context.call(&what, async |client| client.create_snapshot(request.clone()).await);
    let mut snapshot = created
        .await
        .map_err(|error| creation::explained(list_remedy(error), &request.request_id))?;
    let waiting = Waiting::start();
    let mut pauses = Pauses::start();
    while !args.no_wait && snapshot.state() == SnapshotState::Creating {
        waiting.say(format!(
            "snapshot {name}: the leader of volume {volume} has not made it yet"
        ));
        if context.engines.is_over() {
            return Err(context.engines.too_late(
                &format!("snapshot '{name}' of volume '{volume}' is accepted but not made"),
                "the volume's leader has not made it",
                "check `cairn volume show`; to keep waiting, run the command with --keep-existing",
            ));
        }
        pauses.next().await;
        match get(context, volume, name).await {
            Err(_) if context.engines.is_over() => {}
            polled => snapshot = polled?,
        }
    }
    drop(waiting);
    if snapshot.state() == SnapshotState::Deleting {
        return Err(CliError::failed(
            format!("{what}: it was deleted meanwhile"),
            "run the command again",
        ));
    }
    context.output.show(&SnapshotView::new(&snapshot))
}

const fn freeze(args: &SnapshotCreateArgs) -> control::Freeze {
    if args.no_freeze {
        control::Freeze::Never
    } else {
        control::Freeze::Unspecified
    }
}

/// Creates a group snapshot of several volumes. The cluster answers when all snapshots exist, or none does.
async fn create_together(context: &Context, args: &SnapshotCreateArgs) -> Result<(), CliError> {
    let request = control::CreateSnapshotsTogetherRequest {
        volumes: args.volumes.clone(),
        name: args.name.clone(),
        freeze: freeze(args).into(),
        request_id: creation::snapshot_request(context, &args.volumes[0], &args.name, args.keep_existing).await?,
        actor: control::Actor::Unspecified.into(),
    };
    let count = args.volumes.len();
    let what = format!("cannot create group snapshot '{}' of {count} volumes", args.name);
    let created = context.call(&what, async |client| {
        client.create_snapshots_together(request.clone()).await
    });
    let reply = created
        .await
        .map_err(|error| creation::explained(list_remedy(error), &request.request_id))?;
    context.output.show(&SnapshotListView::new(&reply.snapshots))
}

async fn get(context: &Context, volume: &str, name: &str) -> Result<control::Snapshot, CliError> {
    let request = control::GetSnapshotRequest {
        volume: volume.to_owned(),
        name: name.to_owned(),
    };
    let what = format!("cannot show snapshot '{name}' of volume '{volume}'");
    let found = context.call(&what, async |client| client.get_snapshot(request.clone()).await);
    found.await.map_err(list_remedy)
}

/// `cairn snapshot show`.
pub(crate) async fn show(context: &Context, args: &SnapshotArgs) -> Result<(), CliError> {
    let (volume, name) = args.named()?;
    let snapshot = get(context, volume, name).await?;
    context.output.show(&SnapshotView::new(&snapshot))
}

/// `cairn snapshot list`.
pub(crate) async fn list(context: &Context, args: &SnapshotListArgs) -> Result<(), CliError> {
    let request = control::ListSnapshotsRequest {
        volume: args.volume.clone().unwrap_or_default(),
        ..control::ListSnapshotsRequest::default()
    };
    let listed = context.call("cannot list snapshots", async |client| {
        client.list_snapshots(request.clone()).await
    });
    let mut list = SnapshotListView::new(&listed.await.map_err(list_remedy)?.snapshots);
    let claims = context.claims().await;
    list.snapshots.retain_mut(|snapshot| {
        snapshot.claim = claims.get(&snapshot.volume).cloned();
        context.shows(snapshot.claim.as_deref())
    });
    context.output.show(&list)
}

/// `cairn snapshot diff`.
pub(crate) async fn diff(context: &Context, args: &SnapshotDiffArgs) -> Result<(), CliError> {
    let Compared { volume, from, to } = args.compared()?;
    let what = match from {
        Some(from) => format!("cannot list the changes from snapshot '{from}' of volume '{volume}' to '{to}'"),
        None => format!("cannot list the allocated blocks of snapshot '{to}' of volume '{volume}'"),
    };
    let received: RefCell<Vec<control::DiffSnapshotsReply>> = RefCell::default();
    let all = context.engines.call(&what, async |client| {
        // The parts received before an engine failed are valid, so a retry resumes after them.
        let first_byte = received.borrow().last().map_or(0, |part| part.next_byte);
        let request = control::DiffSnapshotsRequest {
            volume: volume.to_owned(),
            from: from.unwrap_or_default().to_owned(),
            to: to.to_owned(),
            first_byte,
        };
        let mut parts = client.diff_snapshots(request).await?.into_inner();
        while let Some(part) = parts.message().await? {
            received.borrow_mut().push(part);
        }
        Ok(())
    });
    all.await.map_err(list_remedy)?;
    let view = SnapshotDiffView::new(volume, from, to, &received.into_inner());
    context.output.show(&view)
}

/// `cairn snapshot delete`.
pub(crate) async fn delete(context: &Context, args: &SnapshotDeleteArgs) -> Result<(), CliError> {
    let (volume, name) = args.snapshot.named()?;
    if let Some(id) = args.id {
        crate::compat::check_id(name, get(context, volume, name).await?.snapshot_id, id)?;
    }
    let seen_ids: Option<(u64, u64)> = present_ids(context, volume, name).await;
    let request = control::DeleteSnapshotRequest {
        check_loss: true,
        now: args.now,
        volume: volume.to_owned(),
        name: name.to_owned(),
        // A repeated request must not delete a snapshot that has taken the name meanwhile.
        snapshot_id: args.id.or_else(|| seen_ids.map(|(_, id)| id)).unwrap_or(0),
    };
    let what = format!("cannot delete snapshot '{name}' of volume '{volume}'");
    let deleted = bin::send_deletion(context, &what, async |client| {
        client.delete_snapshot(request.clone()).await
    });
    let until_unix_s: u64 = match deleted.await {
        Ok(reply) => {
            if !reply.warning.is_empty() {
                crate::output::remark(&format!("warning: {}", reply.warning));
            }
            reply.binned_until_unix_s
        }
        Err(error) if let Some(ids) = seen_ids.filter(|_| error.kind == Kind::NotFound) => {
            bin::after_lost_reply(context, ids, args.now, error).await?
        }
        Err(error) => return Err(list_remedy(error)),
    };
    if !args.no_wait {
        wait_until_gone(context, volume, name, seen_ids).await?;
    }
    context.output.show(&SnapshotDeletedView {
        in_bin_until: (until_unix_s > 0).then(|| cairn_backup::time_text(until_unix_s)),
        volume: volume.to_owned(),
        name: name.to_owned(),
        complete: !args.no_wait,
    })
}

/// The IDs of the volume and of its snapshot, if an engine answers without retries.
async fn present_ids(context: &Context, volume: &str, name: &str) -> Option<(u64, u64)> {
    let request = control::GetSnapshotRequest {
        volume: volume.to_owned(),
        name: name.to_owned(),
    };
    let ask = async |client: &mut Client| client.get_snapshot(request.clone()).await;
    let snapshot: control::Snapshot = context.engines.glance(ask).await?.into_inner();
    Some((snapshot.volume_id, snapshot.snapshot_id))
}

async fn wait_until_gone(context: &Context, volume: &str, name: &str, ids: Option<(u64, u64)>) -> Result<(), CliError> {
    let progress: String = format!("snapshot {name}: the leader of volume {volume} has not deleted it yet");
    let unfinished: String =
        format!("the deletion of snapshot '{name}' of volume '{volume}' is accepted but not complete");
    let remedy: &str = "the deletion continues once the volume has a leader; --no-wait does not wait for that";
    let poll = async || -> Result<Option<()>, CliError> {
        let found: control::Snapshot = get(context, volume, name).await?;
        let is_namesake: bool = ids.is_some_and(|ids| ids != (found.volume_id, found.snapshot_id));
        Ok(is_namesake.then_some(()))
    };
    wait::until_gone(context, poll, &progress, &unfinished, remedy)
        .await
        .map(drop)
}
