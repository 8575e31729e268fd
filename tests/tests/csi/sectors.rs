//! Volumes with sectors of 512 bytes, and their copies.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::thread;

use anyhow::{Context, Result, ensure};
use cairn_tests::{Controller, Tool};

use crate::pod::{Pod, with_node};
use crate::protocol::csi;
use crate::protocol::csi::volume_content_source::{SnapshotSource, Type, VolumeSource};
use crate::sidecar;

/// Two blocks.
const SECTORS: u8 = 16;
/// 2 MiB, whatever the sector size.
const READ_AHEAD_SECTORS: &str = "4096";

#[repr(align(4096))]
struct Sector([u8; 512]);

fn blockdev(query: &str, device: &Path) -> Result<String> {
    Ok(Tool::new("blockdev")
        .arg(query)
        .arg(device)
        .ok()?
        .stdout
        .trim()
        .to_owned())
}

/// Each sector from a thread of its own, past the page cache.
fn write_at_once(device: &Path) -> Result<()> {
    let file: &File = &File::options()
        .write(true)
        .custom_flags(nix::libc::O_DIRECT)
        .open(device)?;
    thread::scope(|scope| {
        let write =
            |index: u8| scope.spawn(move || file.write_all_at(&Sector([index + 1; 512]).0, u64::from(index) * 512));
        let writers: Vec<_> = (0..SECTORS).map(write).collect();
        writers
            .into_iter()
            .try_for_each(|writer| Ok(writer.join().ok().context("a writer panicked")??))
    })
}

#[test]
fn small_sectors_are_written_at_once_and_copies_keep_them() -> Result<()> {
    with_node(|cluster, node| {
        let controller = Controller::start(cluster.binaries(), &cluster.engines[0], cluster.dir(), &[])?;
        let capability: csi::VolumeCapability = Pod::new(node, "any", "")?.capability();
        let create = |name: &str, size: Option<&str>, source: Option<Type>| {
            let class = size.map(|size| ("sectorSize", size));
            let mut request = sidecar::volume(name, 1 << 20, capability.clone(), class.as_slice());
            request.volume_content_source = source.map(|source| csi::VolumeContentSource { r#type: Some(source) });
            sidecar::create(&controller, request)
        };
        for (name, asked, expected) in [("plain", None, "4096"), ("small", Some("512"), "512")] {
            let mut pod = Pod::new(node, name, "")?;
            pod.context = create(name, asked, None)?;
            pod.start()?;
            ensure!(blockdev("--getss", &pod.path())? == expected, "{name}");
            ensure!(blockdev("--getra", &pod.path())? == READ_AHEAD_SECTORS, "{name}");
            ensure!(write_at_once(&pod.path()).is_ok() == asked.is_some(), "{name}");
            pod.stop()?;
        }
        cluster.typed("snapshot create small --name one")?;
        let written: Vec<u8> = (1..=SECTORS).flat_map(|value| [value; 512]).collect();
        let (volume_id, snapshot_id) = ("small".to_owned(), "small@one".to_owned());
        for (name, source) in [
            ("clone", Type::Volume(VolumeSource { volume_id })),
            ("restored", Type::Snapshot(SnapshotSource { snapshot_id })),
        ] {
            let mut pod = Pod::new(node, name, "")?;
            pod.context = create(name, None, Some(source))?;
            pod.reads = true;
            pod.start()?;
            ensure!(blockdev("--getss", &pod.path())? == "512", "{name}");
            ensure!(blockdev("--getra", &pod.path())? == READ_AHEAD_SECTORS, "{name}");
            ensure!(fs::read(pod.path())?.starts_with(&written), "{name} lacks a sector");
            pod.stop()?;
        }
        cluster.typed("volume delete small --keep-snapshots")?;
        let snapshot_id = "small@one".to_owned();
        let context = create("late", None, Some(Type::Snapshot(SnapshotSource { snapshot_id })))?;
        ensure!(
            context.get("sectorSize").is_some_and(|size| size == "512"),
            "{context:?}"
        );
        // A PersistentVolume that was written by hand has no context.
        let pod = Pod::new(node, "late", "")?;
        pod.start()?;
        ensure!(
            blockdev("--getss", &pod.path())? == "512",
            "the volume's own size is ignored"
        );
        pod.stop()
    })
}
