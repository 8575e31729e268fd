//! Group snapshots whose class has a target, with a controller that is killed between two members.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cairn_tests::cluster::{alone, with_fresh};
use cairn_tests::{Cluster, Controller, MIB, wait};
use tokio::runtime::Runtime;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::csi::{create_with_lost_block, start, volume_of_backup};
use crate::protocol::csi;
use crate::protocol::csi::controller_client::ControllerClient;
use crate::protocol::csi::group_controller_client::GroupControllerClient;
use crate::user::{json, listed, noisy, read, write};

const ADD: &str = "target add nas dir nas --recovery-key-file key";
const GROUP: &str = "nas@both";
const MEMBERS: [&str; 2] = ["nas/data@both", "nas/wal@both"];

type Outcome = Result<csi::VolumeGroupSnapshot, Status>;

/// Calls a controller of its own as the snapshotter does.
struct Sidecar {
    _controller: Controller,
    runtime: Runtime,
    channel: Channel,
}

impl Sidecar {
    fn start(cluster: &Cluster) -> Result<Self> {
        start(cluster).map(|(controller, runtime, channel)| Self {
            _controller: controller,
            runtime,
            channel,
        })
    }

    fn groups(&self) -> GroupControllerClient<Channel> {
        GroupControllerClient::new(self.channel.clone())
    }

    fn volumes(&self) -> ControllerClient<Channel> {
        ControllerClient::new(self.channel.clone())
    }

    /// Asks until the group is ready or fails.
    fn create(&self) -> Result<Outcome> {
        self.create_with(&[("target", "nas")])
    }

    fn create_with(&self, class: &[(&str, &str)]) -> Result<Outcome> {
        let request = csi::CreateVolumeGroupSnapshotRequest {
            name: "both".to_owned(),
            source_volume_ids: vec!["wal".to_owned(), "data".to_owned()],
            parameters: class.iter().map(|&(key, value)| (key.into(), value.into())).collect(),
            ..Default::default()
        };
        wait::until("the backup ends", Duration::from_secs(180), || {
            match self
                .runtime
                .block_on(self.groups().create_volume_group_snapshot(request.clone()))
            {
                Ok(reply) => reply
                    .into_inner()
                    .group_snapshot
                    .filter(|group| group.ready_to_use)
                    .map(Ok)
                    .context("it runs"),
                Err(status) => Ok(Err(status)),
            }
        })
    }

    fn get(&self) -> Outcome {
        let request = csi::GetVolumeGroupSnapshotRequest {
            group_snapshot_id: GROUP.to_owned(),
            snapshot_ids: MEMBERS.map(str::to_owned).into(),
            ..Default::default()
        };
        let reply = self
            .runtime
            .block_on(self.groups().get_volume_group_snapshot(request))?;
        Ok(reply.into_inner().group_snapshot.unwrap_or_default())
    }

    /// The member alone, as its VolumeSnapshot is polled.
    fn member(&self, id: &str) -> Result<csi::Snapshot> {
        let request = csi::ListSnapshotsRequest {
            snapshot_id: id.to_owned(),
            ..Default::default()
        };
        let mut list: csi::ListSnapshotsResponse = self
            .runtime
            .block_on(self.volumes().list_snapshots(request))?
            .into_inner();
        let request = csi::GetSnapshotRequest {
            snapshot_id: id.to_owned(),
            ..Default::default()
        };
        let got: Option<csi::Snapshot> = self
            .runtime
            .block_on(self.volumes().get_snapshot(request))?
            .into_inner()
            .snapshot;
        ensure!(list.entries.pop().and_then(|entry| entry.snapshot) == got);
        got.context("no snapshot")
    }

    fn delete_twice(&self, cluster: &Cluster) -> Result<()> {
        let request = csi::DeleteVolumeGroupSnapshotRequest {
            group_snapshot_id: GROUP.to_owned(),
            snapshot_ids: MEMBERS.map(str::to_owned).into(),
            ..Default::default()
        };
        for _ in 0..2 {
            self.runtime
                .block_on(self.groups().delete_volume_group_snapshot(request.clone()))?;
        }
        ensure!(listed(cluster, "nas")?.is_empty());
        ensure!(self.get().is_err_and(|status| status.code() == Code::NotFound));
        Ok(())
    }
}

/// Backs up only the first member, and overwrites both volumes. Returns what they held.
fn interrupt(cluster: &Cluster) -> Result<[Vec<u8>; 2]> {
    let held: [Vec<u8>; 2] = [noisy(cluster, "data", 2 * MIB)?, noisy(cluster, "wal", MIB)?];
    json(cluster, ADD)?;
    // It lists as empty, and takes no object.
    let obstacle: PathBuf = cluster.dir().join("nas/sessions/wal");
    symlink("nowhere", &obstacle)?;
    let sidecar: Sidecar = Sidecar::start(cluster)?;
    let outcome: Outcome = sidecar.create()?;
    fs::remove_file(obstacle)?;
    ensure!(
        outcome.is_err() && listed(cluster, "nas")? == ["data@both"],
        "{outcome:?}"
    );
    ensure!(!sidecar.get()?.ready_to_use && !sidecar.member(MEMBERS[1])?.ready_to_use);
    ensure!(
        !sidecar.member(MEMBERS[0])?.ready_to_use,
        "the other one may yet lack blocks"
    );
    for volume in ["data", "wal"] {
        write(cluster, 0, volume, 0, &[7; 4096])?;
    }
    Ok(held)
}

#[test]
fn a_group_backup_keeps_its_instant_through_a_restart() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        let held: [Vec<u8>; 2] = interrupt(cluster)?;
        let sidecar: Sidecar = Sidecar::start(cluster)?;
        ensure!(!sidecar.get()?.ready_to_use);
        let made: csi::VolumeGroupSnapshot = sidecar.create()??;
        ensure!(made.group_snapshot_id == GROUP && sidecar.create()?? == made && sidecar.get()? == made);
        ensure!(made.snapshots.iter().map(|member| &member.snapshot_id).eq(MEMBERS));
        for (member, data) in made.snapshots.iter().zip(held) {
            ensure!(member.group_snapshot_id == GROUP && sidecar.member(&member.snapshot_id)?.ready_to_use);
            let name: String = format!("new-{}", member.source_volume_id);
            let request = csi::CreateVolumeRequest {
                parameters: [("replicas".to_owned(), "1".to_owned())].into(),
                ..volume_of_backup(&name, &member.snapshot_id)
            };
            sidecar.runtime.block_on(sidecar.volumes().create_volume(request))?;
            ensure!(read(cluster, &name)?.starts_with(&data), "{name} is of another instant");
        }
        crate::csi::await_no_hold(cluster)?;
        sidecar.delete_twice(cluster)
    })
}

#[test]
fn a_group_backup_never_mixes_two_instants() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        interrupt(cluster)?;
        // This deletes the target's snapshots.
        json(cluster, "target remove nas")?;
        json(cluster, ADD)?;
        let sidecar: Sidecar = Sidecar::start(cluster)?;
        let is_refused = |outcome: Outcome| outcome.is_err_and(|status| status.code() == Code::InvalidArgument);
        let outcome: Outcome = sidecar.create()?;
        ensure!(
            is_refused(outcome.clone()) && listed(cluster, "nas")? == ["data@both"],
            "{outcome:?}"
        );
        wait::until("the snapshot's name is free", Duration::from_secs(120), || {
            json(cluster, "create wal --to nas --name both")
        })?;
        ensure!(is_refused(sidecar.create()?) && is_refused(sidecar.get()));
        sidecar.delete_twice(cluster)
    })
}

/// Only `wal` has lost a block.
fn start_with_lost_block(cluster: &Cluster) -> Result<Sidecar> {
    create_with_lost_block(cluster, "wal")?;
    noisy(cluster, "data", MIB)?;
    json(cluster, ADD)?;
    Sidecar::start(cluster)
}

#[test]
fn a_group_that_lacks_lost_blocks_is_ready_only_as_a_deliberate_import() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        let first: Sidecar = start_with_lost_block(cluster)?;
        ensure!(first.create()?.is_err_and(|status| status.code() == Code::DataLoss));
        drop(first);
        let sidecar: Sidecar = Sidecar::start(cluster)?;
        ensure!(!sidecar.get()?.ready_to_use);
        for id in MEMBERS {
            ensure!(!sidecar.member(id)?.ready_to_use, "{id} is ready");
            ensure!(sidecar.member(&format!("{id}?allow-lost-blocks"))?.ready_to_use);
        }
        let request = csi::CreateVolumeRequest {
            parameters: [("replicas".to_owned(), "1".to_owned())].into(),
            ..volume_of_backup("rest", "nas/wal@both?allow-lost-blocks")
        };
        sidecar.runtime.block_on(sidecar.volumes().create_volume(request))?;
        Ok(())
    })
}

#[test]
fn a_group_that_lacks_lost_blocks_is_ready_if_its_class_allows_them() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        let sidecar: Sidecar = start_with_lost_block(cluster)?;
        sidecar.create_with(&[("target", "nas"), ("allowLostBlocks", "true")])??;
        ensure!(sidecar.get()?.ready_to_use);
        for id in MEMBERS {
            ensure!(sidecar.member(id)?.ready_to_use, "{id} is not ready");
        }
        Ok(())
    })
}
