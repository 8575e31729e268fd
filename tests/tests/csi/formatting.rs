//! The driver formats only what is new: a volume without data, or one on which its own `mkfs` has not finished.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use cairn_tests::nbd::Client;
use cairn_tests::{Cluster, MIB, Node};
use nix::sys::stat::{major, minor};

use crate::pod::{Pod, with_node, write};

fn overwrite(cluster: &Cluster, volume: &str, offset: u64, data: &[u8]) -> Result<()> {
    let mut client = Client::connect(&cluster.engines[0].nbd_unix(), volume)?;
    client.write(offset, data)?;
    client.disconnect()?;
    cluster.ok(&format!("volume detach {volume} --force")).map(drop)
}

fn assert_refused_and_unchanged(
    cluster: &Cluster,
    node: &mut Node,
    volume: &str,
    filesystem: &'static str,
) -> Result<()> {
    let export = format!("{volume},access=read");
    let beginning = || Client::connect(&cluster.engines[0].nbd_unix(), &export)?.read(0, 4 << 20);
    let before = beginning()?;
    let refusal = Pod::new(node, volume, filesystem)?.start().err();
    let refusal = format!("{:#}", refusal.with_context(|| format!("{volume} was mounted"))?);
    ensure!(
        refusal.contains("FailedPrecondition") && refusal.contains("has data"),
        "{volume}: {refusal}"
    );
    ensure!(beginning()? == before, "{volume} has changed");
    Ok(())
}

#[test]
fn a_filesystem_without_its_superblock_is_not_formatted() -> Result<()> {
    with_node(|cluster, node| {
        for (filesystem, superblock) in [("ext4", 1024), ("xfs", 0)] {
            cluster.create_volume(filesystem, 320 * MIB)?;
            let pod = Pod::new(node, filesystem, filesystem)?;
            pod.start()?;
            write(&pod.path().join("orders"), b"42")?;
            pod.stop()?;
            overwrite(cluster, filesystem, superblock, &[0; 1024])?;
            assert_refused_and_unchanged(cluster, node, filesystem, filesystem)?;
        }
        // A clone has no block of its own at first.
        cluster.ok("volume clone ext4 clone")?;
        assert_refused_and_unchanged(cluster, node, "clone", "ext4")
    })
}

#[test]
fn one_block_of_raw_data_is_found_anywhere() -> Result<()> {
    with_node(|cluster, node| {
        cluster.create_volume("raw", 256 * MIB)?;
        overwrite(cluster, "raw", 201 * MIB, &[7; 4096])?;
        assert_refused_and_unchanged(cluster, node, "raw", "ext4")
    })
}

#[test]
fn a_failed_mkfs_leaves_a_new_volume_and_no_licence_to_format_later_data() -> Result<()> {
    with_node(|cluster, node| {
        for volume in ["blank", "raw"] {
            // Too small for XFS.
            cluster.create_volume(volume, 32 * MIB)?;
            let pod = Pod::new(node, volume, "xfs")?;
            ensure!(pod.start().is_err());
            pod.stop()?;
        }
        overwrite(cluster, "raw", 0, &[7; 4096])?;
        assert_refused_and_unchanged(cluster, node, "raw", "ext4")?;
        let pod = Pod::new(node, "blank", "ext4")?;
        pod.start()?;
        pod.stop()
    })
}

#[test]
fn ext4_stops_writing_once_it_finds_corruption() -> Result<()> {
    with_node(|cluster, node| {
        cluster.create_volume("data", 32 * MIB)?;
        let pod = Pod::new(node, "data", "ext4")?;
        pod.start()?;
        let number = fs::metadata(pod.path())?.dev();
        let device = fs::read_link(format!("/sys/dev/block/{}:{}", major(number), minor(number)))?;
        let name = device.file_name().context("a device without a name")?;
        let options = fs::read_to_string(Path::new("/proc/fs/ext4").join(name).join("options"))?;
        ensure!(options.contains("errors=remount-ro"), "{options}");
        pod.stop()
    })
}
