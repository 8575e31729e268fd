//! An unresponsive keeper still owns its device.

use anyhow::{Context, Result, ensure};
use cairn_tests::MIB;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::pod::{Pod, with_node, write};

#[test]
fn a_pod_keeps_its_volume_while_the_keeper_is_silent() -> Result<()> {
    with_node(|cluster, node| {
        cluster.create_volume("silent", 64 * MIB)?;
        let pod = Pod::new(node, "silent", "ext4")?;
        pod.start()?;
        write(&pod.path().join("before"), b"before")?;
        let keeper = pod.node.keeper("silent").context("no keeper")?;
        let keeper = Pid::from_raw(i32::try_from(keeper)?);
        kill(keeper, Signal::SIGSTOP)?;
        // As a kubelet does that was restarted; and as a claim that has grown.
        let asked = [pod.start().map(|()| 0), pod.expand()];
        kill(keeper, Signal::SIGCONT)?;
        for answer in asked {
            let refused = answer.err().context("it was answered")?;
            ensure!(format!("{refused:#}").contains("Unavailable: "), "{refused:#}");
        }
        write(&pod.path().join("after"), b"after")?;
        pod.start()?;
        pod.stop()
    })
}
