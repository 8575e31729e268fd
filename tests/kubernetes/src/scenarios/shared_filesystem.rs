//! A ReadWriteMany filesystem with pods on two nodes. Nodes share this machine's kernel: if that has no NFS client, everything up to
//! the mount is checked, and the pods must be told why that fails.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use cairn_release::image::{Profile, build_variant};
use cairn_support::target_dir;
use cairn_tests::manual::example;
use serde_json::{Value, json};

use super::typing::eventually;
use super::{faults, volumes};
use crate::cluster::Cluster;
use crate::cluster::faults::Fault;

pub(crate) const ENABLED: &str = "sharedFilesystems.enabled=true";
const PODS: [&str; 2] = ["node1", "node2"];

pub(crate) fn has_nfs_client() -> bool {
    std::fs::read_to_string("/proc/filesystems").is_ok_and(|known| known.contains("nfs4"))
}

/// Writes the node plugins' image.
pub(crate) fn image(profile: Profile) -> Result<PathBuf> {
    let archive: PathBuf = target_dir().join("cairn-image-test-nfs.tar");
    build_variant(profile, true, &archive).map(|_| archive)
}

/// A pod that has only the share is deleted, but not before its node's mount is fenced.
fn fail_over(cluster: &Cluster, volume: &str) -> Result<()> {
    let node: &str = PODS[1];
    cluster.inflict(Fault::PowerOff, node)?;
    let survivor: String = format!("pod/{}", PODS[0]);
    cluster.await_output("the dead node's pod is deleted", "get pods -o name", &survivor)?;
    let shown: Value = eventually("the volume is shown", || {
        volumes::cairn(cluster, &format!("volume show {volume}"))
    })?;
    ensure!(shown["fenced_mounts"] == json!([node]), "{shown}");
    cluster.inflict(Fault::PowerOn, node)?;
    cluster.await_fields(&format!("node/{node}"), "{.spec.taints[*].key}", "")?;
    faults::all_is_well(cluster)
}

pub(super) fn prove(cluster: &Cluster) -> Result<()> {
    cluster.apply(
        "uploads",
        &example::file("kubernetes/shared-filesystems.md", "uploads.yaml")?,
    )?;
    for node in PODS {
        let pod: Value = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": node}, "spec": {
            "nodeSelector": {"kubernetes.io/hostname": node},
            "terminationGracePeriodSeconds": 1,
            "containers": [{"name": "web", "image": "busybox:stable", "command": ["sleep", "3600"], "volumeMounts": [{"name": "files", "mountPath": "/files"}]}],
            "volumes": [{"name": "files", "persistentVolumeClaim": {"claimName": "uploads"}}],
        }});
        cluster.apply(node, &pod.to_string())?;
    }
    cluster.await_fields("pvc/uploads", "{.status.phase}", "Bound")?;
    let volume: String = cluster.get("pvc/uploads", "{.spec.volumeName}")?;
    eventually("a file server has the volume", || {
        let shown: Value = volumes::cairn(cluster, &format!("volume show {volume}"))?;
        ensure!(shown["attached_to"].to_string().contains("file-server.node"), "{shown}");
        Ok(())
    })?;
    for pod in PODS {
        eventually("the pod has reached the file server", || {
            if has_nfs_client() {
                cluster.typed(&format!("exec {pod} -- touch /files/{pod}"))?;
                return cluster
                    .typed(&format!("exec {} -- cat /files/{pod}", PODS[0]))
                    .map(drop);
            }
            let events: String = cluster.typed(&format!("events --for pod/{pod}"))?;
            ensure!(events.contains("has no NFS 4.1 client"), "{events}");
            Ok(())
        })?;
    }
    if !has_nfs_client() {
        cairn_skip::skip("the pods' mounts need an NFS client in the kernel: `modprobe nfsv4`");
    }
    fail_over(cluster, &volume)?;
    cluster.typed("delete pod/node1 pvc/uploads")?;
    eventually("the volume is deleted", || {
        ensure!(!cluster.typed("get pv")?.contains(&volume), "not yet");
        Ok(())
    })
}
