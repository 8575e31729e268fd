//! Copies of a recorder's PVC, made while it writes: each has every record that was acknowledged before.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::manifests::snapshot;
use super::mistakes::await_gone;
use super::recorders::Recorders;
use super::typing::calmly;
use crate::cluster::Cluster;

const TIMEOUT: Duration = Duration::from_secs(600);

/// Copies a pod's claim, by way of a snapshot if `draw` is odd, reads the copy with the recorders' own script, and deletes everything.
pub(crate) fn read(cluster: &Cluster, recorders: &Recorders, pod: &str, draw: usize) -> Result<()> {
    let name = format!("copy-{draw}");
    let claim = format!("data-{pod}");
    let told = recorders.written(pod);
    let by_snapshot = draw % 2 == 1;
    let source = if by_snapshot {
        cluster.apply(&format!("{name}-snapshot"), &snapshot(&name, &claim))?;
        let ready: &str = "--for=jsonpath={.status.readyToUse}=true";
        cluster.typed(&format!("wait volumesnapshot/{name} {ready} --timeout=100s"))?;
        format!("{{apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: {name}}}")
    } else {
        format!("{{kind: PersistentVolumeClaim, name: {claim}}}")
    };
    let size = cluster.get(&format!("pvc/{claim}"), "{.spec.resources.requests.storage}")?;
    let copy = copy(&name, &source, &size);
    cluster.apply(&name, &copy)?;
    let holds: u64 = calmly(&format!("{name} has the records of {pod}"), TIMEOUT, || {
        // Nobody makes this pod again when its node is drained, or when a shutdown has ended it.
        let ended: String = format!("--field-selector=metadata.name={name},status.phase=Failed");
        cluster.typed_words(&["delete", "pods", &ended, "--wait=false"])?;
        cluster.apply(&name, &copy)?;
        let said = cluster.kubectl().args(["logs", &name]).ok()?.stdout;
        let line = said.lines().find(|line| line.starts_with("holds"));
        let line = line.with_context(|| format!("it says {said:?}"))?;
        let holds = line.split(' ').nth(1).and_then(|number| number.parse::<u64>().ok());
        holds.context("no number")
    })?;
    ensure!(
        holds >= told,
        "{name} has {holds} records, and {pod} had told of {told}"
    );
    let volume = cluster.typed_words(&["get", "pvc", &name, "-o", "jsonpath={.spec.volumeName}"])?;
    cluster.delete(&name)?;
    if by_snapshot {
        cluster.delete(&format!("{name}-snapshot"))?;
    }
    await_gone(cluster, &volume)
}

fn copy(name: &str, source: &str, size: &str) -> String {
    format!(
        "apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: {name}}}
spec:
  storageClassName: records
  accessModes: [ReadWriteOnce]
  resources: {{requests: {{storage: {size}}}}}
  dataSource: {source}
---
apiVersion: v1
kind: Pod
metadata: {{name: {name}}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
    - name: recorder
      image: busybox:stable
      command: [sh, /script/files]
      volumeMounts: [{{name: data, mountPath: /data}}, {{name: script, mountPath: /script}}]
  volumes:
    - {{name: data, persistentVolumeClaim: {{claimName: {name}}}}}
    - {{name: script, configMap: {{name: recorder}}}}
"
    )
}
