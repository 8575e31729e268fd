//! Volumes that are only read: by any number of nodes, and by devices that take no writes.

use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::FileExt as _;

use anyhow::{Context, Result, ensure};
use cairn_tests::cluster::with_fresh;
use cairn_tests::nbd::Client;
use cairn_tests::{ClusterOptions, MIB, stalls};

use crate::pod::{Pod, start_node, write};
use crate::protocol::csi;
use crate::protocol::csi::volume_capability::access_mode::Mode;
use crate::sidecar;

#[test]
fn two_nodes_read_a_copy_whose_journal_was_not_written_back_and_nobody_writes() -> Result<()> {
    with_fresh(&ClusterOptions::default(), |cluster| {
        let mut nodes = [start_node(cluster, "node-1", 0)?, start_node(cluster, "node-2", 1)?];
        cluster.create_volume("data", 64 * MIB)?;
        {
            let writer = Pod::new(&mut nodes[0], "data", "ext4")?;
            writer.start()?;
            write(&writer.path().join("file"), b"everything")?;
            // As it is, in use.
            cluster.typed("volume clone data copy")?;
            writer.stop()?;
        }
        let mut pods = Vec::new();
        for node in &mut nodes {
            let mut pod = Pod::new(node, "copy", "ext4")?;
            pod.mode = Mode::MultiNodeReaderOnly;
            pod.start()?;
            pods.push(pod);
        }
        for pod in &pods {
            ensure!(fs::read(pod.path().join("file"))? == b"everything", "another content");
            ensure!(fs::write(pod.path().join("file"), "x").is_err(), "a reader has written");
        }
        let attach = || cluster.command("volume attach copy --client writer");
        for pod in &pods {
            let refusal = attach().run()?.text();
            ensure!(refusal.contains("is mounted read-only on"), "{refusal}");
            let written = Client::connect(&cluster.engines[2].nbd_unix(), "copy")?.write(0, &[1; 4096]);
            ensure!(written.is_err(), "a client has written beside a reader");
            pod.stop()?;
        }
        stalls::ok(attach)?;
        let refusal = format!("{:#}", pods[0].start().err().context("it is mounted beside a writer")?);
        ensure!(refusal.contains("is attached for writing"), "{refusal}");
        cluster.typed("volume detach copy --force")?;
        pods[0].start()?;
        pods[1].start()?;
        cluster.typed("volume detach copy --client node-1")?;
        pods[0].start()?;
        pods[1].stop()?;
        let refusal = attach().run()?.text();
        ensure!(refusal.contains("is mounted read-only on"), "staged again: {refusal}");
        let mut reader = Client::connect(&cluster.engines[0].nbd_unix(), "copy,access=read")?;
        reader.read(0, 4096)?;
        cluster.typed("volume detach copy --force")?;
        ensure!(reader.read(0, 4096).is_err(), "a detached reader goes on");
        pods[0].stop()
    })
}

#[test]
fn a_reader_s_device_outlasts_its_engine_and_not_a_revert() -> Result<()> {
    crate::pod::with_node(|cluster, node| {
        cluster.create_volume("data", 16 * MIB)?;
        cluster.typed("snapshot create data --name s")?;
        let mut pod = Pod::new(node, "data", "")?;
        pod.mode = Mode::MultiNodeReaderOnly;
        pod.start()?;
        let device: File = File::open(pod.path())?;
        // Each is beyond what the kernel has read ahead.
        let read = |mib: u64| device.read_exact_at(&mut [0; 4096], mib * MIB);
        cluster.engines[0].kill()?;
        cluster.start_engines()?;
        read(6)?;
        cluster.typed("volume revert data --to s")?;
        ensure!(read(11).is_err(), "the device goes on in another history");
        drop(device);
        pod.stop()?;
        pod.start()?;
        ensure!(fs::read(pod.path())?.len() == 16 << 20, "another size");
        pod.stop()
    })
}

/// As the attacher compares its attachments with it: a node that is missing is attached again each minute.
#[test]
fn nodes_that_read_a_volume_are_listed_with_it() -> Result<()> {
    with_fresh(&ClusterOptions::default(), |cluster| {
        cluster.create_volume("data", 16 * MIB)?;
        let (_controller, runtime, mut client) = sidecar::start(cluster)?;
        let capability = sidecar::block_device(Mode::MultiNodeReaderOnly);
        runtime.block_on(async {
            for node in ["b", "a"] {
                let request = csi::ControllerPublishVolumeRequest {
                    volume_id: "data".to_owned(),
                    node_id: node.to_owned(),
                    volume_capability: Some(capability.clone()),
                    readonly: true,
                    ..csi::ControllerPublishVolumeRequest::default()
                };
                client.controller_publish_volume(request).await?;
            }
            for (left, expected) in [(None, &["a", "b"][..]), (Some("a"), &["b"]), (Some("b"), &[])] {
                if let Some(node) = left {
                    let request = csi::ControllerUnpublishVolumeRequest {
                        volume_id: "data".to_owned(),
                        node_id: node.to_owned(),
                        ..csi::ControllerUnpublishVolumeRequest::default()
                    };
                    client.controller_unpublish_volume(request).await?;
                }
                let listed = client
                    .list_volumes(csi::ListVolumesRequest::default())
                    .await?
                    .into_inner();
                let status = listed.entries.first().and_then(|entry| entry.status.as_ref());
                let nodes = &status.context("the volume is not listed")?.published_node_ids;
                ensure!(nodes == expected, "{nodes:?} instead of {expected:?}");
            }
            Ok(())
        })
    })
}

#[test]
fn a_pod_s_device_takes_no_writes_if_the_pod_only_reads() -> Result<()> {
    crate::pod::with_node(|cluster, node| {
        cluster.create_volume("data", 16 * MIB)?;
        let mut pod = Pod::new(node, "data", "")?;
        pod.reads = true;
        pod.start()?;
        ensure!(fs::read(pod.path())?.len() == 16 << 20, "another size");
        let written = OpenOptions::new().write(true).open(pod.path());
        let written = written.and_then(|mut device| device.write_all(&[1; 4096]));
        ensure!(written.is_err(), "the device can be written");
        pod.stop()
    })
}
