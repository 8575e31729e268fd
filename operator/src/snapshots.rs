//! Lists, reads and deletes snapshots in the engines.

use cairn_api::control::{DeleteSnapshotRequest, GetSnapshotRequest, ListSnapshotsRequest, Snapshot};
use cairn_client::{Engines, Failure, Kind};

/// The snapshots of a volume, or of all volumes if `volume` is empty.
pub(crate) async fn list(engines: &Engines, volume: &str) -> Result<Vec<Snapshot>, Failure> {
    let request = ListSnapshotsRequest {
        volume: volume.to_owned(),
        without_space: true,
        ..Default::default()
    };
    let engines: Engines = engines.renewed();
    let listed = engines.call("cannot list snapshots", async move |client| {
        client.list_snapshots(request.clone()).await
    });
    Ok(listed.await?.into_inner().snapshots)
}

pub(crate) async fn find(engines: &Engines, volume: &str, name: &str) -> Result<Option<Snapshot>, Failure> {
    let request = GetSnapshotRequest {
        volume: volume.to_owned(),
        name: name.to_owned(),
    };
    let found = engines.call("cannot read a snapshot", async move |client| {
        client.get_snapshot(request.clone()).await
    });
    match found.await {
        Err(failure) if failure.kind == Kind::NotFound => Ok(None),
        found => found.map(|reply| Some(reply.into_inner())),
    }
}

/// Deletes a snapshot. With `now`, it bypasses the recycle bin.
pub(crate) async fn delete(engines: &Engines, volume: String, name: String, now: bool) -> Result<(), Failure> {
    let request = DeleteSnapshotRequest {
        volume,
        name,
        now,
        ..Default::default()
    };
    let engines: Engines = engines.renewed();
    let deleted = engines.call("cannot delete a snapshot", async move |client| {
        client.delete_snapshot(request.clone()).await
    });
    deleted.await.map(drop)
}
