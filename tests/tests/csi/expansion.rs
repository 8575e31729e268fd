//! A filesystem that cannot be expanded while it is staged.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use cairn_tests::{Node, wait};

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
