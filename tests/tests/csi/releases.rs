//! The driver of one release with the engines of the other, and a volume in use while its driver and engine change releases.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use cairn_history::bulk;
use cairn_tests::{Binaries, previous};

use crate::pod::{Pod, with_node, write};
use crate::sanity;

const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn the_old_driver_passes_csi_sanity_with_new_engines() -> Result<()> {
    sanity::suite("mount", &previous::binaries()?, &Binaries::for_tests()?).map(drop)
}

#[test]
fn the_new_driver_passes_csi_sanity_with_old_engines() -> Result<()> {
    sanity::suite("mount", &Binaries::for_tests()?, &previous::binaries()?).map(drop)
}

#[test]
fn each_driver_takes_over_and_unstages_what_the_other_has_mounted() -> Result<()> {
    with_node(|cluster, node| {
        cluster.create_volume("kept", 64 << 20)?;
        let pod: Pod<'_> = Pod::new(node, "kept", "ext4")?;
        pod.start()?;
        for (seed, release) in [(1, previous::binaries()?), (2, Binaries::for_tests()?)] {
            let data: Vec<u8> = bulk::noise(seed, 1 << 20);
            write(&pod.path().join("before"), &data)?;
            pod.node.stop_driver()?;
            pod.node.install(&release);
            pod.node.start_driver(&["--device", "fuse"])?;
            cluster.engines[0].terminate(TIMEOUT)?;
            cluster.engines[0].install(&release);
            cluster.start_engines()?;
            write(&pod.path().join("after"), &data)?;
            ensure!(pod.usage()?.0 > 0, "the volume has no size");
            pod.stop()?;
            ensure!(
                pod.node.keeper("kept").is_none(),
                "the other release's keeper still runs"
            );
            pod.start()?;
            for file in ["before", "after"] {
                ensure!(
                    fs::read(pod.path().join(file))? == data,
                    "the file '{file}' has changed"
                );
            }
        }
        pod.stop()
    })
}
