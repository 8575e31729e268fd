//! A guest's hotplugged disk: the guest has the device open, and the pod to which it was published ends.

use std::fs::File;
use std::os::unix::fs::FileExt as _;

use anyhow::{Context as _, Result, ensure};

use crate::pod::{Pod, with_node};

/// Through the node's own device node, which is no reference to the pod's mount.
fn open(pod: &Pod<'_>) -> Result<File> {
    let device: String = pod.node.loop_devices().pop().context("no device")?;
    Ok(File::options().read(true).write(true).open(device)?)
}

fn write(device: &File, byte: u8) -> Result<()> {
    device.write_all_at(&[byte; 4096], 0)?;
    Ok(device.sync_data()?)
}

#[test]
fn an_open_device_outlives_its_pod_until_it_is_closed_or_fenced() -> Result<()> {
    with_node(|cluster, node| {
        cluster.create_volume("disk", 64 << 20)?;
        let pod: Pod<'_> = Pod::new(node, "disk", "")?;
        pod.start()?;
        let guest: File = open(&pod)?;
        let refusal: String = format!("{:#}", pod.stop().err().context("it was unstaged")?);
        let opener: String = format!("({})", std::process::id());
        ensure!(
            refusal.contains("Unavailable") && refusal.contains(&opener),
            "{refusal}"
        );
        write(&guest, 1)?;
        pod.start()?;
        write(&guest, 2)?;
        drop(guest);
        pod.stop()?;
        ensure!(cluster.volume("disk")?["attached_to"].is_null());

        pod.start()?;
        let (guest, mut block): (File, [u8; 4096]) = (open(&pod)?, [0; 4096]);
        guest.read_exact_at(&mut block, 0)?;
        ensure!(block == [2; 4096]);
        ensure!(
            refusal.contains("cairn volume detach disk --client node-1"),
            "{refusal}"
        );
        cluster.typed("volume detach disk --client node-1")?;
        pod.stop()?;
        ensure!(write(&guest, 3).is_err(), "a fenced device was written");
        Ok(())
    })
}
