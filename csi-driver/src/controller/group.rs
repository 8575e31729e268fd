//! Group snapshots: crash-consistent snapshots of several volumes. A group's id is the name that all its snapshots share.
//!
//! If the class has a `target`, the members are [`backups`], and the id is `TARGET@NAME`.

use std::collections::BTreeSet;

use cairn_api::control as api;
use cairn_backup::BackupPath;
use tonic::{Request, Response, Status};

use super::snapshot_class::SnapshotClass;
use super::snapshots::to_csi;
use super::{ControllerService, backups, required};
use crate::engine::Client;
use crate::names;
use crate::protocol::csi;
use crate::protocol::csi::group_controller_server::GroupController;
use crate::protocol::csi::group_controller_service_capability::{Rpc, Type, rpc};

/// Builds the CSI group snapshot `id` from its member snapshots.
fn group(id: &str, members: impl IntoIterator<Item = csi::Snapshot>) -> csi::VolumeGroupSnapshot {
    let join = |member: csi::Snapshot| csi::Snapshot {
        group_snapshot_id: id.to_owned(),
        ..member
    };
    let snapshots: Vec<csi::Snapshot> = members.into_iter().map(join).collect();
    csi::VolumeGroupSnapshot {
        group_snapshot_id: id.to_owned(),
        creation_time: snapshots.first().and_then(|first| first.creation_time),
        ready_to_use: snapshots.iter().all(|snapshot| snapshot.ready_to_use),
        snapshots,
    }
}

/// The backups that a request lists, if `id` is that of a group backup. Unrelated backups may have the same name, so
/// members are never searched for.
fn backups_of(id: &str, named: &[String]) -> Result<Option<Vec<BackupPath>>, Status> {
    let Some((target, name)) = id.split_once('@') else {
        return Ok(None);
    };
    if named.is_empty() {
        return Err(Status::invalid_argument("the snapshot ids are missing"));
    }
    let member = |own: &String| {
        backups::path(own)
            .filter(|path| path.target == target && path.name.as_deref() == Some(name))
            .ok_or_else(|| stranger(own))
    };
    named.iter().map(member).collect::<Result<_, _>>().map(Some)
}

fn stranger(id: &str) -> Status {
    Status::invalid_argument(format!("snapshot '{id}' is not of that group"))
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
        let freeze: api::Freeze = match SnapshotClass::read(&request.parameters)? {
            SnapshotClass::Local(freeze) => freeze,
            SnapshotClass::Backup(class) => {
                let volumes: Vec<&str> = volumes.into_iter().map(String::as_str).collect();
                let members: Vec<csi::Snapshot> = self.backups.make_group(&class, &volumes, &id).await?;
                return Ok(group(&format!("{}@{id}", class.target), members));
            }
        };
        let there = self.group(&id).await?;
        let known: BTreeSet<&String> = there.iter().map(|snapshot| &snapshot.volume).collect();
        // The list may be stale, so a required freeze is checked on the meta leader's reply to the repeated creation.
        if known == volumes && freeze != api::Freeze::Required {
            return Ok(group(&id, there.iter().map(to_csi)));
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
            actor: api::Actor::Unspecified.into(),
            ..Default::default()
        };
        let made = self
            .engines
            .call(wanted, Client::create_snapshots_together)
            .await
            .map_err(super::snapshots::as_final)?
            .snapshots;
        self.enforce_freeze(freeze, &made).await?;
        tracing::info!(group = id, volumes = made.len(), "made");
        Ok(group(&id, made.iter().map(to_csi)))
    }
}

/// Refuses ids in `named` that are not of group `id`, and returns whether all of them still exist. A salvage may have
/// lost some.
fn check(id: &str, there: &[api::Snapshot], named: &[String]) -> Result<bool, Status> {
    let known: BTreeSet<String> = there.iter().map(|snapshot| to_csi(snapshot).snapshot_id).collect();
    let mut absent = named.iter().filter(|own| !known.contains(*own));
    match absent
        .clone()
        .find(|own| own.split_once('@').is_none_or(|(_, name)| name != id))
    {
        Some(other) => Err(stranger(other)),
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
        if let Some(paths) = backups_of(id, &request.snapshot_ids)? {
            for path in &paths {
                self.backups.delete(path).await?;
            }
            return Ok(Response::new(csi::DeleteVolumeGroupSnapshotResponse {}));
        }
        let there = self.group(id).await?;
        if !there.is_empty() {
            check(id, &there, &request.snapshot_ids)?;
        }
        for snapshot in &there {
            self.drop_snapshot(&to_csi(snapshot).snapshot_id).await?;
        }
        Ok(Response::new(csi::DeleteVolumeGroupSnapshotResponse {}))
    }

    async fn get_volume_group_snapshot(
        &self,
        request: Request<csi::GetVolumeGroupSnapshotRequest>,
    ) -> Result<Response<csi::GetVolumeGroupSnapshotResponse>, Status> {
        let request = request.get_ref();
        let id = required("group snapshot id", &request.group_snapshot_id)?;
        let (members, is_whole): (Vec<csi::Snapshot>, bool) =
            if let Some(paths) = backups_of(id, &request.snapshot_ids)? {
                let is_import: bool = request.snapshot_ids.iter().all(|own| backups::is_import(own));
                let there: Vec<csi::Snapshot> = self.backups.describe_group(&paths, is_import).await?;
                let is_whole: bool = there.len() == paths.len();
                (there, is_whole)
            } else {
                let there: Vec<api::Snapshot> = self.group(id).await?;
                let is_whole: bool = !there.is_empty() && check(id, &there, &request.snapshot_ids)?;
                (there.iter().map(to_csi).collect(), is_whole)
            };
        if members.is_empty() {
            return Err(Status::not_found(format!("there is no group snapshot '{id}'")));
        }
        let mut found: csi::VolumeGroupSnapshot = group(id, members);
        found.ready_to_use &= is_whole;
        Ok(Response::new(csi::GetVolumeGroupSnapshotResponse {
            group_snapshot: Some(found),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_backup_has_only_backups_of_its_target_and_name() {
        let is_member = |id: &str| backups_of("nas@both", &[id.to_owned()]).is_ok();
        assert_eq!(
            ["nas/wal@both", "nas/wal@other", "s3/wal@both", "wal@both"].map(is_member),
            [true, false, false, false]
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
