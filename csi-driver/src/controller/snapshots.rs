//! CSI snapshots: taken instantly, and restored by cloning ([`super::content`]).

use std::fmt;
use std::str::FromStr;

use cairn_api::claims::{BRANCH_PREFIX, SCHEDULE_PREFIX};
use cairn_api::control as api;
use cairn_api::control::SnapshotState;
use cairn_api::reserved::Owner;
use tonic::{Code, Status};

use super::backups;
use super::pages::page;
use super::size::signed;
use super::snapshot_class::SnapshotClass;
use super::{ControllerService, required};
use crate::engine::Client;
use crate::errors::ignore_not_found;
use crate::names;
use crate::protocol::csi;

/// Separates the volume's name from the snapshot's in an id. Neither name can contain it.
const MARK: char = '@';

/// A CSI snapshot id: `VOLUME@NAME`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SnapshotId {
    pub(super) volume: String,
    pub(super) name: String,
}

impl fmt::Display for SnapshotId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}{MARK}{}", self.volume, self.name)
    }
}

impl FromStr for SnapshotId {
    type Err = Status;

    fn from_str(text: &str) -> Result<Self, Status> {
        let parts = text.split_once(MARK);
        let parts = parts.filter(|(volume, name)| names::is_valid(volume) && names::is_valid(name));
        let (volume, name) = parts.ok_or_else(|| Status::not_found(format!("there is no snapshot '{text}'")))?;
        Ok(Self {
            volume: volume.to_owned(),
            name: name.to_owned(),
        })
    }
}

pub(super) fn to_csi(snapshot: &api::Snapshot) -> csi::Snapshot {
    let id = SnapshotId {
        volume: snapshot.volume.clone(),
        name: snapshot.name.clone(),
    };
    csi::Snapshot {
        size_bytes: signed(snapshot.size_bytes),
        snapshot_id: id.to_string(),
        source_volume_id: id.volume,
        creation_time: Some(timestamp(snapshot.created_unix_s)),
        ready_to_use: snapshot.state() == SnapshotState::Ready,
        // Members of a group snapshot are named after their group. Kubernetes imports no snapshot of a group that it
        // does not know, so those that the operator imports report none.
        group_snapshot_id: if snapshot.together_id == 0
            || [BRANCH_PREFIX, SCHEDULE_PREFIX]
                .iter()
                .any(|own| id.name.starts_with(own))
        {
            String::new()
        } else {
            id.name
        },
        ..csi::Snapshot::default()
    }
}

pub(super) fn timestamp(unix_s: u64) -> prost_types::Timestamp {
    prost_types::Timestamp {
        seconds: signed(unix_s),
        nanos: 0,
    }
}

/// Makes a lack of space or quota a final error. The snapshotter takes `RESOURCE_EXHAUSTED` for an operation that may
/// be in progress, and would not let the VolumeSnapshot be deleted.
pub(super) fn as_final(status: Status) -> Status {
    match status.code() {
        Code::ResourceExhausted => Status::failed_precondition(status.message()),
        _ => status,
    }
}

impl ControllerService {
    pub(super) async fn snapshot(&self, id: &SnapshotId) -> Result<api::Snapshot, Status> {
        let request = api::GetSnapshotRequest {
            volume: id.volume.clone(),
            name: id.name.clone(),
        };
        self.engines.call(request, Client::get_snapshot).await
    }

    /// Lists snapshots, filtered by `volume` and by `name` unless these are empty.
    pub(super) async fn snapshots(&self, volume: &str, name: &str) -> Result<Vec<api::Snapshot>, Status> {
        let request = api::ListSnapshotsRequest {
            volume: volume.to_owned(),
            name: name.to_owned(),
            without_space: true,
        };
        Ok(self.engines.call(request, Client::list_snapshots).await?.snapshots)
    }

    pub(super) async fn make_snapshot(&self, request: &csi::CreateSnapshotRequest) -> Result<csi::Snapshot, Status> {
        let volume = required("source volume id", &request.source_volume_id)?;
        let name = names::volume(required("snapshot's name", &request.name)?);
        let freeze: api::Freeze = match SnapshotClass::read(&request.parameters)? {
            SnapshotClass::Local(freeze) => freeze,
            SnapshotClass::Backup(class) => return self.backups.make_one(&class, volume, &name).await,
        };
        let id = SnapshotId {
            volume: self.engines.volume(volume).await?.name,
            name,
        };
        // CSI's names are unique in the cluster, the engine's in their volume.
        let others = self.snapshots("", &id.name).await?;
        if let Some(other) = others
            .iter()
            .find(|other| other.name == id.name && other.volume != id.volume)
        {
            let reason = format!("snapshot '{}' already exists, for volume '{}'", id.name, other.volume);
            return Err(Status::already_exists(reason));
        }
        let request = api::CreateSnapshotRequest {
            volume: id.volume.clone(),
            name: id.name.clone(),
            freeze: freeze.into(),
            ..Default::default()
        };
        let made = self
            .engines
            .call(request, Client::create_snapshot)
            .await
            .map_err(as_final)?;
        self.enforce_freeze(freeze, std::slice::from_ref(&made)).await?;
        tracing::info!(snapshot = %id, "made");
        Ok(to_csi(&made))
    }

    /// Deletes the snapshots that Cairn itself keeps for backups and reverts. They would hold a deleted volume's space
    /// for ever.
    pub(super) async fn drop_snapshots_of_backups(&self, volume: &str) -> Result<(), Status> {
        for snapshot in self.snapshots(volume, "").await? {
            if Owner::of(&snapshot.name).is_worker() || snapshot.of_revert {
                self.drop_snapshot(&to_csi(&snapshot).snapshot_id).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn drop_snapshot(&self, id: &str) -> Result<(), Status> {
        if let Some(path) = backups::path(id) {
            return self.backups.delete(&path).await;
        }
        // A snapshot with an invalid id cannot exist, so deleting it succeeds.
        let Ok(id) = required("snapshot id", id)?.parse::<SnapshotId>() else {
            return Ok(());
        };
        let request = api::DeleteSnapshotRequest {
            check_loss: false,
            now: Owner::of(&id.name).is_worker(),
            volume: id.volume.clone(),
            name: id.name.clone(),
            ..Default::default()
        };
        ignore_not_found(self.engines.call(request, Client::delete_snapshot).await)?;
        tracing::info!(snapshot = %id, "deleted");
        Ok(())
    }

    pub(super) async fn list_of_snapshots(
        &self,
        request: &csi::ListSnapshotsRequest,
    ) -> Result<csi::ListSnapshotsResponse, Status> {
        let found = match (request.snapshot_id.as_str(), backups::path(&request.snapshot_id)) {
            (_, Some(path)) => self
                .backups
                .describe(&path, backups::is_import(&request.snapshot_id))
                .await
                .map(|backup| vec![backup]),
            ("", None) => self
                .snapshots(&request.source_volume_id, "")
                .await
                .map(|all| all.iter().map(to_csi).collect()),
            (id, None) => match id.parse::<SnapshotId>() {
                Ok(id) => self.snapshot(&id).await.map(|snapshot| vec![to_csi(&snapshot)]),
                Err(status) => Err(status),
            },
        };
        // An unknown snapshot or volume gives an empty list, not an error.
        let found = match found {
            Err(status) if status.code() == Code::NotFound => Vec::new(),
            found => found?,
        };
        let is_wanted = |snapshot: &csi::Snapshot| {
            request.source_volume_id.is_empty() || snapshot.source_volume_id == request.source_volume_id
        };
        let wanted = found.into_iter().filter(is_wanted).collect();
        let (shown, next_token) = page(
            wanted,
            |snapshot: &csi::Snapshot| &snapshot.snapshot_id,
            &request.starting_token,
            request.max_entries,
        )?;
        let entry = |snapshot| csi::list_snapshots_response::Entry {
            snapshot: Some(snapshot),
        };
        Ok(csi::ListSnapshotsResponse {
            entries: shown.into_iter().map(entry).collect(),
            next_token,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_reads_as_it_is_written_and_what_is_none_is_not_there() {
        let id: SnapshotId = "pvc-1@snapshot-2".parse().unwrap();
        assert_eq!(
            (id.volume.as_str(), id.name.as_str(), id.to_string()),
            ("pvc-1", "snapshot-2", "pvc-1@snapshot-2".to_owned())
        );
        for text in ["", "pvc-1", "@", "pvc-1@", "a@b@c", "A@b"] {
            assert_eq!(text.parse::<SnapshotId>().unwrap_err().code(), Code::NotFound, "{text}");
        }
    }
}
