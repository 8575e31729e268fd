//! btrfs compresses, grows, freezes, and is cloned with a log that was not replayed.

use std::fs;
use std::io::Read as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use cairn_tests::nbd::Client;
use cairn_tests::{Cluster, Tool};
use serde_json::Value;

use crate::freeze::with_pod;
use crate::pod::{Pod, write};
use crate::protocol::csi::volume_capability::access_mode::Mode;

/// Newer kernels mount two filesystems with the same id, so a mount does not show that it differs.
fn stored_id(cluster: &Cluster, volume: &str) -> Result<Vec<u8>> {
    let mut client: Client = Client::connect(&cluster.engines[0].nbd_unix(), &format!("{volume},access=read"))?;
    Ok(client.read(64 << 10, 4096)?[0x20..0x30].to_vec())
}

fn it_is_nearly_full_when_only_its_metadata_is() -> Result<()> {
    with_pod("btrfs", 256 << 20, |cluster, pod| {
        // All chunks are allocated, and each keeps a little data.
        let script: &str = "n=0; while fallocate -l 1M $n; do n=$((n + 1)); done; sync -f .; rm *[1-46-9]; sync -f .";
        Tool::new("sh").args(["-c", script]).dir(&pod.path()).ok()?;
        let await_label = |is_there: bool| {
            cluster.await_volume("data", Duration::from_secs(120), |volume| {
                volume["labels"]["cairn.storage/nearly-full"].is_string() == is_there
            })
        };
        await_label(false)?;
        // Files this small are stored in the metadata.
        let mut noise: [u8; 2000] = [0; 2000];
        fs::File::open("/dev/urandom")?.read_exact(&mut noise)?;
        let files: usize = (0..9000)
            .take_while(|number| fs::write(pod.path().join(format!("small{number}")), noise).is_ok())
            .count();
        let free: String = Tool::new("sh")
            .args(["-c", "sync -f .; stat -fc %a ."])
            .dir(&pod.path())
            .ok()?
            .stdout;
        ensure!(
            free.trim().parse::<u64>()? * 4096 > 100 << 20,
            "after {files} files, statfs shows it too"
        );
        await_label(true)
    })
}

#[test]
fn it_compresses_grows_and_mounts_beside_its_clones() -> Result<()> {
    with_pod("btrfs", 256 << 20, |cluster, pod| {
        let text: Vec<u8> = b"row of a table, ".repeat(2 << 20);
        write(&pod.path().join("table"), &text)?;
        let allocated: Value = cluster.volume("data")?["allocated_bytes"].clone();
        ensure!(
            allocated.as_u64().is_some_and(|bytes| bytes < 16 << 20),
            "32 MiB of text take {allocated}"
        );
        // A freeze is skipped while flushes are slow.
        let is_frozen = |number: u32| {
            cluster
                .json(&["snapshot", "create", "data", "--name", &format!("s{number}")])
                .is_ok_and(|taken| taken.to_string().contains(r#""frozen":true"#))
        };
        ensure!((0..30).any(is_frozen), "no snapshot is frozen");
        cluster.typed("volume resize data --size 320MiB")?;
        pod.expand()?;
        ensure!(pod.usage()?.0 == 320 << 20, "it has {:?}", pod.usage());
        let (source, source_id): (PathBuf, Vec<u8>) = (pod.path(), stored_id(cluster, "data")?);
        for (name, mode) in [
            ("writer", Mode::SingleNodeWriter),
            ("reader", Mode::MultiNodeReaderOnly),
        ] {
            write(&source.join("last"), name.as_bytes())?;
            cluster.json(&["volume", "clone", "data", name, "--size", "400MiB"])?;
            write(&source.join("last"), b"source")?;
            let mut clone: Pod<'_> = Pod::new(pod.node, name, "btrfs")?;
            clone.mode = mode;
            clone.start()?;
            ensure!(
                fs::read(clone.path().join("last"))? == name.as_bytes()
                    && fs::read(clone.path().join("table"))? == text
            );
            ensure!(
                name == "reader" || clone.usage()?.0 == 400 << 20,
                "it has {:?}",
                clone.usage()
            );
            ensure!(stored_id(cluster, name)? != source_id, "it has the id of its source");
            clone.stop()?;
        }
        // Its volume has the same name, so it finds its usual id mounted, as it would beside a dead device.
        it_is_nearly_full_when_only_its_metadata_is()
    })
}
