//! Reclaiming the space of deleted files, and QoS limits that scale with a volume's size.

use std::collections::HashMap;
use std::fs::{self, File};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cairn_tests::cluster::with_fresh;
use cairn_tests::{ClusterOptions, wait};

use crate::pod::{Pod, with_node, write};
use crate::protocol::csi;
use crate::protocol::csi::volume_capability::access_mode;
use crate::sidecar;

#[test]
fn deleted_files_give_their_space_back_in_every_slice_and_others_stay() -> Result<()> {
    with_node(|cluster, node| {
        node.kill_driver()?;
        node.start_driver(&["--device", "fuse", "--trim-interval-s", "1"])?;
        cluster.create_volume("data", 3 << 30)?;
        let pod = Pod::new(node, "data", "xfs")?;
        pod.start()?;
        // XFS puts each new folder into the next quarter of the volume.
        let folders = ["a", "b", "c", "d"].map(|name| pod.path().join(name));
        let data: Vec<u8> = vec![7; 4 << 20];
        for folder in &folders {
            fs::create_dir(folder)?;
            write(&folder.join("deleted"), &data)?;
            write(&folder.join("kept"), &data)?;
        }
        let allocated = || cluster.volume("data")?["allocated_bytes"].as_u64().context("no leader");
        let before: u64 = wait::until("a leader tells its space", Duration::from_secs(60), allocated)?;
        for folder in &folders {
            fs::remove_file(folder.join("deleted"))?;
            File::open(folder)?.sync_all()?;
        }
        wait::until("the space is back", Duration::from_secs(120), || {
            let now: u64 = allocated()?;
            ensure!(now + (15 << 20) <= before, "{before} bytes became {now}");
            Ok(())
        })?;
        // From the volume, and not from memory.
        pod.node.kill_driver()?;
        pod.node.start_driver(&["--device", "fuse"])?;
        wait::until("the pod ends", Duration::from_secs(60), || pod.stop())?;
        pod.start()?;
        for folder in &folders {
            ensure!(
                fs::read(folder.join("kept"))? == data,
                "{} has changed",
                folder.display()
            );
        }
        pod.stop()
    })
}

fn growth(volume: &str, gib: i64) -> csi::ControllerExpandVolumeRequest {
    csi::ControllerExpandVolumeRequest {
        volume_id: volume.to_owned(),
        capacity_range: Some(sidecar::at_least(gib << 30)),
        ..csi::ControllerExpandVolumeRequest::default()
    }
}

#[test]
fn limits_for_each_gib_follow_growth_until_a_user_names_one() -> Result<()> {
    let map = |pairs: &[(&str, &str)]| -> HashMap<String, String> {
        pairs.iter().map(|&(key, value)| (key.into(), value.into())).collect()
    };
    with_fresh(&ClusterOptions::default(), |cluster| {
        let (_controller, runtime, mut client) = sidecar::start(cluster)?;
        let class = [("iopsPerGiB", "100"), ("iops", "250"), ("bandwidthPerGiB", "1MiB")];
        let device = sidecar::block_device(access_mode::Mode::SingleNodeWriter);
        runtime.block_on(client.create_volume(sidecar::volume("data", 1 << 30, device, &class)))?;
        cluster.typed("volume set data --tenant shop")?;
        for limit in ["--iops=200", "--capacity=6GiB"] {
            cluster.json(&["tenant", "set", "shop", "--default-iops=10", limit])?;
            let expansion = client.controller_expand_volume(growth("data", 3));
            let code: Option<tonic::Code> = runtime.block_on(expansion).err().map(|status| status.code());
            let volume: serde_json::Value = cluster.volume("data")?;
            ensure!(code == Some(tonic::Code::OutOfRange), "{limit} gives {code:?}");
            ensure!(
                volume["size_bytes"] == 1 << 30 && volume["limits"]["iops"] == 100,
                "{volume}"
            );
            cluster.typed("tenant delete shop")?;
        }
        cluster.typed("snapshot create data --name s")?;
        cluster.typed("volume clone data@s clone --iops 150 --wait")?;
        runtime.block_on(client.controller_expand_volume(growth("clone", 2)))?;
        let limits: &serde_json::Value = &cluster.volume("clone")?["limits"];
        ensure!(
            limits["iops"] == 150 && limits["bytes_per_s"] == 2 << 20,
            "the clone has {limits}"
        );
        for (gib, class, iops) in [(2, &[][..], 200), (3, &[], 250), (4, &[("iops", "900")], 900)] {
            runtime.block_on(client.controller_modify_volume(csi::ControllerModifyVolumeRequest {
                volume_id: "data".to_owned(),
                mutable_parameters: map(class),
                ..csi::ControllerModifyVolumeRequest::default()
            }))?;
            runtime.block_on(client.controller_expand_volume(growth("data", gib)))?;
            let limits = &cluster.volume("data")?["limits"];
            ensure!(limits["iops"] == iops, "with {gib} GiB it has {limits}");
            let mib: u64 = if gib == 2 { 2 } else { 7 };
            ensure!(limits["bytes_per_s"] == mib << 20, "with {gib} GiB it has {limits}");
            cluster.typed("volume limit data --bandwidth 7MiB")?;
        }
        Ok(())
    })
}

#[test]
fn an_attributes_class_that_is_refused_drops_no_replica() -> Result<()> {
    with_fresh(&ClusterOptions::default(), |cluster| {
        cluster.typed("volume create data --size=8MiB --tenant=shop")?;
        cluster.typed("tenant set shop --default-iops=10 --iops=200")?;
        let (_controller, runtime, mut client) = sidecar::start(cluster)?;
        for (other, is_refused) in [
            (("pool", "typo"), true),
            (("iops", "900"), true),
            (("iops", "90"), false),
        ] {
            let change = client.controller_modify_volume(csi::ControllerModifyVolumeRequest {
                volume_id: "data".to_owned(),
                mutable_parameters: [("replicas", "1"), other]
                    .map(|(key, value)| (key.into(), value.into()))
                    .into(),
                ..Default::default()
            });
            let code: Option<tonic::Code> = runtime.block_on(change).err().map(|status| status.code());
            let log: String = cluster.typed("audit data --all")?.to_string();
            ensure!(
                // On a busy machine, the accepted change may still be in progress.
                match code {
                    None => !is_refused,
                    Some(code) =>
                        code != tonic::Code::NotFound && (is_refused || code == tonic::Code::FailedPrecondition),
                },
                "{other:?} gives {code:?}"
            );
            ensure!(log.contains("SetReplicas") != is_refused, "{log}");
        }
        Ok(())
    })
}

#[test]
fn an_attributes_class_is_applied_only_when_its_replicas_are_there() -> Result<()> {
    with_fresh(&ClusterOptions::default(), |cluster| {
        cluster.typed("volume create data --size=8MiB --replicas=1")?;
        let (_controller, runtime, mut client) = sidecar::start(cluster)?;
        for count in [3_usize, 1] {
            wait::until("the class is applied", Duration::from_secs(120), || {
                runtime.block_on(client.controller_modify_volume(csi::ControllerModifyVolumeRequest {
                    volume_id: "data".to_owned(),
                    mutable_parameters: [("replicas".to_owned(), count.to_string())].into(),
                    ..Default::default()
                }))?;
                Ok(())
            })?;
            let volume: serde_json::Value = cluster.volume("data")?;
            ensure!(volume["replicas"].as_array().map(Vec::len) == Some(count), "{volume}");
        }
        Ok(())
    })
}
