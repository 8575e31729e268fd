//! Changed blocks as a backup tool gets them: through the sidecar, with the specification's client, under its own account.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::manifests::snapshot;
use super::volumes;
use crate::cluster::Cluster;

const TOOL: &str = "apiVersion: v1
kind: ServiceAccount
metadata: {name: tool}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: tool}
rules:
  - {apiGroups: [snapshot.storage.k8s.io, cbt.storage.k8s.io], resources: ['*'], verbs: [get]}
  - {apiGroups: [''], resources: [serviceaccounts/token], resourceNames: [tool], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: tool}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: tool}
subjects: [{kind: ServiceAccount, name: tool, namespace: default}]
---
apiVersion: v1
kind: Pod
metadata: {name: tool}
spec:
  serviceAccountName: tool
  containers:
    - {name: tool, image: 'busybox:stable', command: [sleep, '3600'], volumeMounts: [{name: client, mountPath: /client}]}
  volumes: [{name: client, hostPath: {path: 'CLIENT'}}]
";

/// The offsets of all blocks in a list of ranges. The client leaves out what is 0.
fn blocks(ranges: &Value, fields: [&str; 2]) -> Vec<u64> {
    let ranges = ranges
        .as_array()
        .into_iter()
        .flatten()
        .map(|range| fields.map(|field| range[field].as_u64().unwrap_or(0)));
    ranges
        .flat_map(|[offset, length]| (offset..offset + length).step_by(4096))
        .collect()
}

/// The claim `original` was written since its snapshot `monday`.
pub(crate) fn prove(cluster: &Cluster) -> Result<()> {
    let client: PathBuf = cluster.commands().join("changed-blocks");
    fs::copy(cluster.plan.programs.join("changed-blocks"), &client)?;
    let tool: String = TOOL.replace("CLIENT", &client.to_string_lossy());
    cluster.apply("tool", &[snapshot("tuesday", "original"), tool].join("---\n"))?;
    cluster.await_fields("volumesnapshot/tuesday", "{.status.readyToUse}", "true")?;
    let told: Value = serde_json::from_str(&cluster.typed("exec tool -- /client default monday tuesday")?)?;
    let records = told.as_array().context("the client printed no list")?.iter();
    let found: Vec<u64> = records
        .flat_map(|record| blocks(&record["block_metadata"], ["byte_offset", "size_bytes"]))
        .collect();
    let [earlier, later] =
        ["monday", "tuesday"].map(|name| cluster.get(&format!("volumesnapshot/{name}"), "snapshot-{.metadata.uid}"));
    let volume: String = cluster.get("pvc/original", "{.spec.volumeName}")?;
    let known: Value = volumes::cairn(cluster, &format!("snapshot diff {volume} {} {}", earlier?, later?))?;
    ensure!(
        !found.is_empty() && found == blocks(&known["extents"], ["offset", "length"]),
        "the client got {told}, and the engines say {known}"
    );
    cluster.delete("tool")
}
