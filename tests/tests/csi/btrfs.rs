//! btrfs compresses, grows, freezes, and is cloned with a log that was not replayed.

use std::fs;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use serde_json::Value;

use crate::freeze::with_pod;
use crate::pod::{Pod, write};
use crate::protocol::csi::volume_capability::access_mode::Mode;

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
        cluster.json(&["volume", "resize", "data", "--size", "320MiB"])?;
        pod.expand()?;
        ensure!(pod.usage()?.0 == 320 << 20, "it has {:?}", pod.usage());
        let source: PathBuf = pod.path();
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
            clone.stop()?;
        }
        Ok(())
    })
}
