//! Changed block tracking: streams the extents that differ between two snapshots, from a local replica or through an engine that has one.
//!
//! The stream has backpressure: the core is asked for the next part only as the receiver takes earlier ones, so a slow receiver costs a few
//! parts of memory. It ends with an error if the replica disappears or a snapshot is deleted. The parts already sent stay valid, and a new
//! request can resume after them.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use cairn_api::control as api;
use cairn_api::ids::{DiskId, NodeId};
use cairn_api::units::{BLOCK_BYTES, Lba};
use cairn_catalogue::{Catalogue, SnapshotPhase, SnapshotRecord, VolumeRecord};
use cairn_core::event::{ChangesPart, ChangesRequest, Command, CommandReply};
use cairn_core::map::{Change, ChangeKind};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tonic::{Request, Response, Status};

use crate::disks::DiskSet;
use crate::disks::ask;
use crate::meta::group::Meta;
use crate::peers::{lookup, route, standing, survey};
use crate::state::Engine;
use crate::tasks::spawn_boxed;

/// How long a disk's core may take to list one part of the changes.
const PART_TIMEOUT: Duration = Duration::from_secs(5);
/// How many parts are buffered for a slow receiver. Each has at most about 100 KiB.
const PARTS_WAITING: usize = 4;

pub(super) type DiffStream = Pin<Box<dyn Stream<Item = Result<api::DiffSnapshotsReply, Status>> + Send>>;

/// Serves `DiffSnapshots` on any engine.
pub(super) async fn diff(
    engine: &Arc<Engine>,
    request: Request<api::DiffSnapshotsRequest>,
) -> Result<Response<DiffStream>, Status> {
    route::require_cluster(engine)?;
    let was_forwarded = route::was_forwarded(&request);
    let request = request.into_inner();
    let has = |known: &Catalogue| {
        let volume: Option<&VolumeRecord> = known.volume_or_kept(&request.volume);
        volume.is_some_and(|volume| check(known, volume, &request).is_ok())
    };
    let known: route::Known = standing::find(engine, has).await?;
    let catalogue: Arc<Catalogue> =
        standing::confirm(engine, known, &request.volume, &[&request.from, &request.to]).await?;
    let volume = lookup::volume_or_kept(&catalogue, &request.volume)?;
    let wanted = check(&catalogue, volume, &request)?;
    if let Some((disk, first)) = replica_here(engine, wanted).await {
        return Ok(Response::new(stream(
            Arc::clone(engine),
            disk,
            (wanted, first),
            request,
        )));
    }
    if was_forwarded {
        return Err(Status::unavailable(format!(
            "engine '{}' has no replica of volume '{}' with these snapshots",
            engine.config.name, volume.name
        )));
    }
    from_another(engine, &catalogue, volume, &request).await
}

/// The bytes of data in a snapshot, or `None` if no replica reports them within [`PART_TIMEOUT`].
pub(super) async fn data_bytes(engine: &Arc<Engine>, volume: &str, snapshot: &str) -> Option<u64> {
    let request = api::DiffSnapshotsRequest {
        volume: volume.to_owned(),
        to: snapshot.to_owned(),
        ..Default::default()
    };
    let count = async {
        let mut parts: DiffStream = diff(engine, Request::new(request)).await.ok()?.into_inner();
        let mut bytes: u64 = 0;
        while let Some(part) = parts.next().await {
            let extents = part.ok()?.extents.into_iter();
            bytes += extents
                .filter(|extent| !extent.zero)
                .map(|extent| extent.length)
                .sum::<u64>();
        }
        Some(bytes)
    };
    tokio::time::timeout(PART_TIMEOUT, count).await.ok()?
}

/// Validates the request, and converts it into the core's form.
fn check(
    catalogue: &Catalogue,
    volume: &VolumeRecord,
    request: &api::DiffSnapshotsRequest,
) -> Result<ChangesRequest, Status> {
    let to = ready(catalogue, volume, &request.to)?;
    let from = match request.from.as_str() {
        "" => None,
        from => Some(ready(catalogue, volume, from)?),
    };
    if from.is_some_and(|from| from.index > to.index) {
        let (from, to) = (&request.from, &request.to);
        return Err(Status::invalid_argument(format!(
            "snapshot '{to}' of volume '{}' is older than '{from}': name the earlier one first, '{to}' and then '{from}'",
            volume.name
        )));
    }
    let first = request.first_byte;
    if !first.is_multiple_of(BLOCK_BYTES) {
        return Err(Status::invalid_argument(format!(
            "first_byte is '{first}': it must be a multiple of {BLOCK_BYTES}, such as {}",
            first / BLOCK_BYTES * BLOCK_BYTES
        )));
    }
    if first > to.size_bytes {
        return Err(Status::invalid_argument(format!(
            "first_byte is '{first}': snapshot '{}' of volume '{}' ends at {}",
            to.name, volume.name, to.size_bytes
        )));
    }
    Ok(ChangesRequest {
        group: volume.group,
        from: from.map(|from| from.id),
        to: to.id,
        lba: Lba(first / BLOCK_BYTES),
    })
}

/// Finds a snapshot by name, and refuses it unless it is ready.
fn ready<'a>(catalogue: &'a Catalogue, volume: &VolumeRecord, name: &str) -> Result<&'a SnapshotRecord, Status> {
    let snapshot = lookup::snapshot(catalogue, volume, name)?;
    let refuse = |how: &str| {
        Err(Status::failed_precondition(format!(
            "snapshot '{name}' of volume '{}' is {how}",
            volume.name
        )))
    };
    match snapshot.phase {
        SnapshotPhase::Ready => Ok(snapshot),
        SnapshotPhase::Creating => refuse("not made yet: ask again when `cairn snapshot show` says that it is ready"),
        SnapshotPhase::Deleting => refuse("being deleted: compare with one that is left, or make a new one"),
    }
}

async fn ask_for(disks: &DiskSet, disk: DiskId, wanted: ChangesRequest) -> Result<ChangesPart, Status> {
    let unavailable = |why: String| Status::unavailable(format!("the changes cannot be listed: {why}"));
    let thread = disks.thread_of(disk);
    let thread = thread.ok_or_else(|| unavailable(format!("disk {disk} does not serve")))?;
    match ask(&thread, Command::Changes(wanted), PART_TIMEOUT).await {
        Ok(CommandReply::Changes(part)) => Ok(part),
        Ok(other) => Err(Status::internal(format!("the core answered changes with {other:?}"))),
        Err(error) => Err(unavailable(error.to_string())),
    }
}

/// Finds a local disk whose replica has both snapshots, and returns it with the first part of the changes.
async fn replica_here(engine: &Arc<Engine>, wanted: ChangesRequest) -> Option<(DiskId, ChangesPart)> {
    for (disk, _) in survey::local_groups(engine, Some(&[wanted.group].into())).await {
        if let Ok(first) = ask_for(&engine.disks, disk, wanted).await {
            return Some((disk, first));
        }
    }
    None
}

fn stream(
    engine: Arc<Engine>,
    disk: DiskId,
    (mut wanted, first): (ChangesRequest, ChangesPart),
    request: api::DiffSnapshotsRequest,
) -> DiffStream {
    let (sender, receiver) = mpsc::channel(PARTS_WAITING);
    spawn_boxed(async move {
        let mut told = Ok(first);
        loop {
            let next = told.as_ref().ok().and_then(|part| part.next);
            // The stream ends when the receiver is gone, or after the last part.
            if sender.send(told.map(|part| describe(&part))).await.is_err() {
                return;
            }
            let Some(next) = next else { return };
            wanted.lba = next;
            told = ask_for(&engine.disks, disk, wanted)
                .await
                .map_err(|status| because_it_is_gone(&engine.meta, &request).unwrap_or(status));
        }
    });
    Box::pin(ReceiverStream::new(receiver))
}

/// The error for a stream that broke off because its volume or a snapshot was deleted meanwhile.
fn because_it_is_gone(meta: &Meta, request: &api::DiffSnapshotsRequest) -> Option<Status> {
    let view = meta.view();
    lookup::volume_or_kept(&view, &request.volume)
        .and_then(|volume| check(&view, volume, request))
        .err()
}

fn describe(part: &ChangesPart) -> api::DiffSnapshotsReply {
    let extent = |row: &Change| api::ChangedExtent {
        offset: row.lba.0 * BLOCK_BYTES,
        length: row.blocks * BLOCK_BYTES,
        zero: row.kind == ChangeKind::Zero,
    };
    api::DiffSnapshotsReply {
        size_bytes: part.size_blocks * BLOCK_BYTES,
        extents: part.rows.iter().map(extent).collect(),
        next_byte: part.next.map_or(part.size_blocks, |next| next.0) * BLOCK_BYTES,
    }
}

/// Relays the stream from another engine that has a replica.
async fn from_another(
    engine: &Arc<Engine>,
    catalogue: &Catalogue,
    volume: &VolumeRecord,
    request: &api::DiffSnapshotsRequest,
) -> Result<Response<DiffStream>, Status> {
    let holders: BTreeSet<NodeId> = volume.data_replicas().map(|replica| replica.node).collect();
    let mut last = Status::unavailable(format!("no engine with a replica of volume '{}' answers", volume.name));
    for node in catalogue.nodes.values() {
        if node.id == engine.node() || !holders.contains(&node.id) {
            continue;
        }
        let Ok(mut client) = engine.channels.client(&node.control_address) else {
            continue;
        };
        match client.diff_snapshots(route::forward(request.clone())).await {
            Ok(reply) => return Ok(Response::new(Box::pin(reply.into_inner()))),
            Err(status) => last = route::relayed(status),
        }
    }
    Err(last)
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_catalogue::SnapshotCommand;
    use cairn_catalogue::samples::{add_volume, run, sample};

    fn request(from: &str, to: &str, first_byte: u64) -> api::DiffSnapshotsRequest {
        api::DiffSnapshotsRequest {
            volume: "v".to_owned(),
            from: from.to_owned(),
            to: to.to_owned(),
            first_byte,
        }
    }

    #[test]
    fn what_makes_no_sense_is_refused_by_name_and_with_what_would() {
        let mut catalogue = sample(3);
        let group = add_volume(&mut catalogue, "v", 8192, &[1, 2, 3]);
        for (name, index) in [("old", 7), ("new", 9), ("coming", 0)] {
            let create = SnapshotCommand::Create {
                group,
                name: name.to_owned(),
                created_unix_s: 0,
            };
            run(&mut catalogue, &cairn_catalogue::Command::Snapshot(create)).unwrap();
            let snapshot = catalogue.snapshot_by_name(group, name).unwrap().id;
            let made = Some((cairn_api::ids::LogIndex(index), 8192));
            if index > 0 {
                let report = SnapshotCommand::Report { group, snapshot, made };
                run(&mut catalogue, &cairn_catalogue::Command::Snapshot(report)).unwrap();
            }
        }
        let volume = &catalogue.volumes[&group];
        let wanted = check(&catalogue, volume, &request("old", "new", 4096)).unwrap();
        assert_eq!((wanted.from.is_some(), wanted.lba), (true, Lba(1)));
        assert_eq!(check(&catalogue, volume, &request("", "old", 8192)).unwrap().from, None);
        for (asked, words) in [
            (
                request("new", "old", 0),
                "'old' of volume 'v' is older than 'new': name the earlier one first",
            ),
            (
                request("old", "new", 4097),
                "first_byte is '4097': it must be a multiple of 4096, such as 4096",
            ),
            (
                request("old", "new", 12288),
                "first_byte is '12288': snapshot 'new' of volume 'v' ends at 8192",
            ),
            (request("none", "new", 0), "there is no snapshot 'none' of volume 'v'"),
            (request("old", "none", 0), "there is no snapshot 'none' of volume 'v'"),
            (
                request("old", "coming", 0),
                "'coming' of volume 'v' is not made yet: ask again when",
            ),
        ] {
            let refused = check(&catalogue, volume, &asked).unwrap_err();
            assert!(refused.message().contains(words), "{refused}");
        }
    }
}
