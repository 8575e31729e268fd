//! The expansion of a filesystem while it is staged.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use cairn_tests::command::system;
use cairn_tests::nbd::Client;
use cairn_tests::{Node, Tool, wait};

use crate::pod::{Pod, with_node, write};
use crate::protocol::csi;

const TIMEOUT: Duration = Duration::from_secs(120);

fn is_reported(pod: &Pod<'_>) -> Result<bool> {
    let request: &csi::NodeGetVolumeHealthRequest = &csi::NodeGetVolumeHealthRequest {
        volume_id: pod.stage().volume_id,
        ..Default::default()
    };
    let answer = pod.ask(|mut driver| async move { driver.node_get_volume_health(request.clone()).await })?;
    let health: csi::VolumeHealth = answer.volume_health.unwrap_or_default();
    Ok(health
        .health_statuses
        .iter()
        .any(|entry| entry.reason == "FilesystemNotExpanded"))
}

#[test]
fn a_failed_expansion_keeps_the_mount_and_is_retried() -> Result<()> {
    with_node(|cluster, node| {
        let broken: PathBuf = cluster.dir().join("broken");
        fs::create_dir(&broken)?;
        let path: String = format!("{}:{}", broken.display(), std::env::var("PATH")?);
        let restart = |node: &mut Node| {
            node.kill_driver()?;
            node.start_driver_with(&["--device", "fuse"], &[("PATH", &path)])
        };
        restart(node)?;
        for (name, tool) in [("ext4", "resize2fs"), ("xfs", "xfs_growfs"), ("btrfs", "btrfs")] {
            cluster.create_volume(name, 320 << 20)?;
            let pod: Pod<'_> = Pod::new(node, name, name)?;
            pod.start()?;
            write(&pod.path().join("kept"), b"kept")?;
            pod.stop()?;
            cluster.json(&["volume", "resize", name, "--size", "512MiB"])?;
            symlink("/bin/false", broken.join(tool))?;
            pod.start()?;
            restart(pod.node)?;
            ensure!(fs::read(pod.path().join("kept"))? == b"kept");
            ensure!(is_reported(&pod)? && pod.usage()?.0 <= 320 << 20, "{name}");
            fs::remove_file(broken.join(tool))?;
            // To expand a mounted ext4 takes a capability that containers lack.
            if name != "ext4" {
                wait::until("the filesystem is expanded", TIMEOUT, || {
                    ensure!(!is_reported(&pod)? && pod.usage()?.0 > 400 << 20, "{name} is not");
                    Ok(())
                })?;
            }
            wait::until("the pod ends", TIMEOUT, || pod.stop())?;
        }
        Ok(())
    })
}

/// Linux may be unable to replay the log of an XFS that has grown twice since its superblock was written.
#[test]
fn an_expanded_xfs_has_its_size_in_the_superblock_whatever_its_label() -> Result<()> {
    const LABEL: &str = "db+wal:1";
    with_node(|cluster, node| {
        cluster.create_volume("data", 320 << 20)?;
        let pod: Pod<'_> = Pod::new(node, "data", "xfs")?;
        pod.start()?;
        let relabel = Tool::new(system("xfs_io")).args(["-c", &format!("label -s {LABEL}")]);
        relabel.arg(pod.path()).ok()?;
        pod.stop()?;
        cluster.typed("volume resize data --size 512MiB")?;
        pod.start()?;
        let superblock = Client::connect(&cluster.engines[0].nbd_unix(), "data,access=read")?.read(0, 4096)?;
        // `sb_dblocks` and `sb_fname`.
        ensure!(
            superblock[8..16] == ((512_u64 << 20) / 4096).to_be_bytes(),
            "it has the old size"
        );
        ensure!(superblock[108..].starts_with(LABEL.as_bytes()), "the label has changed");
        pod.stop()
    })
}
