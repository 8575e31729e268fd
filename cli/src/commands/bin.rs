//! `cairn bin`, and undeleting volumes and snapshots.

use std::sync::atomic::{AtomicBool, Ordering};

use cairn_api::control::{BinEntries, BinEntry, ListBinRequest, UndeleteRequest};
use cairn_client::Client;
use tonic::{Code, Response, Status};

use crate::args::{BinCommand, UndeleteArgs};
use crate::context::Context;
use crate::error::{CliError, Kind};
use crate::output::{confirms, remark};
use crate::views::{BinEntryView, BinView, View as _};

/// The most bin entries that one request deletes.
const PURGED_MAX: usize = 50;

/// Lists the bin. With the `name` of a volume or of its PVC, lists only that volume and its snapshots.
async fn entries(context: &Context, name: Option<&str>) -> Result<Vec<BinEntry>, CliError> {
    let list = async |client: &mut Client| client.list_bin(ListBinRequest::default()).await;
    let mut entries: Vec<BinEntry> = context.call("cannot list the bin", list).await?.entries;
    entries.retain(|own| context.shows(Some(&own.claim)));
    if let Some(name) = name {
        let (volume, snapshot): (&str, Option<&str>) = name
            .split_once('@')
            .map_or((name, None), |(volume, rest)| (volume, Some(rest)));
        let claim: String = context
            .claims_in
            .as_ref()
            .map_or_else(|| volume.to_owned(), |namespace| format!("{namespace}/{volume}"));
        entries.retain(|own| {
            (own.volume == volume || (own.claim == claim && !claim.is_empty()))
                && snapshot.is_none_or(|name| own.snapshot_id != 0 && own.snapshot == name)
        });
    }
    Ok(entries)
}

fn not_there(name: &str) -> CliError {
    CliError::new(
        Kind::NotFound,
        format!("'{name}' is not in the bin"),
        "`cairn bin list` shows what is",
    )
}

/// Sends a deletion that names an ID. If a repeated request is refused because another object has the name, the one with
/// that ID is gone, and the error is "not found".
pub(super) async fn send_deletion<T>(
    context: &Context,
    doing: &str,
    request: impl AsyncFn(&mut Client) -> Result<Response<T>, Status>,
) -> Result<T, CliError> {
    let was_sent = AtomicBool::new(false);
    let ask = async |client: &mut Client| {
        let is_repeated: bool = was_sent.swap(true, Ordering::Relaxed);
        match request(client).await {
            Err(status) if is_repeated && status.code() == Code::AlreadyExists => {
                remark(&format!("warning: {}, and is not deleted", status.message()));
                Err(Status::not_found(status.message()))
            }
            answer => answer,
        }
    };
    context.call(doing, ask).await
}

/// Handles "not found" from the deletion of something that existed a moment before: an earlier attempt, whose reply was
/// lost, has deleted it. Returns when it expires from the bin, or 0. For a volume, `snapshot_id` is 0.
///
/// If the deletion was to be permanent but the bin has the entry, somebody else has deleted it, and `not_found` is
/// returned.
pub(super) async fn after_lost_reply(
    context: &Context,
    (volume_id, snapshot_id): (u64, u64),
    is_permanent: bool,
    not_found: CliError,
) -> Result<u64, CliError> {
    let all: Vec<BinEntry> = entries(&context.renewed(), None).await?;
    let is_meant = |own: &&BinEntry| own.volume_id == volume_id && own.snapshot_id == snapshot_id;
    match all.iter().find(is_meant) {
        None => Ok(0),
        Some(_) if is_permanent => Err(not_found),
        Some(entry) => Ok(entry.until_unix_s),
    }
}

pub(crate) async fn run(context: &Context, command: &BinCommand) -> Result<(), CliError> {
    let BinCommand::Empty { name, id, yes } = command else {
        return context.output.show(&BinView::new(&entries(context, None).await?, None));
    };
    let mut all: Vec<BinEntry> = entries(context, name.as_deref()).await?;
    let is_snapshot: bool = name.as_ref().is_some_and(|name| name.contains('@'));
    all.retain(|own| id.is_none_or(|id| id == if is_snapshot { own.snapshot_id } else { own.volume_id }));
    if let Some(name) = name.as_ref().filter(|_| all.is_empty()) {
        return Err(not_there(name));
    }
    if !yes && !all.is_empty() {
        remark(&BinView::new(&all, None).table());
        if !confirms("This cannot be undone.") {
            return Err(CliError::new(
                Kind::Refused,
                "nothing was deleted",
                "to delete these permanently, add --yes",
            ));
        }
    }
    for part in all.chunks(PURGED_MAX) {
        let entries: Vec<BinEntry> = part
            .iter()
            .map(|own| BinEntry {
                claim_manifest: String::new(),
                ..own.clone()
            })
            .collect();
        let purged: BinEntries = context
            .engines
            .renewed()
            .call("cannot empty the bin", async |client| {
                client
                    .empty_bin(BinEntries {
                        entries: entries.clone(),
                    })
                    .await
            })
            .await?
            .into_inner();
        for own in purged.entries.iter().filter(|own| !own.warning.is_empty()) {
            remark(&format!("warning: {}", own.warning));
        }
    }
    context.output.show(&BinView::new(&all, Some("Purged")))
}

pub(crate) async fn undelete(context: &Context, args: &UndeleteArgs, is_snapshot: bool) -> Result<(), CliError> {
    if args.name.contains('@') != is_snapshot {
        return Err(CliError::new(
            Kind::Usage,
            format!("this command cannot undelete '{}'", args.name),
            "`cairn volume undelete VOLUME` or `cairn snapshot undelete VOLUME@SNAPSHOT`",
        ));
    }
    let mut found: Vec<BinEntry> = entries(context, Some(&args.name)).await?;
    found.retain(|own| {
        (own.snapshot_id != 0) == is_snapshot && args.id.is_none_or(|id| BinEntryView::new(own).id == id)
    });
    if found.len() > 1 {
        remark(&BinView::new(&found, None).table());
        return Err(CliError::new(
            Kind::Conflict,
            format!("'{}' was deleted more than once", args.name),
            "choose with --id",
        ));
    }
    let entry: &mut BinEntry = found.first_mut().ok_or_else(|| not_there(&args.name))?;
    let name: &mut String = if is_snapshot {
        &mut entry.snapshot
    } else {
        &mut entry.volume
    };
    args.new_name.iter().for_each(|new| name.clone_from(new));
    let request: UndeleteRequest = UndeleteRequest {
        name: name.clone(),
        volume_id: entry.volume_id,
        snapshot_id: entry.snapshot_id,
    };
    context
        .call(&format!("cannot undelete '{}'", args.name), async |client| {
            client.undelete(request.clone()).await
        })
        .await?;
    context.output.show(&BinView::new(&found, Some("Undeleted")))
}
