//! A ReadWriteMany block volume on two nodes.

use std::fs::File;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};

use anyhow::{Result, ensure};
use cairn_tests::Node;

use crate::pod::{Pod, start_node, with_node};
use crate::protocol::csi::volume_capability::access_mode::Mode;

#[repr(align(4096))]
struct Block([u8; 4096]);

/// Checks the first block's bytes, and replaces them.
fn replace(pod: &Pod<'_>, old: u8, new: u8) -> Result<()> {
    let device: File = File::options()
        .read(true)
        .write(true)
        .custom_flags(nix::libc::O_DIRECT)
        .open(pod.path())?;
    let mut block: Block = Block([0; 4096]);
    device.read_exact_at(&mut block.0, 0)?;
    assert!(block.0 == [old; 4096], "the block holds {}, not {old}", block.0[0]);
    Ok(device.write_all_at(&Block([new; 4096]).0, 0)?)
}

#[test]
fn the_later_node_takes_over_and_the_earlier_one_gets_the_volume_back() -> Result<()> {
    with_node(|cluster, node| {
        cluster.create_volume("vm", 64 << 20)?;
        let mut other: Node = start_node(cluster, "node-2", 1)?;
        let (mut first, mut second): (Pod<'_>, Pod<'_>) = (Pod::new(node, "vm", "")?, Pod::new(&mut other, "vm", "")?);
        (first.mode, second.mode) = (Mode::MultiNodeMultiWriter, Mode::MultiNodeMultiWriter);
        first.start()?;
        second.start()?;
        replace(&first, 0, 1)?;
        // Reconnecting changes no role.
        for engine in [1, 0] {
            cluster.engines[engine].kill()?;
            cluster.engines[engine].start()?;
            cluster.wait_ready()?;
        }
        replace(&first, 1, 2)?;
        replace(&second, 2, 3)?;
        ensure!(replace(&first, 3, 9).is_err(), "two nodes write");
        // The guest returns before the kubelet has unstaged its volume.
        first.end_pod()?;
        first.start()?;
        replace(&second, 3, 4)?;
        replace(&first, 4, 5)?;
        // It leaves, and starts to return before it has written there.
        for pod in [&second, &first] {
            pod.end_pod()?;
            pod.start()?;
        }
        replace(&second, 5, 4)?;
        replace(&first, 4, 5)?;
        second.end_pod()?;
        cluster.typed("volume detach vm --client node-2")?;
        second.start()?;
        first.stop()?;
        replace(&second, 5, 6)?;
        second.stop()?;
        ensure!(cluster.volume("vm")?["attached_to"].is_null());
        cluster.typed("volume delete vm").map(drop)
    })
}
