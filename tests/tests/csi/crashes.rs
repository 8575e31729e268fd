//! The driver ends between any two of its steps, and is asked again, as the kubelet does.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cairn_tests::MIB;

use crate::kubelet::Kubelet;
use crate::pod::{DRIVER, Pod, with_node, write};

/// Every place where the driver can be made to end, in the order in which a pod's life comes by them.
const PLACES: [&str; 11] = [
    "taken",
    "planned",
    "kept",
    "marked",
    "formatted",
    "mounted",
    "shown",
    "hidden",
    "unmounted",
    "let-go",
    "given-back",
];
/// The kubelet asks for ever. A keeper that was left half made is abandoned after half a minute.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Asks until it is done. A driver that has ended is started again, as Kubernetes does.
fn insist(pod: &mut Pod<'_>, ask: fn(&Kubelet) -> Result<()>) -> Result<()> {
    let start = Instant::now();
    loop {
        let Err(error) = ask(pod) else { return Ok(()) };
        if start.elapsed() > TIMEOUT {
            return Err(error);
        }
        if pod.node.has_driver_ended()? {
            pod.node.start_driver(&DRIVER)?;
        }
        std::thread::sleep(Duration::from_millis(200));
    }
}

#[test]
fn a_driver_may_end_between_any_two_steps() -> Result<()> {
    with_node(|cluster, node| {
        for place in PLACES {
            cluster.create_volume(place, 32 * MIB)?;
            let once = cluster.dir().join(format!("{place}.once"));
            fs::write(&once, "")?;
            node.kill_driver()?;
            let asked = format!("{place}:{}", once.display());
            node.start_driver_with(&DRIVER, &[("CAIRN_CSI_CRASH_AT", &asked)])?;
            let mut pod = Pod::new(node, place, "ext4")?;
            let mut live = || -> Result<()> {
                insist(&mut pod, Kubelet::start)?;
                write(&pod.path().join("record"), place.as_bytes())?;
                insist(&mut pod, Kubelet::stop)?;
                ensure!(!once.exists(), "it did not end there");
                insist(&mut pod, Kubelet::start)?;
                ensure!(fs::read(pod.path().join("record"))? == place.as_bytes());
                insist(&mut pod, Kubelet::stop)
            };
            live().with_context(|| format!("the driver ended once it was at '{place}'"))?;
            ensure!(pod.node.keeper(place).is_none(), "{place}: a keeper is left");
            ensure!(pod.node.loop_devices().is_empty(), "{place}: a device is left");
            ensure!(
                cluster.volume(place)?["attached_to"].is_null(),
                "{place}: it is attached still"
            );
        }
        Ok(())
    })
}
