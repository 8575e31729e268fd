//! A ReadWriteMany block volume that moves between nodes, also when one of them fails; then the same volume over iSCSI.

use std::path::Path;

use anyhow::{Result, ensure};
use cairn_support::{apt, progress};
use cairn_tests::manual::example;
use serde_json::{Value, json};

use super::migration_modes::{self, Mode};
use super::typing::eventually;
use super::{installation, plugin, shared_filesystem, volumes};
use crate::cluster::Cluster;
use crate::cluster::faults::Fault;

const ISCSI: &str = include_str!("../../../../docs/operations/iscsi.md");
const SECRET: &str = "initiator-secret";

/// Creates a pod that has its node's name.
fn start(cluster: &Cluster, node: &str) -> Result<()> {
    let pod: Value = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": node}, "spec": {
        "nodeName": node,
        "terminationGracePeriodSeconds": 1,
        "containers": [{"name": "guest", "image": "busybox:stable", "command": ["sleep", "3600"], "volumeDevices": [{"name": "disk", "devicePath": "/dev/disk"}]}],
        "volumes": [{"name": "disk", "persistentVolumeClaim": {"claimName": "vm-disk"}}],
    }});
    cluster.apply(node, &pod.to_string())
}

/// Checks who wrote the first sector last, and writes the pod's name there.
fn write(cluster: &Cluster, pod: &str, last: &str) -> Result<()> {
    cluster.await_fields(&format!("pod/{pod}"), "{.status.phase}", "Running")?;
    // BusyBox aligns only buffers of a page or more, and silently reads the cache with others.
    let found: String = cluster.typed(&format!("exec {pod} -- dd if=/dev/disk bs=4096 count=1 iflag=direct"))?;
    ensure!(found.trim_end_matches('\0') == last, "{pod} reads {found:?}");
    let script: String = format!("printf {pod} | dd of=/dev/disk bs=512 conv=sync,fsync");
    cluster.exec(pod, &script).map(drop)
}

fn await_sharers(cluster: &Cluster, volume: &str, sharers: &Value) -> Result<()> {
    eventually(&format!("the volume is shared by {sharers}"), || {
        let shown: Value = volumes::cairn(cluster, &format!("volume show {volume}"))?;
        ensure!(shown["shared_with"] == *sharers, "{shown}");
        Ok(())
    })
}

fn migrate(cluster: &Cluster, volume: &str) -> Result<()> {
    for (node, last) in [("node1", ""), ("node2", "node1")] {
        start(cluster, node)?;
        write(cluster, node, last)?;
    }
    await_sharers(cluster, volume, &json!(["node2", "node1"]))?;
    cluster.typed("delete pod node2")?;
    write(cluster, "node1", "node2")?;
    start(cluster, "node3")?;
    write(cluster, "node3", "node1")?;
    cluster.inflict(Fault::PowerOff, "node1")?;
    await_sharers(cluster, volume, &json!(["node3"]))?;
    write(cluster, "node3", "node3")?;
    cluster.inflict(Fault::PowerOn, "node1")?;
    cluster.typed("delete pod node3")?;
    await_sharers(cluster, volume, &Value::Null)
}

fn export(cluster: &Cluster, volume: &str) -> Result<()> {
    for line in ISCSI.lines().filter(|line| line.starts_with("    kubectl")) {
        cluster.run(&line.trim().replace("$SECRET", SECRET).replace("$VOLUME", volume))?;
    }
    let object: &str = &format!("cvol/{volume}");
    for index in 0..3 {
        eventually("a portal serves the pods' data", || {
            let place: String = cluster.get(
                object,
                &format!("{{.status.iscsi.portals[{index}]}}/{{.status.iscsi.target}}"),
            )?;
            let url: String = format!("iscsi://host%{SECRET}@{place}/0");
            cluster
                .tool(Path::new("qemu-io"))?
                .args(["-f", "raw", "-c", "read -P 0x33 4 1", "-c", "write 1M 4k", &url])
                .ok()
        })?;
    }
    cluster.patch_spec(object, r#"{"iscsi": {"enabled": false}}"#)?;
    cluster.await_fields(object, "{.status.iscsi}", "")?;
    start(cluster, "node2")?;
    write(cluster, "node2", "node3")
}

pub(crate) fn prove(cluster: &Cluster) -> Result<()> {
    apt::ensure(&[apt::QEMU, apt::QEMU_ISCSI])?;
    progress::during("helm install", |_| {
        installation::install(cluster, &["iscsi.secretNames={chap}", shared_filesystem::ENABLED])
    })?;
    progress::during("a ReadWriteMany filesystem", |_| shared_filesystem::prove(cluster))?;
    cluster.apply("vm-disk", &example::file("kubernetes/kubevirt.md", "vm-disk.yaml")?)?;
    cluster.await_fields("pvc/vm-disk", "{.status.phase}", "Bound")?;
    let volume: String = cluster.get("pvc/vm-disk", "{.spec.volumeName}")?;
    progress::during("a ReadWriteMany block volume", |_| migrate(cluster, &volume))?;
    progress::during("the same volume over iSCSI", |_| export(cluster, &volume))?;
    plugin::install_built(cluster)?;
    let mut modes: Vec<Mode> = vec![Mode::Raw, Mode::ReadWriteOncePod];
    modes.extend(shared_filesystem::has_nfs_client().then_some(Mode::ReadWriteMany));
    migration_modes::prove(cluster, "node2", &modes)
}
