//! Filesystems and devices, as pods get them.

use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom, Write};

use anyhow::{Context, Result, ensure};
use cairn_tests::MIB;

use crate::pod::{Pod, with_node, write};

#[test]
fn a_pod_finds_again_what_the_last_one_wrote_and_nothing_is_left_behind() -> Result<()> {
    with_node(|cluster, node| {
        for (name, filesystem, mib) in [
            ("data-ext4", "ext4", 64),
            ("data-xfs", "xfs", 320),
            ("data-btrfs", "btrfs", 256),
        ] {
            cluster.create_volume(name, mib * MIB)?;
            let pod = Pod::new(node, name, filesystem)?;
            pod.start()?;
            write(&pod.path().join("record"), b"kept")?;
            let (total, available) = pod.usage()?;
            ensure!(
                total > 0 && available > 0 && available < total,
                "{available} of {total} bytes"
            );
            pod.stop()?;
            ensure!(!pod.path().exists(), "the pod's folder is there still");
            ensure!(pod.node.keeper(name).is_none(), "the keeper is there still");
            ensure!(cluster.volume(name)?["attached_to"].is_null(), "it is attached still");
            pod.start()?;
            ensure!(fs::read(pod.path().join("record"))? == b"kept");
            pod.stop()?;
        }
        Ok(())
    })
}

#[test]
fn a_raw_device_holds_what_is_written_and_is_never_formatted() -> Result<()> {
    with_node(|cluster, node| {
        cluster.create_volume("raw", 16 * MIB)?;
        let pod = Pod::new(node, "raw", "")?;
        pod.start()?;
        let mut device = File::options().read(true).write(true).open(pod.path())?;
        ensure!(device.seek(SeekFrom::End(0))? == 16 * MIB);
        // The beginning of a partition table, and something near the end.
        device.seek(SeekFrom::Start(510))?;
        device.write_all(&[0x55, 0xaa])?;
        device.seek(SeekFrom::Start(15 * MIB + 5))?;
        device.write_all(b"raw")?;
        device.sync_all()?;
        drop(device);
        pod.stop()?;

        pod.start()?;
        let mut device = File::open(pod.path())?;
        device.seek(SeekFrom::Start(15 * MIB + 5))?;
        let mut read = [0; 3];
        device.read_exact(&mut read)?;
        ensure!(&read == b"raw");
        drop(device);
        pod.stop()?;

        // A claim that mixes the two up loses nothing.
        cluster.create_volume("raw-xfs", 320 * MIB)?;
        let first = Pod::new(node, "raw-xfs", "xfs")?;
        first.start()?;
        first.stop()?;
        let second = Pod::new(node, "raw-xfs", "ext4")?;
        let refused = second.start().err().context("xfs was mounted as ext4")?;
        let refused = format!("{refused:#}");
        ensure!(
            refused.contains("the volume holds xfs, and ext4 is asked for"),
            "{refused}"
        );
        second.stop()
    })
}

#[test]
fn a_volume_grows_while_it_is_used() -> Result<()> {
    with_node(|cluster, node| {
        // Not ext4: its growth takes a right that containers lack in which tests run. The virtual machine of another suite grows one.
        for (name, filesystem) in [("grows", "xfs"), ("grows-raw", "")] {
            cluster.create_volume(name, 320 * MIB)?;
            let pod = Pod::new(node, name, filesystem)?;
            pod.start()?;
            let (before, _) = pod.usage()?;
            let larger = (400 * MIB).to_string();
            cluster.command(&format!("volume resize {name} --size {larger}")).ok()?;
            ensure!(pod.expand()? == i64::try_from(400 * MIB)?);
            let (after, _) = pod.usage()?;
            ensure!(after > before + 50 * (1 << 20), "{before} bytes became {after}");
            pod.stop()?;
        }
        Ok(())
    })
}

/// The second expansion extends an allocation group that only the log knows of. The appends move the log's tail past the first.
#[test]
fn a_snapshot_of_an_xfs_that_has_just_grown_twice_mounts() -> Result<()> {
    with_node(|cluster, node| {
        cluster.create_volume("twice", 320 * MIB)?;
        let pod = Pod::new(node, "twice", "xfs")?;
        pod.start()?;
        write(&pod.path().join("record"), b"0")?;
        pod.stop()?;
        let pod = Pod::new(node, "twice", "xfs")?;
        pod.start()?;
        for size in ["512MiB", "704MiB"] {
            cluster.command(&format!("volume resize twice --size {size}")).ok()?;
            pod.expand()?;
            let mut file: File = File::options().append(true).open(pod.path().join("record"))?;
            for _ in 0..3 {
                file.write_all(b"1")?;
                file.sync_all()?;
            }
        }
        cluster.command("snapshot create twice --name grown").ok()?;
        pod.stop()?;
        cluster.command("volume clone twice@grown twice-copy").ok()?;
        let copy = Pod::new(node, "twice-copy", "xfs")?;
        copy.start()?;
        ensure!(fs::read(copy.path().join("record"))? == b"0111111");
        copy.stop()
    })
}

#[test]
fn a_volume_that_is_restored_larger_gets_all_of_its_room() -> Result<()> {
    with_node(|cluster, node| {
        cluster.create_volume("first", 320 * MIB)?;
        let pod = Pod::new(node, "first", "xfs")?;
        pod.start()?;
        write(&pod.path().join("record"), b"kept")?;
        let (before, _) = pod.usage()?;
        pod.stop()?;
        cluster.command("snapshot create first --name monday").ok()?;
        let larger = (400 * MIB).to_string();
        cluster
            .command(&format!("volume clone first@monday larger --size {larger}"))
            .ok()?;
        let restored = Pod::new(node, "larger", "xfs")?;
        restored.start()?;
        ensure!(fs::read(restored.path().join("record"))? == b"kept");
        let (after, _) = restored.usage()?;
        ensure!(after > before + 50 * (1 << 20), "{before} bytes became {after}");
        restored.stop()
    })
}
