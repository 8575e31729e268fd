//! Group snapshots: crash-consistent snapshots of several volumes. A group's id is the name that all its snapshots share.

use std::collections::{BTreeSet, HashMap};

use cairn_api::control as api;
use tonic::{Request, Response, Status};

use super::backups::TARGET;
use super::freeze::{self, FREEZE};
use super::snapshots::{check_parameters, created, told};
use super::{ControllerService, required};
use crate::names;
use crate::protocol::csi;
use crate::protocol::csi::group_controller_server::GroupController;
use crate::protocol::csi::group_controller_service_capability::{Rpc, Type, rpc};

/// The group that these snapshots are.
fn group(id: &str, snapshots: &[api::Snapshot]) -> csi::VolumeGroupSnapshot {
    let snapshots_told: Vec<csi::Snapshot> = snapshots.iter().map(told).collect();
    csi::VolumeGroupSnapshot {
        group_snapshot_id: id.to_owned(),
        creation_time: snapshots.first().map(created),
        ready_to_use: snapshots_told.iter().all(|snapshot| snapshot.ready_to_use),
        snapshots: snapshots_told,
    }
}

/// Local snapshots must not pass for the backup that a class asks for.
fn read_class(parameters: &HashMap<String, String>) -> Result<api::Freeze, Status> {
    if parameters.contains_key(TARGET) {
        return Err(Status::invalid_argument(format!(
            "the group snapshot class has '{TARGET}', but a group snapshot makes no backup: use a BackupSchedule with `together`"
        )));
    }
    check_parameters("group snapshot class", parameters, &[FREEZE])?;
    freeze::mode(parameters)
}

impl ControllerService {
    async fn group(&self, id: &str) -> Result<Vec<api::Snapshot>, Status> {
        let mut snapshots = self.snapshots("", id).await?;
        snapshots.retain(|snapshot| snapshot.name == id && snapshot.together_id != 0);
        Ok(snapshots)
    }

    async fn make_group(
        &self,
        request: &csi::CreateVolumeGroupSnapshotRequest,
    ) -> Result<csi::VolumeGroupSnapshot, Status> {
        let id = names::volume(required("group snapshot's name", &request.name)?);
        let volumes: BTreeSet<&String> = request.source_volume_ids.iter().collect();
        if volumes.is_empty() {
            return Err(Status::invalid_argument("the source volume ids are missing"));
        }
        let freeze: api::Freeze = read_class(&request.parameters)?;
        let there = self.group(&id).await?;
        let known: BTreeSet<&String> = there.iter().map(|snapshot| &snapshot.volume).collect();
        // The list may be stale: only the meta leader's reply says that a whole group was not frozen.
        if known == volumes && freeze != api::Freeze::Required {
            return Ok(group(&id, &there));
        }
        if !there.is_empty() && known != volumes {
            if known.is_subset(&volumes) {
                self.enforce_freeze(freeze, &there).await?;
            }
            return Err(Status::already_exists(format!(
                "group snapshot '{id}' already exists, for other volumes"
            )));
        }
        let wanted = api::CreateSnapshotsTogetherRequest {
            volumes: volumes.into_iter().cloned().collect(),
            name: id.clone(),
            freeze: freeze.into(),
        };
        let made = self
            .engines
            .call(wanted, |mut client, request| async move {
                client.create_snapshots_together(request).await
            })
            .await
            .map_err(super::snapshots::as_final)?
            .snapshots;
        self.enforce_freeze(freeze, &made).await?;
        tracing::info!(group = id, volumes = made.len(), "made");
        Ok(group(&id, &made))
    }
}

/// Refuses snapshots that are not of the group, and returns whether all are still there. A salvage may have lost some.
fn check(id: &str, there: &[api::Snapshot], named: &[String]) -> Result<bool, Status> {
    let known: BTreeSet<String> = there.iter().map(|snapshot| told(snapshot).snapshot_id).collect();
    let mut absent = named.iter().filter(|own| !known.contains(*own));
    match absent
        .clone()
        .find(|own| own.split_once('@').is_none_or(|(_, name)| name != id))
    {
        Some(stranger) => Err(Status::invalid_argument(format!(
            "snapshot '{stranger}' is not of that group"
        ))),
        None => Ok(absent.next().is_none()),
    }
}

#[tonic::async_trait]
impl GroupController for ControllerService {
    async fn group_controller_get_capabilities(
        &self,
        _: Request<csi::GroupControllerGetCapabilitiesRequest>,
    ) -> Result<Response<csi::GroupControllerGetCapabilitiesResponse>, Status> {
        let kind = rpc::Type::CreateDeleteGetVolumeGroupSnapshot.into();
        Ok(Response::new(csi::GroupControllerGetCapabilitiesResponse {
            capabilities: vec![csi::GroupControllerServiceCapability {
                r#type: Some(Type::Rpc(Rpc { r#type: kind })),
            }],
        }))
    }

    async fn create_volume_group_snapshot(
        &self,
        request: Request<csi::CreateVolumeGroupSnapshotRequest>,
    ) -> Result<Response<csi::CreateVolumeGroupSnapshotResponse>, Status> {
        let made = self.make_group(request.get_ref()).await?;
        Ok(Response::new(csi::CreateVolumeGroupSnapshotResponse {
            group_snapshot: Some(made),
        }))
    }

    async fn delete_volume_group_snapshot(
        &self,
        request: Request<csi::DeleteVolumeGroupSnapshotRequest>,
    ) -> Result<Response<csi::DeleteVolumeGroupSnapshotResponse>, Status> {
        let request = request.get_ref();
        let id = required("group snapshot id", &request.group_snapshot_id)?;
        let there = self.group(id).await?;
        if !there.is_empty() {
            check(id, &there, &request.snapshot_ids)?;
        }
        for snapshot in &there {
            self.drop_snapshot(&told(snapshot).snapshot_id).await?;
        }
        Ok(Response::new(csi::DeleteVolumeGroupSnapshotResponse {}))
    }

    async fn get_volume_group_snapshot(
        &self,
        request: Request<csi::GetVolumeGroupSnapshotRequest>,
    ) -> Result<Response<csi::GetVolumeGroupSnapshotResponse>, Status> {
        let request = request.get_ref();
        let id = required("group snapshot id", &request.group_snapshot_id)?;
        let there = self.group(id).await?;
        if there.is_empty() {
            return Err(Status::not_found(format!("there is no group snapshot '{id}'")));
        }
        let mut found: csi::VolumeGroupSnapshot = group(id, &there);
        found.ready_to_use &= check(id, &there, &request.snapshot_ids)?;
        Ok(Response::new(csi::GetVolumeGroupSnapshotResponse {
            group_snapshot: Some(found),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_parameter_of_a_class_is_ignored() {
        let read = |name: &str| read_class(&[(name.to_owned(), "never".to_owned())].into()).ok();
        assert_eq!(
            [
                "freeze",
                "csi.storage.k8s.io/volumegroupsnapshot/name",
                "frieze",
                "target"
            ]
            .map(read),
            [Some(api::Freeze::Never), Some(api::Freeze::Unspecified), None, None]
        );
    }

    #[test]
    fn a_lost_member_makes_a_group_incomplete_and_is_no_stranger() {
        let there: [api::Snapshot; 1] = [api::Snapshot {
            volume: "data".to_owned(),
            name: "both".to_owned(),
            ..Default::default()
        }];
        let is_complete = |other: &str| check("both", &there, &["data@both".to_owned(), other.to_owned()]).ok();
        assert_eq!(
            ["data@both", "wal@both", "wal@other"].map(is_complete),
            [Some(true), Some(false), None]
        );
    }
}
