//! Volumes that a node failed to attach or mount. The kubelet does not clean up after an error that it considers final, yet another node
//! must be able to use the volume, and it must be deletable.

use std::collections::HashMap;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cairn_tests::{MIB, wait};

use crate::kubelet::Kubelet;
use crate::pod::{DRIVER, Pod, start_node, with_node, write};
use crate::protocol::csi::volume_capability::access_mode::Mode;

/// In two looks, half a minute apart, a driver finds what was forgotten.
const FOUND_WITHIN: Duration = Duration::from_secs(100);

/// A pod that cannot have its volume, and a part of the reason.
type Refused = (&'static str, &'static str, fn(&mut Pod<'_>), &'static str);

#[test]
fn another_node_can_have_what_one_could_not_stage() -> Result<()> {
    const REFUSED: [Refused; 4] = [
        ("other-content", "ext4", |_| (), "the volume holds xfs"),
        (
            "misspelt",
            "xfs",
            |pod| pod.flags = vec!["noatimee".to_owned()],
            "options noatimee may be wrong: they are from `mountOptions`",
        ),
        (
            "no-filesystem",
            "ext4",
            |pod| pod.context = HashMap::from([("mkfsOptions".to_owned(), "-b 17".to_owned())]),
            "mkfs.ext4",
        ),
        ("empty", "ext4", |pod| pod.mode = Mode::MultiNodeReaderOnly, "is empty"),
    ];
    with_node(|cluster, node| {
        let mut second = start_node(cluster, "node-2", 1)?;
        for (volume, filesystem, spoil, reason) in REFUSED {
            cluster.create_volume(volume, 320 * MIB)?;
            if ["other-content", "misspelt"].contains(&volume) {
                let pod = Pod::new(node, volume, "xfs")?;
                pod.start()?;
                pod.stop()?;
            }
            let mut pod = Pod::new(node, volume, filesystem)?;
            spoil(&mut pod);
            let refused = pod.start().err().with_context(|| format!("{volume} was staged"))?;
            let refused = format!("{refused:#}");
            ensure!(refused.contains(reason), "{volume}: {refused}");
            ensure!(pod.node.keeper(volume).is_none(), "{volume}: a keeper is left");

            let there = if filesystem == "ext4" && volume != "other-content" {
                "ext4"
            } else {
                "xfs"
            };
            let next = Pod::new(&mut second, volume, there)?;
            next.start().with_context(|| format!("{volume}, after: {refused}"))?;
            next.stop()?;
            cluster.ok(&format!("volume delete {volume}"))?;
        }
        Ok(())
    })
}

#[test]
fn a_pod_keeps_its_volume_when_somebody_asks_for_it_wrongly() -> Result<()> {
    with_node(|cluster, node| {
        cluster.create_volume("kept", 64 * MIB)?;
        let mut pod = Pod::new(node, "kept", "ext4")?;
        pod.start()?;
        write(&pod.path().join("before"), b"before")?;
        // As a reader, which would need another device.
        pod.mode = Mode::MultiNodeReaderOnly;
        let refused = pod.start().err().context("it was staged again")?;
        ensure!(
            format!("{refused:#}").contains("a pod on this node uses"),
            "{refused:#}"
        );
        pod.mode = Mode::SingleNodeWriter;
        write(&pod.path().join("after"), b"after")?;
        pod.stop()
    })
}

#[test]
fn what_was_forgotten_while_it_was_staged_is_given_back() -> Result<()> {
    with_node(|cluster, node| {
        let mut second = start_node(cluster, "node-2", 1)?;
        for place in ["taken", "mounted"] {
            cluster.create_volume(place, 32 * MIB)?;
            let once = cluster.dir().join(format!("{place}.once"));
            fs::write(&once, "")?;
            node.kill_driver()?;
            let asked = format!("{place}:{}", once.display());
            node.start_driver_with(&DRIVER, &[("CAIRN_CSI_CRASH_AT", &asked)])?;
            let pod = Pod::new(node, place, "ext4")?;
            ensure!(pod.start().is_err(), "the driver did not end at '{place}'");
            // Nobody asks this one for anything.
            node.start_driver(&DRIVER)?;
            cluster.await_volume(place, FOUND_WITHIN, |volume| volume["attached_to"].is_null())?;
            let next = Pod::new(&mut second, place, "ext4")?;
            next.start()?;
            next.stop()?;
        }
        Ok(())
    })
}

#[test]
fn a_pod_s_own_volume_that_it_never_had_goes_with_the_pod() -> Result<()> {
    with_node(|cluster, node| {
        node.kill_driver()?;
        node.start_driver(&[&DRIVER[..], &["--inline-volumes"]].concat())?;
        let mut pod = Pod::new(node, "own", "ext4")?;
        pod.context = HashMap::from([("csi.storage.k8s.io/ephemeral", "true"), ("size", "32Mi")])
            .into_iter()
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect();
        pod.flags = vec!["noatimee".to_owned()];
        // The kubelet makes it before it asks.
        let folder = pod.target().ancestors().nth(2).context("no folder")?.to_owned();
        fs::create_dir_all(&folder)?;
        ensure!(pod.start().is_err(), "it was published");
        ensure!(cluster.volume("own").is_ok(), "there was no volume");
        fs::remove_dir_all(&folder)?;
        wait::until_true("the volume is deleted", FOUND_WITHIN, || {
            Ok(cluster.volume("own").is_err())
        })
    })
}

#[test]
fn nothing_is_mounted_where_the_node_would_not_see_it() -> Result<()> {
    with_node(|cluster, node| {
        cluster.create_volume("data", 16 * MIB)?;
        let unshared: PathBuf = cluster.dir().join("unshared");
        for (filesystem, is_inline) in [("ext4", false), ("", false), ("ext4", true)] {
            let driver: String = format!("unix:{}", node.socket().display());
            let mut kubelet: Kubelet = Kubelet::new(driver, &unshared, "data", filesystem)?;
            if is_inline {
                kubelet
                    .context
                    .insert("csi.storage.k8s.io/ephemeral".to_owned(), "true".to_owned());
            }
            let refusal: String = format!("{:#}", kubelet.start().err().context("it was mounted")?);
            ensure!(
                refusal.contains("FailedPrecondition") && refusal.contains("kubeletDir"),
                "{refusal}"
            );
            ensure!(!unshared.exists() && node.keeper("data").is_none(), "something is left");
            kubelet.stop()?;
        }
        Ok(())
    })
}
