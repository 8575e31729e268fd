//! Backups through CSI snapshot calls: of an encrypted volume, and with a corrupt backup.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cairn_tests::cluster::{alone, with_fresh};
use cairn_tests::nbd::Client;
use cairn_tests::{Cluster, ClusterOptions, Controller, MIB, keys, rot, wait};
use serde_json::Value;
use tokio::runtime::Runtime;
use tonic::Code;
use tonic::transport::Channel;

use crate::label;
use crate::protocol::csi;
use crate::protocol::csi::controller_client::ControllerClient;
use crate::protocol::csi::volume_capability::{AccessMode, AccessType, BlockVolume, access_mode};
use crate::protocol::csi::volume_content_source::{SnapshotSource, Type};
use crate::user::{await_volume, cairn, files, json, listed, noisy, read, scrub, typed, write};

const TIMEOUT: Duration = Duration::from_secs(180);
const HANDLE: &str = "nas/secret@monday";

pub(crate) fn volume_of_backup(name: &str, handle: &str) -> csi::CreateVolumeRequest {
    let access_mode = Some(AccessMode {
        mode: access_mode::Mode::SingleNodeWriter.into(),
    });
    csi::CreateVolumeRequest {
        name: name.to_owned(),
        capacity_range: Some(csi::CapacityRange {
            required_bytes: 16 << 20,
            limit_bytes: 0,
        }),
        volume_capabilities: vec![csi::VolumeCapability {
            access_mode,
            access_type: Some(AccessType::Block(BlockVolume {})),
        }],
        volume_content_source: Some(csi::VolumeContentSource {
            r#type: Some(Type::Snapshot(SnapshotSource {
                snapshot_id: handle.to_owned(),
            })),
        }),
        ..csi::CreateVolumeRequest::default()
    }
}

pub(crate) fn await_no_hold(cluster: &Cluster) -> Result<()> {
    wait::until_true("nothing is held", TIMEOUT, || {
        Ok(files(&cluster.dir().join("nas/holds")).is_empty())
    })
}

/// No volume is made while a pack is away, though nobody has noted that.
fn refuses_without(cluster: &Cluster, pack: &Path, restore: impl Fn(&str) -> Code) -> Result<()> {
    let away: PathBuf = cluster.dir().join("away");
    fs::rename(pack, &away)?;
    ensure!(restore("broken") == Code::InvalidArgument && cluster.volume("broken").is_err());
    fs::rename(away, pack)?;
    json(cluster, &format!("verify {HANDLE}")).map(drop)
}

/// Adds the target, and starts a controller that has it.
fn connect(cluster: &Cluster) -> Result<(Controller, Runtime, ControllerClient<Channel>)> {
    json(cluster, "target add nas dir nas --recovery-key-file key")?;
    let (controller, runtime, channel): (Controller, Runtime, Channel) = start(cluster)?;
    Ok((controller, runtime, ControllerClient::new(channel)))
}

/// Starts a controller with the user's targets.
pub(crate) fn start(cluster: &Cluster) -> Result<(Controller, Runtime, Channel)> {
    let folder: PathBuf = cluster.dir().join("backup-targets");
    // The keys of removed targets lie beside the cluster's folder.
    let target: Option<PathBuf> = files(&folder).into_iter().find(|file| file.parent() != Some(&folder));
    let targets: PathBuf = target.context("no target")?.with_file_name("");
    let controller = Controller::start(
        cluster.binaries(),
        cluster.engines.last().context("no engine")?,
        cluster.dir(),
        &[("CAIRN_BACKUP_TARGETS", &targets.to_string_lossy())],
    )?;
    let runtime = Runtime::new()?;
    let endpoint = tonic::transport::Endpoint::from_shared(format!("unix:{}", controller.socket().display()))?;
    let channel: Channel = runtime.block_on(endpoint.connect())?;
    Ok((controller, runtime, channel))
}

fn backup_request() -> csi::CreateSnapshotRequest {
    csi::CreateSnapshotRequest {
        source_volume_id: "secret".to_owned(),
        name: "monday".to_owned(),
        parameters: [("target".to_owned(), "nas".to_owned())].into(),
        ..csi::CreateSnapshotRequest::default()
    }
}

/// Asks for that backup until it is ready or fails.
fn outcome(runtime: &Runtime, client: &ControllerClient<Channel>) -> Result<Code> {
    wait::until("the backup ends", TIMEOUT, || {
        match runtime.block_on(client.clone().create_snapshot(backup_request())) {
            Ok(reply) => reply
                .into_inner()
                .snapshot
                .filter(|made| made.ready_to_use)
                .map(|_| Code::Ok)
                .context("it runs"),
            Err(status) => Ok(status.code()),
        }
    })
}

/// Returns the file that stands in the way.
fn obstruct_uploads(cluster: &Cluster) -> Result<PathBuf> {
    let obstacle: PathBuf = cluster.dir().join("nas/packs");
    fs::remove_dir_all(&obstacle)?;
    fs::write(&obstacle, "")?;
    Ok(obstacle)
}

/// The volume's snapshot, or null. It fails if there are several.
fn only_snapshot(cluster: &Cluster) -> Result<Value> {
    let list: Value = typed(cluster, "snapshot list secret")?;
    ensure!(list["snapshots"][1].is_null(), "{list}");
    Ok(list["snapshots"][0].clone())
}

#[test]
fn a_backup_that_fails_at_once_can_be_deleted_with_its_snapshot() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        noisy(cluster, "secret", MIB)?;
        let (_controller, runtime, mut client) = connect(cluster)?;
        obstruct_uploads(cluster)?;
        let first = runtime.block_on(client.create_snapshot(backup_request()))?.into_inner();
        let told: csi::Snapshot = first.snapshot.context("no snapshot")?;
        ensure!(!told.ready_to_use && outcome(&runtime, &client)? != Code::Ok);
        ensure!(!only_snapshot(cluster)?.is_null());
        runtime.block_on(client.delete_snapshot(csi::DeleteSnapshotRequest {
            snapshot_id: told.snapshot_id,
            ..csi::DeleteSnapshotRequest::default()
        }))?;
        wait::until_true(
            "the snapshot is gone",
            TIMEOUT,
            || Ok(only_snapshot(cluster)?.is_null()),
        )
    })
}

#[test]
fn a_sleep_waits_for_a_backup_whose_instant_was_promised() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        noisy(cluster, "secret", MIB)?;
        let (_controller, runtime, client) = connect(cluster)?;
        json(cluster, "target add nas dir nas --allow-local-sleep")?;
        json(
            cluster,
            "target add vault dir vault --recovery-key-file vault.key --allow-local-sleep",
        )?;
        let obstacle: PathBuf = obstruct_uploads(cluster)?;
        ensure!(outcome(&runtime, &client)? != Code::Ok);
        for words in ["volume sleep secret --to vault", "volume sleep secret --to nas"] {
            wait::until("the sleep is refused", TIMEOUT, || {
                cairn(cluster, words).exits_with(6, &["is being backed up"])
            })?;
        }
        fs::remove_file(obstacle)?;
        wait::until_true("the backup succeeds", TIMEOUT, || {
            Ok(outcome(&runtime, &client)? == Code::Ok)
        })?;
        wait::until("it sleeps", TIMEOUT, || {
            typed(cluster, "volume sleep secret --to vault")
        })
        .map(drop)
    })
}

#[test]
fn a_backup_deletes_a_snapshot_whose_lease_has_ended() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        noisy(cluster, "secret", MIB)?;
        let (_controller, runtime, mut client) = connect(cluster)?;
        obstruct_uploads(cluster)?;
        ensure!(outcome(&runtime, &client)? != Code::Ok);
        // With an expired lease, this is what a killed worker leaves.
        let left: Value = only_snapshot(cluster)?;
        let name: &str = left["name"].as_str().context("no name")?;
        let repository: &str = name.split('-').nth(1).context("no repository")?;
        let lease: String = format!("cairn.storage/backup-lease-{repository}-{}", left["snapshot_id"]);
        label::set(cluster, "secret", &lease, "1")?;
        runtime.block_on(client.create_snapshot(csi::CreateSnapshotRequest {
            name: "tuesday".to_owned(),
            ..backup_request()
        }))?;
        wait::until_true("only the new snapshot is left", TIMEOUT, || {
            Ok(only_snapshot(cluster)?["name"] != name)
        })
    })
}

pub(crate) fn create_with_lost_block(cluster: &Cluster, name: &str) -> Result<()> {
    cluster.create_volume(name, MIB)?;
    for number in [1, 2] {
        write(cluster, 0, name, number, &rot::marked(number))?;
    }
    rot::corrupt(&cluster.engines[0].config.disks[0], &rot::marked(1))?;
    scrub(cluster)?.run()?;
    await_volume(cluster, name, |volume| volume["lost"]["bytes"] == 4096)
}

#[test]
fn a_backup_that_lacks_lost_blocks_fails_unless_its_class_accepts_it() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        create_with_lost_block(cluster, "secret")?;
        let (controller, runtime, client) = connect(cluster)?;
        ensure!(outcome(&runtime, &client)? == Code::DataLoss);
        drop(controller);

        let (_controller, runtime, channel) = start(cluster)?;
        let mut client = ControllerClient::new(channel);
        ensure!(outcome(&runtime, &client)? == Code::DataLoss);
        let mut rest = volume_of_backup("rest", HANDLE);
        rest.parameters.insert("replicas".to_owned(), "1".to_owned());
        runtime.block_on(client.create_volume(rest))?;
        let mut request = backup_request();
        request
            .parameters
            .insert("allowLostBlocks".to_owned(), "true".to_owned());
        let made = runtime.block_on(client.create_snapshot(request))?.into_inner();
        ensure!(made.snapshot.is_some_and(|made| made.ready_to_use));
        Ok(())
    })
}

#[test]
fn a_retry_never_backs_up_a_later_instant() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        noisy(cluster, "secret", MIB)?;
        let (controller, runtime, client) = connect(cluster)?;
        let obstacle: PathBuf = obstruct_uploads(cluster)?;
        ensure!(outcome(&runtime, &client)? != Code::Ok);
        fs::remove_file(obstacle)?;
        // This deletes the target's snapshots.
        json(cluster, "target remove nas")?;
        json(cluster, "target add nas dir nas --recovery-key-file key")?;
        ensure!(outcome(&runtime, &client)? == Code::InvalidArgument);
        drop(controller);
        let (_controller, runtime, channel) = start(cluster)?;
        let after_restart: Code = outcome(&runtime, &ControllerClient::new(channel))?;
        ensure!(after_restart == Code::InvalidArgument && listed(cluster, "nas")?.is_empty());
        Ok(())
    })
}

#[test]
fn a_volume_shows_a_target_that_cannot_be_opened_and_no_namespace_gets_anothers_backup() -> Result<()> {
    with_fresh(&alone(), |cluster| {
        noisy(cluster, "secret", MIB)?;
        let (_controller, runtime, mut client) = connect(cluster)?;
        let has_failed =
            || -> Result<bool> { Ok(format!("{:?}", cluster.volume("secret")?).contains("cairn.storage/failed-")) };
        let [here, away] = ["nas", "away"].map(|name| cluster.dir().join(name));
        fs::rename(&here, &away)?;
        ensure!(outcome(&runtime, &client)? != Code::Ok && has_failed()?);
        fs::rename(away, here)?;
        ensure!(outcome(&runtime, &client)? == Code::Ok && !has_failed()?);
        let request = volume_of_backup("theirs", &format!("{HANDLE}?same-volume-mode&namespace=shop"));
        let refusal = runtime.block_on(client.create_volume(request)).unwrap_err();
        ensure!(
            refusal.message().contains("namespace shop has no such backup"),
            "{refusal}"
        );
        Ok(())
    })
}

#[test]
fn encrypted_stays_encrypted_and_damage_is_told() -> Result<()> {
    let cluster: &Cluster = &keys::cluster(&ClusterOptions::default(), |_| Ok(()))?;
    keys::create_encrypted(cluster, "secret", 16 * MIB)?;
    Client::connect(&cluster.engines[0].nbd_unix(), "secret")?.write(MIB, &[7; 8192])?;
    cluster.typed("volume set secret --label team=red")?;
    let (_controller, runtime, client) = connect(cluster)?;
    wait::until("the backup is ready", TIMEOUT, || {
        let made = runtime
            .block_on(client.clone().create_snapshot(backup_request()))?
            .into_inner()
            .snapshot;
        made.filter(|made| made.ready_to_use && made.snapshot_id == HANDLE)
            .context("it is not")
    })?;
    let restore = |name: &str| {
        runtime
            .block_on(client.clone().create_volume(volume_of_backup(name, HANDLE)))
            .map_or_else(|status| status.code(), |_| Code::Ok)
    };
    ensure!([restore("claim"), restore("claim")] == [Code::Ok; 2]);
    // The controller finds this restore without being told, as it does after a restart.
    json(cluster, &format!("restore {HANDLE} typed --no-wait"))?;
    for name in ["claim", "typed"] {
        ensure!(cluster.volume(name)?["labels"]["team"] == "red", "{name}");
        ensure!(
            cluster.volume(name)?["encryption"].is_object() && read(cluster, name)? == read(cluster, "secret")?,
            "{name}"
        );
    }

    await_no_hold(cluster)?;
    let pack: PathBuf = files(&cluster.dir().join("nas/packs")).remove(0);
    refuses_without(cluster, &pack, restore)?;
    // This shows only when it is read.
    fs::write(&pack, vec![0; fs::read(&pack)?.len()])?;
    ensure!(restore("broken") == Code::Ok && read(cluster, "broken").is_err());
    wait::until_true("the damage is noted", TIMEOUT, || {
        Ok(restore("broken") == Code::InvalidArgument)
    })?;
    cluster.typed("volume delete broken --force --now")?;
    await_no_hold(cluster)?;
    let delete = csi::DeleteSnapshotRequest {
        snapshot_id: HANDLE.to_owned(),
        ..csi::DeleteSnapshotRequest::default()
    };
    (0..2).try_for_each(|_| {
        runtime
            .block_on(client.clone().delete_snapshot(delete.clone()))
            .map(drop)
    })?;
    ensure!(listed(cluster, "nas")?.is_empty());
    Ok(())
}
